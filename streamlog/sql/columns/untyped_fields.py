"""Warn when a query orders a time of a declared class that SQL reads as a string."""

from __future__ import annotations

from typing import Final

from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import parts_of

_ORDERED_ARGUMENTS: Final = {
    **dict.fromkeys(("GREATEST", "LEAST"), slice(None)),
    **dict.fromkeys(("MIN", "MAX", "TOPK", "TOPKDISTINCT", "PERCENTILE_DISC"), slice(1)),
    **dict.fromkeys(("ARG_MAX", "ARG_MIN", "MAX_BY", "MIN_BY"), slice(1, 2)),
}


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


def _ordered(part: syntax.Node) -> tuple[syntax.Expression, ...]:
    """Return the operands whose order matters to a part of a query."""
    if isinstance(part, syntax.Binary) and part.operator in ("<", "<=", ">", ">="):
        return part.left, part.right
    if isinstance(part, syntax.Between):
        return part.operand, part.low, part.high
    if isinstance(part, syntax.Call) and part.name in _ORDERED_ARGUMENTS:
        return part.arguments[_ORDERED_ARGUMENTS[part.name]]
    return (part.expression,) if isinstance(part, syntax.Order) else ()
