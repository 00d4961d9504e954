"""Translate committed offsets from source to target, so that a group can resume without skipping records.

    committed 7 --previous point (5, 4)--> 2 records in [5, 7) --skip 2 target records from 4--> 6

If the records cannot be counted because the target has compacted or deleted them, the result is too low by
the number of transaction markers in between, and the group rereads a few records. A group that is ahead of
the mirror is positioned at the end of the copy. Target offsets only move forward. They are left alone while
the group has members in the target, because consumers that have migrated take precedence.

Based on MirrorMaker 2's checkpoints and offset sync (KIP-382, KIP-545), which can repeat up to a whole sync
interval.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from streamlog.connectors.mirror.mirror_topics import Wanted, select_names
from streamlog.errors import NonEmptyGroupError
from streamlog.record import TopicPartition

if TYPE_CHECKING:
    from collections.abc import Mapping

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.connectors.mirror.mirror_positions import Place, Positions

CONSUMER_OPTIONS: Final[dict[str, Any]] = {
    "isolation_level": "read_committed",
    "auto_offset_reset": "earliest",
    "stop_at_end": True,
}


class GroupOffsets:
    """Copy the committed offsets of consumer groups from the source to the target."""

    def __init__(self, source: Cluster, target: Cluster, positions: Positions, selection: Wanted) -> None:
        self._source = source
        self._target = target
        self._positions = positions
        self._selection = selection
        self._synchronized: dict[str, dict[Place, int]] = {}
        """Each group's source offsets at the time it was last synchronized completely."""

    def check(self) -> None:
        """Raise `ConfigError` if a requested group does not exist in the source."""
        select_names("groups", self._selection, self._source.groups)

    def copy(self, places: Mapping[TopicPartition, Place]) -> dict[str, dict[TopicPartition, int]]:
        """Commit changed source offsets in the target. Return the offsets that moved, by group."""
        moved: dict[str, dict[TopicPartition, int]] = {}
        for name in select_names("groups", self._selection, self._source.groups, required=False):
            offsets = self._source.consumer_group(name).offsets()
            committed = {places[tp]: offset for tp, offset in offsets.items() if tp in places}
            if not committed or committed == self._synchronized.get(name):
                continue
            group = self._target.consumer_group(name)
            if group.members():
                continue
            target_offsets = group.offsets()
            ahead = {
                place.tp: offset
                for place, source_offset in committed.items()
                if (offset := self.translate(place, source_offset)) > target_offsets.get(place.tp, -1)
            }
            try:
                if ahead:
                    moved[name] = group.reset_offsets(ahead)
            except NonEmptyGroupError:
                continue  # a member has just joined
            if all(self._is_copied(place, offset) for place, offset in committed.items()):
                self._synchronized[name] = committed
        return moved

    def _is_copied(self, place: Place, offset: int) -> bool:
        newest = self._positions.newest(place)
        return newest is not None and offset <= newest.source

    def translate(self, place: Place, source_offset: int) -> int:
        """Translate a source offset to a target offset. The result is never past the matching record."""
        point = self._positions.at_or_before(place, source_offset)
        if source_offset <= point.source or point == self._positions.newest(place):
            return point.target
        with self._source.consumer(**CONSUMER_OPTIONS) as consumer:
            records = _count(consumer, place.tp, point.source, source_offset)
        return self._offset_after(place.tp, point.target, records)

    def _offset_after(self, tp: TopicPartition, start: int, records: int) -> int:
        """Return the target offset after `records` records from `start`, or a lower bound for it."""
        topic = self._target.topic(tp.topic)
        lower_bound = start + records
        if records == 0 or "compact" in topic.config["cleanup.policy"]:
            return lower_bound
        with self._target.consumer(**CONSUMER_OPTIONS) as consumer:
            consumer.assign(tp)
            consumer.seek(tp, start)
            remaining, offset = records, start
            for record in consumer:
                offset = record.offset + 1
                remaining -= 1
                if remaining:
                    continue
                break
        log_start = topic[tp.partition].log_start_offset
        # If records were deleted in the meantime, the loop has advanced too far.
        return max(log_start, lower_bound) if log_start > start else offset


def _count(consumer: Consumer, tp: TopicPartition, start: int, end: int) -> int:
    """Count the records from `start` up to, but not including, `end`."""
    consumer.assign(tp)
    consumer.seek(tp, start)
    records = 0
    for record in consumer:
        if record.offset >= end:
            break
        records += 1
    return records
