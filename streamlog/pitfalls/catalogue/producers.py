"""The declarations of the named warnings about producers."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "expired-on-arrival",
        "A record that is older than its topic's retention is acknowledged and then deleted.",
        "To keep old records, call `alter_config(retention_ms=-1)` on the topic. To date them by their arrival, "
        "omit the timestamp.",
    ),
    Pitfall(
        "tombstones-miss-values",
        "After a change of the partitioner or the partition count, tombstones go to other partitions than their "
        "values, which are never deleted.",
        "Send each tombstone to every partition, with `partition=`.",
    ),
)
