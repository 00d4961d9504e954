"""Build the joins of nested queries from those of `streams`.

    a lookup in a table                             a stream-table join
    two streams, INNER or limited in time           a stream-stream join, whose result is append-only
    anything else                                   a join of changes, whose result is updating

Without a limit in time or RETENTION, the rows of both sides are kept indefinitely.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from streamlog.config.durations import format_duration
from streamlog.sql import syntax
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.persistent.common.flows import ExpiryTime, JoinSpec, RowFlow, StepContext, schema_of
from streamlog.sql.persistent.common.row_expressions import RowSchema
from streamlog.sql.persistent.nested.stored_rows import RowFormat, key_of, lifetime_of, row_loop
from streamlog.sql.typedefs import RowStruct
from streamlog.streams.for_sql.programs import Node
from streamlog.streams.for_sql.rows import described
from streamlog.streams.for_sql.steps import (
    FOREVER,
    GroupingRule,
    GroupInput,
    JoinSide,
    KeyedInput,
    Lifetime,
    ValueJoiner,
    add_join,
    join_changes,
    join_table,
    regrouped,
)
from streamlog.values.keys import NULL_KEY

_EMITS_UNMATCHED: Final = {
    "INNER": (False, False), "LEFT": (True, False), "RIGHT": (False, True), "FULL": (True, True),
}  # fmt: skip
_SIDES: Final = ("left", "right")


def join(step: StepContext, left: RowFlow, right: RowFlow, spec: JoinSpec) -> RowFlow:
    """Add the steps of a join, and return its result."""
    program = left.of.program
    flows = (left, right)
    schema = _schema(flows, spec.columns)
    joiner = _pairwise(spec.kind, _pair_loop(flows, schema, _EMITS_UNMATCHED[spec.kind]))
    condition = None if spec.condition is None else _condition(step, flows, spec.condition)
    keys = program.key_format(None)
    format = program.format(schema.type, "value")
    spread = _spread(spec) if spec.kind == "INNER" else None
    if spec.is_lookup:
        stream = program.stream(_by_key(step, left, spec, 0).node, keys, left.of.value_format)
        word = "join" if spec.kind == "INNER" else "left_join"
        matched = join_table(stream, word, right.table, joiner, schema.type, condition, spec.lookup_rule)
        return RowFlow(matched, schema, False, spread=spread)
    detail = f"{joiner}{'' if condition is None else f', where {condition}'}"
    if not left.is_table and not right.is_table and (spec.kind == "INNER" or spec.span_ms is not None):
        node = _join_streams(step, flows, spec, joiner, condition, detail)
        return RowFlow(program.stream(node, keys, format), schema, False, spread=spread)
    untils = spec.left_until, spec.right_until
    inputs = [
        GroupInput(
            _by_key(step, flow, spec, side, NULL_KEY + _SIDES[side].encode()),
            lifetime_of(step, flow, untils[side]),
            None if (other := untils[1 - side]) is None else other.grace_ms,
        )
        for side, flow in enumerate(flows)
    ]
    node = join_changes(
        inputs, joiner, condition, _EMITS_UNMATCHED[spec.kind], step.name, detail, spec.new_search
    )
    return RowFlow(program.table(node, keys, format), schema, True, spread=spread)


def _join_streams(
    step: StepContext,
    flows: Sequence[RowFlow],
    spec: JoinSpec,
    joiner: ValueJoiner,
    condition: ValueJoiner | None,
    detail: str,
) -> Node:
    sides = []
    untils = (spec.left_until, spec.right_until)
    for number, flow in enumerate(flows):
        rows = _by_key(step, flow, spec, number)
        if spec.span_ms is None:
            other = untils[1 - number]
            late_ms = FOREVER if other is None else other.grace_ms
            sides.append(_side_without_span(step, flow, rows, untils[number], late_ms))
            continue
        span_ms = spec.span_ms[::-1] if number else spec.span_ms
        keep_ms = span_ms[1] + spec.grace_ms
        reach_ms = keep_ms if _EMITS_UNMATCHED[spec.kind][number] else None
        sides.append(
            JoinSide(rows.node, rows.format, Lifetime(keep_ms=keep_ms), span_ms, reach_ms, spec.grace_ms)
        )
    if spec.span_ms is not None:
        detail += ", {} before to {} after".format(*map(_duration, spec.span_ms))
    delay_ms = max((side.reach_ms + 1 for side in sides if side.reach_ms is not None), default=0)
    program = flows[0].of.program
    return add_join(
        program,
        "join",
        sides,
        joiner,
        condition,
        step.name,
        detail,
        program.key_format(None),
        max(0, delay_ms),
        described(
            store=step.name,
            keep_ms=[side.lifetime.keep_ms for side in sides],
            late_ms=[side.late_ms for side in sides],
        ),
        spec.new_search if spec.span_ms is None else None,
    )


def _duration(duration_ms: int) -> str:
    return "-" * (duration_ms < 0) + format_duration(abs(duration_ms))


def _side_without_span(
    step: StepContext, flow: RowFlow, rows: KeyedInput, until: ExpiryTime | None, late_ms: int
) -> JoinSide:
    """Return a side with the lifetime of its rows. A bound that follows event time need not be computed for each."""
    if (
        until is not None
        and isinstance(until.expression, syntax.Name)
        and until.expression.name in flow.times
    ):
        keep_ms = flow.times[until.expression.name][1] + until.offset_ms + until.grace_ms
        return JoinSide(rows.node, rows.format, Lifetime(keep_ms=keep_ms), late_ms=late_ms)
    lifetime = lifetime_of(step, flow, until)
    has_retention = lifetime.keep_ms is not None
    return JoinSide(rows.node, rows.format, lifetime, late_ms=late_ms, has_retention=has_retention)


def _by_key(
    step: StepContext, flow: RowFlow, spec: JoinSpec, side: int, null_key: bytes | None = None
) -> KeyedInput:
    """Repartition one side by its join key. Rows with a NULL key get `null_key` if the result includes them."""
    is_kept = _EMITS_UNMATCHED[spec.kind][side]
    expressions = spec.right_keys if side else spec.left_keys
    key = key_of(
        step,
        flow.schema,
        expressions,
        is_of_join=True,
        null_key=null_key if is_kept else None,
    )
    grouping = GroupingRule(key, keeps_ungrouped=is_kept)
    return regrouped(flow.of, grouping, RowFormat(flow.schema), f"{step.name}-{_SIDES[side]}")


def _spread(spec: JoinSpec) -> tuple[frozenset[str], ...] | None:
    parts = [
        frozenset(operand.name for operand in pair if isinstance(operand, syntax.Name))
        for pair in zip(spec.left_keys, spec.right_keys, strict=True)
    ]
    return tuple(parts) if all(parts) else None


def _schema(flows: Sequence[RowFlow], names: Sequence[str]) -> RowSchema:
    types = {name: type for flow in flows for name, type in flow.schema.columns.items()}
    return schema_of({name: types[name] for name in names}, flows[0].schema.unsure | flows[1].schema.unsure)


def _pair_loop(
    flows: Sequence[RowFlow], schema: RowSchema, emits_unmatched: tuple[bool, bool] = (False, False)
) -> Callable[..., list[RowStruct]]:
    """Compile a function that merges two lists of rows. A row can be None if the other side's is unmatched."""
    sources = {
        name: f"None if {row} is None else {row}.{field}" if can_be_missing else f"{row}.{field}"
        for flow, row, can_be_missing in zip(flows, "ab", emits_unmatched[::-1], strict=True)
        for name, field in flow.schema.fields.items()
    }
    return row_loop(schema, sources, "a", "b")


def _condition(step: StepContext, flows: Sequence[RowFlow], condition: syntax.Expression) -> ValueJoiner:
    schema = _schema(flows, step.expressions(*(flow.schema for flow in flows)).used([condition]))
    merged = _pair_loop(flows, schema)
    compute = step.rows(schema).compute(condition)
    return _pairwise(
        written(condition, step.parameters), lambda *rows: [value is True for value in compute(merged(*rows))]
    )


def _pairwise(name: str, loop: Callable[..., list[RowStruct]]) -> ValueJoiner:
    def join_pair(left: Any, right: Any) -> Any:
        return loop([left], [right])[0]

    join_pair.__name__ = name
    return ValueJoiner(join_pair, loop)
