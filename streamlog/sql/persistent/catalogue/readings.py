"""Decide whether a query reads a described table as its current rows or as its changes. This module does no I/O."""

from __future__ import annotations

from typing import Final

from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.described import Reading
from streamlog.values.descriptions import TABLE, Description

HISTORY_WARNING: Final = "query-reads-history"
_OF_HISTORY: Final = ("HEADERS", "ROWOFFSET", "ROWTIME", "LATEST_BY_OFFSET", "EARLIEST_BY_OFFSET")
"""The columns and functions which show that a query is meant to read changes."""
_ADDING: Final = ("COUNT", "COUNT_IF", "SUM", "AVG")
"""Aggregates to which each version of a row would contribute."""


def asks_for_changes(query: syntax.Query) -> bool:
    """Return whether a query uses record metadata, which only the changes of a table have."""
    names = (part.name for part in parts_of(query) if isinstance(part, (syntax.Name, syntax.Call)))
    return any(name.upper() in _OF_HISTORY for name in names)


def reads_changes_for_rowtime(query: syntax.Query) -> bool:
    """Return whether `rowtime` makes a query read a table's changes, and nothing else shows that it is meant to."""
    parts = list(parts_of(query))
    names = {part.name.upper() for part in parts if isinstance(part, (syntax.Name, syntax.Call))}
    names.intersection_update(_OF_HISTORY)
    picks_versions = any(
        getattr(part, "partition_by", None) or getattr(part, "distinct_on", None) for part in parts
    )
    return names == {"ROWTIME"} and not (picks_versions or _has_windows(parts))


def adds_up_versions(source: syntax.TableReference, query: syntax.Query) -> bool:
    """Return whether an aggregate such as SUM gets the records of a source, and no subquery picks among them."""

    def passes_records(outer: syntax.TableReference) -> bool:
        parts = list(parts_of(outer))
        picks = any(
            isinstance(part, syntax.Over)
            or (isinstance(part, syntax.Query) and (part.group_by or part.is_distinct or part.distinct_on))
            for part in parts
        )
        return not picks and any(
            isinstance(part, syntax.TableReference) and part.at == source.at for part in parts
        )

    parts = list(parts_of(query))
    if any(isinstance(part, syntax.Name) and part.name.upper() in ("HEADERS", "ROWOFFSET") for part in parts):
        return False  # Only records have these.
    for select in (part for part in parts if isinstance(part, syntax.Query)):
        calls = (part for item in (*select.select, select.having) if item for part in parts_of(item))
        is_adding = any(isinstance(call, syntax.Call) and call.name in _ADDING for call in calls)
        if is_adding and any(map(passes_records, (select.source, *(join.source for join in select.joins)))):
            return True
    return False


def _has_windows(parts: list[syntax.Node]) -> bool:
    return any(
        isinstance(part, syntax.Window)
        or (isinstance(part, syntax.TableReference) and part.windows)
        or (isinstance(part, syntax.Join) and part.before_ms is not None)
        for part in parts
    )


def follows_tables(query: syntax.Query) -> bool:
    """Return whether a query that fills a table would follow the current rows of a described table."""
    return not _has_windows(list(parts_of(query))) and not asks_for_changes(query)


def implies_lookups(query: syntax.Query) -> bool:
    """Return whether a query has windows."""
    return _has_windows(list(parts_of(query)))


def reading_of(description: Description, name: str, query: syntax.Query, wants_rows: bool) -> Reading:
    """Return how a query reads the undeclared source `name`.

    `wants_rows` is false if its result is a stream.
    """
    if description.kind != TABLE:
        return Reading(description)
    parts = list(parts_of(query))
    joins = [part for part in parts if isinstance(part, syntax.Join)]
    references = [part for part in parts if isinstance(part, syntax.TableReference)]
    if wants_rows and follows_tables(query):
        return Reading(description, is_table=True)
    # Joined with every version of a row, each record of a stream would be repeated. Other tables must still be read
    # in that way, because programs did so before the tables had descriptions.
    joined = [join.source for join in joins if join.before_ms is None and not join.source.windows]
    own = [
        reference
        for reference in references
        if reference.name.upper() == name.upper() and not reference.is_topic
    ]
    is_lookup = description.is_declared and all(any(source is other for other in joined) for source in own)
    return Reading(description, is_lookup, is_lookup)
