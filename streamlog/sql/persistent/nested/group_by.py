"""GROUP BY as a step of a nested continuous query, whose results are rows for later steps.

Unlike in `simple/group_by.py`, NULL is always a group, and a group without rows is deleted. Windows are kept only until
they close. With EMIT FINAL, their results are a stream. All other results are a table.
"""

from collections.abc import Callable, Sequence
from operator import ne
from typing import Any, Final

from streamlog.sql import syntax
from streamlog.sql.formats.event_time import milliseconds
from streamlog.sql.functions.types import TEMPORAL, SqlType
from streamlog.sql.persistent.catalogue.keys import IN_KEYS
from streamlog.sql.persistent.common.exact_aggregates import read_back
from streamlog.sql.persistent.common.flows import GroupSpec, RowFlow, StepContext, schema_of
from streamlog.sql.persistent.common.group_states import (
    GroupStates,
    is_decimal_average,
    retraction_error,
    with_null_key,
)
from streamlog.sql.persistent.common.row_expressions import RowExpressions, RowSchema, StreamExpression
from streamlog.sql.persistent.common.windows import windows_of
from streamlog.sql.typedefs import Block
from streamlog.streams.for_sql.programs import EACH, OLDS, VALUES, Node, Operate
from streamlog.streams.for_sql.rows import (
    WINDOW_MARK,
    ColumnFunction,
    RowBatch,
    TimeWindows,
    Windows,
    has_none,
    written_keys,
)
from streamlog.streams.for_sql.steps import TOTAL, add_aggregation, final
lazy from streamlog.streams.for_sql.programs import Task

_NEVER_MS: Final = 1 << 60
"""The window of a group whose time is NULL, and which therefore never expires."""


def group(step: StepContext, flow: RowFlow, spec: GroupSpec) -> RowFlow:
    """Add an aggregation, and return its rows.

    Raises:
        SqlError: An aggregate cannot retract the rows of a table, or the window is invalid.
    """
    for call in spec.calls if flow.is_table else ():
        if message := retraction_error(call):
            raise step.error(call.arguments[0], message)
    rows, expressions, program = step.rows(flow.schema), step.expressions(flow.schema), flow.of.program

    def is_unsure(some: Sequence[syntax.Expression]) -> bool:
        return not flow.schema.unsure.isdisjoint(expressions.used(some))

    types = [expressions.check(key).type for key in spec.keys]
    stored = {
        number: rows.group_value(key)
        for number, key in enumerate(spec.keys)
        if types[number].name not in IN_KEYS
        or is_unsure([key])
        or (rows.may_have_zones(key) and not flow.bounds.issuperset(expressions.used([key])))
    }
    calls = [(call, [expressions.check(argument).type for argument in call.arguments]) for call in spec.calls]
    states = GroupStates(
        rows, types, calls, spec.window, stored=stored, is_table=flow.is_table, is_standard=True
    )
    windows, start = _windows(step, flow, spec, rows)
    spread = _spread(flow, spec)
    table = add_aggregation(
        flow.of,
        step.name,
        states.aggregates,
        ColumnFunction(_key(rows, spec.keys, types, are_plain=not stored), "group_by"),
        program.key_format(None),
        windows,
        start=start,
        counter=states.counter if flow.is_table and spec.keys else None,
        is_net=True,
        is_local=spread is not None,
        is_total=not spec.keys and windows is None,
    )
    is_final = step.is_final and spec.window is not None
    node = final(program, table.node, windows, at_end=True) if is_final and windows else table.node
    unsure = [f"group {number}" for number, key in enumerate(spec.keys) if is_unsure([key])]
    unsure += [
        f"aggregate {number}"
        for number, call in enumerate(spec.calls)
        if is_decimal_average(call) or (is_unsure(call.arguments) and not call.about.name.startswith("COUNT"))
    ]
    schema = schema_of(spec.columns, unsure)
    results = _Results(states, schema, has_hidden_windows=start is not None)
    node = program.add(
        Node("rows", [node], results.open, asks=[VALUES], passes=[OLDS, EACH], is_table=not is_final)
    )
    wrap = program.stream if is_final else program.table
    names = tuple(f"group {number}" for number in range(len(spec.keys)))
    return RowFlow(
        wrap(node, table.key_format, program.format(schema.type, "value")),
        schema,
        not is_final,
        key_columns=names if spec.window is None and set(names) <= spec.columns.keys() else (),
        spread=tuple(frozenset({name}) for name in names) if spread is None else spread,
    )


def _key(
    rows: RowExpressions, keys: Sequence[syntax.Expression], types: Sequence[SqlType], are_plain: bool
) -> StreamExpression:
    """Return an expression for the key of each row's group, which is never None.

    `are_plain` tells whether all parts are scalars of their declared types.
    """
    if not keys:
        return StreamExpression("'all'", lambda some: [TOTAL] * len(some))
    # In a list, dates and times are encoded like their strings, so converting them can wait until then.
    parts = [
        rows.compute(key)
        if are_plain and len(keys) > 1 and type.name in TEMPORAL
        else rows.key([key]).compute
        for key, type in zip(keys, types, strict=True)
    ]

    def compute(some: list[Any]) -> list[Any]:
        column = (
            parts[0](some) if len(parts) == 1 else list(zip(*(part(some) for part in parts), strict=True))
        )
        return column if are_plain else written_keys(column)

    return with_null_key(StreamExpression(repr(rows.key(keys)), compute))


def _spread(flow: RowFlow, spec: GroupSpec) -> tuple[frozenset[str], ...] | None:
    """Return the input's partitioning in terms of the result columns, or None if the rows must be moved."""
    names = {
        key.name: f"group {number}" for number, key in enumerate(spec.keys) if isinstance(key, syntax.Name)
    }
    if flow.spread is None or not flow.is_spread_by(names):
        return None
    return tuple(frozenset(names[name] for name in part if name in names) for part in flow.spread)


def _windows(
    step: StepContext, flow: RowFlow, spec: GroupSpec, rows: RowExpressions
) -> tuple[Windows | None, ColumnFunction | None]:
    """Return the windows of the store. For a table, also return the expression for their starts.

    A table's groups are put in windows only so that they expire. Such a window starts at the earliest timestamp
    that a row of the group can have, because the changelog is trimmed by timestamp.
    """
    if spec.window is not None:
        return windows_of(step.text, spec.window, is_read=False), None
    until = spec.until
    if not flow.is_table or until is None or not isinstance(until.expression, syntax.Name):
        return None, None
    if until.expression.name not in flow.times:
        return None, None
    _, ahead_ms = flow.times[until.expression.name]
    time = rows.of(until.expression)

    def starts(some: list[Any]) -> list[int]:
        times = time.compute(some)
        distinct = list(set(times))
        pairs = zip(distinct, milliseconds(distinct), strict=True)
        start_of = {key: _NEVER_MS if time_ms is None else time_ms - ahead_ms for key, time_ms in pairs}
        return list(map(start_of.__getitem__, times))

    windows = TimeWindows(1, 1, max(0, ahead_ms + until.offset_ms + until.grace_ms), 0)
    return windows, ColumnFunction(StreamExpression(repr(time), starts), "window")


class _Results:
    """The step that converts the keys and states of groups to rows."""

    def __init__(self, states: GroupStates, schema: RowSchema, has_hidden_windows: bool) -> None:
        self._states, self._schema = states, schema
        self._has_hidden_windows = has_hidden_windows

    def open(self, task: Task) -> Operate:
        return self

    def __call__(self, rows: RowBatch) -> RowBatch:
        if rows.olds is not None and not all(is_changed := list(map(ne, rows.olds, rows.shown))):
            rows = RowBatch(rows.keys, rows.shown, None, rows.timestamps, rows.order, rows.olds).where(
                is_changed
            )
            if not len(rows):
                return rows
        keys = rows.keys
        if self._has_hidden_windows:
            keys = [(key or b"").rpartition(WINDOW_MARK)[0] for key in keys]
        make = self._maker(self._states.key_columns(keys, self._schema.columns))
        return RowBatch(
            keys, make(rows.shown), None, rows.timestamps, rows.order, rows.olds and make(rows.olds)
        )

    def _maker(self, from_keys: Block) -> Callable[[list[Any]], list[Any]]:
        """Return a function that creates the rows for some states of the same groups."""
        schema = self._schema

        def make(states: list[Any]) -> list[Any]:
            block = self._states.state_columns(states, schema.columns)
            for name in block:
                if name.startswith("group") and name not in schema.unsure:
                    block[name] = read_back(block[name], schema.columns[name])
            block |= from_keys
            columns = [block[name] for name in schema.columns]
            made = list(map(schema.type, *columns)) if columns else [schema.type() for _ in states]
            if has_none(states):
                return [None if state is None else row for state, row in zip(states, made, strict=True)]
            return made

        return make
