"""Warn when a group that has not chosen an isolation level receives the records of an aborted transaction.

Fetching is not involved. When a consumer commits or gives up a partition, the offsets that it has read are looked
up in the log's index of aborted transactions. Those from the last stable offset on are checked again next time.
"""

from __future__ import annotations

from streamlog import pitfalls
from streamlog.broker.partitions.reading import LogReader, aborted_of
from streamlog.client.consuming.assigned_partition import AssignedPartition
from streamlog.client.groups.resent_copies import original_of
from streamlog.storage.records import read_records


def warn_of_aborted(group_id: str, assigned: AssignedPartition, reader: LogReader) -> bool:
    """Check the records that were delivered since `assigned.unchecked_from`. Return whether any was aborted."""
    replica = assigned.replica
    start = assigned.unchecked_from
    end = assigned.position
    view, snapshot = assigned.open(reader)
    try:
        offsets = [aborted.first_offset for aborted in aborted_of(replica, snapshot, start, end)]
        # Compaction may have removed the record, and runners skip the copies of an interrupted resend.
        received = (
            record
            for offset in offsets
            if offset >= max(start, view.log_start_offset)
            for record in read_records(
                snapshot, replica.log_id, *assigned.tp, offset, offset + 1, 1, False, ()
            )[0]
            if original_of(record) is record
        )
        first = next(received, None)
    finally:
        snapshot.close()
    assigned.unchecked_from = max(start, min(end, view.last_stable_offset))
    if first is not None:
        message = (
            f"it has received records of an aborted transaction, from offset {first.offset} of {assigned.tp}"
        )
        pitfalls.warn(
            "aborted-records-read", f"group {group_id!r} on topic {first.topic!r}", message, count=0
        )
    return first is not None
