"""The first half of an aggregation, which reduces a batch's rows to one partial per key and window.

    chunks of rows --add--> one Gathered per window --take--> Parts, or Singles (see `partials.py`)

Rows arrive in chunks that fit into the CPU cache, and the result is passed on once per batch. This half runs
before any repartitioning, so it can judge lateness by the time of the record's own input partition.

Hopping windows share panes: a row is reduced once, in the interval between two window starts that it belongs
to, and each window then combines the partials of its panes.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import compress, islice, repeat
from operator import sub
from typing import Any, Final, cast

from streamlog.streams.rows.batch import RowBatch, has_none, running_max
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.formats import written_keys
from streamlog.streams.rows.group_reduce import LISTS, MAX, number_keys, reduce_groups
from streamlog.streams.rows.topology import Node
from streamlog.streams.rows.typedefs import Key
from streamlog.streams.rows.windows import FinalWindows, Share, TimeWindows, share_out
from streamlog.streams.steps.aggregates.composite import Aggregates, Columns
from streamlog.streams.steps.evaluation import all_computed
from streamlog.streams.steps.global_aggregate import AggregationSpec, in_time, open_time_ms, report_late_reads
from streamlog.streams.steps.late_records import Read, has_input_records, read_at
from streamlog.streams.steps.missing_keys import has_computed_keys, keyed_rows, with_null_keys
from streamlog.streams.steps.partials import NO_WINDOW, RowPartial, WindowPartials, merged
from streamlog.streams.tasks.store import Store, split_key
from streamlog.streams.tasks.stream_time import UNLIMITED, StreamTime
lazy from streamlog.streams.rows.key_quotes import KeyQuotes
lazy from streamlog.streams.tasks.task import Task

BUFFERED_ROWS_MAX: Final = 32_768
"""The interval at which rows are reduced before the end of the batch, if that makes them much fewer."""
_ROWS_PER_GROUP_MIN: Final = 8


class WindowRows:
    """The rows of one window or pane so far: the group of each, and the columns to aggregate."""

    __slots__ = ("_aggregates", "_counts", "_numbers", "_groups", "_columns", "_newest_ms")

    def __init__(self, aggregates: Aggregates) -> None:
        self._aggregates = aggregates
        self._counts: Counter[Any] | None = Counter() if aggregates.counts_only else None
        self._numbers: dict[Any, int] = {}
        self._groups: list[int] = []
        self._columns: Columns = [[] for _ in aggregates.columns]
        self._newest_ms = -1

    def add(self, keys: list[Key], columns: Columns, newest_ms: int) -> None:
        self._newest_ms = max(self._newest_ms, newest_ms)
        if self._counts is not None:
            self._counts.update(keys)
            return
        self._groups += number_keys(self._numbers, keys)
        for own, column in zip(self._columns, columns, strict=True):
            own += column

    @property
    def excess_rows(self) -> int:
        """The number of buffered rows beyond a few for each group. It can be negative."""
        return len(self._groups) - _ROWS_PER_GROUP_MIN * len(self._numbers)

    def part(self, start_ms: int | None, are_encoded: bool) -> WindowPartials:
        """Reduce the rows. `are_encoded` tells whether the keys are record keys already."""
        aggregates = self._aggregates
        counts = self._counts
        if counts is not None:
            keys = list(counts)
            added = [list(counts.values())] * len(aggregates.parts)
        else:
            keys = list(self._numbers)
            added = aggregates.gathered(self._groups, len(keys), self._columns)
            if all(map(has_none, added)):  # rows without any value do not create a group
                chosen = [partial is not None for partial in aggregates.as_rows(added)]
                keys = list(compress(keys, chosen))
                added = [list(compress(column, chosen)) for column in added]
        if are_encoded:
            return WindowPartials(
                start_ms, keys, added, self._newest_ms, by_key=counts if aggregates.is_single else None
            )
        encoded: list[Any] = written_keys(keys)
        part = WindowPartials(start_ms, encoded, added, self._newest_ms)
        # 5 and "5" are the same key once they are encoded.
        return part if len(set(encoded)) == len(keys) else merged(aggregates, start_ms, [part])


class LocalAggregate:
    """The first half of an aggregation over a stream."""

    quotes: KeyQuotes

    def __init__(
        self, spec: AggregationSpec, task: Task, node: Node, store: Store | None, emits_each: bool
    ) -> None:
        """Open the step. `store` is None if the partials are repartitioned before they reach the store."""
        self._spec = spec
        self._task = task
        self._node = node
        self._is_remote = store is None
        self.time = StreamTime() if store is None else store
        if self._is_remote and node.has_stream_time:
            task.track_time(f"{spec.store.name}:combine", self.time, node)
            task.first_halves[spec.store.name] = node, self.time
        self._has_input_records = has_input_records(node)
        self._move_topic = next(
            (topic for move, topic in task.plan.sends.items() if node in move.parents), ""
        )
        self._seen_ms = -1
        aggregates = spec.aggregates
        windows = spec.windows
        needs_rows = spec.late is not None or (aggregates.is_ordered and not aggregates.commutes)
        self._is_by_row = emits_each or (self._is_remote and needs_rows)
        self._pane_windows: TimeWindows | None = None
        if isinstance(windows, TimeWindows):
            size_ms = windows.size_ms
            advance_ms = windows.advance_ms
            if aggregates.commutes and size_ms > advance_ms and size_ms % advance_ms == 0:
                self._pane_windows = TimeWindows(advance_ms, advance_ms, windows.grace_ms, 0)
        elif windows is not None:
            self._is_by_row = True
        # Aggregates of the same expression share its column.
        columns = aggregates.columns
        kinds = [(type(column), id(column.given if column.is_pure else column)) for column in columns]
        self._arguments = list(dict(zip(kinds, columns, strict=True)).values())
        self._positions = number_keys({}, kinds)
        self._windows: dict[int | None, WindowRows] = {}
        self._panes: dict[int | None, WindowRows] = {}
        self._reduced: dict[int | None, list[WindowPartials]] = {}
        """The Parts for the rows that are no longer buffered, by window."""
        self._unchecked_rows = 0
        self._singles: list[RowPartial] = []

    def __call__(self, rows: RowBatch) -> Sequence[WindowPartials | RowPartial]:
        self.add(rows)
        return self.take()

    def add(self, rows: RowBatch) -> None:
        """Add some of the batch's rows."""
        keys, columns, rows = self._columns(rows)
        if not len(rows):
            return
        windows = self._spec.windows
        if self._is_remote and not self._node.has_grace and isinstance(windows, TimeWindows):
            self.time.closed_ms = max(self.time.closed_ms, windows.last_closed(self._store_time_ms()))
        if self._is_by_row:
            self._add_singles(keys, columns, rows)
        elif isinstance(windows, TimeWindows):
            self._add_to_windows([keys, *columns], rows, windows)
        else:
            self._gather(self._windows, None, rows.newest_ms, [keys, *columns])
        if self._unchecked_rows >= BUFFERED_ROWS_MAX:
            self._unchecked_rows = 0
            if sum(rows.excess_rows for rows in (*self._windows.values(), *self._panes.values())) > 0:
                self._reduce()

    def _store_time_ms(self) -> int:
        """Return how far the time of the stores may have advanced while this task was taken to be idle.

        The second half has only partials, so this one must find the records that will be late there.
        """
        return self._task.time.reader_time_ms(self._move_topic, self._spec.store.name, self.time.lag_ms)

    def take(self) -> Sequence[WindowPartials | RowPartial]:
        """Return the result for the whole batch, and start a new one."""
        if self._is_by_row:
            singles, self._singles = self._singles, []
            return singles
        self._reduce()
        pieces, self._reduced, self._unchecked_rows = self._reduced, {}, 0
        return self._parts(pieces)

    def _reduce(self) -> None:
        """Replace the buffered rows by Parts."""
        are_encoded = self._spec.key is None
        windows = self._spec.windows
        pieces = self._reduced
        for start_ms, gathered in self._windows.items():
            pieces.setdefault(start_ms, []).append(gathered.part(start_ms, are_encoded))
        for pane_ms, gathered in self._panes.items():
            assert isinstance(windows, TimeWindows) and pane_ms is not None
            pane = gathered.part(pane_ms, are_encoded)
            for start_ms in windows.starts(pane_ms):
                pieces.setdefault(start_ms, []).append(pane._replace(start_ms=start_ms))
        self._windows = {}
        self._panes = {}

    def _parts(self, pieces: dict[int | None, list[WindowPartials]]) -> list[WindowPartials]:
        """Return one Part for each window that has any keys, in time order."""
        parts = [
            some[0] if len(some) == 1 else merged(self._spec.aggregates, start_ms, some)
            for start_ms, some in sorted(pieces.items(), key=lambda item: item[0] or 0)
        ]
        return [part for part in parts if part.keys]

    def _add_to_windows(self, columns: Columns, rows: RowBatch, windows: TimeWindows) -> None:
        late: list[int] = []
        gathered = self._panes
        if self._pane_windows is not None:
            closed_ms = self.time.closed_ms + windows.size_ms - windows.advance_ms
            closed_ms = -1 if self.time.closed_ms < 0 else closed_ms
            shares, late = _assign_windows(rows, columns, self.time, self._pane_windows, closed_ms)
        # A row that is late for its pane may be late for only some of the pane's windows.
        if self._pane_windows is None or late:
            gathered = self._windows
            shares, late = _assign_windows(rows, columns, self.time, windows, self.time.closed_ms)
        self.time.observe(rows.newest_ms)
        if late:
            reads, order = self._late_reads(rows, late), [rows.order[at] for at in late]
            report_late_reads(self._task, self._spec, self._node, reads, order)
        for share in shares:
            self._gather(gathered, *share)

    def _gather(
        self, gathered: dict[int | None, WindowRows], start_ms: int | None, newest_ms: int, columns: Columns
    ) -> None:
        """Add rows to a window or pane. The first column has their keys."""
        found = gathered.get(start_ms)
        if found is None:
            found = gathered[start_ms] = WindowRows(self._spec.aggregates)
        found.add(columns[0], columns[1:], newest_ms)
        self._unchecked_rows += len(columns[0])

    def _columns(self, rows: RowBatch, *others: ColumnFunction) -> tuple[list[Any], Columns, RowBatch]:
        """Return the keys, the columns to aggregate followed by `others`, and their rows.

        Rows without a value are dropped.
        """
        if has_none(rows.shown):
            rows = rows.where([value is not None for value in rows.shown])
        rows = self._task.owned(self._node, rows)
        wanted = [*self._arguments, *others]
        column = self._spec.key
        faults = self._task.faults
        needs_keys = faults.needs_keys and self._node.omits_none_in != faults.application
        if column is None:
            if needs_keys and has_none(rows.keys):
                rows = self._with_keys(rows)
            results, rows = all_computed(self._task, wanted, rows, self._node) if wanted else ([], rows)
            keys: list[Any] = rows.keys
        else:
            results, rows = all_computed(self._task, [column, *wanted], rows, self._node)
            keys = results.pop(0)
            numbers = self._spec.key_numbers
            if numbers is not None:
                numbers.check(keys)
            keys = _countable(self.quotes.applied(keys))
        if needs_keys and column is not None and has_none(keys):
            keys = with_null_keys(keys)
        elif not needs_keys and keys is not rows.shown and has_none(keys):
            there = [key is not None for key in keys]
            self._drop(there.count(False))
            keys = list(compress(keys, there))
            results = [list(compress(result, there)) for result in results]
            rows = rows.where(there)
        return keys, [*map(results.__getitem__, self._positions), *results[len(self._arguments) :]], rows

    def _with_keys(self, rows: RowBatch) -> RowBatch:
        if has_computed_keys(self._node):
            return rows.with_keys(with_null_keys(rows.keys))
        return keyed_rows(self._task, rows, self._node)

    def _drop(self, count: int) -> None:
        """Count rows that have no key."""
        self._task.faults.drop(count)
        self._task.faults.leave_ungrouped(count)

    def _add_singles(self, keys: list[Any], columns: Columns, rows: RowBatch) -> None:
        spec = self._spec
        windows = self._spec.windows
        stored: list[Any] = keys if spec.key is None else written_keys(keys)
        reads: Iterable[Any] = repeat(None)
        if spec.late is not None:
            reads = [read_at(rows, at) for at in range(len(rows))]
        elif (
            windows is not None
            and not self._node.has_grace
            and (not self._has_input_records or (self._is_remote and not isinstance(windows, TimeWindows)))
        ):
            reads = self._reads_if_late(rows)
        starts: Iterable[Any] = repeat(NO_WINDOW)
        if isinstance(windows, TimeWindows):
            starts = map(tuple, map(windows.starts, rows.timestamps))
        added = spec.aggregates.each_alone(len(keys), columns)
        singles = list(
            map(RowPartial, stored, rows.timestamps, rows.order, starts, added, repeat(None), reads)
        )
        if self._is_remote and isinstance(windows, TimeWindows):
            singles = in_time(self._task, spec, self._node, singles, self.time, open_time_ms(windows))
        self._singles += singles

    def _late_reads(self, rows: RowBatch, indexes: list[int]) -> list[Read]:
        """Return some rows as records. Their values are encoded only if they will be written, because that can fail."""
        if self._spec.late is None and (self._node.has_grace or self._has_input_records):
            return [(None, None, 0)] * len(indexes)
        return [read_at(rows, at) for at in indexes]

    def _reads_if_late(self, rows: RowBatch) -> Iterable[Read | None]:
        """Return the record of each row that is old enough to be late in the second half, which cannot read it."""
        windows = self._spec.windows
        assert windows is not None
        first_ms = max(self._seen_ms, self._task.committed_ms, self._store_time_ms())
        times = running_max(rows.timestamps, first_ms)
        self._seen_ms, delay_ms = times[-1], max(1, windows.closes_ms(0))
        evicted_ms = -1 if self.time.closed_ms < 0 else self.time.closed_ms + windows.size_ms
        if min(rows.timestamps) > evicted_ms and max(map(sub, times, rows.timestamps)) < delay_ms:
            return repeat(None)
        pairs = enumerate(zip(times, rows.timestamps, strict=True))
        old = [at for at, (time, own) in pairs if time - own >= delay_ms or own <= evicted_ms]
        reads = self._late_reads(rows, old)
        if self._has_input_records:
            _, keys, values, timestamps, *_ = self._task.input_records("", [rows.order[at] for at in old])
            reads = list(zip(keys, values, cast("list[int]", timestamps), strict=True))
        return map(dict(zip(old, reads, strict=True)).get, range(len(rows)))


def _assign_windows(
    rows: RowBatch, columns: list[list[Any]], time: StreamTime, windows: TimeWindows, closed_ms: int
) -> tuple[list[Share], list[int]]:
    """Split columns by window, without advancing stream time. Also return the indexes of the late rows.

    The windows that start up to `closed_ms` are closed, whatever the stream time.
    """
    shares, late = _assign_by_time(rows, columns, time, windows)
    if closed_ms >= 0 and any(share[0] <= closed_ms for share in shares):
        shares = [share for share in shares if share[0] > closed_ms]
        closed = (
            at for at, time_ms in enumerate(rows.timestamps) if windows.starts(time_ms)[-1] <= closed_ms
        )
        late = sorted({*late, *closed})
    return shares, late


def _assign_by_time(
    rows: RowBatch, columns: list[list[Any]], time: StreamTime, windows: TimeWindows
) -> tuple[list[Share], list[int]]:
    if time.lag_ms:  # `share_out` follows the timestamps without a lag, so it gets a longer grace period
        windows = windows.with_grace(windows.grace_ms + time.lag_ms)
    timestamps = rows.timestamps
    now_ms = time.next_now_ms + time.lag_ms
    limit_ms = max(time.limit_ms, now_ms)
    if limit_ms == UNLIMITED or rows.newest_ms <= limit_ms:
        shares, _, late = share_out(timestamps, columns, now_ms, windows)
        return shares, late
    # Stream time follows the rows until one passes the watermark, and then stays at the watermark.
    count = next(index for index, timestamp in enumerate(timestamps) if timestamp > limit_ms)
    shares = []
    late = []
    if count:
        first = [column[:count] for column in columns]
        shares, _, late = share_out(timestamps[:count], first, now_ms, windows)
    rest = timestamps[count:]
    never_late = windows.with_grace(rows.newest_ms + 1)
    more, _, _ = share_out(rest, [column[count:] for column in columns], -1, never_late)
    oldest_ms = windows.last_closed(limit_ms)
    shares += [share for share in more if share[0] > oldest_ms]
    if more[0][0] <= oldest_ms:
        late += [
            index for index, timestamp in enumerate(rest, count) if windows.starts(timestamp)[-1] <= oldest_ms
        ]
    return shares, late


def _countable(keys: list[Any]) -> list[Any]:
    """Return hashable keys, by encoding them if they are lists or dicts."""
    try:
        dict.fromkeys(islice((key for key in keys if key is not None), 1))
    except TypeError:
        return written_keys(keys)
    return keys


class LocalTableAggregate(LocalAggregate):
    """The first half of an aggregation over a table. Each update retracts the old row and adds the new one."""

    def __init__(
        self, spec: AggregationSpec, task: Task, node: Node, store: Store | None, emits_each: bool
    ) -> None:
        super().__init__(spec, task, node, store, emits_each)
        self._is_by_row = emits_each or not spec.aggregates.commutes
        self._retracted: dict[int | None, WindowRows] = {}
        self._is_adding = True

    def add(self, rows: RowBatch) -> None:
        singles: list[RowPartial] = []
        others = () if self._spec.start is None else (self._spec.start,)
        for values, is_new in ((rows.olds or [], False), (rows.shown, True)):
            if not values:
                continue
            self._is_adding = is_new
            compute = partial(self._columns, rows.with_values(values), *others)
            keys, columns, some = compute() if is_new else self._task.on_olds(compute)
            if not len(some):
                continue
            starts = self._starts(some, columns.pop() if others else None)
            if starts is not None:
                starts, (keys, *columns), some = self._open_windows(starts, [keys, *columns], some)
            if self._is_by_row:
                singles += self._as_singles(keys, columns, some, starts, is_new)
            else:
                gathered = self._windows if is_new else self._retracted
                for start_ms, newest_ms, own in _by_window(starts, [keys, *columns], some):
                    self._gather(gathered, start_ms, newest_ms, own)
        singles.sort(key=lambda single: (single.order, single.removed is None))
        self._singles += singles

    def take(self) -> Sequence[WindowPartials | RowPartial]:
        if self._is_by_row:
            return super().take()
        pieces: dict[int | None, list[WindowPartials]] = {}
        for start_ms, gathered in self._retracted.items():  # first, so that a row leaves before it arrives
            part = gathered.part(start_ms, False)
            nothing = [[None] * len(part.keys)] * len(part.added)
            pieces[start_ms] = [part._replace(added=nothing, removed=part.added)]
        for start_ms, gathered in self._windows.items():
            pieces.setdefault(start_ms, []).append(gathered.part(start_ms, False))
        self._windows = {}
        self._retracted = {}
        return self._parts(pieces)

    def _drop(self, count: int) -> None:
        """Ignore rows that are in no group. They are not records that were dropped."""
        if self._is_adding:
            self._task.faults.leave_ungrouped(count)

    def _starts(self, rows: RowBatch, computed: list[int] | None) -> list[int] | None:
        """Return the start of each row's window, or None if there are no windows."""
        if self._spec.windows is None or computed is not None:
            return computed
        return [split_key(key or b"")[1] for key in rows.keys]

    def _open_windows(
        self, starts: list[int], columns: Columns, rows: RowBatch
    ) -> tuple[list[int], Columns, RowBatch]:
        """Drop and report the rows whose windows have expired, because their groups are no longer known."""
        windows = self._spec.windows
        assert windows is not None
        if isinstance(windows, FinalWindows):
            return starts, columns, rows.with_timestamps(starts)
        expired_ms = (
            self.time.closed_ms if self._spec.store.is_lasting else self.time.now_ms - windows.keep_ms
        )
        if min(starts) > expired_ms:
            return starts, columns, rows
        chosen = [start > expired_ms for start in starts]
        reads = self._late_reads(rows, [at for at, is_open in enumerate(chosen) if not is_open])
        report_late_reads(self._task, self._spec, self._node, reads, ())
        return (
            list(compress(starts, chosen)),
            [list(compress(column, chosen)) for column in columns],
            rows.where(chosen),
        )

    def _as_singles(
        self, keys: list[Any], columns: Columns, rows: RowBatch, starts: list[int] | None, is_new: bool
    ) -> Iterable[RowPartial]:
        partials = self._spec.aggregates.each_alone(len(keys), columns)
        sides: tuple[Iterable[Any], ...] = (partials, repeat(None)) if is_new else (repeat(None), partials)
        windows: Iterable[Any] = repeat(NO_WINDOW) if starts is None else zip(starts)
        stored: list[Any] = written_keys(keys)
        return map(RowPartial, stored, rows.timestamps, rows.order, windows, *sides)


def _by_window(
    starts: list[int] | None, columns: Columns, rows: RowBatch
) -> list[tuple[int | None, int, Columns]]:
    """Split columns by the given window starts. Also return the highest timestamp in each window."""
    if starts is None:
        return [(None, rows.newest_ms, columns)]
    numbers: dict[int, int] = {}
    groups = number_keys(numbers, starts)
    indexes = reduce_groups(LISTS, groups, len(numbers), list(range(len(starts))))
    newest = reduce_groups(MAX, groups, len(numbers), rows.timestamps)
    return [
        (start_ms, newest_ms, [list(map(column.__getitem__, some)) for column in columns])
        for start_ms, newest_ms, some in zip(numbers, newest, indexes, strict=True)
    ]
