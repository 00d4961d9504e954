"""Reject clauses that would have no effect where they appear.

Only newly submitted statements are checked, so a stored persistent query with such a clause still runs.
"""

from __future__ import annotations

from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.rewriting import parts_of
from streamlog.sql.syntax import CreateAs, Explain, InsertQuery, Query, Statement, Window


def check_clauses(text: str, statement: Statement) -> None:
    """Raise `SqlError` if the statement contains a clause that would have no effect."""
    whole: Query | None = None
    if isinstance(statement, Query):
        whole = statement
    elif isinstance(statement, (CreateAs, InsertQuery, Explain)):
        whole = statement.query
    if whole is not None and (whole is not statement or whole.emit is not None):
        is_watched = whole.emit is not None and not isinstance(statement, (CreateAs, InsertQuery))
        _check_endless(text, whole, is_watched)
    for part in parts_of(statement):
        if isinstance(part, Window) and part.advance_ms is not None and part.kind != "HOPPING":
            told = f"ADVANCE BY is for HOPPING windows, which overlap; those of {part.kind} do not"
            raise error_at(text, part.at, part.width, told)
        if isinstance(part, Query) and part is not whole and part.emit is not None:
            told = f"EMIT {part.emit} stands at the end of a statement: a query in brackets has what is there now"
            raise error_at(text, part.at, part.width, told)


def _check_endless(text: str, query: Query, is_watched: bool) -> None:
    """Check the ORDER BY, LIMIT and OFFSET clauses of a persistent or push query.

    `is_watched` is true for a push query. It allows LIMIT and OFFSET because the caller reads the rows one at
    a time, so they can be counted.
    """
    for order in query.order_by:
        raise error_at(text, order.at, order.width, "ORDER BY is not possible in a query that goes on")
    names = [name.upper() for name, _ in query.counts]
    names += ["LIMIT"] * (query.limit is not None) + ["OFFSET"] * (query.offset > 0)
    if names and not is_watched:
        told = f"{names[0]} is not possible in a query that goes on"
        raise error_at(text, query.at, query.width, f"{told}; SELECT ... EMIT CHANGES takes it")
