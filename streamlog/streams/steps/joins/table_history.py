"""The versions of a table's rows, for lookups as of a record's time (KIP-889).

They are an index of the table's topic, and are stored nowhere else. The topic's options therefore decide how long a
version lasts, erasure has no copy to find, and a program can become versioned without a rebuild.

A record gets the version that was written last among those that are not newer than itself. Unlike in Kafka Streams,
a backdated write also replaces newer versions, because it is the one that compaction keeps.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from streamlog.client.reading.compacted_offsets import GapFinder
from streamlog.record import TopicPartition
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.joins.rereading import RepeatedSteps, Rereader

if TYPE_CHECKING:
    from streamlog.streams.rows.batch import RowBatch
    from streamlog.streams.steps.joins.lookup_node import LookupNode

RELOAD_RECORDS_MIN: Final = 10_000
_timestamp: Final = attrgetter("timestamp")
_rank: Final = attrgetter("timestamp", "partition")


class RowVersion(NamedTuple):
    """One record of a table. Its value is None for a deletion."""

    timestamp: int
    partition: int
    offset: int
    value: Value


class RowVersions:
    """The versions of each key in time order.

    Attributes:
        first_ms: The time of each partition's first record.
        gaps: The first offset of each partition whose record has been removed, if there is one.
    """

    def __init__(self) -> None:
        self._by_key: dict[bytes | None, list[RowVersion]] = {}
        self.first_ms: dict[int, int] = {}
        self.gaps: dict[int, int] = {}

    def add(self, partition: int, rows: RowBatch) -> None:
        """Add the next rows of a partition, whose `order` is their offset."""
        self.first_ms.setdefault(partition, rows.timestamps[0])
        for key, timestamp, offset, value in zip(
            rows.keys, rows.timestamps, rows.order, rows.shown, strict=True
        ):
            if key is None:
                continue
            versions = self._by_key.setdefault(key, [])
            while versions and versions[-1].timestamp >= timestamp and versions[-1].partition == partition:
                versions.pop()
            # A key is in several partitions if the topic has gained some.
            insort(versions, RowVersion(timestamp, partition, offset, value), key=_rank)

    def nearest(self, key: bytes | None, time_ms: int) -> RowVersion | None:
        """Return a key's version at a time, or else its oldest one, or None if it has none."""
        versions = self._by_key.get(key)
        return versions[max(0, bisect_right(versions, time_ms, key=_timestamp) - 1)] if versions else None

    def follows_gap(self, version: RowVersion) -> bool:
        """Return whether a record before a version has been removed."""
        return self.gaps.get(version.partition, version.offset) < version.offset


class TableHistory:
    """Keeps `versions` up to date with some partitions of a table's topic."""

    def __init__(self, rereader: Rereader, join: LookupNode, partitions: list[TopicPartition]) -> None:
        self._rereader = rereader
        self._partitions = partitions
        (self._source,) = join.table_sources
        self._steps = RepeatedSteps(rereader, join, join.parents[1])
        self._consumer = rereader.consumer()
        self._finders: dict[int, GapFinder] = {}
        self._records = 0
        self._reload_records = 0
        self.versions = RowVersions()

    def close(self) -> None:
        self._consumer.close()

    def catch_up(self) -> None:
        """Read the records that have been written since the last call.

        Whenever the index has doubled, it is loaded again, which frees the versions that compaction has removed.
        """
        if self._records >= self._reload_records or not self._read():
            self._load()

    def _load(self) -> None:
        self.versions = RowVersions()
        self._records = 0
        self._consumer.assign(self._partitions)
        for tp, first in self._consumer.beginning_offsets(self._partitions).items():
            self._consumer.seek(tp, first)
            self._finders[tp.partition] = GapFinder(self._rereader.cluster, tp, first)
            if first:
                self.versions.gaps[tp.partition] = 0
        self._read()
        self._reload_records = max(RELOAD_RECORDS_MIN, 2 * self._records)

    def _read(self) -> bool:
        """Read to the end, and return whether no record was missing."""
        is_complete = True
        for columns in self._rereader.poll_until(
            self._consumer, self._consumer.end_offsets(self._partitions)
        ):
            self._records += len(columns)
            gap = self._finders[columns.partition].advance(columns.offsets)
            if gap is not None:
                self.versions.gaps.setdefault(columns.partition, gap)
                is_complete = False
            for rows in self._steps.rows(self._source, columns):
                self.versions.add(columns.partition, rows)
        return is_complete
