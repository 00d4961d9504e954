"""Evaluate IN and correlated subqueries with hash lookups, so that their cost per row is constant."""

from collections.abc import Callable

from streamlog.sql import syntax
from streamlog.sql.columns.compiler import Compiler
from streamlog.sql.columns.in_values import InValues
from streamlog.sql.columns.scope import CompiledExpression
from streamlog.sql.functions.types import BOOLEAN, SqlType
from streamlog.sql.typedefs import SqlValue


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
    """A compiler that uses `InValues` for evaluated subqueries."""

    def compile(self, expression: syntax.Expression | InSet | Lookup) -> CompiledExpression:
        if isinstance(expression, Lookup):
            return self._correlated(expression)
        if isinstance(expression, InSet):
            at = expression.at
            width = expression.width
            examples = tuple(
                syntax.Literal(value, at=at, width=width) for value in expression.members.examples
            )
            super().compile(syntax.In(expression.operand, examples, False, at=at, width=width))
            return self._lookup(expression.operand, expression.members, expression.is_not)
        return super().compile(expression)

    def _correlated(self, node: Lookup) -> CompiledExpression:
        arguments = [self.compile(key) for key in node.keys]
        type = node.returns
        if node.operand is not None:
            member = syntax.Literal(None, type=type, at=node.at, width=node.width)
            super().compile(syntax.In(node.operand, (member,), False, at=node.at, width=node.width))
            arguments = [self.compile(node.operand), *arguments]
            type = BOOLEAN
        sources = ", ".join(argument.source for argument in arguments)
        return CompiledExpression(f"{self.value(node.find)}({sources})", type)

    def _lookup(self, operand: syntax.Expression, members: InValues, is_not: bool) -> CompiledExpression:
        return CompiledExpression(
            f"{self.value(members.contains)}({self.compile(operand).source}, {is_not})", BOOLEAN
        )
