"""An index of a table's topic, for the lookups that the task's own stores cannot answer.

It is loaded when the first such lookup occurs, and is stored nowhere.
"""

from bisect import bisect_right, insort
from operator import attrgetter
from typing import Final, NamedTuple

from streamlog.client.reading.compacted_offsets import GapFinder
from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.internals import runtime_of
from streamlog.record import TopicPartition
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.joins.missing_versions import TableGap
from streamlog.streams.steps.joins.rereading import RepeatedSteps, Rereader
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.steps.joins.lookup_node import LookupNode

RELOAD_RECORDS_MIN: Final = 10_000
_timestamp: Final = attrgetter("timestamp")
_rank: Final = attrgetter("timestamp", "partition")


class RowVersion(NamedTuple):
    """One record of a table. Its value is None for a deletion."""

    timestamp: int
    partition: int
    value: Value


class TableHistory:
    """The versions that remain in some partitions of a table's topics, and the gaps among them.

    It has no versions unless the table's rows can be computed again.
    """

    def __init__(
        self, rereader: Rereader, join: LookupNode, partitions: list[TopicPartition], orders_by_time: bool
    ) -> None:
        """Prepare without reading. See `ReplacedRows` for `orders_by_time`."""
        self._rereader = rereader
        self._partitions = partitions
        self._orders_by_time = orders_by_time
        self._sources = {node.topic: node for node in join.table_sources}
        self._has_rows = join.is_table_repeatable
        self._has_keys = self._has_rows or join.has_stored_keys
        self._steps = RepeatedSteps(rereader, join, join.parents[1] if self._has_rows else None)
        self._consumer = rereader.consumer()
        self._finders: dict[TopicPartition, GapFinder] = {}
        self._records = 0
        self._reload_records = 0
        self._by_key: dict[bytes | None, list[RowVersion]] = {}
        self.gaps: dict[TopicPartition, TableGap] = {}

    def close(self) -> None:
        self._consumer.close()

    def version(self, key: bytes | None, time_ms: int) -> RowVersion | None:
        """Return a key's version at a time, or None if none is that old."""
        versions = self._by_key.get(key, ())
        index = bisect_right(versions, time_ms, key=_timestamp)
        return versions[index - 1] if index else None

    def next_ms(self, key: bytes | None, time_ms: int) -> int | None:
        """Return the time of a key's first version after a time, if it has one."""
        versions = self._by_key.get(key, ())
        index = bisect_right(versions, time_ms, key=_timestamp)
        return versions[index].timestamp if index < len(versions) else None

    def catch_up(self) -> None:
        """Read the records that have been written since the last call.

        Whenever the index has doubled, it is loaded again, which frees the versions that compaction has removed.
        """
        if self._records >= self._reload_records or not self._read():
            self._load()

    def _load(self) -> None:
        cluster = self._rereader.cluster
        self._by_key = {}
        self._records = 0
        self._consumer.assign(self._partitions)
        for tp, first in self._consumer.beginning_offsets(self._partitions).items():
            self._consumer.seek(tp, first)
            self._finders[tp] = GapFinder(cluster, tp, first)
            retention_ms = int(readable_config(cluster, tp.topic).get("delete.retention.ms", 0))
            self.gaps[tp] = TableGap(runtime_of(cluster).clock.wall_ms() - retention_ms, self._has_keys)
            if first:
                self.gaps[tp].offset = 0
        self._read()
        self._reload_records = max(RELOAD_RECORDS_MIN, 2 * self._records)

    def _read(self) -> bool:
        """Read to the end, and return whether no record was missing."""
        is_complete = True
        for columns in self._rereader.poll_until(
            self._consumer, self._consumer.end_offsets(self._partitions)
        ):
            tp = TopicPartition(columns.topic, columns.partition)
            gap = self.gaps[tp]
            self._records += len(columns)
            if (offset := self._finders[tp].advance(columns.offsets)) is not None:
                gap.offset = min(gap.offset, offset)
                is_complete = False
            for rows in self._steps.rows(self._sources[tp.topic], columns):
                gap.add(rows)
                if self._has_rows:
                    self._add(tp.partition, rows)
        return is_complete

    def _add(self, partition: int, rows: RowBatch) -> None:
        for key, timestamp, value in zip(rows.keys, rows.timestamps, rows.shown, strict=True):
            versions = self._by_key.setdefault(key, [])
            if value is None or not self._orders_by_time:
                while (
                    versions and versions[-1].timestamp >= timestamp and versions[-1].partition == partition
                ):
                    versions.pop()
            # A key is in several partitions if the topic has gained some.
            insort(versions, RowVersion(timestamp, partition, value), key=_rank)
