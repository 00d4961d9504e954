"""The first half of an aggregation, which reduces a batch's rows to one partial per key and window.

    chunks of rows --add--> one Gathered per window --take--> Parts, or Singles (see `aggregating.py`)

Rows arrive in chunks that fit into the CPU cache, and the result is passed on once per batch. This half runs
before any repartitioning, so it can judge lateness by the time of the record's own input partition.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from streamlog.streams.rows.expressions import Column
from streamlog.streams.rows.formats import written_keys
from streamlog.streams.rows.rows import Rows, has_none
from streamlog.streams.rows.topology import EACH, Node
from streamlog.streams.rows.windows import Share, TimeWindows, share_out
from streamlog.streams.steps.aggregates import Aggregates
from streamlog.streams.steps.aggregating import Part, Single, Spec, read_at, report_late
from streamlog.streams.steps.computing import all_computed
from streamlog.streams.tasks.store import Store
from streamlog.streams.tasks.stream_time import UNLIMITED, StreamTime

if TYPE_CHECKING:
    from streamlog.streams.tasks.task import Task


class Gathered:
    """The partials of one window so far."""

    __slots__ = ("partials", "newest_ms")

    def __init__(self, aggregates: Aggregates) -> None:
        self.partials = aggregates.begin()
        self.newest_ms = -1


class Combine:
    """The first half of an aggregation over a stream."""

    def __init__(self, spec: Spec, task: Task, node: Node, store: Store | None) -> None:
        """Open the step. `store` is None if the partials are repartitioned before they reach the store."""
        self._spec, self._task, self._node = spec, task, node
        self._is_remote = store is None
        self._time = StreamTime() if store is None else store
        if self._is_remote and node.has_stream_time:
            task.track_time(f"{spec.store.name}:combine", self._time, node)
        self._gathered: dict[int | None, Gathered] = {}
        self._singles: list[Part | Single] = []

    def __call__(self, rows: Rows) -> Sequence[Part | Single]:
        self.add(rows)
        return self.take()

    def add(self, rows: Rows) -> None:
        """Add some of the batch's rows."""
        keys, columns, rows = self._columns(rows)
        if not len(rows):
            return
        spec, windows = self._spec, self._spec.windows
        if EACH in self._node.wanted or (
            self._is_remote and (spec.late is not None or spec.aggregates.is_ordered)
        ):
            self._add_singles(keys, columns, rows)
        elif windows is None:
            self._gather(None, keys, columns, rows.newest_ms)
        elif not isinstance(windows, TimeWindows):
            self._add_singles(keys, columns, rows)
        else:
            shares, late = _assign_windows(rows, [keys, *columns], self._time, windows)
            if late:
                report_late(self._task, spec, [read_at(rows, at) for at in late])
            for start_ms, newest_ms, (some_keys, *some) in shares:
                self._gather(start_ms, some_keys, some, newest_ms)

    def take(self) -> Sequence[Part | Single]:
        """Return the result for the whole batch, and start a new one."""
        made, self._singles = self._singles, []
        gathered, self._gathered = self._gathered, {}
        for start_ms in sorted(gathered, key=lambda start: start or 0):
            made.append(self._part(start_ms, gathered[start_ms]))
        return made

    def _gather(
        self, start_ms: int | None, keys: list[Any], columns: list[list[Any]], newest_ms: int
    ) -> None:
        found = self._gathered.get(start_ms)
        if found is None:
            found = self._gathered[start_ms] = Gathered(self._spec.aggregates)
        self._spec.aggregates.add_to(found.partials, keys, columns)
        found.newest_ms = max(found.newest_ms, newest_ms)

    def _part(self, start_ms: int | None, gathered: Gathered) -> Part:
        keys, partials = self._spec.aggregates.end(gathered.partials)
        by_key = gathered.partials[0] if len(gathered.partials) == 1 else None
        if self._spec.key is not None:
            by_key = None
            keys = written_keys(keys)
            if len(set(keys)) < len(keys):  # 5 and "5" are the same key once they are encoded
                again: dict[Any, Any] = {}
                for key, partial in zip(keys, partials, strict=True):
                    again[key] = (
                        self._spec.aggregates.combined(again[key], partial) if key in again else partial
                    )
                keys, partials = list(again), list(again.values())
        return Part(start_ms, keys, partials, gathered.newest_ms, by_key)

    def _columns(self, rows: Rows) -> tuple[list[Any], list[list[Any]], Rows]:
        """Return the keys, the columns to aggregate, and their rows. Drop rows without a key or a value."""
        if has_none(rows.shown):
            rows = rows.where([value is not None for value in rows.shown])
        wanted = self._spec.aggregates.columns
        column = self._spec.key
        if column is None:
            results, rows = all_computed(self._task, wanted, rows, self._node) if wanted else ([], rows)
            keys: list[Any] = rows.keys
        else:
            results, rows = all_computed(self._task, [column, *wanted], rows, self._node)
            keys = _countable(results.pop(0))
        if keys is not rows.shown and has_none(keys):
            there = [key is not None for key in keys]
            self._task.faults.drop(there.count(False))
            keys, results = (
                [key for key in keys if key is not None],
                [
                    [one for one, is_there in zip(result, there, strict=True) if is_there]
                    for result in results
                ],
            )
            rows = rows.where(there)
        return keys, results, rows

    def _add_singles(self, keys: list[Any], columns: list[list[Any]], rows: Rows) -> None:
        spec = self._spec
        stored: list[Any] = keys if spec.key is None else written_keys(keys)
        read: Iterable[Any] = [None] * len(rows)
        if spec.late is not None:
            read = [read_at(rows, at) for at in range(len(rows))]
        singles = [
            Single(key, timestamp, order, self._starts(timestamp), added, None, was)
            for key, added, timestamp, order, was in zip(
                stored, self._one_by_one(len(keys), columns), rows.timestamps, rows.order, read, strict=True
            )
        ]
        if self._is_remote and isinstance(spec.windows, TimeWindows):
            singles = self._in_time(singles, spec.windows.size_ms + spec.windows.grace_ms)
        self._singles += singles

    def _in_time(self, singles: list[Single], open_ms: int) -> list[Single]:
        """Remove the windows that started at least `open_ms` ago, and report the rows that have none left."""
        kept, late = [], []
        for single in singles:
            oldest_ms = self._time.observe(single.timestamp) - open_ms
            starts = [start for start in single.starts if start is not None and start > oldest_ms]
            if not starts:
                late.append(single.read or (single.key, None, single.timestamp))
            else:
                kept.append(single if len(starts) == len(single.starts) else single._replace(starts=starts))
        if late:
            report_late(self._task, self._spec, late)
        return kept

    def _one_by_one(self, count: int, columns: list[list[Any]]) -> Iterable[Any]:
        """Return the partial of each row on its own."""
        rows = zip(*columns, strict=True) if columns else [()] * count
        return map(self._spec.aggregates.alone, rows)

    def _starts(self, timestamp: int) -> Sequence[int | None]:
        windows = self._spec.windows
        return tuple(windows.starts(timestamp)) if isinstance(windows, TimeWindows) else (None,)


def _assign_windows(
    rows: Rows, columns: list[list[Any]], time: StreamTime, windows: TimeWindows
) -> tuple[list[Share], list[int]]:
    """Split columns by window and advance stream time. Also return the indexes of the late rows."""
    timestamps, limit_ms = rows.timestamps, max(time.limit_ms, time.next_now_ms)
    if limit_ms == UNLIMITED or rows.newest_ms <= limit_ms:
        shares, now_ms, late = share_out(timestamps, columns, time.next_now_ms, windows)
        time.observe(now_ms)
        return shares, late
    # Stream time follows the rows until one passes the watermark, and then stays at the watermark.
    count = next(index for index, timestamp in enumerate(timestamps) if timestamp > limit_ms)
    shares, late = [], []
    if count:
        first = [column[:count] for column in columns]
        shares, _, late = share_out(timestamps[:count], first, time.next_now_ms, windows)
    now_ms, rest = time.observe(rows.newest_ms), timestamps[count:]
    never_late = TimeWindows(windows.size_ms, windows.advance_ms, rows.newest_ms + 1, 0)
    more, _, _ = share_out(rest, [column[count:] for column in columns], -1, never_late)
    oldest_ms = now_ms - windows.size_ms - windows.grace_ms
    shares += [share for share in more if share[0] > oldest_ms]
    if more[0][0] <= oldest_ms:
        late += [index for index, one in enumerate(rest, count) if windows.starts(one)[-1] <= oldest_ms]
    return shares, late


def _countable(keys: list[Any]) -> list[Any]:
    """Return hashable keys, by encoding them if they are lists or dicts."""
    try:
        dict.fromkeys(keys[:1])
    except TypeError:
        return written_keys(keys)
    return keys


class CombineChanges(Combine):
    """The first half of an aggregation over a table. Each update retracts the old row and adds the new one."""

    def add(self, rows: Rows) -> None:
        singles: list[Single] = []
        assert rows.olds is not None
        for values, is_new in ((rows.olds, False), (rows.values or [], True)):
            there = [value is not None for value in values]
            some = Rows(rows.keys, values, None, rows.timestamps, rows.order).where(there)
            if not len(some):
                continue
            results, some = all_computed(
                self._task, [self._key(), *self._spec.aggregates.columns], some, self._node
            )
            keys = results.pop(0)
            for key, partial, timestamp, order in zip(
                written_keys(keys),
                self._one_by_one(len(keys), results),
                some.timestamps,
                some.order,
                strict=True,
            ):
                if key is not None:
                    sides = (partial, None) if is_new else (None, partial)
                    singles.append(Single(key, timestamp, order, (None,), *sides))
        singles.sort(key=lambda single: (single.order, single.removed is None))
        self._singles += singles

    def _key(self) -> Column:
        assert self._spec.key is not None
        return self._spec.key
