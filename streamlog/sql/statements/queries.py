"""Statements that manage persistent queries: EXPLAIN, PAUSE, RESUME and TERMINATE."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from streamlog.client.rows import Rows
from streamlog.sql import syntax
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import Part
from streamlog.sql.persistent.catalogue import create_text, declared_in
from streamlog.sql.statements.definitions import done

if TYPE_CHECKING:
    from streamlog.sql.context import Context

_DONE = {"PAUSE": "paused", "RESUME": "resumed", "TERMINATE": "terminated"}


def control(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    """Execute PAUSE, RESUME or TERMINATE for one query or for ALL."""
    made = part.statement
    assert isinstance(made, syntax.Control)
    queries = {key: entry for key, entry in context.catalogue.entries().items() if entry.query}
    chosen = list(queries.values()) if made.name is None else [queries.get(made.name.upper())]
    for entry in chosen:
        if entry is None:
            there = ", ".join(one.name for one in queries.values()) or "none"
            told = f"there is no query {made.name!r}; there are {there}"
            raise error_at(text, made.at, made.width, told)
        if made.what == "TERMINATE":
            context.end(entry)
            entry.query, entry.parameters = None, []
            context.catalogue.put(entry.name, entry if entry.create else None)
        else:
            entry.is_paused = made.what == "PAUSE"
            context.catalogue.put(entry.name, entry)
        if made.what == "PAUSE":
            context.workers.stop([entry.name])
        elif made.what == "RESUME":
            context.workers.start([entry])
    names = ", ".join(entry.name for entry in chosen if entry is not None) or "nothing: there is no query"
    return done(f"{_DONE[made.what]} {names}")


def explain(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    """Execute EXPLAIN, which lists a query's steps, state topics and repartitioning."""
    made = part.statement
    assert isinstance(made, syntax.Explain)
    if made.query is None:
        entry = context.catalogue.find(made.name or "")
        if entry is None or entry.query is None:
            told = f"there is no query {made.name!r}; SHOW QUERIES lists them"
            raise error_at(text, made.at, made.width, told)
        app = context.planner.application(entry)
    else:
        persistent = context.planner.persistent_query(text, made.query, parameters)
        kind = "TABLE" if persistent.is_table else "STREAM"
        target = declared_in(create_text(kind, "result", persistent.columns, [], "result"))
        app = persistent.application(context.cluster, "explain", target)
    return Rows(["plan"], [[line] for line in str(app.describe()).splitlines()])
