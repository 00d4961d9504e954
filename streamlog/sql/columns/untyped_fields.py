"""Warn when a query orders a time of a declared class that SQL reads as a string."""

from __future__ import annotations

from functools import reduce
from itertools import islice
from typing import Final

from streamlog import pitfalls
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.formats.column_decoders import json_value
from streamlog.sql.formats.inference import SAMPLE_RECORDS
from streamlog.sql.functions.operators import item
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.values.shapes import ANY, TypeShape

_ORDERED_ARGUMENTS: Final = {
    **dict.fromkeys(("GREATEST", "LEAST"), slice(None)),
    **dict.fromkeys(("MIN", "MAX", "TOPK", "TOPKDISTINCT", "PERCENTILE_DISC"), slice(1)),
    **dict.fromkeys(("ARG_MAX", "ARG_MIN", "MAX_BY", "MIN_BY"), slice(1, 2)),
}


def check_untyped_fields(source: TopicSource, alias: str, query: syntax.Query) -> None:
    """Check the fields of one source that a query orders."""
    value = source.reading and source.reading.description.value
    shape = value.shape if value else None
    if (output := source.output_shape) is not None and output.fields:
        shape = TypeShape("any", written=output)
    if shape is None or not shape.contains("any"):
        return
    parts = list(parts_of(query))
    computed = {(part.alias or "").upper() for part in parts if isinstance(part, syntax.Selected)}
    has_subquery = sum(isinstance(part, syntax.Query) for part in parts) > 1
    for part in parts:
        operands = _ordered(part)
        is_sort = isinstance(part, syntax.Order)
        paths = [_path(operand, alias) for operand in operands]
        for path in filter(None, paths):
            if (is_sort or has_subquery) and path[0].upper() in computed:
                continue
            is_time = _untyped_kind(shape, path) == "timestamp"
            # A comparison with a constant parses the times.
            if is_time and all(paths) and _has_several_offsets(source, path):
                subject = f"field {'.'.join(path)!r} of topic {source.name!r}"
                message = (
                    "SQL reads its timestamps as strings, so the query does not order them by their values"
                )
                pitfalls.warn(
                    "dates-compared-as-text", subject, message, count=0, remedy="CAST it AS TIMESTAMP."
                )


def orders_column(query: syntax.Query, name: str) -> bool:
    """Return whether a query depends on the order of the values in a column, given its name in lower case."""
    parts = list(parts_of(query))
    aliases = {
        part.alias.lower(): part.expression
        for part in parts
        if isinstance(part, syntax.Selected) and part.alias
    }
    for part in parts:
        operands = _ordered(part)
        if isinstance(part, syntax.Order) and isinstance(part.expression, syntax.Name):
            operands = (aliases.get(part.expression.name.lower(), part.expression),)
        elif isinstance(part, syntax.Order) and isinstance(part.expression, syntax.Literal):
            position = part.expression.value
            operands = tuple(item.expression for at, item in enumerate(query.select, 1) if at == position)
        names = [operand.name.lower() for operand in operands if isinstance(operand, syntax.Name)]
        # A comparison with a constant parses the times.
        if name in names and len(names) == len(operands):
            return True
    return False


def _has_several_offsets(source: TopicSource, path: list[str]) -> bool:
    """Return whether the first records differ in the UTC offset of a time."""
    values = (value for part in source.records() for value in part.values or () if value)
    times = (reduce(item, path, json_value(value)) for value in islice(values, SAMPLE_RECORDS))
    return len({time[19:].lstrip(".0123456789") for time in times if isinstance(time, str)}) > 1


def _untyped_kind(shape: TypeShape, path: list[str]) -> str:
    """Return the kind that the class gives a field, if SQL has no type for it or for a part that contains it."""
    is_untyped = shape.kind == "any"
    for name in path:
        field = shape.actual.field_named(name)
        shape = ANY if field is None else field.shape
        is_untyped = is_untyped or shape.kind == "any"
    return shape.actual.kind if is_untyped else ""


def _ordered(part: syntax.Node) -> tuple[syntax.Expression, ...]:
    """Return the operands whose order matters to a part of a query."""
    if isinstance(part, syntax.Binary) and part.operator in ("<", "<=", ">", ">="):
        return part.left, part.right
    if isinstance(part, syntax.Between):
        return part.operand, part.low, part.high
    if isinstance(part, syntax.Call) and part.name in _ORDERED_ARGUMENTS:
        return part.arguments[_ORDERED_ARGUMENTS[part.name]]
    return (part.expression,) if isinstance(part, syntax.Order) else ()


def _path(expression: syntax.Expression, alias: str) -> list[str]:
    """Return the names in a reference such as `t.trip->wait`, without the source's. Other expressions have none."""
    if isinstance(expression, syntax.Field):
        outer = _path(expression.operand, alias)
        return outer and [*outer, expression.name]
    if not isinstance(expression, syntax.Name):
        return []
    qualifier = expression.source or alias
    return [expression.name] if qualifier.upper() == alias.upper() else [qualifier, expression.name]
