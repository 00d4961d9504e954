"""Execute a pull query over the current rows of a table.

    blocks --WHERE--> used columns --SELECT--> columns --ORDER BY, LIMIT--> Answer
                      groups and windows, aggregated --HAVING, SELECT--> columns

Windows and aggregates come from `streams`. All input is available from the start, so no record is late.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import compress
from typing import Any, Final

import msgspec

from streamlog.client.rows import Rows
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.ordering import GroupKeys, ordered
from streamlog.sql.columns.plan import (
    WINDOW_COLUMNS,
    Folded,
    Plan,
    Selected,
    Table,
    argument,
    chosen_rows,
)
from streamlog.sql.columns.topic_source import Block
from streamlog.sql.columns.window_functions import over
from streamlog.sql.functions.aggregates import COUNT_ROWS
from streamlog.sql.functions.types import SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.rewriting import changed, parts_of
from streamlog.sql.persistent.explode import exploded
from streamlog.streams.rows.windows import TimeWindows, hopping, share_out, tumbling
from streamlog.streams.steps.aggregates import Aggregates
from streamlog.streams.steps.sessions import session

_NEVER_LATE_MS: Final = 1 << 62


class Answer(msgspec.Struct):
    """The result of a query, stored by column."""

    names: list[str]
    types: list[SqlType]
    columns: list[Sequence[Any]]

    @property
    def rows(self) -> Rows:
        return Rows(self.names, list(zip(*self.columns, strict=True)))


def answer(
    text: str, query: syntax.Query, table: Table, parameters: Sequence[Any], time: syntax.Expression
) -> Answer:
    """Execute a pull query. If it fails with a sampled schema, retry with the schema of all records.

    Args:
        text: The SQL text, for error positions.
        query: The parsed query.
        table: The table to read.
        parameters: The values of the `?` placeholders.
        time: The expression for a row's timestamp, used to assign windows.

    Raises:
        SqlError: The query is invalid or cannot be evaluated.
    """
    try:
        return PullQuery(text, query, table, parameters, time).answer()
    except SqlError:
        if not table.look_at_all():
            raise
        return PullQuery(text, query, table, parameters, time).answer()


class PullQuery:
    """A validated query over a table that can be executed repeatedly."""

    def __init__(
        self,
        text: str,
        query: syntax.Query,
        table: Table,
        parameters: Sequence[Any],
        time: syntax.Expression,
    ) -> None:
        """Plan and validate the query.

        Raises:
            SqlError: The query is invalid.
        """
        if query.partition_by:
            at, width = query.partition_by[0].at, query.partition_by[0].width
            told = "PARTITION BY is for queries that go on: CREATE STREAM ... AS SELECT"
            raise error_at(text, at, width, told)
        self._exploded = exploded(text, query)
        query = self._exploded.query
        self._plan = plan = Plan(text, query, table, parameters)
        if plan.is_grouped:
            self._exploded.refuse_groups(text)
        self._query, self._table, self._time = query, table, time
        shown = list(plan.selected)
        if query.window is not None:
            if not plan.is_grouped:
                raise error_at(text, query.window.at, query.window.width, "a window is for GROUP BY")
            known = [name.lower() for name in plan.names]
            shown += [Selected(name, syntax.Name(name)) for name in WINDOW_COLUMNS if name not in known]
        self._names = [*plan.names, *(column.name for column in shown[len(plan.names) :])]
        self._types = [
            self._exploded.type_of(text, column.expression, plan.results.check(column.expression).type)
            for column in shown
        ]
        self._expressions = [*(column.expression for column in shown), *plan.order]
        self._used = plan.rows.used([*plan.inputs, *([time] if query.window is not None else [])])
        self._overs: list[syntax.Over] = []
        """The window function calls (OVER), which are computed before the other expressions."""
        self._results = plan.results
        if any(isinstance(part, syntax.Over) for one in self._expressions for part in parts_of(one)):
            if self._exploded.cubes:
                told = "EXPLODE makes rows: look OVER them in a query around this one"
                raise error_at(text, query.at, query.width, told)
            self._expressions = [changed(one, self._column_of) for one in self._expressions]
            types = {f"over {number}": plan.results.check(one).type for number, one in enumerate(self._overs)}
            self._results = plan.results.with_more(types)

    def _column_of(self, node: syntax.Node) -> syntax.Node | None:
        """Replace a window function call with a reference to the column that will hold its results."""
        if not isinstance(node, syntax.Over):
            return None
        self._overs.append(node)
        return syntax.Name(f"over {len(self._overs) - 1}", at=node.at, width=node.width)

    def bind(self, parameters: Sequence[Any]) -> None:
        """Bind new values to the `?` placeholders. They must have the same types as the original values."""
        for one in {id(one): one for one in (self._plan.rows, self._plan.results, self._results)}.values():
            one.bind(parameters)

    def answer(self) -> Answer:
        """Execute the query against the current data."""
        query = self._query
        columns = self._grouped() if self._plan.is_grouped else self._plain()
        places: Sequence[int] = range(len(columns[0]))
        if query.order_by:
            places = ordered(columns[len(self._names) :], query.order_by)
        places = places[query.offset :][: query.limit]
        if len(places) < len(columns[0]) or query.order_by:
            columns = [[column[place] for place in places] for column in columns]
        return Answer(self._names, self._types, columns[: len(self._names)])

    def _plain(self) -> list[Sequence[Any]]:
        plan, query = self._plan, self._query
        if self._overs:
            return self._computed(*_as_one(chosen_rows(plan, self._table, self._used), self._used))
        columns: list[list[Any]] = [[] for _ in self._expressions]
        explodes = bool(self._exploded.cubes)
        limit = None if plan.order or explodes or query.limit is None else query.offset + query.limit
        if limit == 0:
            return list(columns)
        for count, block in chosen_rows(plan, self._table, self._used):
            for column, expression in zip(columns, self._expressions, strict=True):
                column.extend(plan.rows.compute(expression, block, count))
            if limit is not None and len(columns[0]) >= limit:
                break
        if explodes:
            return list(self._exploded.rows(self._expressions, columns, len(columns[0]))[0])
        return list(columns)

    def _grouped(self) -> list[Sequence[Any]]:
        plan = self._plan
        keys = GroupKeys([False] * len(plan.groups))
        block, count = self._groups(keys)
        while mixed := keys.mixed():
            keys = mixed
            block, count = self._groups(keys)
        if plan.having is not None:
            mask = [one is True for one in plan.results.compute(plan.having, block, count)]
            block, count = {name: list(compress(column, mask)) for name, column in block.items()}, sum(mask)
        return self._computed(block, count)

    def _groups(self, groups: GroupKeys) -> tuple[Block, int]:
        """Return the grouping values and aggregates as columns, and the number of groups."""
        plan = self._plan
        parts = [
            COUNT_ROWS.make(None),
            *(fold.aggregate for fold in plan.folds),
        ]  # The leading row count ensures that every group appears.
        aggregates = Aggregates(None, {str(number): one for number, one in enumerate(parts)})
        partials = aggregates.begin()
        windows = None if plan.query.window is None else _windows_of(plan.query.window)
        is_plain = len(plan.groups) == 1 and windows is None
        for count, block in chosen_rows(plan, self._table, self._used):
            columns = [argument(plan.rows, fold, block, count) for fold in plan.folds if fold.arguments]
            keys = groups.of([plan.rows.compute(one, block, count) for one in plan.groups], count, is_plain)
            shares: Iterator[tuple[list[Any], list[Sequence[Any]]]] = iter([(keys, columns)])
            if windows is not None:
                shares = _in_windows(windows, plan.rows.compute(self._time, block, count), keys, columns)
            try:
                for some, values in shares:
                    aggregates.add_to(partials, some, values)
            except TypeError as error:
                told = (
                    f"values of several kinds cannot be aggregated: {error}. CAST(column AS DOUBLE) makes numbers of "
                    "them, and NULL of what is none"
                )
                raise error_at(plan.text, plan.query.at, plan.query.width, told) from error
        found, states = aggregates.end(partials)
        if isinstance(windows, session):
            found, states = _sessions(windows, aggregates, found, states)
        else:
            states = aggregates.join([None] * len(found), states)
        if not found and not plan.groups and windows is None:
            found, states = [()], [(0, *[None] * len(plan.folds))]
        columns = [found] if is_plain else list(zip(*found, strict=True))
        return _results(plan, columns, states, groups), len(found)

    def _computed(self, block: Block, count: int) -> list[Sequence[Any]]:
        """Evaluate the window functions and then the result expressions over all rows."""
        for number, one in enumerate(self._overs):
            try:
                column = over(one, lambda part: self._results.compute(part, block, count), count)
            except SqlError:
                raise
            except (TypeError, ValueError) as error:
                raise error_at(self._plan.text, one.at, one.width, f"{one.name}: {error}") from error
            block[f"over {number}"] = column
        return [self._results.compute(one, block, count) for one in self._expressions]


def _as_one(blocks: Iterator[tuple[int, Block]], names: Sequence[str]) -> tuple[Block, int]:
    found: dict[str, list[Any]] = {name: [] for name in names}
    total = 0
    for count, block in blocks:
        total += count
        for name in names:
            found[name].extend(block[name])
    return dict(found), total


# -- groups --------------------------------------------------------------------------------------------------


def _results(plan: Plan, columns: Sequence[Sequence[Any]], states: list[Any], groups: GroupKeys) -> Block:
    """Convert group keys and aggregate states to a block of columns."""
    windows = () if plan.query.window is None else WINDOW_COLUMNS
    names = [*windows, *(f"group {number}" for number in range(len(plan.groups)))]
    found: Block = dict(zip(names, columns or [() for _ in names], strict=True))
    for number in range(len(plan.groups)):
        found[f"group {number}"] = groups.values(number, found[f"group {number}"])
    for number, fold in enumerate(plan.folds, 1):
        found[f"aggregate {number - 1}"] = [_result(fold, state[number]) for state in states]
    return found


def _result(fold: Folded, state: Any) -> Any:
    return fold.about.of_nothing if state is None else fold.aggregate.result(state)


# -- windows -------------------------------------------------------------------------------------------------


def _windows_of(window: syntax.Window) -> TimeWindows | session:
    if window.kind == "SESSION":
        return session(gap_ms=window.size_ms, grace_ms=_NEVER_LATE_MS)
    if window.kind == "HOPPING":
        return hopping(size_ms=window.size_ms, advance_ms=window.advance_ms, grace_ms=_NEVER_LATE_MS)
    return tumbling(size_ms=window.size_ms, grace_ms=_NEVER_LATE_MS)


def _in_windows(
    windows: TimeWindows | session, times: Sequence[Any], keys: list[Any], columns: list[Sequence[Any]]
) -> Iterator[tuple[list[Any], list[Sequence[Any]]]]:
    """Prefix each group key with its window start and end, or for sessions with the row's time twice."""
    if None in times:  # An outer join can produce rows without a timestamp.
        there = [time is not None for time in times]
        times, keys = list(compress(times, there)), list(compress(keys, there))
        columns = [list(compress(column, there)) for column in columns]
    if isinstance(windows, session):
        yield [(time, time, *key) for time, key in zip(times, keys, strict=True)], columns
    elif times:
        shares, _, _ = share_out(list(times), [keys, *columns], -1, windows)
        for start_ms, _, (some, *rest) in shares:
            yield [(start_ms, start_ms + windows.size_ms, *key) for key in some], rest


def _sessions(
    windows: session, aggregates: Aggregates, keys: list[Any], partials: list[Any]
) -> tuple[list[Any], list[Any]]:
    """Merge per-timestamp partial aggregates into session windows."""
    by_group: dict[Any, list[Any]] = {}
    for (time, _, *group), partial in sorted(
        zip(keys, partials, strict=True), key=lambda one: int(one[0][0])
    ):
        kept = by_group.setdefault(tuple(group), [])
        kept[-1:] = windows.add(kept[-1:], time, partial, aggregates, -1) or []
    found = [(group, one) for group, sessions in by_group.items() for one in sessions]
    return [(start, end + 1, *group) for group, (start, end, _) in found], [state for _, (*_, state) in found]
