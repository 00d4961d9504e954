"""Restores time order in a repartition topic, where the records of several writers are interleaved.

Each record has a sort time, which never decreases for one writer, so that sorting keeps each writer's order.
It is the record's timestamp unless the record is out of order. Only then is it sent in a header.

The reader processes records by sort time and offset, so it can be ahead of its committed offset. It commits
entries `(end, time, offset)`, each of which means that a record is done if its offset is below `end` and it
sorts no later than `(time, offset)`. More than one entry is needed only after records arrive whose time has
already passed.
"""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import repeat
from typing import Any, Final

import msgspec

from streamlog.columns import Columns, joined
from streamlog.record import Headers
from streamlog.streams.rows.batch import running_max
from streamlog.streams.rows.event_time import EventTimes
from streamlog.streams.tasks.intake import PartitionBuffer, TakenRecords
from streamlog.streams.tasks.progress import TimeProgress
from streamlog.streams.tasks.stream_time import UNLIMITED, trusted_times

SORT_TIME: Final = "__streams.order"


def with_sort_times(
    timestamps: list[int], headers: Sequence[Headers] | None, first_ms: int, last_ms: int
) -> Sequence[Headers] | None:
    """Return the headers for the records that a task writes in one batch.

    Args:
        timestamps: The records' timestamps.
        headers: Their own headers, if any have some.
        first_ms: The time of the task's input before the batch.
        last_ms: The time of the task's input after the batch.
    """
    times = running_max(timestamps, first_ms)
    if times[-1] > last_ms:
        times = [min(time, max(last_ms, 0)) for time in times]
    if times == timestamps:
        return headers
    return [
        own if time == timestamp else (*own, (SORT_TIME, b"%d" % time))
        for time, timestamp, own in zip(times, timestamps, headers or [()] * len(times), strict=True)
    ]


class ReorderBuffer(PartitionBuffer):
    """The unprocessed records of one partition of a repartition topic, sorted by time."""

    def __init__(self, progress: TimeProgress) -> None:
        super().__init__(progress)
        self._done = list(progress.done)
        self._incoming: Columns | None = None
        """Records that have been read but not admitted."""
        self._times: list[int] = []
        self._end = 0
        """The offset after the last record that was admitted."""
        self._writers_ms = -1
        self._wall_ms = UNLIMITED

    def __len__(self) -> int:
        return len(self._times) + (0 if self._incoming is None else len(self._incoming))

    @property
    def first_offset(self) -> int | None:
        if self.columns is not None:
            return min(self.columns.offsets)
        return None if self._incoming is None else self._incoming.offsets[0]

    @property
    def bound_ms(self) -> int:
        bound_ms = min([self._writers_ms, *self._times[:1]])
        return self.time_ms if bound_ms == UNLIMITED else bound_ms

    @property
    def done(self) -> tuple[tuple[int, int, int], ...]:
        return tuple(self._done)

    def add(self, columns: Columns, event_times: EventTimes | None = None, wall_ms: int = UNLIMITED) -> None:
        self.has_records, self._wall_ms = True, wall_ms
        self._incoming = columns if self._incoming is None else joined([self._incoming, columns])

    def admit(self, end_offset: int, writers_ms: int) -> None:
        """Make the records below `end_offset` available. No later one sorts before `writers_ms`."""
        self._writers_ms = writers_ms
        incoming = self._incoming
        count = 0 if incoming is None else bisect_left(incoming.offsets, end_offset)
        if incoming is None or not count:
            return
        self._incoming = incoming.between(count, len(incoming)) if count < len(incoming) else None
        columns, times = _without_sort_times(incoming.between(0, count))
        self._end = columns.offsets[-1] + 1
        if any(end > columns.offsets[0] for end, _, _ in self._done):
            pending = [
                index
                for index, key in enumerate(zip(times, columns.offsets, strict=True))
                if not self._is_done(*key)
            ]
            columns, times = _select(columns, pending), [times[index] for index in pending]
        if self.columns is not None:
            columns, times = _concatenate(self.columns, columns), self._times + times
        if times != sorted(times):
            # Stable: equal times stay in offset order.
            indexes = sorted(range(len(times)), key=times.__getitem__)
            columns, times = _select(columns, indexes), [times[index] for index in indexes]
        self.columns, self._times = columns if times else None, times

    def times(self, count: int) -> list[int]:
        return self._times[:count]

    def take(self, order: Sequence[int]) -> TakenRecords:
        columns, count = self.columns, len(order)
        assert columns is not None
        key = self._times[count - 1], columns.offsets[count - 1]
        self.columns = None
        if count < len(columns):
            columns, self.columns = _select(columns, slice(count)), _select(columns, slice(count, None))
        self._times = self._times[count:]
        self.time_ms = max(self.time_ms, key[0])
        low = self._end if self.columns is None else min(self.columns.offsets)
        self._done = [entry for entry in self._done if entry[0] > self._end or entry[1:] > key]
        self._done = [entry for entry in (*self._done, (self._end, *key)) if entry[0] > low]
        times = columns.timestamps or [-1]
        newest_ms, trusted_ms = max(times), None
        if newest_ms - self.ahead_ms > max(self._wall_ms, self.time_ms):
            trusted_ms = max(trusted_times(times, repeat(self._wall_ms), self.time_ms, self.ahead_ms))
        return TakenRecords(columns, order, newest_ms, None, trusted_ms)

    def _is_done(self, time_ms: int, offset: int) -> bool:
        return any(offset < entry[0] and (time_ms, offset) <= entry[1:] for entry in self._done)


def _without_sort_times(columns: Columns) -> tuple[Columns, list[int]]:
    """Return the records as the program wrote them, and their sort times."""
    times = list(columns.timestamps or ())
    if columns.headers is None or not any(columns.headers):
        return columns, times
    headers = list(columns.headers)
    for index, own in enumerate(headers):
        if own and own[-1][0] == SORT_TIME:
            times[index], headers[index] = int(own[-1][1] or b""), own[:-1]
    return msgspec.structs.replace(columns, headers=headers), times


def _fields(columns: Columns) -> tuple[Any, ...]:
    return columns.offsets, columns.timestamps, columns.keys, columns.values, columns.headers


def _select(columns: Columns, chosen: list[int] | slice) -> Columns:
    """Return some of the records. Unlike `Columns.between`, this allows offsets in any order."""

    def selected(column: Any) -> Any:
        return column[chosen] if isinstance(chosen, slice) else [column[index] for index in chosen]

    fields: list[Any] = [None if column is None else selected(column) for column in _fields(columns)]
    return Columns(columns.topic, columns.partition, *fields)


def _concatenate(first: Columns, second: Columns) -> Columns:
    fields: list[Any] = [
        None if column is None else [*column, *other]
        for column, other in zip(_fields(first), _fields(second), strict=True)
    ]
    return Columns(first.topic, first.partition, *fields)
