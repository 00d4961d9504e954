"""Resolve the sources of a pull query: topics, tables, joins, subqueries, or a single row without FROM.

SELECT ... FROM clicks c JOIN (SELECT ...) u ON ... WHERE ms > (SELECT AVG(ms) FROM clicks)
                topic         Held                             scalar, evaluated first
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.sql import syntax
from streamlog.sql.columns.plan import Table
from streamlog.sql.columns.topic_source import Block
from streamlog.sql.functions.functions import FUNCTIONS, SYNONYMS
from streamlog.sql.functions.types import SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.rewriting import changed, name_of, parts_of
from streamlog.sql.pull.joins import JoinedRows, Side
from streamlog.sql.pull.materialised import Materialised
from streamlog.sql.pull.pull_query import Answer, answer
from streamlog.sql.pull.set_operations import united

if TYPE_CHECKING:
    from streamlog.sql.context import Context

_OF_NOW: Final = ("NOW", "CURRENT_DATE", "UNIX_TIMESTAMP")
"""Functions that return the same value for every row of a result."""


class Held:
    """An in-memory table that holds the result of a subquery."""

    named = None

    def __init__(self, found: Answer) -> None:
        self.columns: Mapping[str, SqlType] = dict(zip(found.names, found.types, strict=True))
        self.shown: Sequence[str] = found.names
        self._block: Block = dict(zip(found.names, found.columns, strict=True))

    def look_at_all(self) -> bool:
        return False

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        count = len(next(iter(self._block.values()), [0]))
        if count:
            yield count, {name: self._block[name] for name in names}


def ask(context: Context, text: str, query: syntax.Query, parameters: Sequence[Any]) -> Answer:
    """Resolve the sources of a pull query and execute it.

    Raises:
        SqlError: The query is invalid or cannot be evaluated.
    """
    query = _with_values(context, text, query, parameters)
    sources = [query.source, *(join.source for join in query.joins)]
    tables = [_table(context, text, source, parameters) for source in sources]
    names = [source.alias or source.name or f"query_{number}" for number, source in enumerate(sources, 1)]
    times: tuple[syntax.Expression, ...] = tuple(
        syntax.Name("rowtime", name, at=source.at, width=source.width)
        for name, source, (table, is_table) in zip(names, sources, tables, strict=True)
        if not is_table and "rowtime" in table.columns
    )
    if query.window is not None and not times:
        raise error_at(text, query.window.at, query.window.width, "a window needs the column rowtime, in ms")
    time = times[0] if len(times) == 1 else syntax.Call("GREATEST", times)
    if not query.joins:
        table = tables[0][0]
        if isinstance(table, Materialised):
            table = table.narrowed(query.where, parameters)
        return answer(text, query, table, parameters, time)
    sides = [Side(name, table) for name, (table, _) in zip(names, tables, strict=True)]
    matched = JoinedRows(text, query.joins, sides, parameters, query.where)
    return answer(text, query, matched, parameters, time)


def _table(
    context: Context, text: str, source: syntax.Source, parameters: Sequence[Any]
) -> tuple[Table, bool]:
    """Return the rows of a source, and whether it is a table with one row per key."""
    if source.query is not None:
        found = ask(context, text, source.query, parameters)
        for kind, other in source.united:
            more = ask(context, text, other, parameters)
            if len(more.names) != len(found.names):
                told = f"{kind} is of queries with as many columns; here are {len(found.names)} and {len(more.names)}"
                raise error_at(text, other.at, other.width, told)
            found = united(kind, found, more)
        return Held(found), False
    if not source.name:
        return Held(Answer([], [], [])), False
    context.catch_up([source.name])
    kept = context.stores.table(source.name)
    return context.planner.table(text, source) if kept is None else (kept, True)


def depends(query: syntax.Query) -> bool:
    """Return whether a query has subqueries or current-time calls that must be evaluated first."""
    return any(
        isinstance(part, syntax.Subquery)
        or (isinstance(part, syntax.Call) and SYNONYMS.get(part.name, part.name) in _OF_NOW)
        for part in parts_of(query)
    )


def _with_values(context: Context, text: str, query: syntax.Query, parameters: Sequence[Any]) -> syntax.Query:
    """Return the query with its subqueries and current-time calls replaced by their values."""
    if not depends(query):
        return query
    known: dict[str, Any] = {}

    def change(node: syntax.Node) -> syntax.Node | None:
        if isinstance(node, syntax.In) and node.values and isinstance(node.values[0], syntax.Subquery):
            found = _column(context, text, node.values[0], parameters)
            values = tuple(syntax.Literal(one, at=node.at, width=node.width) for one in dict.fromkeys(found))
            operand = changed(node.operand, change)
            return syntax.In(operand, values, node.is_not, at=node.at, width=node.width)
        if isinstance(node, syntax.Subquery):
            found = _column(context, text, node, parameters)
            if len(found) > 1:
                raise error_at(
                    text, node.at, node.width, f"this query gives {len(found)} rows; one value is needed"
                )
            return syntax.Literal(found[0] if found else None, at=node.at, width=node.width)
        if isinstance(node, syntax.Call) and not node.arguments:
            name = SYNONYMS.get(node.name, node.name)
            if name in _OF_NOW:
                known.setdefault(name, FUNCTIONS[name].call())
                return syntax.Literal(known[name], at=node.at, width=node.width)
        return None

    select = []
    for number, one in enumerate(query.select, 1):
        expression = changed(one.expression, change)
        alias = one.alias if expression == one.expression else one.alias or name_of(one.expression, number)
        select.append(msgspec.structs.replace(one, expression=expression, alias=alias))
    fields = {
        name: changed(getattr(query, name), change) for name in ("where", "group_by", "having", "order_by")
    }
    joins = tuple(msgspec.structs.replace(join, on=changed(join.on, change)) for join in query.joins)
    return msgspec.structs.replace(query, select=tuple(select), joins=joins, **fields)


def _column(context: Context, text: str, node: syntax.Subquery, parameters: Sequence[Any]) -> Sequence[Any]:
    found = ask(context, text, node.query, parameters)
    if len(found.columns) != 1:
        told = f"this query gives {len(found.columns)} columns; one is needed"
        raise error_at(text, node.at, node.width, told)
    return found.columns[0]
