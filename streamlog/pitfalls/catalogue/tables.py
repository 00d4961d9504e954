"""Warnings about reading by key and time."""

from __future__ import annotations

from typing import Final

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: Final = (
    Pitfall(
        "versions-not-kept",
        "A join looks up a table with `versioned=True`, but compaction may remove its earlier rows at any time.",
        'Call `alter_config(min_compaction_lag_ms="30d")` on the table, with the age of the oldest records to be '
        "joined. If no record is late, set it to 0.",
    ),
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
