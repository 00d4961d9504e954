"""Decide whether a query reads a described table as its current rows or as its changes. This module does no I/O."""

from __future__ import annotations

from typing import Final

from streamlog import pitfalls
from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.described import Reading
from streamlog.values.descriptions import TABLE, Description

HISTORY_WARNING: Final = "query-reads-history"
_OF_HISTORY: Final = ("HEADERS", "ROWOFFSET", "ROWTIME", "LATEST_BY_OFFSET", "EARLIEST_BY_OFFSET")
"""The columns and functions which show that a query is meant to read changes."""


def asks_for_changes(query: syntax.Query) -> bool:
    """Return whether a query uses record metadata, or its program has said that it reads history on purpose."""
    names = (part.name for part in parts_of(query) if isinstance(part, (syntax.Name, syntax.Call)))
    return pitfalls.is_ignored(HISTORY_WARNING) or any(name.upper() in _OF_HISTORY for name in names)


def reading_of(description: Description, name: str, query: syntax.Query, wants_rows: bool) -> Reading:
    """Return how a query reads the undeclared source `name`. `wants_rows` is true unless its result is a stream."""
    if description.kind != TABLE:
        return Reading(description)
    parts = list(parts_of(query))
    joins = [part for part in parts if isinstance(part, syntax.Join)]
    references = [part for part in parts if isinstance(part, syntax.TableReference)]
    has_windows = (
        any(isinstance(part, syntax.Window) for part in parts)
        or any(reference.windows for reference in references)
        or any(join.before_ms is not None for join in joins)
    )
    if wants_rows and not has_windows and not asks_for_changes(query):
        return Reading(description, is_table=True)
    # Joined with every version of a row, each record of a stream would be repeated. Other tables must still be read
    # in that way, because programs did so before the tables had descriptions.
    joined = [join.source for join in joins if join.before_ms is None and not join.source.windows]
    own = [
        reference
        for reference in references
        if reference.name.upper() == name.upper() and not reference.is_topic
    ]
    is_lookup = description.is_declared and all(any(one is other for other in joined) for one in own)
    return Reading(description, is_lookup, is_lookup)
