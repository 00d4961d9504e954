"""Warn when a query orders a duration or a decimal of a declared class that SQL reads as a string."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.cluster.descriptions import declarations_of
from streamlog.sql import syntax
from streamlog.sql.functions.types import ANY, UNKNOWN
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.streams.rows.text_order import DURATION_REMEDY
from streamlog.values.fitting import RowFitter

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.sql.columns.topic_source import TopicSource

_REMEDIES: Final = {"duration": DURATION_REMEDY, "decimal": None}
_ORDER_ARGUMENTS: Final = ("GREATEST", "LEAST", "TOPK", "TOPKDISTINCT", "PERCENTILE_DISC")
_ORDER_SECOND_ARGUMENT: Final = ("ARG_MAX", "ARG_MIN", "MAX_BY", "MIN_BY")


def check_untyped_fields(
    cluster: Cluster, source: TopicSource, alias: str, query: syntax.Query, is_pull: bool
) -> None:
    """Check the fields of one source. The ORDER BY, MIN and MAX of a pull query check their values instead."""
    if source.reading is None or not source.reading.description.is_declared:
        return
    computed = {(part.alias or "").upper() for part in parts_of(query) if isinstance(part, syntax.Selected)}
    for expression, may_be_alias in _ordered(query, is_pull):
        path, types, type = [], source.columns, UNKNOWN
        for name in _path(expression, alias):
            path.append(next((own for own in types if own.upper() == name.upper()), name))
            type = types.get(path[-1], UNKNOWN)
            types = dict(type.fields)
        if not path or type.name not in ("STRING", ANY) or (may_be_alias and path[0].upper() in computed):
            continue
        fitter = RowFitter(source.name, [one.value for one in declarations_of(cluster, source.name)])
        for kind in fitter.kinds_at(path).intersection(_REMEDIES):
            subject = f"field {'.'.join(path)!r} of topic {source.name!r}"
            message = f"SQL reads its {kind}s as strings, so the query does not order them by their values"
            pitfalls.warn("numbers-ordered-as-text", subject, message, count=0, remedy=_REMEDIES[kind])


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
