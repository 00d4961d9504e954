"""Warn if the members of a `process` group can overwrite each other's changes to a row.

Each input partition has one member. A row that is read and written for the records of only one partition is
therefore safe. A process sees that a row is shared if it gets records for it from two partitions. If the other
partition's member is in another process, it sees instead that the row differs from what it last wrote.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol
from zlib import crc32

from streamlog import pitfalls
from streamlog.client.consuming.consumer import engine_of
from streamlog.record import Record, TopicPartition
from streamlog.runtime.nonblocking import check_may_block

if TYPE_CHECKING:
    from streamlog.client.backend import Backend
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.reading.record_decoder import Spelling

ROWS_MAX: Final = 10_000
"""The number of rows that are remembered. Beyond it, the check starts over."""
BRACE: Final = ord("{")
"""A value without this byte has no fields. Searching bytes for an integer is faster than for bytes."""
Row = tuple[str, bytes]
"""A table's name and a canonical key."""
Sources = dict[Row, tuple[str, int]]
"""For each row, the input partition for which any worker of a run last changed it."""
_Outputs = list[tuple[str | None, tuple[bytes | None, bytes | None] | Record]]


class Table(Protocol):
    """A table that a handler reads."""

    topic: str
    spelling: Spelling

    def check_replacement(self, canonical: bytes, value: bytes | None) -> None: ...


class RowChanges:
    """The rows that one worker's handler reads and then writes."""

    def __init__(self, backend: Backend, consumer: Consumer, sources: Sources, workers: int) -> None:
        self._backend = backend
        self._consumer = consumer
        self._sources = sources
        self._workers = workers
        self.tables: dict[str | None, Table] = {}
        """The tables that the handler has read so far."""
        self._reads: dict[Row, bytes | None] = {}
        """The values that it has read for the current record."""
        self._direct_writes: _Outputs = []
        self._generation = -1
        self._has_other_members: bool | None = None
        self._written: dict[Row, int] = {}
        """The checksum of the value that this worker last gave each row, since the last rebalance or abort."""

    def forget_writes(self) -> None:
        """Forget the values that were written, because they may not have been committed."""
        self._written = {}

    def note_read(self, table: Table, key: bytes, value: bytes | None) -> None:
        """Note the result of a lookup of a canonical key."""
        self.tables[table.topic] = table
        # A group's only member can lose nothing but the fields of a JSON object.
        if (value is not None and BRACE in value) or not self._is_alone():
            self._reads.setdefault((table.topic, key), value)

    def _is_alone(self) -> bool:
        membership = engine_of(self._consumer).membership
        is_current = membership is not None and membership.generation == self._generation
        return is_current and self._has_other_members is False

    def note_write(self, record: Record) -> None:
        """Note that the handler has written a row itself, instead of returning it."""
        if record.topic in self.tables:
            self._direct_writes.append((record.topic, record))

    def check(self, record: Record, outputs: _Outputs, stored: Callable[[Record], Record]) -> None:
        """Examine the handler's outputs for an input record. `stored` returns that record with its key as bytes."""
        if not (self._reads or self._direct_writes or self._has_other_members):
            return
        for topic, output in self._direct_writes + outputs:
            table = self.tables.get(topic)
            if table is None:
                continue
            if not isinstance(output, Record):
                output = Record(table.topic, key=output[0], value=output[1])
            row = table.topic, table.spelling.identify(output)
            if row in self._reads:
                table.check_replacement(row[1], output.value)
                self._check_row(record, row, self._reads[row])
                del self._reads[row]
            if self._has_other_members and output.key != stored(record).key and row in self._sources:
                self._written[row] = crc32(output.value or b"")
            else:
                self._written.pop(row, None)
        self._reads = {}
        self._direct_writes = []

    def _check_row(self, record: Record, row: Row, old: bytes | None) -> None:
        membership = engine_of(self._consumer).membership
        if membership is not None and membership.generation != self._generation:
            self._generation = membership.generation
            self._has_other_members = None
            self.forget_writes()
        if self._has_other_members is None:
            self._has_other_members = self._workers > 1 or self._lacks_partitions()
        if not self._has_other_members:
            return
        if max(len(self._sources), len(self._written)) >= ROWS_MAX:
            self._sources.clear()
            self.forget_writes()
        source = record.topic, record.partition
        earlier = self._sources.get(row, source)
        self._sources[row] = source
        if earlier != source and not self._is_copartitioned(earlier, record.partition):
            self._warn(row, f"for records of both {earlier[0]}-{earlier[1]} and {source[0]}-{source[1]}")
        elif old is not None and self._written.get(row, crc32(old)) != crc32(old):
            self._warn(row, "for records with other keys, and another writer changes it too")

    def _lacks_partitions(self) -> bool:
        check_may_block()
        topics = self._backend.topics
        counts = [len(topics[name].partitions) for name in self._consumer.subscription if name in topics]
        return len(self._consumer.assignment) < sum(counts)

    def _is_copartitioned(self, other: tuple[str, int], number: int) -> bool:
        return other[1] == number and TopicPartition(*other) in self._consumer.assignment

    def _warn(self, row: Row, cause: str) -> None:
        pitfalls.warn(
            "lost-update",
            f"group {self._consumer.config.group_id!r} on topic {row[0]!r}",
            f"process() reads and writes the row {row[1]!r:.80} {cause}, so the group's members can overwrite each "
            "other's changes",
            count=0,
            remedy="Give the input records the key of their row, or run the group with one worker in one process",
        )
