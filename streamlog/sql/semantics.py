"""Versions of the SQL rules. A stored definition keeps the rules that it was created with.

Version   Changes
1         The first version.
2         Columns and fields take precedence over the pseudo-columns `key`, `value` and `headers`.
          A literal such as 7.95 is exact in arithmetic with a DECIMAL.
          The key formats JSON and DELIMITED differ from the default format.
          Windows use a column named `rowtime`, and CSV column types are applied.
          Quotients and some functions have other types or spellings; see `functions.first_version`.
3         DATE + INTERVAL is a DATE or a TIMESTAMP instead of ANY.
          JSON values that a query does not change keep their bytes.
          Keys from undeclared dates, times and decimals have no quotes.
4         Columns whose names differ only in case are distinct, and TIMESTAMPDIFF counts complete units.
5         All sums of floating-point numbers over a table are exact, and DISTINCT keeps NULL in every query.
          NaN equals NaN, `*` merges the columns of USING, and RANGE over a DATE needs an INTERVAL.
6         -0.0 within an ARRAY, MAP or STRUCT is the same key as 0.0.
7         A Decimal parameter has the precision and scale of the same literal.
8         Over a table, wide moving statistics and moving sums of distinct DOUBLEs are rounded only once.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import changed

FIRST_SEMANTICS: Final = 1
SECOND_SEMANTICS: Final = 2
THIRD_SEMANTICS: Final = 3
FOURTH_SEMANTICS: Final = 4
FIFTH_SEMANTICS: Final = 5
SIXTH_SEMANTICS: Final = 6
SEVENTH_SEMANTICS: Final = 7
SEMANTICS: Final = 8
"""The version for new definitions, and for queries that are not stored."""
_outdated: Final[ContextVar[list[str] | None]] = ContextVar("streamlog.sql.outdated", default=None)


def note_outdated(effect: str) -> None:
    """Note that the query being planned keeps a rule that can make its result wrong, and describe the effect."""
    if (effects := _outdated.get()) is not None and effect not in effects:
        effects.append(effect)


@contextmanager
def noting_outdated() -> Iterator[list[str]]:
    """Collect the effects that the current thread notes."""
    effects: list[str] = []
    token = _outdated.set(effects)
    try:
        yield effects
    finally:
        _outdated.reset(token)


def with_semantics(query: syntax.Query, semantics: int) -> syntax.Query:
    """Rewrite a stored query so that it computes the types that its state was built with."""
    if semantics <= SIXTH_SEMANTICS:
        query = changed(query, _as_sixth_version)
    if semantics <= FOURTH_SEMANTICS:
        query = changed(query, _as_fourth_version)
    if semantics <= THIRD_SEMANTICS:
        query = changed(query, _as_third_version)
    if semantics <= SECOND_SEMANTICS:
        query = changed(query, _with_untyped_dates)
    if semantics == FIRST_SEMANTICS:
        query = changed(query, _as_first_version)
    return query


def _as_sixth_version(node: syntax.Node) -> syntax.Node | None:
    return replace(node, is_first_version=True) if isinstance(node, syntax.Parameter) else None


def _as_fourth_version(node: syntax.Node) -> syntax.Node | None:
    marked: syntax.Node
    if isinstance(node, (syntax.Binary, syntax.Over)) and node.is_first_version:
        return None
    if isinstance(node, syntax.Over) or (isinstance(node, syntax.Binary) and node.operator in ("=", "<>")):
        marked = replace(node, is_first_version=True)
    elif isinstance(node, syntax.Join) and node.using:  # The parser has added its conditions to ON.
        marked = replace(node, using=())
    else:
        return None
    return changed(marked, _as_fourth_version)  # type: ignore[no-any-return]


def _as_third_version(node: syntax.Node) -> syntax.Node | None:
    marked: syntax.Node
    if isinstance(node, syntax.Query) and not node.ignores_case:
        marked = replace(node, ignores_case=True)
    elif isinstance(node, syntax.Call) and node.name == "TIMESTAMPDIFF" and not node.counts_boundaries:
        marked = replace(node, counts_boundaries=True)
        note_outdated("TIMESTAMPDIFF counts the boundaries between units instead of complete units")
    else:
        return None
    return changed(marked, _as_third_version)  # type: ignore[no-any-return]


def _with_untyped_dates(node: syntax.Node) -> syntax.Node | None:
    if isinstance(node, syntax.Binary) and node.operator in ("+", "-"):
        left, right = changed((node.left, node.right), _with_untyped_dates)
        return replace(node, left=left, right=right, is_first_version=True)
    return None


def _as_first_version(node: syntax.Node) -> syntax.Node | None:
    if isinstance(node, syntax.Literal):
        return replace(node, digits="")
    if isinstance(node, syntax.Call):
        return replace(node, arguments=changed(node.arguments, _as_first_version), is_first_version=True)
    if isinstance(node, syntax.Binary) and node.operator == "/":
        left, right = changed((node.left, node.right), _as_first_version)
        return replace(node, left=left, right=right, is_first_version=True)
    return None
