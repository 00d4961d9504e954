"""The declarations of the named warnings about consumers."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "records-missed",
        "Retention or `delete_records` removed records before a consumer or queue had finished them, or "
        "compaction did so where no hold prevented it.",
        'Keep records for longer. A consumer of your own can pass `auto_offset_reset="none"` to stop at a gap.',
    ),
    Pitfall(
        "poll-interval-exceeded",
        "A group member took too long between two polls, so its records are processed again.",
        "Increase `max_poll_interval_ms`, or reduce `max_poll_records`.",
        "member",
    ),
    Pitfall(
        "jobs-after-open-transaction",
        "With `stop_at_end`, a queue stopped before jobs that follow an open transaction.",
        "Run the queue again when the transaction has ended.",
    ),
)
