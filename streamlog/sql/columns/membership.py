"""Evaluate IN and correlated subqueries with hash lookups, so that their cost per row is constant."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final

from streamlog.sql import syntax
from streamlog.sql.columns.compiler import Compiler, precompiled
from streamlog.sql.columns.scope import CompiledExpression
from streamlog.sql.functions.operators import is_in
from streamlog.sql.functions.types import BOOLEAN, SqlType
from streamlog.sql.typedefs import SqlValue

_SAME_EQUALITY: Final[dict[type, tuple[type, ...]]] = {
    int: (int, float, Decimal),
    float: (int, float),
    Decimal: (int, Decimal),
    **{kind: (kind,) for kind in (str, bytes, bool, date, datetime, time)},
}
"""For each type, the types for which Python's equality with it is also SQL's."""


class InValues:
    """The constant values on the right of IN."""

    def __init__(self, values: Iterable[SqlValue]) -> None:
        by_type: dict[type, list[Any]] = {}
        for value in values:
            by_type.setdefault(type(value), []).append(value)
        self._has_null = by_type.pop(type(None), None) is not None
        self._by_type = {
            kind: list(dict.fromkeys(some)) if kind in _SAME_EQUALITY else some
            for kind, some in by_type.items()
        }
        self._lookups: dict[type, tuple[frozenset[Any], list[Any]]] = {}

    @property
    def values(self) -> list[SqlValue]:
        """The values other than NULL."""
        return [value for some in self._by_type.values() for value in some]

    @property
    def examples(self) -> list[SqlValue]:
        """One value of each type, for type checking."""
        return [some[0] for some in self._by_type.values()]

    def contains(self, value: SqlValue, is_not: bool) -> bool | None:
        """Evaluate `value [NOT] IN (...)`."""
        if value is None:
            return None if self._by_type or self._has_null else is_not
        hashed, others = self._lookups.get(type(value)) or self._lookup(type(value))
        if value != value:  # NaN
            others = self.values
        if (hashed and value in hashed) or (others and is_in(value, others, False)):
            return not is_not
        return None if self._has_null else is_not

    def _lookup(self, kind: type) -> tuple[frozenset[Any], list[Any]]:
        """Split the values into those that can be found by hash and those that need a conversion."""
        hashed: list[Any] = []
        others: list[Any] = []
        for other, some in self._by_type.items():
            (hashed if other in _SAME_EQUALITY.get(kind, ()) else others).extend(some)
        found = self._lookups[kind] = frozenset(hashed), others
        return found


class InSet(syntax.Node, frozen=True):
    """An IN condition whose subquery has been evaluated. The values are not nodes, since there may be millions."""

    operand: syntax.Expression
    members: InValues
    is_not: bool


class Lookup(syntax.Node, frozen=True):
    """A correlated subquery that has been evaluated. `find` takes the outer keys and returns its result."""

    find: Callable[..., SqlValue]
    keys: tuple[syntax.Expression, ...]
    returns: SqlType
    operand: syntax.Expression | None = None
    """For IN, the value to search for. It is passed before the keys, and `returns` is the type of the members."""


class SetCompiler(Compiler):
    """A compiler that uses `InValues` for evaluated subqueries and for lists of integers."""

    def compile(self, expression: syntax.Expression | InSet | Lookup) -> CompiledExpression:
        if isinstance(expression, Lookup):
            return self._correlated(expression)
        if isinstance(expression, InSet):
            at, width = expression.at, expression.width
            examples = tuple(
                syntax.Literal(value, at=at, width=width) for value in expression.members.examples
            )
            super().compile(syntax.In(expression.operand, examples, False, at=at, width=width))
            return self._lookup(expression.operand, expression.members, expression.is_not)
        if isinstance(expression, syntax.In):
            values = [
                value.value if isinstance(value, syntax.Literal) else None for value in expression.values
            ]
            if all(type(value) is int for value in values):
                operand = precompiled(expression.operand, self.compile(expression.operand))
                super().compile(syntax.In(operand, expression.values, False))  # This checks the types.
                return self._lookup(operand, InValues(values), expression.is_not)
        return super().compile(expression)

    def _correlated(self, node: Lookup) -> CompiledExpression:
        arguments, type = [self.compile(key) for key in node.keys], node.returns
        if node.operand is not None:
            member = syntax.Literal(None, type=type, at=node.at, width=node.width)
            super().compile(syntax.In(node.operand, (member,), False, at=node.at, width=node.width))
            arguments, type = [self.compile(node.operand), *arguments], BOOLEAN
        sources = ", ".join(argument.source for argument in arguments)
        return CompiledExpression(f"{self.value(node.find)}({sources})", type)

    def _lookup(self, operand: syntax.Expression, members: InValues, is_not: bool) -> CompiledExpression:
        return CompiledExpression(
            f"{self.value(members.contains)}({self.compile(operand).source}, {is_not})", BOOLEAN
        )
