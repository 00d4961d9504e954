"""Choose how a join of a nested query runs, and describe the event time of its result.

a stream and a table that it names, on the table's key    a lookup of the table's row at that time
two streams, with conditions that limit the time apart    an interval join
anything else                                             a regular join, which keeps both sides
"""

from collections.abc import Collection, Sequence
from typing import Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.plan import ExpressionEvaluator
from streamlog.sql.functions.comparable_forms import AS_DECIMAL, AS_TIMESTAMP
from streamlog.sql.functions.types import ANY, BYTES, DECIMAL, DOUBLE, MOMENTS, TIMESTAMP, SqlType
from streamlog.sql.parsing.parser import parse_type
from streamlog.sql.parsing.tree_transforms import conjunction
from streamlog.sql.persistent.catalogue.key_forms import KeyForms
from streamlog.sql.persistent.catalogue.keys import has_any_scale
from streamlog.sql.persistent.common.flows import ExpiryTime, JoinSpec, RowFlow, StepContext
from streamlog.sql.persistent.common.join_keys import MIRRORED_KINDS, compares_decimal_text, have_equal_keys
from streamlog.sql.persistent.common.uuid_keys import without_respelling
from streamlog.sql.persistent.nested.joins import join
from streamlog.sql.persistent.nested.range_search import range_search
from streamlog.sql.persistent.nested.relations import Join, Scan, names_in, relations_in
from streamlog.sql.persistent.nested.stateless_steps import compact
from streamlog.sql.persistent.nested.stored_rows import lifetime_of
from streamlog.sql.persistent.nested.time_ranges import JoinTimes
from streamlog.streams.for_sql.steps import LookupRule

type _Equality = tuple[syntax.Expression, syntax.Expression, syntax.Expression]
"""A condition, and its operands from the left and from the right side."""

_PARSERS: Final = {
    **{(text, moment): AS_TIMESTAMP for text in ("STRING", ANY) for moment in MOMENTS},
    ("STRING", "DOUBLE"): AS_DECIMAL,
}
"""The functions that read the first type of a pair as a value of the second."""


def joined(
    step: StepContext, relation: Join, left: RowFlow, right: RowFlow, names: Collection[str]
) -> tuple[RowFlow, bool]:
    """Join two flows. Return the named columns, and whether the join keeps some rows indefinitely.

    Raises:
        SqlError: The join cannot run continuously.
    """
    clause = relation.clause
    kind = relation.clause.kind
    tables = relation.tables
    if clause.source.as_of is not None and left.is_table:
        message = "FOR SYSTEM_TIME AS OF requires a stream before JOIN, but the rows there can change"
        raise step.error(clause.source.as_of, message)
    if tables[0] is not None and not right.is_table:
        left, right, kind, tables = right, left, MIRRORED_KINDS[kind], tables[::-1]
    table = None if left.is_table else tables[1]
    used = {*names, *names_in(*relation.expressions)}
    left = compact(step, left, used.intersection(left.schema.columns))
    if table is None:  # A projection of a table would need a store of its own.
        right = compact(step, right, used.intersection(right.schema.columns))
    scope = step.expressions(left.schema, right.schema)
    equalities, mismatched = _equalities(relation.conditions, left, right, scope, step.key_forms, table)
    if len(equalities) < (1 if table is None else len(right.key_columns)):
        equalities += [_converted(step, equality, scope, table is not None) for equality in mismatched]
    if table is not None:
        equalities = _key_of(step, clause, kind, table, right, equalities)
    inexact = [
        condition
        for condition, *operands in mismatched
        if not compares_decimal_text(*(scope.check(operand).type for operand in operands))
    ]
    rest = [
        condition
        for condition in relation.conditions
        if not any(condition is equality[0] for equality in equalities)
        or any(condition is other for other in inexact)
    ]
    times = JoinTimes(relation.conditions, (left, right), scope)
    grace_ms = max(left.grace_ms, right.grace_ms) if clause.grace_ms is None else clause.grace_ms
    spec = JoinSpec(
        kind=kind,
        left_keys=tuple(left_key for _, left_key, _ in equalities),
        right_keys=tuple(right_key for _, _, right_key in equalities),
        condition=conjunction(rest),
        new_search=None if table is not None else range_search(step, (left, right), rest),
        columns=[name for name in relation.columns if name in names],
        is_lookup=table is not None,
        lookup_rule=_lookup_rule(step, relation, left, table),
        span_ms=times.span_ms,
        grace_ms=grace_ms,
        left_until=times.until(0, grace_ms),
        right_until=times.until(1, grace_ms),
    )
    is_limited = spec.is_lookup or spec.span_ms or (spec.left_until and spec.right_until)
    is_unbounded = not is_limited and not (left.is_table and right.is_table)
    return _with_times(join(step, left, right, spec), left, right, spec), is_unbounded


def _lookup_rule(step: StepContext, relation: Join, stream: RowFlow, table: Scan | None) -> LookupRule:
    rule = LookupRule() if table is None else table.side.lookup_rule
    if relation.clause.source.as_of is None:
        return rule
    times = (
        None if relation.time is None else lifetime_of(step, stream, ExpiryTime(relation.time, 0, 0)).until
    )
    return LookupRule(relation.wants_latest, relation.is_versioned, times, rule.lost_versions)


def respell_uuid_keys(relation: Join) -> None:
    """Mark the key columns of the tables that a join may look up by declared UUIDs."""
    operands = [
        operand
        for condition in relation.conditions
        if isinstance(condition, syntax.Binary) and condition.operator == "="
        for operand in (condition.left, condition.right)
    ]
    compared = names_in(*(operand for operand in operands if without_respelling(operand) is not operand))
    for table, rows in zip(relation.tables, relation.inputs, strict=True):
        own = compared.intersection(rows.columns)
        for scan in relations_in(rows) if table is not None and own else ():
            if isinstance(scan, Scan):
                keys = [scan.side.key] if scan.side.key else scan.side.in_keys
                columns = frozenset(key for key in keys if any(name.endswith(f".{key}") for name in own))
                scan.side = replace(scan.side, uuid_keys=columns)


def _equalities(
    conditions: Sequence[syntax.Expression],
    left: RowFlow,
    right: RowFlow,
    scope: ExpressionEvaluator,
    forms: KeyForms,
    table: Scan | None,
) -> tuple[list[_Equality], list[_Equality]]:
    """Return the conditions whose operands can be join keys, and those whose operands need a conversion."""
    equalities: list[_Equality] = []
    mismatched: list[_Equality] = []
    for condition in conditions:
        if not isinstance(condition, syntax.Binary) or condition.operator != "=":
            continue
        for first, second in ((condition.left, condition.right), (condition.right, condition.left)):
            own = names_in(first)
            other = names_in(second)
            if own and other and own <= left.schema.columns.keys() and other <= right.schema.columns.keys():
                topic = table.side.source.name if table and other <= set(right.key_columns) else None
                is_key = have_equal_keys(scope.check(first).type, scope.check(second).type, forms, topic)
                (equalities if is_key else mismatched).append((condition, first, second))
    return equalities, mismatched


def _converted(
    step: StepContext, equality: _Equality, scope: ExpressionEvaluator, is_lookup: bool
) -> _Equality:
    """Convert the operands to one type. That can round them, so the condition must still be applied to each pair."""
    condition, first, second = equality
    left = scope.check(first).type
    right = scope.check(second).type
    if parser := _PARSERS.get((left.name, right.name)):
        first = _call(parser, first)
        left = scope.check(first).type
    elif not is_lookup and (parser := _PARSERS.get((right.name, left.name))):
        second = _call(parser, second)
        right = scope.check(second).type
    is_time = left.name in MOMENTS and right.name in MOMENTS
    is_text = compares_decimal_text(left, right)
    is_untyped = left.name == ANY or (right.name == ANY and not is_lookup) or is_text
    if right.name == ANY and is_lookup:
        message = f"cannot look up {left} values in a key of type ANY, where 7 and 7.0 differ; declare the key's type"
        raise step.error(condition, message)
    if not is_time and not is_untyped and not (left.is_number and right.is_number):
        raise step.error(condition, f"cannot join {left} with {right}; CAST one of them")
    common = right if is_lookup else TIMESTAMP if is_time else BYTES if BYTES in (left, right) else DOUBLE
    common = DECIMAL if is_text and not is_lookup else common

    def cast(operand: syntax.Expression, type: SqlType) -> syntax.Expression:
        if has_any_scale(common) and not step.key_forms.is_earlier:
            return operand if has_any_scale(type) else _call(AS_DECIMAL, operand)
        if type == common:
            return operand
        return syntax.Cast(operand, parse_type(str(common)), at=operand.at, width=operand.width)

    return condition, cast(first, left), cast(second, right)


def _call(function: str, operand: syntax.Expression) -> syntax.Call:
    return syntax.Call(function, (operand,), at=operand.at, width=operand.width)


def _key_of(
    step: StepContext,
    clause: syntax.Join,
    kind: str,
    table: Scan,
    right: RowFlow,
    equalities: Sequence[_Equality],
) -> list[_Equality]:
    """Return the equality for each column of the key of a table that a stream looks rows up in."""
    operands = [(without_respelling(equality[2]), equality) for equality in equalities]
    by_column = {operand.name: equality for operand, equality in operands if isinstance(operand, syntax.Name)}
    hint = (
        f". To update the result whenever the table changes, join (SELECT * FROM {table.side.name}) instead"
    )
    if not right.key_columns or not by_column.keys() >= set(right.key_columns):
        key = (
            f": {' and '.join(right.key_columns)}"
            if right.key_columns
            else ", which is not one of its columns"
        )
        raise step.error(clause, f"a table must be joined on exactly its primary key{key}{hint}")
    if kind in ("RIGHT", "FULL"):
        message = (
            "a stream-table join cannot keep unmatched table rows, because a later record may match them; "
            f"use FROM stream LEFT JOIN table{hint}"
        )
        raise step.error(clause, message)
    return [by_column[name] for name in right.key_columns]


def _with_times(result: RowFlow, left: RowFlow, right: RowFlow, spec: JoinSpec) -> RowFlow:
    """Describe the event time of a join's result. A pair has the later timestamp of its records."""
    if spec.is_lookup:
        return replace(
            result,
            times=left.times,
            grace_ms=left.grace_ms,
            bounds=left.bounds,
            has_missing_times=left.has_missing_times,
        )
    times: dict[str, tuple[int, int]] = {}
    if spec.span_ms is not None:
        for flow, later_ms in zip((right, left), spec.span_ms, strict=True):
            times |= {name: (low - later_ms, high) for name, (low, high) in flow.times.items()}
    for first, second in zip(spec.left_keys, spec.right_keys, strict=True):
        if isinstance(first, syntax.Name) and isinstance(second, syntax.Name):
            ranges = [
                time_range
                for time_range in (left.times.get(first.name), right.times.get(second.name))
                if time_range is not None
            ]
            if len(ranges) == 2:
                hull = min(low for low, _ in ranges), max(high for _, high in ranges)
                times |= {first.name: hull, second.name: hull}
    present = {"INNER": (left, right), "LEFT": (left,), "RIGHT": (right,), "FULL": ()}[spec.kind]
    bounds = frozenset(name for flow in present for name in flow.bounds if name in times)
    return replace(
        result,
        times={name: times[name] for name in bounds} if result.is_table else times,
        grace_ms=spec.grace_ms,
        bounds=bounds,
        has_missing_times=spec.kind != "INNER" or left.has_missing_times or right.has_missing_times,
    )
