"""The declarations of the named warnings about workers."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "late-records",
        "Records arrive after their windows have closed. They go to NAME-late, or are dropped under a grace period.",
        "Increase grace to include late records, or set late='topic' to keep them. To count the dropped ones, call "
        "app.reset(store, include_late=True), or run REBUILD name WITH (include_late=true).",
    ),
    Pitfall(
        "failed-jobs-kept",
        "Dead letters hold up `delete_finished` in a queue that reads them, or failed jobs are left in a former "
        "`dead_letters` topic.",
        "Resend the letters. For a queue, run `streamlog queues retry NAME`, or `streamlog queues purge NAME --failed`.",
    ),
)
