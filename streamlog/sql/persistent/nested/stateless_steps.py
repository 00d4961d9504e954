"""The steps of a nested query that need no state: filters, projections, windows as columns, and UNION ALL.

Renaming and omitting columns only changes the description of the rows, whose type may then have unused fields.
`compact` removes those before a step that stores or repartitions the rows.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from copy import copy
from functools import partial
from itertools import chain
from typing import Any

from msgspec.structs import astuple, replace

from streamlog.sql import syntax
from streamlog.sql.columns.window_tables import bound_column, bound_offset_ms, window_starts, window_times
from streamlog.sql.formats.column_decoders import conformed
from streamlog.sql.functions.types import STRING, SqlType, needs_promotion, promoted, widened
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.persistent.common.explode import ExplodedQuery, regrouped
from streamlog.sql.persistent.common.flows import RowFlow, StepContext, schema_of, updating
from streamlog.sql.persistent.common.row_expressions import Compute, RowSchema, StreamExpression, is_true
from streamlog.sql.persistent.common.volatility import is_clock
from streamlog.sql.persistent.nested.relations import WINDOW, WINDOW_TYPES, names_in
from streamlog.sql.persistent.nested.time_ranges import Range, is_bound, range_of
from streamlog.sql.typedefs import Column
from streamlog.streams.for_sql.programs import (
    CLOCK,
    EACH,
    OLDS,
    VALUES,
    AnyStream,
    AnyTable,
    Node,
    Operate,
    StreamOrTable,
)
from streamlog.streams.for_sql.rows import ColumnFunction, RowBatch, has_none, running_max
from streamlog.streams.for_sql.steps import computed
lazy from streamlog.streams.for_sql.programs import Task


def where(step: StepContext, flow: RowFlow, condition: syntax.Expression) -> RowFlow:
    """Keep the rows that satisfy a condition. A row of a table that stops satisfying it is deleted."""
    return replace(flow, of=flow.of.filter(is_true(step.rows(flow.schema).of(condition))))


def with_order(flow: RowFlow, name: str, topic: str) -> RowFlow:
    """Add a column that sorts the records of a source by their partition's time, and then by their position."""
    schema = schema_of({**flow.schema.columns, name: STRING}, flow.schema.unsure)

    def operate(task: Task, rows: RowBatch) -> RowBatch:
        times = running_max(rows.timestamps, task.time.committed_input_ms.get(topic, -1))
        places = zip(rows.shown, times, map(task.origin, rows.order), strict=True)
        return rows.with_values(
            [
                schema.type(*astuple(row), f"{time_ms + 1:016x}{tp.partition:08x}{offset:016x}")
                for row, time_ms, (tp, offset) in places
            ]
        )

    program = flow.of.program
    node = program.add(Node("order", [flow.of.node], lambda task: partial(operate, task), asks=[VALUES]))
    of = program.stream(node, flow.of.key_format, program.format(schema.type, "value"))
    return replace(flow, of=of, schema=schema)


def _with_names(flow: RowFlow, names: Mapping[str, str]) -> RowFlow:
    """Describe the keys and times of a flow in new column names. `names` maps each new name to the old one."""

    def new(old: Collection[str]) -> frozenset[str]:
        return frozenset(name for name in names if names[name] in old)

    keys = [min(new([name]), default="") for name in flow.key_columns]
    spread = None if flow.spread is None else tuple(map(new, flow.spread))
    return replace(
        flow,
        keys=new(flow.keys),
        key_columns=tuple(keys) if all(keys) else (),
        spread=spread if spread is not None and all(spread) else None,
        times={name: flow.times[old] for name, old in names.items() if old in flow.times},
        bounds=new(flow.bounds),
    )


def relabelled(flow: RowFlow, names: Mapping[str, str]) -> RowFlow:
    """Rename columns, and omit those that `names` does not map a new name to, without touching the rows."""
    old, schema = flow.schema, copy(flow.schema)
    present = {name: own for name, own in names.items() if own in old.columns}
    schema.columns = {name: old.columns[own] for name, own in present.items()}
    schema.fields = {name: old.fields[own] for name, own in present.items()}
    schema.unsure = frozenset(name for name, own in present.items() if own in old.unsure)
    return replace(_with_names(flow, names), schema=schema)


def compact(step: StepContext, flow: RowFlow, names: Collection[str]) -> RowFlow:
    """Return a flow whose rows have a field for each of the named columns, and no others."""
    by_field = {field: name for name, field in flow.schema.fields.items() if name in names}
    fields = flow.schema.type.__struct_fields__
    if len(by_field) == len(names) == len(fields):
        kept = relabelled(flow, {by_field[field]: by_field[field] for field in fields})
        return replace(flow, schema=kept.schema)
    columns = {name: type for name, type in flow.schema.columns.items() if name in names}
    values = {name: syntax.Name(name) for name in columns}
    schema = schema_of(columns, flow.schema.unsure)
    return replace(flow, of=_mapped(step, flow, schema, values), schema=schema)


def _computes(
    step: StepContext, source: RowSchema, schema: RowSchema, values: Mapping[str, syntax.Expression]
) -> list[Compute]:
    """Compile each column so that its values have exactly its type, which stores rely on to decode them."""
    rows = step.rows(source)

    def compiled(name: str, type: SqlType) -> Compute:
        value = values[name]
        compute = rows.compute(value)
        if is_clock(value):  # The rows of a batch are processed at the same time.
            return lambda some: compute(some[:1]) * len(some)
        is_name = isinstance(value, syntax.Name)
        is_other = isinstance(value, syntax.Name) and source.columns[value.name] != type
        if name not in schema.unsure and (
            (is_other and type.is_number) or (not is_name and type.name == "DOUBLE")
        ):
            return lambda some: list(conformed(compute(some), widened(type)))
        if isinstance(value, syntax.Name) and needs_promotion(source.columns[value.name], type):
            return lambda some: [promoted(item, type) for item in compute(some)]
        return compute

    return [compiled(name, type) for name, type in schema.columns.items()]


def _rows(schema: RowSchema, columns: Sequence[Column], count: int) -> list[Any]:
    return list(map(schema.type, *columns)) if columns else [schema.type()] * count


def _mapped(
    step: StepContext, flow: RowFlow, schema: RowSchema, values: Mapping[str, syntax.Expression]
) -> StreamOrTable:
    computes = _computes(step, flow.schema, schema, values)
    text = ", ".join(written(values[name], step.parameters) for name in schema.columns) or "no columns"
    select = StreamExpression(
        text, lambda some: _rows(schema, [compute(some) for compute in computes], len(some))
    )
    return flow.of.map(select, value=schema.type)


def _exploded(
    step: StepContext,
    flow: RowFlow,
    schema: RowSchema,
    values: Mapping[str, syntax.Expression],
    cubes: Mapping[str, bool],
) -> AnyStream:
    rows, expressions = step.rows(flow.schema), [values[name] for name in schema.columns]
    computes = [rows.compute(expression) for expression in expressions]
    explosion = ExplodedQuery(
        syntax.Query((), syntax.TableReference("")), {id(values[name]): cubes[name] for name in cubes}
    )

    def explode(some: list[Any]) -> list[Any]:
        columns, sizes = explosion.rows(expressions, [compute(some) for compute in computes], len(some))
        return regrouped(_rows(schema, columns, sum(sizes)), sizes)

    text = ", ".join(written(expression, step.parameters) for expression in expressions)
    return flow.stream.flat_map(StreamExpression(text, explode), value=schema.type)


def project(
    step: StepContext,
    flow: RowFlow,
    columns: Mapping[str, SqlType],
    values: Mapping[str, syntax.Expression],
    copies: Mapping[str, str],
    cubes: Mapping[str, bool],
) -> RowFlow:
    """Compute rows with new columns.

    Args:
        step: The context.
        flow: The input.
        columns: The columns that later steps use.
        values: The expression of each column.
        copies: The input column of each column that is unchanged, whether or not it is used.
        cubes: The columns to explode, and whether each is a CUBE_EXPLODE.
    """
    if columns.keys() <= copies.keys():
        return relabelled(flow, copies)
    unsure = [name for name in columns if not flow.schema.unsure.isdisjoint(names_in(values[name]))]
    schema, scope = schema_of(columns, unsure), step.expressions(flow.schema)
    result = _with_names(flow, copies)
    plain = [name for name in columns if name not in cubes]
    ranges = {name: range_of(values[name], flow, scope) for name in plain}
    return replace(
        result,
        of=_exploded(step, flow, schema, values, cubes) if cubes else _mapped(step, flow, schema, values),
        schema=schema,
        times={
            **result.times,
            **{name: time_range for name, time_range in ranges.items() if time_range is not None},
        },
        bounds=result.bounds.union(name for name in plain if is_bound(values[name], flow, scope)),
    )


# -- time --------------------------------------------------------------------------------------------------


def _timed_step(
    step: StepContext,
    flow: RowFlow,
    kind: str,
    time: syntax.Expression,
    change: Callable[[RowBatch, list[Any]], RowBatch],
) -> Node:
    """Add a step that gets the rows of a stream together with the milliseconds of an expression."""
    is_timestamp = (
        range_of(time, flow, step.expressions(flow.schema)) == (0, 0) and not flow.has_missing_times
    )
    given = step.rows(flow.schema).of(time)
    column = ColumnFunction(
        StreamExpression(repr(given), lambda rows: window_times(time, given.compute(rows))), kind
    )

    def open(task: Task) -> Operate:
        def operate(rows: RowBatch) -> RowBatch:
            if is_timestamp:
                return change(rows, rows.timestamps)
            values, rows = computed(task, column, rows, node)
            return change(rows, values) if values else rows

        return operate

    node = Node(kind, [flow.of.node], open, detail=column, asks=[VALUES], passes=[EACH], is_by_row=True)
    flow.of.program.add(node)
    return node


def retimed(
    step: StepContext, flow: RowFlow, time: syntax.Expression, known: Range, shift_ms: int
) -> RowFlow:
    """Make an expression minus `shift_ms` the timestamp of each record. `known` is the expression's range."""
    low, high = known[0] - shift_ms, known[1] - shift_ms
    if low == high == 0 and not flow.has_missing_times:
        return flow

    def retime(rows: RowBatch, times: list[Any]) -> RowBatch:
        if has_none(times):
            rows, times = (
                rows.where([time_ms is not None for time_ms in times]),
                [time_ms for time_ms in times if time_ms is not None],
            )
        return rows.with_timestamps([max(0, time_ms - shift_ms) for time_ms in times] if shift_ms else times)

    of = flow.of
    node = _timed_step(step, flow, "time", time, retime)
    node.shift_ms = max(abs(low), abs(high))
    stream = of.program.stream(node, of.key_format, of.value_format, of.is_moved)
    times = {name: (first - high, other - low) for name, (first, other) in flow.times.items()}
    if isinstance(time, syntax.Name):
        times[time.name] = shift_ms, shift_ms
    return replace(flow, of=stream, times=times, grace_ms=flow.grace_ms + max(high, 0) - min(low, 0))


def in_processing_time(step: StepContext, flow: RowFlow, time: syntax.Name, grace_ms: int) -> RowFlow:
    """Make a column that holds the current time the timestamp of each record."""
    of, node = flow.of, _timed_step(step, flow, CLOCK, time, RowBatch.with_timestamps)
    stream = of.program.stream(node, of.key_format, of.value_format, of.is_moved)
    return replace(flow, of=stream, times={time.name: (0, 0)}, grace_ms=grace_ms, bounds=frozenset())


def with_windows(
    step: StepContext, flow: RowFlow, time: syntax.Expression, window: syntax.Window, names: Collection[str]
) -> RowFlow:
    """Repeat each row of a stream for each of its tumbling or hopping windows, and return the named columns."""
    own = {
        name: type for name, type in flow.schema.columns.items() if name in names and name not in WINDOW_TYPES
    }
    bounds = {name: type for name, type in WINDOW_TYPES.items() if name in names}
    schema, rows_of = schema_of(own | bounds, flow.schema.unsure), step.rows(flow.schema)
    computes = [rows_of.compute(syntax.Name(name)) for name in own]

    def assign(rows: RowBatch, times: list[Any]) -> RowBatch:
        indexes, starts = window_starts(times, window)
        rows = rows if indexes is None else rows.at(indexes)
        columns = [compute(rows.shown) for compute in computes]
        columns += [bound_column(name.removeprefix(WINDOW), starts, window) for name in bounds]
        return rows.with_values(_rows(schema, columns, len(starts)))

    of, kind = flow.of, f"{window.kind.lower()} {window.size_ms}/{window.advance_ms or window.size_ms} ms"
    node = _timed_step(step, flow, kind, time, assign)
    stream = of.program.stream(node, of.key_format, of.program.format(schema.type, "value"), of.is_moved)
    known = range_of(time, flow, step.expressions(flow.schema))
    starts = None if known is None else (known[0] - window.size_ms + 1, known[1])
    times = {} if starts is None else bound_ranges(starts, window)
    return replace(
        flow,
        of=stream,
        schema=schema,
        times={**flow.times, **times},
        bounds=flow.bounds.union(times),
        grace_ms=flow.grace_ms if window.grace_ms is None else window.grace_ms,
    )


def bound_ranges(starts: Range, window: syntax.Window) -> dict[str, Range]:
    """Return the range of each bound of tumbling or hopping windows, given the range of their starts."""
    offsets = {name: bound_offset_ms(name.removeprefix(WINDOW), window) for name in WINDOW_TYPES}
    return {name: (starts[0] + offset_ms, starts[1] + offset_ms) for name, offset_ms in offsets.items()}


# -- UNION ALL ---------------------------------------------------------------------------------------------


def union(step: StepContext, flows: Sequence[RowFlow], columns: Mapping[str, SqlType]) -> RowFlow:
    """Combine the rows of several flows. The result is a table if any of them is."""
    schema = schema_of(columns, set().union(*(flow.schema.unsure for flow in flows)))
    values = {name: syntax.Name(name) for name in columns}
    flows = [replace(flow, of=_mapped(step, flow, schema, values), schema=schema) for flow in flows]
    is_table = any(flow.is_table for flow in flows)
    of: StreamOrTable
    if is_table:
        of = _merged_tables([updating(flow).table for flow in flows])
    else:
        of = flows[0].stream.merge(*(flow.stream for flow in flows[1:]))
        of.value_format, of.is_moved = flows[0].of.value_format, True
    times = {
        name: (min(flow.times[name][0] for flow in flows), max(flow.times[name][1] for flow in flows))
        for name in columns
        if all(name in flow.times for flow in flows)
    }
    return RowFlow(
        of,
        schema,
        is_table,
        times=times,
        grace_ms=max(flow.grace_ms for flow in flows),
        bounds=frozenset.intersection(*(flow.bounds for flow in flows)).intersection(times),
        has_missing_times=any(flow.has_missing_times for flow in flows),
    )


def _merged_tables(tables: Sequence[AnyTable]) -> AnyTable:
    """Combine the changes of several tables, prefixing each key with the number of its table."""

    def merge(*inputs: RowBatch | None) -> RowBatch:
        parts = [(b"%d:" % number, rows) for number, rows in enumerate(inputs) if rows]
        order = list(chain.from_iterable(rows.order for _, rows in parts))
        merged = RowBatch(
            [prefix + (key or b"") for prefix, rows in parts for key in rows.keys],
            list(chain.from_iterable(rows.shown for _, rows in parts)),
            None,
            list(chain.from_iterable(rows.timestamps for _, rows in parts)),
            order,
            list(chain.from_iterable(rows.olds or [None] * len(rows) for _, rows in parts)),
        )
        return merged.at(sorted(range(len(order)), key=order.__getitem__))

    first, parents = tables[0], [table.node for table in tables]
    node = Node("union", parents, lambda task: merge, asks=[VALUES, OLDS], passes=[EACH], is_table=True)
    return first.program.table(first.program.add(node), first.program.key_format(None), first.value_format)
