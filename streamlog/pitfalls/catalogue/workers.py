"""The declarations of the named warnings about workers."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "late-records",
        "Records that arrive after their windows have closed are dropped, so the results lack them.",
        "Increase grace to include late records, or set late='topic' to keep them.",
    ),
    Pitfall(
        "incomplete-dead-letter",
        "A dead letter lacks the key and value of its record, which was deleted or is too large.",
        "Recover the record from its source, and pass skip=True (--skip) to resend the other letters.",
    ),
    Pitfall(
        "failed-jobs-compacted",
        "Compaction removes a job that has failed before it is retried or becomes a dead letter.",
        "Keep jobs in a topic that is not compacted, or give each job its own key.",
        "job",
    ),
)
