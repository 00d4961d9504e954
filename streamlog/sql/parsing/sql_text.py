"""Render expressions as canonical SQL text, which names query steps in plans and in stored state metadata.

Equal strings denote equal computations. Source positions, whitespace and the case of names do not affect the
output.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from streamlog.sql import syntax
from streamlog.sql.typedefs import Parameters, SqlValue


def written(node: syntax.Node, parameters: Parameters = ()) -> str:
    """Return the SQL text of an expression, substituting `parameters` for its `?` placeholders."""
    if isinstance(node, syntax.Parameter):
        return _value(parameters[node.number]) if node.number < len(parameters) else "?"
    return _WRITTEN[type(node)](node, lambda inner: written(inner, parameters))


type Write = Callable[[syntax.Node], str]


def _value(value: SqlValue) -> str:
    if isinstance(value, str):
        return "'" + value.replace("'", "''") + "'"
    return "NULL" if value is None else str(value).upper() if isinstance(value, bool) else str(value)


def _list(nodes: Iterable[syntax.Node], write: Write) -> str:
    return ", ".join(map(write, nodes))


def _not(node: Any) -> str:
    return "NOT " if node.is_not else ""


def _like(node: syntax.Like, write: Write) -> str:
    word = "ILIKE" if node.ignores_case else "LIKE"
    escape = "" if node.escape is None else f" ESCAPE {write(node.escape)}"
    return f"({write(node.operand)} {_not(node)}{word} {write(node.pattern)}{escape})"


def _case(node: syntax.Case, write: Write) -> str:
    subject = "" if node.subject is None else f" {write(node.subject)}"
    branches = "".join(f" WHEN {write(test)} THEN {write(result)}" for test, result in node.branches)
    otherwise = "" if node.otherwise is None else f" ELSE {write(node.otherwise)}"
    return f"CASE{subject}{branches}{otherwise} END"


def _type(node: syntax.Type) -> str:
    inner = [*map(_type, node.arguments), *map(str, node.numbers)]
    inner += [f"{name} {_type(type)}" for name, type in node.fields]
    return f"{node.name}<{', '.join(inner)}>" if inner else node.name


def _lambda(node: syntax.Lambda, write: Write) -> str:
    return f"({', '.join(node.names)}) => {write(node.body)}"


def _over(node: syntax.Over, write: Write) -> str:
    clauses = [f"PARTITION BY {_list(node.partition_by, write)}"] if node.partition_by else []
    if node.order_by:
        clauses.append(f"ORDER BY {_list(node.order_by, write)}")
    for kind, frame in (("ROWS", node.rows), ("RANGE", node.span)):
        if frame is not None:
            clauses.append(
                f"{kind} BETWEEN {_bound(frame[0], 'PRECEDING')} AND {_bound(frame[1], 'FOLLOWING')}"
            )
    return f"{node.name}({_list(node.arguments, write)}) OVER ({' '.join(clauses)})"


def _bound(offset: float | None, side: str) -> str:
    if not offset:
        return f"UNBOUNDED {side}" if offset is None else "CURRENT ROW"
    return f"{abs(offset)} {'PRECEDING' if offset < 0 else 'FOLLOWING'}"


_WRITTEN: Final[dict[type, Callable[[Any, Write], str]]] = {
    syntax.Literal: lambda node, write: _value(node.value),
    syntax.Name: lambda node, write: (
        (f"{node.source}." if node.source else "").lower()
        + node.name.lower().removesuffix(syntax.LINE_SUFFIX).removesuffix(syntax.JSON_SUFFIX)
    ),
    syntax.Star: lambda node, write: "*" if node.source is None else f"{node.source}.*",
    syntax.Call: lambda node, write: f"{node.name}({_list(node.arguments, write)})",
    syntax.Unary: lambda node, write: f"{node.operator} {write(node.operand)}",
    syntax.Binary: lambda node, write: f"({write(node.left)} {node.operator} {write(node.right)})",
    syntax.Between: lambda node, write: (
        f"({write(node.operand)} {_not(node)}BETWEEN {write(node.low)} AND {write(node.high)})"
    ),
    syntax.In: lambda node, write: f"({write(node.operand)} {_not(node)}IN ({_list(node.values, write)}))",
    syntax.Like: _like,
    syntax.IsNull: lambda node, write: f"({write(node.operand)} IS {_not(node)}NULL)",
    syntax.IsDistinct: lambda node, write: (
        f"({write(node.left)} IS {_not(node)}DISTINCT FROM {write(node.right)})"
    ),
    syntax.Case: _case,
    syntax.Cast: lambda node, write: f"CAST({write(node.operand)} AS {_type(node.to)})",
    syntax.Item: lambda node, write: f"{write(node.operand)}[{write(node.index)}]",
    syntax.Field: lambda node, write: f"{write(node.operand)}->{node.name.lower()}",
    syntax.MakeArray: lambda node, write: f"ARRAY[{_list(node.values, write)}]",
    syntax.MakeMap: lambda node, write: (
        f"MAP({', '.join(f'{write(key)} := {write(value)}' for key, value in node.entries)})"
    ),
    syntax.MakeStruct: lambda node, write: (
        f"STRUCT({', '.join(f'{name} := {write(value)}' for name, value in node.fields)})"
    ),
    syntax.Lambda: _lambda,
    syntax.Over: _over,
    syntax.Order: lambda node, write: (
        write(node.expression) + " DESC" * node.is_descending + " NULLS FIRST" * node.nulls_first
    ),
}
