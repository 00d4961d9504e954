"""Checks for functions such as NOW() and RANDOM(), whose results change between calls.

A persistent query evaluates an expression when a row arrives, and again when the row is retracted. It never
evaluates one because time has passed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from streamlog.sql import syntax
from streamlog.sql.functions.registry import SYNONYMS
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import parts_of

COMPARISONS: Final = ("=", "<>", "<", "<=", ">", ">=")
CLOCKS: Final = ("NOW", "CURRENT_DATE", "UNIX_TIMESTAMP", "UNIX_DATE")
VOLATILE: Final = (*CLOCKS, "RANDOM", "UUID")
"""The functions whose result changes from call to call if they have no arguments."""


def volatile_call(*expressions: syntax.Expression, among: Collection[str] = VOLATILE) -> syntax.Call | None:
    """Return the first call whose result can differ when the expressions are evaluated again."""
    calls = (
        part for expression in expressions for part in parts_of(expression) if isinstance(part, syntax.Call)
    )
    return next(
        (call for call in calls if not call.arguments and SYNONYMS.get(call.name, call.name) in among), None
    )


def check_repeatable(
    text: str, expressions: Iterable[syntax.Expression | None], among: Collection[str] = VOLATILE
) -> None:
    """Raise SqlError if expressions over rows that change call a volatile function."""
    if (call := volatile_call(*filter(None, expressions), among=among)) is not None:
        message = (
            f"{call.name}() cannot be applied to rows that change, except in the outermost SELECT list, because "
            "its value would be different when a row is retracted. Apply it in the SELECT that reads the result"
        )
        raise error_at(text, call.at, call.width, message)


def clock_in_condition(statement: syntax.Query) -> syntax.Call | None:
    """Return the first call that reads the clock in a WHERE, HAVING or ON clause, or in any comparison."""
    conditions = [
        condition
        for query in parts_of(statement)
        if isinstance(query, syntax.Query)
        for condition in (query.where, query.having, *(join.on for join in query.joins))
    ]
    conditions += [
        part
        for part in parts_of(statement)
        if isinstance(part, syntax.Between)
        or (isinstance(part, syntax.Binary) and part.operator in COMPARISONS)
    ]
    return volatile_call(*filter(None, conditions), among=CLOCKS)


def never_expires(call: syntax.Call) -> str:
    """Describe the effect of a condition on the clock."""
    return (
        f"a condition on {call.name}() is evaluated when a row arrives, so the result does not change "
        "as time passes; apply it in the SELECT that reads the result"
    )
