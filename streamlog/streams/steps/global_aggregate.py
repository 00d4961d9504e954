"""The second half of an aggregation, which merges partials into a store.

If equal keys can be in different partitions, a repartition topic separates the two halves. `partials.py`
describes what passes between them.

The state is the same for any batch size. An update's timestamp is the highest that its window, or its store if
it has no windows, has seen. Kafka Streams tracks one per key instead.
"""

from collections.abc import Callable, Sequence
from itertools import chain
from typing import Any

import msgspec

from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.formats import Tagged
from streamlog.streams.rows.key_numbers import KeyNumbers
from streamlog.streams.rows.lateness import ENDLESS_MS
from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.rows.topology import EACH, OLDS, Node, RepartitionNode, StoreSpec
from streamlog.streams.rows.typedefs import AggregateState
from streamlog.streams.rows.windows import CalendarWindows, TimeWindows, Windows
from streamlog.streams.steps.aggregates import Aggregates
from streamlog.streams.steps.aggregates.members import Members
from streamlog.streams.steps.late_records import Read, has_input_records, report_late
from streamlog.streams.steps.partials import RowPartial, WindowPartials, part_of
from streamlog.streams.tasks.store import stored_keys, times_of, windowed_key
from streamlog.streams.tasks.stream_time import StreamTime
lazy from streamlog.streams.tasks.task import Task


class AggregationSpec(msgspec.Struct, frozen=True, eq=False):
    """The declaration of an aggregation."""

    aggregates: Aggregates
    key: ColumnFunction | None
    """The grouping key, or None to use the record's key."""
    late: str | None
    """The topic for late records."""
    store: StoreSpec
    start: ColumnFunction | None = None
    """For a table with windows, the start of each row's window. By default it is read from the record's key."""
    counter: int | None = None
    """For a table, the position of an aggregate that counts rows. A group is deleted when that reaches 0."""
    key_numbers: KeyNumbers | None = None
    on_key_field: Callable[[str], None] | None = None
    """Receives a field of the computed keys that the stored ones lack."""

    @property
    def windows(self) -> Windows | None:
        """The windows, with the grace period that applies once the topology is planned."""
        return self.store.accepting or self.store.windows


def needs_each(nodes: Sequence[Node], aggregation: Node) -> bool:
    """Return whether an aggregation must emit an update for every row. Its final results never depend on that."""
    return EACH in aggregation.wanted and any(
        EACH in child.asks | (child.passes & child.wanted)
        for child in nodes
        if aggregation in child.parents and child.kind != "final"
    )


class GlobalAggregate:
    """Merges partials into the store, and returns the table's updates."""

    def __init__(self, spec: AggregationSpec, task: Task, node: Node, emits_each: bool) -> None:
        self._spec, self._task, self._node, self._emits_each = spec, task, node, emits_each
        self._store = task.store(spec.store)
        self._is_sampled = False
        self._open_ms = 0
        """The time after its start for which a window accepts records."""
        if isinstance(spec.windows, TimeWindows):
            # The first half has already rejected the records that were late in their own partition. The others
            # can be counted for longer, unless the window has a final result.
            is_repartitioned = isinstance(parent := node.parents[0], RepartitionNode) and not parent.is_inline
            is_final = any(other.kind == "final" and node in other.parents for other in task.plan.nodes)
            self._open_ms = open_time_ms(spec.windows)
            if is_repartitioned and not is_final and node.has_grace:
                self._open_ms = ENDLESS_MS if spec.store.is_unlimited else spec.windows.mutable_ms

    def __call__(self, given: Sequence[Any]) -> RowBatch:
        if not self._is_sampled and self._spec.key_numbers and self._spec.on_key_field:
            self._is_sampled = True
            self._spec.key_numbers.remember(stored_keys(self._store), self._spec.on_key_field)
        if not isinstance(given[0], RowPartial):
            return self._take_parts(given)
        aggregates, singles = self._spec.aggregates, list(given)
        if self._spec.windows is not None:
            singles = in_time(self._task, self._spec, self._node, singles, self._store, self._open_ms)
        if self._emits_each or not (aggregates.commutes or all(single.removed is None for single in singles)):
            return self._take_singles(singles)
        by_window: dict[int | None, list[RowPartial]] = {}
        if self._spec.windows is None:
            by_window[None] = singles
        else:
            for single in singles:
                for start_ms in single.starts:
                    by_window.setdefault(start_ms, []).append(single)
        return self._take_parts([part_of(aggregates, *window) for window in by_window.items()])

    def _updated(self, part: WindowPartials, before: list[AggregateState]) -> list[AggregateState]:
        """Return the next state of each key of a Part."""
        aggregates, counter = self._spec.aggregates, self._spec.counter
        members = Members(self._store, part.start_ms, part.keys) if aggregates.has_members else None
        after = aggregates.updated(before, part.added, part.removed, members)
        if members is not None:
            members.write(part.newest_ms)
        if counter is None or part.removed is None:
            return after
        counts = after if aggregates.is_single else [state[counter] for state in after]
        return [state if count > 0 else None for state, count in zip(after, counts, strict=True)]

    def _take_parts(self, parts: Sequence[WindowPartials]) -> RowBatch:
        changes: list[ChangelogRecords] = []
        states: list[list[Any]] = []
        olds: list[Any] = []
        aggregates, order = self._spec.aggregates, self._task.last_order
        wants_olds = OLDS in self._node.wanted
        for part in parts:
            entries = self._store.at(part.start_ms)
            before = entries.values_of(part.keys)
            after = self._updated(part, before)
            newest_ms = max(part.newest_ms, entries.newest_ms)
            known = part.by_key if after is part.added[0] else None
            changes.append(self._store.put(part.start_ms, part.keys, after, newest_ms, by_key=known))
            states.append(after)
            if wants_olds:
                olds += before
        # The changelog's bytes are also the output, unless they have type tags.
        is_output = aggregates.is_plain and not any(isinstance(change.values, Tagged) for change in changes)
        return RowBatch(
            lambda: list(chain.from_iterable([change.keys for change in changes])),
            lambda: aggregates.results(list(chain.from_iterable(states))),
            (lambda: list(chain.from_iterable([change.values for change in changes])))
            if is_output
            else lambda: aggregates.encoded_results(list(chain.from_iterable(states))),
            lambda: times_of(changes),
            lambda: [order] * sum(map(len, states)),
            aggregates.results(olds) if wants_olds else None,
            changes=changes if is_output else None,
        )

    def _after(self, state: AggregateState, single: RowPartial, start_ms: int | None) -> AggregateState:
        """Return a state after one row."""
        aggregates, added, removed = self._spec.aggregates, single.added, single.removed
        if added is None and removed is None:
            return state
        if removed is None and not aggregates.has_members:
            return aggregates.join_one(state, added)
        retracted = None if removed is None else aggregates.as_columns([removed])
        part = WindowPartials(
            start_ms, [single.key], aggregates.as_columns([added]), single.timestamp, retracted
        )
        return self._updated(part, [state])[0]

    def _take_singles(self, singles: Sequence[RowPartial]) -> RowBatch:
        """Apply the rows one at a time, in order."""
        store, aggregates = self._store, self._spec.aggregates
        changed: dict[int | None, dict[bytes, tuple[Any, int, Any, int]]] = {}
        changes: list[tuple[bytes, Any, Any, int, int]] = []
        for single in singles:
            key, order = single.key, single.order
            for start_ms in single.starts:
                working = changed.get(start_ms) or changed.setdefault(start_ms, {})
                if key in working:
                    state, time, first, _ = working[key]
                else:
                    entries = store.at(start_ms)
                    state, time = entries.get(key), entries.newest_ms
                    first = state
                after, time = self._after(state, single, start_ms), max(time, single.timestamp)
                working[key] = after, time, first, order
                changes.append(
                    (key if start_ms is None else windowed_key(key, start_ms), after, state, time, order)
                )
        last: list[tuple[bytes, Any, Any, int, int]] = []
        for start_ms, working in changed.items():
            columns = [list(column) for column in zip(*working.values(), strict=True)]
            change = store.put(start_ms, list(working), columns[0], columns[1])
            last += zip(change.keys, columns[0], columns[2], columns[1], columns[3], strict=True)
        chosen = changes if self._emits_each else last
        if not chosen:
            return RowBatch([], [], None, [], [], [])
        keys, states, olds, timestamps, orders = (list(column) for column in zip(*chosen, strict=True))
        return RowBatch(
            keys,
            aggregates.results(states),
            lambda: aggregates.encoded_results(states),
            timestamps,
            orders,
            aggregates.results(olds) if OLDS in self._node.wanted else None,
        )


def open_time_ms(windows: TimeWindows) -> int:
    """Return how long after their start windows close, or 0 if that varies with the calendar."""
    return windows.closes_ms(windows.size_ms) if windows.calendar is None else 0


def in_time(
    task: Task,
    spec: AggregationSpec,
    node: Node,
    singles: Sequence[RowPartial],
    time: StreamTime,
    open_ms: int,
) -> list[RowPartial]:
    """Advance stream time, and remove from each row the windows that started at least `open_ms` earlier.

    Rows that have no window left are reported as late.
    """
    kept, late = [], []
    uneven = spec.windows if isinstance(spec.windows, CalendarWindows) else None
    for single in singles:
        starts: Sequence[Any] = single.starts
        now_ms = time.observe(single.timestamp)
        if open_ms:
            oldest_ms = now_ms - open_ms
        else:  # `FinalWindows` close at their start, which is also the timestamp of their rows.
            oldest_ms = time.now_ms if uneven is None else uneven.last_closed(now_ms)
        if time.closed_ms >= 0 and oldest_ms < time.closed_ms:
            oldest_ms = time.closed_ms
        if not starts or starts[0] <= oldest_ms:
            single.starts = [start for start in starts if start > oldest_ms]
        if single.starts:
            kept.append(single)
        else:
            late.append(single)
    report_late_singles(task, spec, node, late)
    return kept


def report_late_singles(task: Task, spec: AggregationSpec, node: Node, late: Sequence[RowPartial]) -> None:
    """Report rows that are too late for all their windows."""
    if late:
        reads = [single.read or (single.key, None, single.timestamp) for single in late]
        report_late_reads(task, spec, node, reads, [single.order for single in late])


def report_late_reads(
    task: Task, spec: AggregationSpec, node: Node, reads: Sequence[Read], order: Sequence[int]
) -> None:
    """Call `report_late` for one of the halves of an aggregation."""
    stream_ms = max(task.stream_ms, getattr(task.stores.get(spec.store.name), "next_now_ms", -1))
    positions = order if has_input_records(node) else None
    report_late(task, node, stream_ms, reads, positions, spec.late, spec.store.windows)
