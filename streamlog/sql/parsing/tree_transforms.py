"""Traverse, compare and transform syntax trees."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial, reduce
from typing import Any

from msgspec.structs import astuple, replace

from streamlog.sql.lexer import error_at
from streamlog.sql.syntax import (
    Binary,
    Expression,
    Field,
    Lambda,
    Name,
    Node,
    Parameter,
    Query,
    TableReference,
)
from streamlog.sql.typedefs import Fingerprint, Parameters

_NOT_COMPARED = ("at", "width", "digits", "type", "has_number")
_LEAVES = frozenset({type(None), bool, int, str})
_recent_walks: deque[list[Node]] = deque(maxlen=3)
"""The parts of the last queries. Planning searches a query many times, and a tree never changes."""
_RECENT_PARTS_MAX = 1_000


def parts_of(node: Node) -> Iterator[Node]:
    """Iterate over a node and all its descendants, parents first."""
    for known in tuple(_recent_walks):
        if known[0] is node:
            return iter(known)
    parts: list[Node] = []
    pending: list[Any] = [node]
    while pending:
        value = pending.pop()
        if type(value) in _LEAVES:
            continue
        if isinstance(value, Node):
            parts.append(value)
            pending += astuple(value)[::-1]
        elif isinstance(value, tuple):
            pending += value[::-1]
    if isinstance(node, Query) and len(parts) <= _RECENT_PARTS_MAX:
        _recent_walks.append(parts)
    return iter(parts)


def columns_in(node: object, of_lambda: frozenset[str] = frozenset()) -> Iterator[Name]:
    """Yield the column references in an expression.

    Args:
        node: A node or a tuple of nodes.
        of_lambda: The parameter names of enclosing lambdas, which do not refer to columns.
    """
    if isinstance(node, tuple):
        for child in node:
            yield from columns_in(child, of_lambda)
    elif isinstance(node, Name):
        if not _is_one_of(node, of_lambda):
            yield node
    elif isinstance(node, Node):
        inner = of_lambda | _names_of(node)
        for name in node.__struct_fields__:
            yield from columns_in(getattr(node, name), inner)


def _names_of(node: Node) -> frozenset[str]:
    return frozenset(map(str.upper, node.names)) if isinstance(node, Lambda) else frozenset()


def _is_one_of(node: Node, names: frozenset[str]) -> bool:
    return isinstance(node, Name) and node.source is None and node.name.upper() in names


def own_parts_of(query: Query) -> Iterator[Node]:
    """Return the nodes of a query, excluding its source and joins."""
    return parts_of(replace(query, source=TableReference(""), joins=()))


def has_counts(statement: Node) -> bool:
    """Return whether a `?` placeholder is used for LIMIT or OFFSET."""
    return any(getattr(part, "counts", ()) for part in parts_of(statement))


def with_counts(text: str, statement: Node, parameters: Parameters) -> Any:
    """Replace the LIMIT and OFFSET placeholders with their values, because query plans depend on them.

    Raises:
        SqlError: A value is missing or is not a non-negative integer.
    """

    def change(node: Node) -> Node | None:
        counts = getattr(node, "counts", ())
        if not counts:
            return None
        numbers = {name: _count(text, name, count, parameters) for name, count in counts}
        return changed(replace(node, counts=(), **numbers), change)  # type: ignore[no-any-return]

    return changed(statement, change)


def _count(text: str, name: str, node: Parameter, parameters: Parameters) -> int:
    if node.number >= len(parameters):
        message = f"there is no value for this ?; {len(parameters)} were passed"
        raise error_at(text, node.at, node.width, message)
    value = parameters[node.number]
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        message = f"{name.upper()} takes a non-negative integer, not {value!r:.80}"
        raise error_at(text, node.at, node.width, message)
    return value


def conditions_of(condition: Expression) -> list[Expression]:
    """Split a condition into the terms that are combined with AND."""
    if isinstance(condition, Binary) and condition.operator == "AND":
        return [*conditions_of(condition.left), *conditions_of(condition.right)]
    return [condition]


def operands_of(chain: Binary) -> list[Expression]:
    """Return the operands of a chain such as `a OR b OR c`, which can be too long for recursion."""
    operands = []
    left: Expression = chain
    while isinstance(left, Binary) and left.operator == chain.operator:
        operands.append(left.right)
        left = left.left
    return [left, *reversed(operands)]


def conjunction(conditions: Sequence[Expression]) -> Expression | None:
    """Combine conditions with AND, or return None if there are none."""
    if not conditions:
        return None
    return reduce(partial(Binary, "AND", at=conditions[0].at, width=conditions[0].width), conditions)


def fingerprint(value: object) -> Fingerprint:
    """Return a key that is equal for equivalent nodes, ignoring their position and the case of most names."""
    if isinstance(value, Name):
        return ("Name", value.name if value.keeps_case else value.name.upper(), (value.source or "").upper())
    if isinstance(value, Node):
        fields = [
            fingerprint(getattr(value, name)) for name in value.__struct_fields__ if name not in _NOT_COMPARED
        ]
        return (type(value).__name__, *fields)
    if isinstance(value, tuple):
        return tuple(map(fingerprint, value))
    return (type(value).__name__, value)  # The type distinguishes 1 from TRUE.


def changed(node: Any, change: Callable[[Node], Node | None]) -> Any:
    """Return a copy of the tree in which each node is replaced by `change(node)`.

    If `change` returns None, the node is kept and its children are visited. References to lambda parameters
    are never replaced.
    """
    if isinstance(node, tuple):
        return tuple(changed(child, change) for child in node)
    if not isinstance(node, Node):
        return node
    replacement = change(node)
    if replacement is not None:
        return replacement
    names = _names_of(node)
    within = (lambda child: None if _is_one_of(child, names) else change(child)) if names else change
    fields = {name: changed(getattr(node, name), within) for name in node.__struct_fields__}
    return type(node)(**fields)


def with_case(node: Node) -> Name | None:
    """Make the case of a name significant for `fingerprint`. Return None for other nodes, as `changed` expects."""
    return replace(node, keeps_case=True) if isinstance(node, Name) else None


def name_of(expression: Expression, number: int) -> str:
    """Derive the name of a result column without an alias from its column, field or function."""
    given = getattr(expression, "name", None)
    if isinstance(given, str) and given != "*":
        return given.lower() if hasattr(expression, "arguments") else given
    operand = getattr(expression, "operand", None)
    if hasattr(expression, "to") and operand is not None:  # A cast keeps the name of its operand.
        return name_of(operand, number)
    return f"column_{number}"


def expand_fields(text: str, star: Field, names: Sequence[str]) -> list[Field]:
    """Expand `struct->*` to one expression for each of the struct's field `names`.

    Raises:
        SqlError: The operand has no known fields.
    """
    if not names:
        message = "->* requires a STRUCT with known fields; declare the column, or CAST it to STRUCT<...>"
        raise error_at(text, star.at, star.width, message)
    return [replace(star, name=name) for name in names]
