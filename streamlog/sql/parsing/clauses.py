"""Reject clauses that would have no effect or exceed a limit, and invalid literal arguments.

Only newly submitted statements are checked, so a stored persistent query with such a clause still runs.
"""

from streamlog.sql.functions.constants import IN_NEW_STATEMENTS, check_constants
from streamlog.sql.functions.limits import WINDOWS_PER_RECORD_MAX
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.syntax import (
    Call,
    CreateAs,
    Exists,
    Explain,
    InsertQuery,
    Literal,
    Query,
    Statement,
    TableReference,
    Window,
)


def check_clauses(text: str, statement: Statement) -> None:
    """Raise `SqlError` if the statement contains such a clause or argument."""
    whole: Query | None = None
    if isinstance(statement, Query):
        whole = statement
    elif isinstance(statement, (CreateAs, InsertQuery, Explain)):
        whole = statement.query
    if whole is not None and (whole is not statement or whole.emit is not None):
        is_push = whole.emit is not None and not isinstance(statement, (CreateAs, InsertQuery))
        _check_continuous(text, whole, is_push)
    for part in parts_of(statement):
        if isinstance(part, Window):
            _check_window(text, part)
        elif isinstance(part, Call):
            _check_literals(text, part)
        elif isinstance(part, Query) and part is not whole:
            given = {
                f"EMIT {part.emit}": part.emit,
                "GRACE PERIOD": part.grace_ms,
                "RETENTION": part.retention_ms,
            }
            for clause in (name for name, value in given.items() if value is not None):
                message = f"{clause} is allowed only at the end of a statement, not in a subquery"
                raise error_at(text, part.at, part.width, message)


def _check_window(text: str, window: Window) -> None:
    size_ms, advance_ms = window.size_ms, window.advance_ms
    if advance_ms is not None and window.kind != "HOPPING":
        message = f"ADVANCE BY applies only to HOPPING windows, not to {window.kind} windows"
    elif not size_ms and window.kind != "SESSION":
        message = "the SIZE of a window must be positive"
    elif advance_ms is not None and not 0 < advance_ms <= size_ms:
        message = "ADVANCE BY must be positive and at most SIZE"
    elif advance_ms and size_ms > advance_ms * WINDOWS_PER_RECORD_MAX:
        message = (
            f"each record would belong to {-(-size_ms // advance_ms):,} windows; the limit is "
            f"{WINDOWS_PER_RECORD_MAX:,}. Increase ADVANCE BY or reduce SIZE"
        )
    else:
        return
    raise error_at(text, window.at, window.width, message)


def _check_literals(text: str, call: Call) -> None:
    values = [argument.value if isinstance(argument, Literal) else None for argument in call.arguments]
    if error := check_constants(call.name, values.__getitem__, len(values), IN_NEW_STATEMENTS):
        argument = call.arguments[error[0]]
        raise error_at(text, argument.at, argument.width, error[1])


def _check_continuous(text: str, query: Query, is_push: bool) -> None:
    """Check the ORDER BY, LIMIT and OFFSET clauses of a persistent or push query.

    `is_push` is true for a push query. It allows LIMIT and OFFSET because the caller reads the rows one at
    a time, so they can be counted.
    """
    for part in parts_of(query):
        if isinstance(part, TableReference) and part.is_topic:
            raise error_at(text, part.at, part.width, "TOPIC 'name' is allowed only in a pull query")
        if isinstance(part, Query) and (clause := part.qualify or next(iter(part.distinct_on), None)):
            message = (
                f"{'QUALIFY' if part.qualify else 'DISTINCT ON'} is not supported in a persistent or push query; "
                "select a window function such as ROW_NUMBER() OVER (...) in a subquery, and use WHERE"
            )
            raise error_at(text, clause.at, clause.width, message)
        if isinstance(part, Call) and part.order_by:
            message = (
                "ORDER BY in STRING_AGG is not supported in a persistent or push query; "
                "write ARRAY_JOIN(ARRAY_SORT(COLLECT_LIST(column)), ',')"
            )
            raise error_at(text, part.at, part.width, message)
        if isinstance(part, Exists):
            message = (
                "EXISTS is allowed only in a pull query; write column IN (SELECT column FROM ...), and for "
                "NOT EXISTS, use LEFT JOIN and test its column with IS NULL"
            )
            raise error_at(text, part.at, part.width, message)
    names = [name.upper() for name, _ in query.counts]
    names += ["LIMIT"] * (query.limit is not None) + ["OFFSET"] * (query.offset > 0)
    if query.order_by and (is_push or "LIMIT" not in names):
        message = (
            "ORDER BY is not supported in a persistent or push query, except with LIMIT in a subquery or in "
            "CREATE TABLE ... AS SELECT"
        )
        raise error_at(text, query.order_by[0].at, query.order_by[0].width, message)
    if names and not is_push and not query.order_by:
        message = f"{names[0]} is not supported in a persistent query without ORDER BY"
        raise error_at(text, query.at, query.width, f"{message}; use it with SELECT ... EMIT CHANGES")
