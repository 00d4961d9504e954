"""Statements that manage persistent queries: EXPLAIN, PAUSE, RESUME and TERMINATE."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from streamlog.client.rows import Rows
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import Part
from streamlog.sql.persistent.catalogue import Entry, create_text, declared_in
from streamlog.sql.statements.definitions import done

if TYPE_CHECKING:
    from streamlog.sql.context import Context

_DONE = {"PAUSE": "paused", "RESUME": "resumed", "TERMINATE": "terminated"}


def control(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    """Execute PAUSE, RESUME or TERMINATE for one query or for ALL, in every process of the cluster."""
    statement = part.statement
    assert isinstance(statement, syntax.Control)
    if statement.name is None:
        chosen = [entry for entry in context.catalogue.entries().values() if entry.query]
    else:
        chosen = [find_query(context, text, statement, statement.name)]
    for entry in chosen:
        if statement.what == "PAUSE":
            context.pause(entry)
        elif statement.what == "RESUME":
            _resume(context, entry)
        else:
            context.end(entry)
            entry.query, entry.parameters = None, []
            context.catalogue.put(entry.name, entry if entry.create else None)
    names = ", ".join(entry.name for entry in chosen) or "nothing: there are no queries"
    return done(f"{_DONE[statement.what]} {names}")


def _resume(context: Context, entry: Entry) -> None:
    """Restart a query in the processes that ran it before, and start it in this one."""
    if context.state_of(entry) != "running":
        entry.is_paused = False
        context.catalogue.put(entry.name, entry)
    try:
        context.workers.start([entry])
    except SqlError:
        # The query may call a function that only the process which ran it has registered.
        if not context.workers.is_remote or not context.group(entry).wait_until_started():
            raise


def find_query(context: Context, text: str, node: syntax.Node, name: str) -> Entry:
    """Return the catalogue entry of a persistent query.

    Raises:
        SqlError: The query does not exist.
    """
    entry = context.catalogue.find(name)
    if entry is None or not entry.query:
        names = ", ".join(one.name for one in context.catalogue.entries().values() if one.query) or "none"
        raise error_at(text, node.at, node.width, f"there is no query {name!r}; existing queries: {names}")
    return entry


def explain(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    """Execute EXPLAIN, which lists a query's steps, state topics and repartitioning."""
    made = part.statement
    assert isinstance(made, syntax.Explain)
    if made.query is None:
        app = context.planner.application(find_query(context, text, made, made.name or ""))
    else:
        persistent = context.planner.persistent_query(text, made.query, parameters)
        kind = "TABLE" if persistent.is_table else "STREAM"
        target = declared_in(create_text(kind, "result", persistent.columns, [], "result"))
        app = persistent.application(context.cluster, "explain", target)
    return Rows(["plan"], [[line] for line in str(app.describe()).splitlines()])
