"""The operators that aggregate session and sliding windows, and that emit their final results.

A record reads and writes only the entries near its timestamp. An update has the highest timestamp in its
window, as in Kafka Streams.

Invariant: the last update of each window does not depend on how the records are split into batches.
"""

from collections.abc import Iterable, Iterator, Sequence
from heapq import heappop, heappush
from operator import itemgetter
from typing import Any

from streamlog.streams.rows.batch import RowBatch, running_max
from streamlog.streams.rows.topology import OLDS, Node
from streamlog.streams.rows.typedefs import AggregateState, Value
from streamlog.streams.steps.global_aggregate import AggregationSpec, report_late_singles
from streamlog.streams.steps.partials import RowPartial
from streamlog.streams.steps.sessions import KeyWindows, Span, session, span_key
from streamlog.streams.tasks.stream_time import UNLIMITED
lazy from streamlog.streams.steps.aggregates import Aggregates
lazy from streamlog.streams.tasks.key_window_store import Entry, KeyWindowStore
lazy from streamlog.streams.tasks.task import Task

type Update = tuple[bytes, Span, AggregateState, AggregateState, int, int]
"""A window's key and span, its new and old state, the update's timestamp, and its position in the batch."""


def aggregate_by_key(spec: AggregationSpec, task: Task, node: Node, emits_each: bool) -> AggregateByKey:
    """Return the operator for an aggregation over session or sliding windows."""
    assert isinstance(spec.windows, KeyWindows)
    return (AggregateSessions if spec.windows.merges else AggregateSliding)(spec, task, node, emits_each)


class AggregateByKey:
    """The base class of the operators that add records to a `KeyWindowStore` and emit the changed windows."""

    def __init__(self, spec: AggregationSpec, task: Task, node: Node, emits_each: bool) -> None:
        assert isinstance(spec.windows, KeyWindows)
        self._spec = spec
        self._task = task
        self._node = node
        self._windows = spec.windows
        self._aggregates = spec.aggregates
        self._store: KeyWindowStore = task.store(spec.store)
        self._emits_each = emits_each
        self._wants_olds = OLDS in node.wanted
        self._updates: list[Update] = []

    def __call__(self, singles: Sequence[RowPartial]) -> RowBatch | None:
        store = self._store
        timestamps = [single.timestamp for single in singles]
        times = store.times_at(timestamps)
        late = self._add_all(singles, timestamps, times)
        store.observe(max(timestamps))
        self._finish()
        self._store.write()
        report_late_singles(self._task, self._spec, self._node, late)
        updates, self._updates = self._updates, []
        updates = [
            update for update in (updates if self._emits_each else _net(updates)) if _is_change(update)
        ]
        if not updates:
            return None
        keys, spans, states, olds, timestamps, order = (list(column) for column in zip(*updates, strict=True))
        results = self._aggregates.results
        before = results(olds) if self._wants_olds else None
        return RowBatch(list(map(span_key, keys, spans)), results(states), None, timestamps, order, before)

    def _add_all(
        self, singles: Sequence[RowPartial], timestamps: list[int], times: list[int]
    ) -> list[RowPartial]:
        """Add records, given the stream time at each. Return those that are too late for all their windows."""
        raise NotImplementedError

    def _finish(self) -> None:
        """Complete the work that `_add` has deferred."""


class AggregateSessions(AggregateByKey):
    """The operator for sessions. When sessions merge or grow, the old ones are deleted from the table.

    Unless every update is needed, records are added in runs. A run is a sequence of one key's records in which
    each later one falls within the open session that the earlier ones form, or extends its end. Only the first
    can therefore be late or be near a closed session, and adding the run equals adding its records in turn.

    Adding to a state such as a list copies it, so such a state is updated once for all consecutive runs that
    extend the same session.
    """

    def __init__(self, spec: AggregationSpec, task: Task, node: Node, emits_each: bool) -> None:
        super().__init__(spec, task, node, emits_each)
        self._defers = self._aggregates.has_lists and not self._emits_each
        self._deferred: dict[bytes, tuple[Entry, list[Any], int]] = {}
        """By key: a stored session, the partials that its state still lacks, and the last one's position."""

    def _add_all(
        self, singles: Sequence[RowPartial], timestamps: list[int], times: list[int]
    ) -> list[RowPartial]:
        if self._emits_each or len(singles) == 1:
            pairs = zip(singles, times, strict=True)
            return [single for single, now_ms in pairs if not self._add(single, single.timestamp, now_ms)]
        aggregates = self._aggregates
        late = []
        groups, runs = self._divide([single.key for single in singles], timestamps, times)
        added = aggregates.as_columns([single.added for single in singles])
        partials = aggregates.as_rows(aggregates.combined(groups, len(runs), added))
        for (_, start_ms, end_ms, first, last), partial in zip(runs, partials, strict=True):
            single = singles[first]
            if not self._add(
                RowPartial(single.key, start_ms, singles[last].order, (), partial), end_ms, times[first]
            ):
                late.append(single)
        return late

    def _divide(
        self, keys: list[bytes], timestamps: list[int], times: list[int]
    ) -> tuple[list[int], list[list[int]]]:
        """Return the number of each record's run, and each run as `[number, start, end, first, last index]`."""
        gap_ms = self._windows.size_ms
        open_ms = self._windows.size_ms + self._windows.grace_ms
        # If order matters, a run must not reach a later session, so only the newest record can extend it.
        newest = None if self._aggregates.commutes else running_max(timestamps, self._store.newest_ms)
        groups: list[int] = []
        runs: list[list[int]] = []
        latest: dict[bytes, list[int]] = {}
        for index, run in enumerate(map(latest.get, keys)):
            timestamp = timestamps[index]
            if (
                run is None
                or not run[1] <= timestamp <= (end_ms := run[2]) + gap_ms
                or end_ms + open_ms < times[index]
                or (newest is not None and end_ms < timestamp < newest[index])
            ):
                run = latest[keys[index]] = [len(runs), timestamp, timestamp, index, index]
                runs.append(run)
            else:
                run[4] = index
                if timestamp > end_ms:
                    run[2] = timestamp
            groups.append(run[0])
        return groups, runs

    def _add(self, single: RowPartial, end_ms: int, now_ms: int) -> bool:
        """Add a run that starts at the record's timestamp. Return False if it is late."""
        store = self._store
        windows = self._windows
        key = single.key
        start_ms = single.timestamp
        gap_ms = windows.size_ms
        # Open sessions do not overlap, so only one of those that end later can start early enough.
        olds = store.between(
            key, max(start_ms, now_ms - windows.grace_ms) - gap_ms, end_ms + gap_ms, beyond=1
        )
        if olds and olds[-1][0] > end_ms + gap_ms:
            del olds[-1]
        if key in self._deferred and [old[:2] for old in olds] != [self._deferred[key][0][:2]]:
            self._apply(key)
            return self._add(single, end_ms, now_ms)
        if not olds and windows.closes_ms(start_ms) <= now_ms:
            return False
        merged = session.joined(
            olds, start_ms, end_ms, None if self._defers else single.added, self._aggregates
        )
        self._replace(key, olds, merged, single.order)
        if self._defers:
            partials = self._deferred[key][1] if key in self._deferred else []
            if single.added is not None:
                partials.append(single.added)
            self._deferred[key] = merged, partials, single.order
        return True

    def _finish(self) -> None:
        for key in list(self._deferred):
            self._apply(key)

    def _apply(self, key: bytes) -> None:
        """Add a key's deferred partials to the state of their session."""
        old, partials, position = self._deferred.pop(key)
        if partials:
            state = self._aggregates.join_one(old[2], self._aggregates.all_combined(partials))
            self._replace(key, [old], [old[0], old[1], state], position)

    def _replace(self, key: bytes, olds: list[Entry], merged: Entry, position: int) -> None:
        start, end, state = merged
        previous = None
        for old in olds:
            if old[0] == start and old[1] == end:
                previous = old[2]
            else:
                self._store.delete(key, old)
                self._updates.append((key, (old[0], old[1]), None, old[2], end, position))
        self._store.put(key, merged)
        self._updates.append((key, (start, end), state, previous, end, position))


class AggregateSliding(AggregateByKey):
    """The operator for sliding windows.

    A record is in many windows, so their states are computed once for all of a key's records in a batch. A
    record is handled separately only if every update is needed, or if one of its windows has closed.
    """

    def __init__(self, spec: AggregationSpec, task: Task, node: Node, emits_each: bool) -> None:
        super().__init__(spec, task, node, emits_each)
        self._deferred: dict[bytes, dict[int, Entry]] = {}
        """The changed entries that are not in the store yet, by key and timestamp."""
        self._positions: dict[bytes, int] = {}
        """The position of the last record of each key in `_deferred`."""

    def _add_all(
        self, singles: Sequence[RowPartial], timestamps: list[int], times: list[int]
    ) -> list[RowPartial]:
        return [
            single for single, now_ms in zip(singles, times, strict=True) if not self._add(single, now_ms)
        ]

    def _add(self, single: RowPartial, now_ms: int) -> bool:
        """Add a record at the given stream time. Return False if it is too late for all of its windows."""
        windows = self._windows
        key = single.key
        timestamp = single.timestamp
        has_closed_window = windows.closes_ms(timestamp) <= now_ms
        old = self._deferred[key].get(timestamp) if key in self._deferred else None
        olds = self._store.between(key, timestamp, timestamp) if old is None else [old]
        added = windows.add(olds, timestamp, single.added, self._aggregates, now_ms)
        if added is None:
            return False
        if has_closed_window and key in self._deferred:
            self._apply(key, 0)
        self._deferred.setdefault(key, {})[timestamp] = added[0]
        self._positions[key] = single.order
        if has_closed_window or self._emits_each:
            self._apply(key, now_ms - windows.grace_ms - windows.size_ms)
        return True

    def _finish(self) -> None:
        for key in list(self._deferred):
            self._apply(key, 0)

    def _apply(self, key: bytes, open_ms: int) -> None:
        """Store a key's deferred entries, and update the affected windows that start from `open_ms` on."""
        store = self._store
        windows = self._windows
        size_ms = self._windows.size_ms
        entries = self._deferred.pop(key)
        position = self._positions.pop(key)
        for run in _runs(sorted(entries), size_ms + 1):
            first_ms, last_ms = max(run[0] - size_ms, open_ms), run[-1] + 1  # the starts of these windows
            kept = store.between(key, first_ms - 1, last_ms + size_ms)
            olds = windows.starting(kept, self._aggregates, first_ms, last_ms) if kept else {}
            by_time = {entry[0]: entry for entry in kept}
            for timestamp in run:
                by_time[timestamp] = entries[timestamp]
                store.put(key, entries[timestamp])
            kept = sorted(by_time.values(), key=itemgetter(0))
            for span, (state, newest_ms) in windows.starting(
                kept, self._aggregates, first_ms, last_ms
            ).items():
                self._updates.append(
                    (key, span, state, olds[span][0] if span in olds else None, newest_ms, position)
                )


def _runs(times: list[int], gap_ms: int) -> Iterator[list[int]]:
    """Split sorted timestamps wherever two are more than `gap_ms` apart."""
    start = 0
    for index in range(1, len(times)):
        if times[index] - times[index - 1] > gap_ms:
            yield times[start:index]
            start = index
    yield times[start:]


def _is_change(update: Update) -> bool:
    state, old = update[2:4]
    try:
        return bool(state != old)
    except ValueError:  # a NumPy array has no truth value
        return True


def _net(updates: Iterable[Update]) -> list[Update]:
    """Combine the updates of each window into one, and return these in the order of their positions."""
    latest: dict[tuple[bytes, Span], Update] = {}
    for update in updates:
        earlier = latest.pop(update[:2], None)
        latest[update[:2]] = update if earlier is None else (*update[:3], earlier[3], *update[4:])
    return sorted(latest.values(), key=itemgetter(5))


class ClosingByKey:
    """The final results of session or sliding windows, which are tracked from the aggregation's updates."""

    def __init__(self, store: KeyWindowStore, windows: KeyWindows, aggregates: Aggregates) -> None:
        self._store = store
        self._windows = windows
        self._aggregates = aggregates
        self._open: dict[bytes, Any] = {}
        """The latest result of each open window, by its output key."""
        self._closing: list[tuple[int, bytes]] = []
        """A heap of the end and output key of each window. It may include sessions that have been merged."""
        self._last_end_ms = -1
        self._restore_count = 0

    def __call__(self, rows: RowBatch | None) -> tuple[list[Any], list[Value], list[int]]:
        """Apply the batch's updates, and return the keys, results and ends of the windows that have closed."""
        self._load_restored()
        for key, result in () if rows is None else zip(rows.keys, rows.shown, strict=True):
            assert key is not None
            self._update(key, result)
        keys = []
        results = []
        ends = []
        while self._closing and self._windows.closes_ms(self._closing[0][0]) <= self._store.next_now_ms:
            end_ms, key = heappop(self._closing)
            if key in self._open:
                keys.append(key)
                results.append(self._open.pop(key))
                ends.append(end_ms)
        return keys, results, ends

    def last_close_ms(self) -> int:
        """Return the stream time at which the last open window closes, or -1 if none is open."""
        self._load_restored()
        return self._windows.closes_ms(self._last_end_ms) if self._open else -1

    def next_close_ms(self) -> int | None:
        """Return the stream time at which the first open window closes, if there is one."""
        self._load_restored()
        while self._closing and self._closing[0][1] not in self._open:
            heappop(self._closing)
        return self._windows.closes_ms(self._closing[0][0]) if self._closing else None

    def open_count(self) -> int:
        """Return the number of open windows of all keys."""
        self._load_restored()
        return len(self._open)

    def _update(self, key: bytes, result: Value) -> None:
        if result is None:  # the session has become part of another, which ends no earlier
            self._open.pop(key, None)
            return
        if key not in self._open:
            end_ms = int(key.rpartition(b"-")[2])
            heappush(self._closing, (end_ms, key))
            self._last_end_ms = max(self._last_end_ms, end_ms)
        self._open[key] = result

    def _load_restored(self) -> None:
        """Load the windows that were open before this batch, if the store has been restored again."""
        store = self._store
        windows = self._windows
        if self._restore_count == store.restore_count:
            return
        self._restore_count, self._open, self._closing, self._last_end_ms = store.restore_count, {}, [], -1
        oldest_ms = store.now_ms - windows.grace_ms - windows.size_ms  # an open window has no earlier entries
        first_ms = 0 if windows.merges else oldest_ms
        states = {}
        for key in store.indexed_keys():
            if kept := store.committed_between(key, oldest_ms - 1, UNLIMITED):
                for span, (state, _) in windows.starting(kept, self._aggregates, first_ms, UNLIMITED).items():
                    if windows.closes_ms(span[1]) > store.now_ms:
                        states[span_key(key, span)] = state
        for key, result in zip(states, self._aggregates.results(list(states.values())), strict=True):
            self._update(key, result)
