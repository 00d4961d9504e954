"""The rule that selects the latest record of a key, for all readers of a whole topic.

Within a partition, the latest record has the highest offset. After `add_partitions`, a key can have records in
several partitions, whose offsets cannot be compared. Of the last record in each, the latest is then the one with
the highest timestamp. On a tie, it is the one in the partition that producers would choose now.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import compress, repeat
from typing import Any

from streamlog.client.producing.partitioner import Crc32Partitioner, Murmur2Partitioner
from streamlog.columns import Columns
from streamlog.columns import selected_records as selected_records
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.record import Record

type Entry = tuple[Any, ...]
"""A record's offset, timestamp and key, followed by the fields that the caller keeps."""


def is_row(latest: Record, expired: range) -> bool:
    """Return whether a key's latest record is a row: it is no tombstone, and its timestamp is not `expired`."""
    return latest.value is not None and latest.timestamp not in expired


class LatestRecords:
    """Collects the latest record of each key, including tombstones. Records without a key are ignored."""

    def __init__(self, partitions: int) -> None:
        self._partitions = partitions
        self._last: dict[int, dict[bytes | None, Entry]] = {}
        self._ends: dict[int, int] = {}
        self._has_spellings = False

    def add(
        self, part: Columns, *fields: Iterable[Any], identities: Sequence[bytes | None] | None = None
    ) -> None:
        """Add records of a partition, in any order. They need timestamps unless the topic has one partition.

        Args:
            part: The records.
            *fields: The columns to keep in the entries.
            identities: A replacement for the keys, if keys with different bytes can be equal.
        """
        keys = part.keys or []
        entries = zip(part.offsets, part.timestamps or repeat(None), keys, *fields, strict=False)
        last = self._last.setdefault(part.partition, {})
        keyed: Iterable[tuple[bytes | None, Entry]] = zip(
            keys if identities is None else identities, entries, strict=True
        )
        # A table's copy has one record of each spelling of a key, in the order of their first records.
        self._has_spellings = self._has_spellings or (identities is not None and identities != keys)
        if self._has_spellings or (part and part.offsets[0] < self._ends.get(part.partition, 0)):
            keyed = ((key, entry) for key, entry in keyed if key not in last or last[key][0] < entry[0])
        last.update(keyed)
        if part:
            self._ends[part.partition] = max(part.offsets[-1] + 1, self._ends.get(part.partition, 0))
        last.pop(None, None)

    def by_partition(self) -> Iterator[tuple[int, Iterable[Entry]]]:
        """Yield each partition with the entries of the keys whose latest record it has."""
        moved = self._moved()
        for partition, last in self._last.items():
            is_latest = (moved.get(key, partition) == partition for key in last)
            yield partition, compress(last.values(), is_latest) if moved else last.values()

    def moved_offsets(self) -> dict[int, set[int]]:
        """Return the offsets of the latest records of the keys that are in several partitions."""
        offsets: dict[int, set[int]] = {}
        for key, partition in self._moved().items():
            offsets.setdefault(partition, set()).add(self._last[partition][key][0])
        return offsets

    def _moved(self) -> dict[bytes | None, int]:
        """Return the partition of the latest record, for each key that is in several partitions."""
        seen: set[bytes | None] = set()
        shared: set[bytes | None] = set()
        for last in self._last.values() if len(self._last) > 1 else ():
            shared |= seen.intersection(last)
            seen.update(last)
        return {
            key: max(self._rank(number, last[key]) for number, last in self._last.items() if key in last)[-1]
            for key in shared
        }

    def _rank(self, partition: int, entry: Entry) -> tuple[int, bool, bool, int]:
        _, timestamp, key, *_ = entry
        return (
            timestamp,
            Crc32Partitioner.hash(key) % self._partitions == partition,
            Murmur2Partitioner.hash(key) % self._partitions == partition,
            partition,
        )


def lacks_keys(cluster: ClusterClients, topic: str) -> bool:
    """Return whether a topic has records, and none of them has a key."""
    has_records = False
    for partition in cluster.topic(topic):
        offset = 0
        while records := partition.read(max(offset, partition.log_start_offset), 100):
            if any(record.key is not None for record in records):
                return False
            has_records, offset = True, records[-1].offset + 1
    return has_records


def at_offsets(part: Columns, offsets: set[int]) -> Columns:
    """Return the records that have one of the given offsets."""
    return selected_records(part, [offset in offsets for offset in part.offsets])


def selected(part: Columns, rows: Sequence[int]) -> Columns:
    """Return the records with the given indexes."""
    columns = (part.offsets, part.timestamps, part.keys, part.values, part.headers)
    kept: list[Any] = [None if column is None else [column[row] for row in rows] for column in columns]
    return Columns(part.topic, part.partition, *kept)
