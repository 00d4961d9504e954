"""Records that have been read but not yet processed, and the choice of the next batch.

    partition 0   5  7  9 | 12 ...            The record with the lowest time comes next, as in Kafka Streams.
    partition 1   6  8 | (more to read)       Here the batch ends at 8, because partition 1 may have another 8.

A partition's time at a record is the highest event time up to that record, so records that are out of order
keep their position in their partition.

Invariant: the order does not depend on how many records are read or taken at a time.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, cycle, pairwise, repeat
from operator import sub
from typing import NamedTuple

from streamlog.columns import Columns, joined
from streamlog.record import TopicPartition
from streamlog.streams.rows.batch import RowBatch, running_max
from streamlog.streams.tasks.progress import TimeProgress
from streamlog.streams.tasks.stream_time import UNLIMITED, trusted_times
lazy from streamlog.streams.rows.event_time import EventTimes

type Frontier = tuple[int, int]
"""A time and a topic's rank. Records that are not available yet may be ordered anywhere after this point."""


class TakenRecords(NamedTuple):
    """The records of one partition in a batch.

    Attributes:
        columns: The records, with their own timestamps.
        order: Each record's position among all records of its task's batch.
        newest_ms: The highest event time.
        event_times: The extracted event times, if the topic has a rule for them.
        trusted_ms: The highest event time that may advance stream time, if some come from a wrong clock.
    """

    columns: Columns
    order: Sequence[int]
    newest_ms: int
    event_times: "EventTimes | None" = None
    trusted_ms: int | None = None


class BatchOrigin:
    """Maps the positions in a task's batch to the input records."""

    def __init__(self, parts: Sequence[TakenRecords]) -> None:
        self._parts = parts
        self.has_records = bool(parts)
        self._records: dict[int, tuple[Columns, int]] = {}

    def __call__(self, place: int) -> tuple[TopicPartition, int]:
        """Return the partition and offset of the record at a position."""
        for part in self._parts:
            index = bisect_left(part.order, place)
            if index < len(part.order) and part.order[index] == place:
                columns = part.columns
                return TopicPartition(columns.topic, columns.partition), columns.offsets[index]
        raise AssertionError(f"no record has position {place}")

    def attributed(self, rows: RowBatch) -> RowBatch:
        """Give each result of a whole batch the position of its key's last record, so that an error names that one.

        The positions are then out of order, so only a last step can use the rows.
        """
        last: dict[bytes | None, int] = {}
        for part in self._parts:
            last.update(zip(part.columns.keys or (), part.order, strict=False))
        end = max(last.values(), default=-1)
        order = [
            last.get(key, last.get(key.rpartition(b"@")[0], place)) if key and place == end else place
            for key, place in zip(rows.keys, rows.order, strict=True)
        ]
        return RowBatch(rows.keys, rows.values, rows.encoded, rows.timestamps, order, headers=rows.headers)

    def lowest_offsets(self) -> list[int]:
        """Return the position of the record with the lowest offset in each partition."""
        return [
            order[columns.offsets.index(min(columns.offsets))] for columns, order, *_ in self._parts if order
        ]

    def records(self, places: Sequence[int]) -> RecordLocations:
        """Return the records at many positions. Raise KeyError if a position has no record."""
        for columns, order, *_ in self._parts if places else ():
            start = bisect_left(order, places[0])
            if order[start : start + len(places)] == places:
                return RecordLocations([columns], range(start, start + len(places)))
        if not self._records:
            for part in self._parts:
                self._records |= {place: (part.columns, index) for index, place in enumerate(part.order)}
        records = [self._records[place] for place in places]
        return RecordLocations([columns for columns, _ in records], [index for _, index in records])


class RecordLocations:
    """The input record of each of some rows, as its columns and its index in them."""

    def __init__(self, columns: list[Columns], indexes: Sequence[int]) -> None:
        """Wrap the records. If `indexes` is a range, `columns` has a single element for all of them."""
        self._columns = columns
        self._indexes = indexes

    def __len__(self) -> int:
        return len(self._indexes)

    def __getitem__(self, row: int) -> tuple[Columns, int]:
        return self._columns[row % len(self._columns)], self._indexes[row]

    def __iter__(self) -> Iterator[tuple[Columns, int]]:
        return zip(cycle(self._columns), self._indexes)

    def values(self, topic: str | None = None) -> list[bytes | None]:
        """Return the value of each record. If a topic is given, that of a record from another topic is None."""
        if len(self._columns) == 1 and (only := self._columns[0]).values and topic in (None, only.topic):
            return list(map(only.values.__getitem__, self._indexes))
        return [part.values[at] if part.values and topic in (None, part.topic) else None for part, at in self]

    def positions(self) -> Columns:
        """Return the offsets and headers of the records, with the topic and partition of the first one."""
        first = self._columns[0]
        indexes = self._indexes
        if isinstance(indexes, range):
            offsets = first.offsets[indexes.start : indexes.stop]
            headers = first.headers[indexes.start : indexes.stop] if first.headers else [()] * len(indexes)
        else:
            offsets = [columns.offsets[index] for columns, index in self]
            headers = [columns.headers[index] if columns.headers else () for columns, index in self]
        return Columns(first.topic, first.partition, offsets, headers=headers)


class PartitionBuffer:
    """The unprocessed records of one partition, in offset order.

    Attributes:
        columns: The records that can be taken.
        time_ms: The highest event time that has been taken.
        active_ms: The wall-clock time at which records were last taken.
        watermark_ms: For a repartition topic, the watermark after the records that have been taken.
        has_records: Whether any record has been read since the partition was assigned.
        stop_offset: An offset from which no record may be taken yet. Only a backfill sets one.
        ahead_ms: How far an event time may be ahead of both the wall clock and the partition's time, and advance it.
    """

    def __init__(self, progress: TimeProgress) -> None:
        self.columns: Columns | None = None
        self.time_ms = progress.time_ms
        self.active_ms = progress.active_ms
        self.watermark_ms = progress.watermark_ms
        self.has_records = False
        self.stop_offset: int | None = None
        self.ahead_ms = UNLIMITED
        self._event_times: EventTimes | None = None
        self._read_ms = self.time_ms
        """The partition's time after the last record that has been read."""
        self._trusted: list[int] | None = None
        """The event times, with -1 for those from a wrong clock, while there are any."""

    def __len__(self) -> int:
        return 0 if self.columns is None else len(self.columns)

    @property
    def available(self) -> int:
        """The number of records before `stop_offset`."""
        if self.stop_offset is None or self.columns is None:
            return len(self)
        return bisect_left(self.columns.offsets, self.stop_offset)

    @property
    def first_offset(self) -> int | None:
        """The lowest offset that has been read but not taken."""
        return None if self.columns is None else self.columns.offsets[0]

    @property
    def bound_ms(self) -> int:
        """A time before which no record that has not been taken is ordered."""
        return max(self.time_ms, self.timestamps[0]) if self.columns is not None else self.time_ms

    @property
    def done(self) -> tuple[tuple[int, int, int], ...]:
        """The records after `first_offset` that have been taken. See `reorder_buffer.py`."""
        return ()

    @property
    def timestamps(self) -> list[int]:
        if self._trusted is not None:
            return self._trusted
        if self._event_times is not None:
            return self._event_times.times
        return [] if self.columns is None else self.columns.timestamps or []

    def add(self, columns: Columns, event_times: EventTimes | None = None, wall_ms: int = UNLIMITED) -> None:
        """Append records that have been read, with their event times if those are not their timestamps."""
        self.has_records = True
        own = columns.timestamps or []
        times = own if event_times is None else event_times.times
        trusted = self._without_future(times, own, wall_ms)
        if trusted is not times or self._trusted is not None:
            self._trusted = self.timestamps + trusted
        self.columns = columns if self.columns is None else joined([self.columns, columns])
        if self._event_times is None:
            self._event_times = event_times
        elif event_times is not None:
            self._event_times.times.extend(event_times.times)
            self._event_times.errors.update(event_times.errors)

    def _without_future(self, times: list[int], timestamps: list[int], wall_ms: int) -> list[int]:
        """Return the event times of new records, or a copy with -1 for those that come from a wrong clock.

        A record is judged by the time at which it was written, if that is earlier, so that a rebuild decides alike.
        That does not apply to a partition whose event times are ahead of its timestamps anyway.
        """
        newest_ms, ahead_ms = max(times, default=-1), self.ahead_ms
        if newest_ms - ahead_ms > self._read_ms and (
            newest_ms - ahead_ms > wall_ms
            or (times is not timestamps and max(map(sub, times, timestamps)) > ahead_ms)
        ):
            walls_ms: Iterable[int] = repeat(wall_ms)
            first_ms = times[0] if self._read_ms < 0 else self._read_ms
            if first_ms - ahead_ms <= timestamps[0] or first_ms - ahead_ms > wall_ms:
                walls_ms = map(min, timestamps, walls_ms)
            if (trusted := trusted_times(times, walls_ms, self._read_ms, ahead_ms)) != times:
                times, newest_ms = trusted, max(trusted)
        self._read_ms = max(self._read_ms, newest_ms)
        return times

    def times(self, count: int) -> list[int]:
        """Return the partition's time at each of the next `count` records."""
        return running_max(self.timestamps[: min(count, self.available)], self.time_ms)

    def take(self, order: Sequence[int]) -> TakenRecords:
        """Remove and return the first records, one for each position in `order`."""
        columns = self.columns
        event_times = self._event_times
        count = len(order)
        assert columns is not None
        self.columns = self._event_times = None
        if count < len(columns):
            columns, self.columns = columns.between(0, count), columns.between(count, len(columns))
            if event_times is not None:
                event_times, self._event_times = event_times.split(count, columns.offsets[-1])
        newest_ms = max((columns.timestamps or (-1,)) if event_times is None else event_times.times)
        trusted_ms = newest_ms
        if self._trusted is not None:
            trusted_ms, rest = max(self._trusted[:count]), self._trusted[count:]
            self._trusted = rest if -1 in rest else None
        self.time_ms = max(self.time_ms, trusted_ms)
        return TakenRecords(
            columns, order, newest_ms, event_times, self.time_ms if newest_ms > self.time_ms else None
        )


def take_all(
    buffers: Mapping[TopicPartition, PartitionBuffer], limit: int
) -> dict[TopicPartition, TakenRecords]:
    """Take up to `limit` records in any order. The partitions share the limit evenly."""
    if len(buffers) == 1:  # the common case, which decides the latency of a single record
        ((tp, buffer),) = buffers.items()
        return {tp: buffer.take(range(count))} if (count := min(limit, buffer.available)) else {}
    filled = sorted([(buffer.available, tp) for tp, buffer in buffers.items() if buffer.columns is not None])
    taken = {}
    for index, (available, tp) in enumerate(filled):
        count = min(available, limit // (len(filled) - index))
        if count:
            taken[tp] = buffers[tp].take(range(count))
            limit -= count
    return taken


def take_in_order(
    buffers: Mapping[TopicPartition, PartitionBuffer],
    times: Mapping[TopicPartition, list[int]],
    frontier: Frontier | None,
    ranks: Mapping[str, int],
    limit: int,
) -> dict[TopicPartition, TakenRecords]:
    """Take up to `limit` records in the order of their times.

    Args:
        buffers: The partitions to take from.
        times: The result of `times(limit)` for each buffer.
        frontier: The point after which nothing may be taken yet, if there is one.
        ranks: The order of the topics at equal times.
        limit: The maximum number of records.
    """
    if frontier is not None:
        time_ms, rank = frontier
        times = {
            tp: some[: (bisect_right if ranks[tp.topic] <= rank else bisect_left)(some, time_ms)]
            for tp, some in times.items()
        }
    filled = {
        tp: some
        for tp, some in sorted(times.items(), key=lambda item: (ranks[item[0].topic], item[0]))
        if some
    }
    if sum(map(len, filled.values())) > limit:
        last_ms = _time_at(list(filled.values()), limit)
        counts = {tp: bisect_left(some, last_ms) for tp, some in filled.items()}
        left = limit - sum(counts.values())
        for tp, some in filled.items():  # as many records with the last time as fit
            more = min(left, bisect_right(some, last_ms) - counts[tp])
            counts[tp] += more
            left -= more
        filled = {tp: some[: counts[tp]] for tp, some in filled.items() if counts[tp]}
    return _take_numbered(buffers, filled)


def _time_at(lists: Sequence[list[int]], count: int) -> int:
    """Return the time of the last of the first `count` records, given sorted lists of times."""
    low = min(some[0] for some in lists)
    high = max(some[-1] for some in lists)
    while low < high:
        middle = (low + high) // 2
        if sum([bisect_right(some, middle) for some in lists]) >= count:
            high = middle
        else:
            low = middle + 1
    return low


def merged_places(lists: tuple[list[int], ...]) -> list[list[int]]:
    """Return the position of each time after merging sorted lists. On a tie, the earlier list comes first."""
    times = [time for some in lists for time in some]
    places = [0] * len(times)
    for place, index in enumerate(sorted(range(len(times)), key=times.__getitem__)):
        places[index] = place
    return [places[start:end] for start, end in pairwise(accumulate(map(len, lists), initial=0))]


def _take_numbered(
    buffers: Mapping[TopicPartition, PartitionBuffer], times: Mapping[TopicPartition, list[int]]
) -> dict[TopicPartition, TakenRecords]:
    """Take a record for each time, and number the records of each task. `times` is sorted by rank."""
    taken: dict[TopicPartition, TakenRecords] = {}
    by_task: dict[int, list[TopicPartition]] = {}
    for tp in times:
        by_task.setdefault(tp.partition, []).append(tp)
    for partitions in by_task.values():
        orders: Sequence[Sequence[int]] = [range(len(times[partitions[0]]))]
        if len(partitions) > 1:
            orders = merged_places(tuple(times[tp] for tp in partitions))
        for tp, order in zip(partitions, orders, strict=True):
            taken[tp] = buffers[tp].take(order)
    return taken
