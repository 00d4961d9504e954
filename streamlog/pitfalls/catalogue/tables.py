"""Warnings about reading by key and time."""

from __future__ import annotations

from typing import Final

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: Final = (
    Pitfall(
        "hold-stalled",
        "A group, queue or lookup join that has made no progress for a week keeps compaction from removing a "
        "table's replaced rows.",
        "Run it again, or release its hold by deleting it. The message has the command.",
    ),
    Pitfall(
        "table-too-large",
        "A table's rows exceed the memory limit, so each lookup reads the whole topic.",
        "Declare the table with `index=True`, or set the environment variable STREAMLOG_TABLE_MEMORY_MB to a higher "
        "limit, or to 0 to scan on purpose.",
    ),
)
