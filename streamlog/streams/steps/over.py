"""Window functions, as in SQL's OVER, which compute a result for each row from the rows around it in its group.

A stream that arrives in order gives a stream. Each group stores the rows that later frames can include, and a
summary of the earlier ones. Any other input gives a table: all rows are stored, and the results that a change
can affect are computed again.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import chain, compress, islice
from typing import Any, Final, Protocol

import msgspec

from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.formats import Format
from streamlog.streams.rows.sort_order import SortOrder
from streamlog.streams.rows.topology import Node, Operate
from streamlog.streams.rows.typedefs import AggregateState, Value
from streamlog.streams.steps.group_rows import GroupInput, SortedChanges, SortedStep
from streamlog.streams.steps.key_by import KeyedInput, composite_key
from streamlog.streams.steps.keyed_state import KeyedStep, Lifetime, Updates, add_step
lazy from streamlog.streams.tasks.task import Task

_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(tuple[int, bytes | None, list[bytes]]).decode
"""Converts the state of a stream's group to its deadline, its summary and its serialized rows."""


class GroupSlice(msgspec.Struct):
    """Consecutive rows of one group, in order.

    Attributes:
        first: The index of the first row whose result is wanted.
        last: The index after the last such row.
        summary: The summary of the rows that precede `rows`, or None if there are none.
    """

    rows: list[Value]
    first: int
    last: int
    summary: AggregateState = None


class OverFunctions(Protocol):
    """Window functions that share a sort order."""

    order: SortOrder
    reach: tuple[int | None, int | None]
    """The numbers of earlier and of later rows that a result depends on. None means any number."""

    def results(self, parts: list[GroupSlice]) -> list[Value]:
        """Return the result row for each wanted row of each part."""

    def advance(self, parts: list[GroupSlice]) -> list[Value]:
        """Return the same, and move the rows that no later row needs from each part to its summary."""


class StreamOver(KeyedStep):
    """The operator for a stream whose batches never contain a row that sorts before an earlier batch."""

    def __init__(
        self, task: Task, node: Node, rows: KeyedInput, functions: OverFunctions, lifetime: Lifetime
    ) -> None:
        super().__init__(task, node)
        self._format, self._functions, self._lifetime = rows.format, functions, lifetime
        self._summaries: Format = rows.program.format("json", "value").exact

    def index(self, entries: Iterator[tuple[bytes, bytes]]) -> None:
        if self._lifetime.is_limited:
            self.deadlines.extend((group, _unpack(state)[0]) for group, state in entries)

    def __call__(self, rows: RowBatch | None) -> RowBatch | None:
        self.index_restored()
        results = self._apply(rows.at(self._functions.order.indexes(rows.shown))) if rows else None
        self.expire(self.deadlines.pop(self.store.catch_up()))
        return results

    def _apply(self, rows: RowBatch) -> RowBatch:
        values = rows.shown
        by_group: dict[Any, list[int]] = {}
        for index, group in enumerate(rows.keys):
            by_group.setdefault(group, []).append(index)
        groups = list(by_group)
        states = [
            (0, None, []) if stored is None else _unpack(stored)
            for stored in self.store.entries.values_of(groups)
        ]
        earlier = iter(self._format.decode([data for _, _, own in states for data in own]))
        parts = [
            GroupSlice(
                [*islice(earlier, len(own)), *map(values.__getitem__, new)],
                len(own),
                len(own) + len(new),
                summary,
            )
            for (_, _, own), new, summary in zip(
                states, by_group.values(), self._summaries.decode([state[1] for state in states]), strict=True
            )
        ]
        results = dict(
            zip(chain.from_iterable(by_group.values()), self._functions.advance(parts), strict=True)
        )
        deadlines = self._lifetime.deadlines(rows.keys, values, rows.timestamps)
        ends = [deadlines[new[-1]] for new in by_group.values()]
        summaries = self._summaries.encode([part.summary for part in parts])
        data = iter(self._format.encode([row for part in parts for row in part.rows]))
        stored = [
            _pack((end_ms, summary, list(islice(data, len(part.rows)))))
            for end_ms, summary, part in zip(ends, summaries, parts, strict=True)
        ]
        self.put(groups, stored, rows.newest_ms)
        if self._lifetime.is_limited:
            self.deadlines.extend(zip(groups, ends, strict=True))
        order = [self.task.last_order] * len(rows)
        return RowBatch(
            rows.keys, list(map(results.__getitem__, range(len(rows)))), None, rows.timestamps, order
        )


class TableOver(SortedStep):
    """The operator for rows that can arrive in any order, or be updated."""

    def __init__(self, task: Task, node: Node, input: GroupInput, functions: OverFunctions) -> None:
        super().__init__(task, node, input, functions.order)
        self._functions = functions

    def apply(self, *inputs: Any) -> Updates:
        parts: list[GroupSlice] = []
        wanted: list[tuple[bytes, list[bytes], list[bytes]]] = []
        for change in self.reorderings(inputs[0]):
            (old, old_ids), (new, new_ids) = self._affected(change)
            parts += compress((old, new), (old_ids, new_ids))
            wanted.append((change.group, old_ids, new_ids))
        results, updates = iter(self._functions.results(parts)), Updates([], [], [])
        for group, old_ids, new_ids in wanted:
            olds = dict(zip(old_ids, results, strict=False))
            for id, row in zip(new_ids, results, strict=False):
                before = olds.pop(id, None)
                if before != row:
                    updates.add(composite_key(group, id), before, row)
            for id, row in olds.items():
                updates.add(composite_key(group, id), row, None)
        return updates

    def _affected(self, change: SortedChanges) -> list[tuple[GroupSlice, list[bytes]]]:
        """Apply a change. Return the rows whose results it can affect, before and after it, with their IDs."""
        keys, changed = change.sorted, change.removed + change.added
        before, after = (len(keys) if rows is None else rows for rows in self._functions.reach)
        # Positions at the front count from the start, and those at the back from the end, so they stay valid.
        first = max(0, bisect_left(keys, min(changed)) - after)
        unaffected = max(0, len(keys) - bisect_right(keys, max(changed)) - before)
        start, unused = max(0, first - before), max(0, unaffected - after)
        old_ids = [key[-1] for key in keys[start : len(keys) - unused]]
        change.apply()
        new_ids = [key[-1] for key in keys[start : len(keys) - unused]]
        found = []
        for rows, ids in zip(self.rows_of(change, old_ids, new_ids), (old_ids, new_ids), strict=True):
            part = GroupSlice(rows, first - start, len(rows) - unaffected + unused)
            found.append((part, ids[part.first : part.last]))
        return found


def add_window_functions(
    rows: KeyedInput, functions: OverFunctions, store: str, detail: str, lifetime: Lifetime, is_in_order: bool
) -> Node:
    """Add window functions to the topology. The result is a stream if `is_in_order`, and otherwise a table."""

    def open(task: Task, node: Node) -> Operate:
        if is_in_order:
            return StreamOver(task, node, rows, functions, lifetime)
        return TableOver(task, node, GroupInput(rows, lifetime), functions)

    return add_step(
        "over", [rows], open, store=store, detail=detail, lifetimes=[lifetime], is_table=not is_in_order
    )
