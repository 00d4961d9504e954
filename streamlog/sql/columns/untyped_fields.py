"""Warn when a query orders a duration or a decimal of a declared class that SQL reads as a string."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from streamlog import pitfalls
from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.streams.rows.text_order import DURATION_REMEDY
from streamlog.values.shapes import ANY, TypeShape

_REMEDIES: Final = {"duration": DURATION_REMEDY, "decimal": None}
_ORDER_ARGUMENTS: Final = ("GREATEST", "LEAST", "TOPK", "TOPKDISTINCT", "PERCENTILE_DISC")
_ORDER_SECOND_ARGUMENT: Final = ("ARG_MAX", "ARG_MIN", "MAX_BY", "MIN_BY")


def check_untyped_fields(
    topic: str, value: TypeShape, alias: str, query: syntax.Query, is_pull: bool
) -> None:
    """Check the fields of one source. The ORDER BY, MIN and MAX of a pull query check their values instead."""
    if not value.contains("any"):
        return
    computed = {(part.alias or "").upper() for part in parts_of(query) if isinstance(part, syntax.Selected)}
    for expression, may_be_alias in _ordered(query, is_pull):
        path = _path(expression, alias)
        if (
            (kind := _untyped_kind(value, path)) in _REMEDIES
            and path
            and not (may_be_alias and path[0].upper() in computed)
        ):
            subject = f"field {'.'.join(path)!r} of topic {topic!r}"
            message = f"SQL reads its {kind}s as strings, so the query does not order them by their values"
            pitfalls.warn("numbers-ordered-as-text", subject, message, count=0, remedy=_REMEDIES[kind])


def _untyped_kind(shape: TypeShape, path: list[str]) -> str:
    """Return the kind that the class gives a field, if SQL has no type for it or for a part that contains it."""
    is_untyped = shape.kind == "any"
    for name in path:
        field = shape.actual.field_named(name)
        shape = ANY if field is None else field.shape
        is_untyped = is_untyped or shape.kind == "any"
    return shape.actual.kind if is_untyped else ""


def _ordered(query: syntax.Query, is_pull: bool) -> Iterator[tuple[syntax.Expression, bool]]:
    """Yield the expressions whose order matters, and whether a name in them may be that of a computed column."""
    has_subquery = sum(isinstance(part, syntax.Query) for part in parts_of(query)) > 1
    for part in parts_of(query):
        operands: tuple[syntax.Expression, ...] = ()
        if isinstance(part, syntax.Binary) and part.operator in ("<", "<=", ">", ">="):
            operands = part.left, part.right
        elif isinstance(part, syntax.Between):
            operands = part.operand, part.low, part.high
        elif isinstance(part, syntax.Order) and not is_pull:
            yield part.expression, True
        elif isinstance(part, syntax.Call):
            if part.name in _ORDER_ARGUMENTS or (part.name in ("MIN", "MAX") and not is_pull):
                operands = part.arguments
            elif part.name in _ORDER_SECOND_ARGUMENT:
                operands = part.arguments[1:]
        yield from ((operand, has_subquery) for operand in operands)


def _path(expression: syntax.Expression, alias: str) -> list[str]:
    """Return the names in a reference such as `t.trip->wait`, without the source's. Other expressions have none."""
    if isinstance(expression, syntax.Field):
        outer = _path(expression.operand, alias)
        return outer and [*outer, expression.name]
    if not isinstance(expression, syntax.Name):
        return []
    qualifier = expression.source or alias
    return [expression.name] if qualifier.upper() == alias.upper() else [qualifier, expression.name]
