"""Read only the records of a topic that a pull query's conditions on time, offset and partition can match.

    rowpartition    other partitions are not assigned
    rowoffset       the consumer seeks to each range and stops at the end of the last
    rowtime >=      the log's time index gives the first record with such a timestamp
    rowtime <       timestamps can be out of order, so the scan continues to the end, but it does not decode the
                    records outside the range

A table's row is the latest record of its key, and a later record may replace it. A table is therefore read from
the first possible offset through the end of the partition. That record can also be in another partition, so a table
with several is restricted only by time. `pull.key_lookup` handles conditions on the key.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from itertools import starmap
from typing import Final

from streamlog.client.cancellation import check_cancelled
from streamlog.client.reading.record_decoder import AS_STORED
from streamlog.client.topics.stale_reads import await_own_outputs
from streamlog.client.topics.stored_rows import Check
from streamlog.columns import Columns
from streamlog.format.batch_columnar import COPY_HEADERS
from streamlog.record import TopicPartition
from streamlog.sql import provenance
from streamlog.sql.columns.ranges import END, EVERYTHING, Ranges, intersection, union
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.functions.types import BIGINT, SqlType
from streamlog.sql.typedefs import Block
from streamlog.streams.for_sql.rows import running_max
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.reading.latest import selected
lazy from streamlog.sql.columns.cached_scan import CachedScan, joined
lazy from streamlog.sql.columns.rare_fields import NewFields
lazy from streamlog.sql.columns.table_cache import Snapshot
lazy from streamlog.sql.columns.table_copy import Equality
lazy from streamlog.sql.pull.key_lookup import KeyLookup

BLOCK_RECORDS: Final = 2_000
"""The size of a block. Its decoded values should fit in the CPU's cache, since a query passes over them repeatedly."""
_SEEK_GAP: Final = 2_000
"""Ranges of offsets that are closer than this are read as one, because a seek discards the fetched records."""
_SELECTIVE: Final = 0.15
"""The fraction of matching records up to which it pays to decode the columns of a condition separately."""
ROW_ORDER: Final = "row order"
"""A hidden column that sorts rows as a persistent query merges them: by their partition's time, then its number."""
_ORDERING: Final = ("rowtime", "rowpartition")
WRITE_ORDER: Final = (*_ORDERING, "rowoffset")
"""The columns that sort the rows of a table by their latest records."""
type Select = Callable[[Block, int], Sequence[int]]
"""Takes a block and its size, and returns the indexes of the rows to keep."""


class Scan:
    """A topic as the input of a pull query."""

    named = None

    def __init__(
        self,
        topic: TopicSource,
        new_fields: NewFields | None = None,
        needs_order: bool = False,
    ) -> None:
        """Create a scan of the whole topic.

        Args:
            topic: The topic and its columns.
            new_fields: Inspects what is read, if the topic's columns were inferred from a sample.
            needs_order: Add the column `ROW_ORDER`, unless the records are read in that order anyway.
        """
        is_mixed = topic.partitions > 1 or topic.is_table
        self._ordering = WRITE_ORDER if topic.is_table else _ORDERING
        self._has_order = (
            needs_order
            and is_mixed
            and all(name in topic.columns and name not in topic.shown for name in self._ordering)
        )
        self.topic = topic
        self._new_fields = new_fields
        self._ranges = dict.fromkeys(("partition", "offset", "timestamp"), EVERYTHING)
        self._condition: tuple[Sequence[str], Select] | None = None
        self.lookup: KeyLookup | None = None
        """The keys to which the query's condition limits the rows."""
        self.equalities: Callable[[], Sequence[Equality]] = tuple
        """Returns the values to which the condition limits some columns."""
        self._has_read_cache = False

    @property
    def is_indexed(self) -> bool:
        """Whether the lookup can replace the scan, because nothing else selects the records."""
        return self.lookup is not None and self.lookup.is_indexed and self._is_unrestricted

    @property
    def is_cached(self) -> bool:
        """Whether the last pass has read a table's rows from memory, and nothing else selects the records."""
        return self._has_read_cache and self._is_unrestricted

    @property
    def _is_unrestricted(self) -> bool:
        is_whole = all(ranges == EVERYTHING for ranges in self._ranges.values())
        return is_whole and self.topic.current_rows is None

    @property
    def columns(self) -> Mapping[str, SqlType]:
        return {**self.topic.columns, ROW_ORDER: BIGINT} if self._has_order else self.topic.columns

    @property
    def shown(self) -> Sequence[str]:
        return self.topic.shown

    def restrict(self, ranges: Mapping[str, Ranges]) -> None:
        needs_all = self.topic.is_table and self.topic.partitions > 1
        for name, some in ranges.items():
            position = self.topic.position_of(name)
            if position == "timestamp" or (position is not None and not needs_all):
                self._ranges[position] = intersection(self._ranges[position], some)

    def prefilter(self, names: Sequence[str], select: Select) -> None:
        """Allow the scan to omit the rows that fail a condition on the named columns, before decoding the others."""
        if not self.topic.is_table and self.topic.event_time is None:
            self._condition = names, select

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        if self._has_order and ROW_ORDER in names:
            return self._with_order(names)
        new_fields = self.new_fields_for(names)
        blocks = self._from_copy(names, new_fields) if self._may_use_copy(names) else None
        self._has_read_cache = blocks is not None
        if blocks is not None:
            return blocks

        def read(fields: set[str]) -> Iterator[Columns]:
            parts = self._selected(fields if new_fields is None else fields | {"headers"}, names, new_fields)
            for part in parts:
                if new_fields is not None:
                    new_fields.inspect(part)
                yield part

        return self.topic.blocks(names, read=read)

    def new_fields_for(self, names: Sequence[str]) -> NewFields | None:
        """Return the collector that must inspect the records, if the named columns are those of a `*`."""
        new_fields = self._new_fields
        has_star = new_fields is not None and new_fields.has_star and set(self.shown) <= set(names)
        return new_fields if has_star else None

    def _may_use_copy(self, names: Sequence[str]) -> bool:
        """Return whether to read a table from memory, because no lookup finds its rows and it needs no log."""
        topic = self.topic
        if not topic.is_table or topic.shows_headers(names):
            return False
        if topic.current_rows is not None:
            return isinstance(topic.current_rows, Snapshot)
        return not self.is_indexed or self.lookup is None or self.lookup.keys() is None

    def _from_copy(
        self, names: Sequence[str], new_fields: NewFields | None
    ) -> Iterator[tuple[int, Block]] | None:
        """Read at least the rows that satisfy the condition from this process's copy of the table, if it has one."""
        topic = self.topic
        equalities = [equality for equality in self.equalities() if equality[0] in names]
        if equalities and (parts := self.rows_with(names, equalities)) is not None:
            return self._in_one_block(parts, names)
        snapshot = topic.current_rows if isinstance(topic.current_rows, Snapshot) else topic.cached_rows()
        if snapshot is None:
            return None
        inspections = topic.hidden_field_search(names)
        inspections += [] if new_fields is None else [(new_fields.check.name, new_fields.finds_nothing)]
        return CachedScan(snapshot, topic).blocks(names, inspections)

    def rows_with(self, names: Sequence[str], equalities: Sequence[Equality]) -> list[Columns] | None:
        """Return the result of `TopicSource.rows_with` for a query of the named columns."""
        checks = list(starmap(Check, self.topic.hidden_field_search(names)))
        if (new_fields := self.new_fields_for(names)) is not None:
            checks.append(new_fields.check)
        return self.topic.rows_with(equalities, checks)

    def _in_one_block(self, parts: list[Columns], names: Sequence[str]) -> Iterator[tuple[int, Block]]:
        if parts:
            pieces = [(part.partition, part.offsets, self.topic.block(part, names)) for part in parts]
            yield sum([len(part.offsets) for part in parts]), joined(self.topic.name, pieces)
        provenance.announce(None)

    def _with_order(self, names: Sequence[str]) -> Iterator[tuple[int, Block]]:
        partitions = self.topic.partitions
        newest_ms = [-1] * self.topic.partitions
        others = [name for name in dict.fromkeys([*names, *self._ordering]) if name != ROW_ORDER]
        for count, block in self.blocks(others):
            if not count:
                continue
            if self.topic.is_table:
                block[ROW_ORDER] = [
                    (time * partitions + partition) * END + offset
                    for time, partition, offset in zip(*map(block.__getitem__, WRITE_ORDER), strict=True)
                ]
            else:
                partition = block["rowpartition"][0]
                times = running_max(block["rowtime"], newest_ms[partition])
                newest_ms[partition] = times[-1]
                block[ROW_ORDER] = [time * partitions + partition for time in times]
            yield count, {name: block[name] for name in names}

    def _selected(
        self, fields: set[str], names: Sequence[str], new_fields: NewFields | None
    ) -> Iterable[Columns]:
        """Return the records that the condition can match, by key if possible."""
        topic = self.topic
        lookup = self.lookup
        parts = self._parts(fields)
        keys = None if lookup is None else lookup.keys()
        if topic.cluster is not None:
            spelling = AS_STORED if lookup is None else lookup.spelling
            await_own_outputs(topic.cluster, topic.name, keys, spelling, is_lookup=topic.is_table)
        if lookup is not None and keys is not None:
            # A replica omits most headers, and `*` has a column for the fields of every row of a table.
            needs_scan = topic.is_table and (
                topic.shows_headers(names) or (new_fields and topic.follows_registry)
            )
            if self.is_indexed and not needs_scan and topic.loaded_records is None:
                found = lookup.indexed(keys, fields, None if new_fields is None else new_fields.check)
                if found is not None:
                    return found
            if not topic.is_table:
                parts = filter(
                    len, (lookup.spelling.select(part, keys) for part in self._parts(fields | {"key"}))
                )
        if self._condition is not None and set(self._condition[0]) < set(names):
            return self._prefiltered(parts, *self._condition)
        return parts

    def _prefiltered(
        self, parts: Iterator[Columns], names: Sequence[str], select: Select
    ) -> Iterator[Columns]:
        """Yield the records that satisfy a condition, or all records once it has proved to match many."""
        seen = kept = 0
        for part in parts:
            matches = selected(part, select(self.topic.block(part, names), len(part)))
            seen = seen + len(part)
            kept = kept + len(matches)
            if len(matches):
                yield matches
            if kept > _SELECTIVE * (seen + BLOCK_RECORDS):
                break
        yield from parts

    def _parts(self, fields: set[str]) -> Iterator[Columns]:
        topic = self.topic
        times = self._ranges["timestamp"]
        if topic.current_rows is not None:
            for part in topic.current_rows:
                topic.find_hidden_fields(part)
                yield part
            return
        partitions = [
            TopicPartition(topic.name, number)
            for start, end in intersection(self._ranges["partition"], [(0, topic.partitions)])
            for number in range(start, end)
        ]
        if not all(self._ranges.values()) or not partitions:
            return
        checks_times = times != EVERYTHING and not topic.is_table
        fields = fields | {"timestamp"} if checks_times else fields
        with closing(self._polled(partitions, fields)) as polled:
            parts = topic.without_copies(topic.with_later_rows(polled, fields), fields)
            for part in parts:
                topic.find_hidden_fields(part)
                if checks_times:
                    part = _between_times(part, times[0][0], times[-1][1])
                if len(part):
                    yield part

    def _polled(self, partitions: list[TopicPartition], fields: set[str]) -> Generator[Columns]:
        with self.topic.consumer() as consumer:
            consumer.assign(partitions)  # This fixes the end offsets, so it precedes the lookups.
            yield from read_ranges(consumer, self._offsets(consumer, partitions), {*fields, COPY_HEADERS})

    def _offsets(self, consumer: Consumer, partitions: list[TopicPartition]) -> dict[TopicPartition, Ranges]:
        """Return the ranges of offsets to read in each partition."""
        offsets = self._ranges["offset"]
        since_ms = self._ranges["timestamp"][0][0]
        offsets = [(offsets[0][0], END)] if self.topic.is_table else union(offsets, _SEEK_GAP)
        if since_ms <= 0:
            return dict.fromkeys(partitions, offsets)
        firsts = consumer.offsets_for_times(dict.fromkeys(partitions, since_ms))
        return {
            partition: [] if first is None else intersection(offsets, [(first.offset, END)])
            for partition, first in firsts.items()
        }


def read_ranges(
    consumer: Consumer, wanted: Mapping[TopicPartition, Ranges], fields: set[str]
) -> Iterator[Columns]:
    """Yield the records in the given ranges of offsets.

    Args:
        consumer: A consumer with `stop_at_end`, to which the partitions are assigned.
        wanted: The ranges of each partition. They may extend beyond either end of the log.
        fields: The record fields to read.
    """
    consumer.seek_to_beginning(list(wanted))
    remaining: dict[int, deque[tuple[int, int]]] = {}
    for partition, ranges in wanted.items():
        remaining[partition.partition] = deque(ranges)
        if not ranges:
            consumer.pause(partition)
        elif ranges[0][0] > 0:
            _advance(consumer, partition, remaining[partition.partition], consumer.position(partition))
    while not consumer.at_end:
        check_cancelled()
        for part in consumer.poll_columns(fields=fields):
            queue = remaining[part.partition]
            offsets = part.offsets
            for start, end in queue:
                if start > offsets[-1]:
                    break
                low = bisect_left(offsets, start)
                high = bisect_right(offsets, end - 1)
                for first in range(low, high, BLOCK_RECORDS):
                    yield part.between(first, min(high, first + BLOCK_RECORDS))
            _advance(consumer, TopicPartition(part.topic, part.partition), queue, offsets[-1] + 1)


def _advance(
    consumer: Consumer, partition: TopicPartition, queue: deque[tuple[int, int]], position: int
) -> None:
    """Drop the ranges before `position` and seek to the next one. Pause the partition if none is left."""
    while queue and queue[0][1] <= position:
        queue.popleft()
    if queue and queue[0][0] <= position:
        return
    if queue and queue[0][0] < consumer.end_offsets([partition])[partition]:
        consumer.seek(partition, queue[0][0])
    else:
        consumer.pause(partition)


def _between_times(part: Columns, start_ms: int, end_ms: int) -> Columns:
    """Return the records whose timestamps are at least `start_ms` and less than `end_ms`."""
    times = part.timestamps or ()
    lowest = min(times)
    highest = max(times)
    if start_ms <= lowest and highest < end_ms:
        return part
    if highest < start_ms or lowest >= end_ms:
        return Columns(part.topic, part.partition, ())
    return selected(part, [row for row, time in enumerate(times) if start_ms <= time < end_ms])
