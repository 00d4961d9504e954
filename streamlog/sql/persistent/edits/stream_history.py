"""Keep a table from computing its rows from the records that a stream has written before an edit.

An edit does not write a stream's records again, because its other readers would get them twice. The stream's entry
therefore lists the columns in which its earlier records differ from its query, until a statement accepts that.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.conversions import collecting
from streamlog.sql.execution import collecting_warnings
from streamlog.sql.lexer import quoted
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.common.volatility import is_deterministic
from streamlog.sql.persistent.edits.rebuilding import describe_deleted_input
from streamlog.sql.persistent.planner import parsed_query, query_of, sources_of
from streamlog.sql.pull.sources import ask
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

ALL_COLUMNS: Final = "*"
"""In `CatalogueEntry.edited_columns`, an edit that changes which records the stream has."""


def has_history(context: Context, entry: CatalogueEntry) -> bool:
    """Return whether a query has processed input, or will do so before it is replaced."""
    group = context.group(entry)
    return any(group.offsets().values()) or (
        context.state_of(entry) == "running" and any(group.high_watermarks(group.inputs).values())
    )


def may_have_values(context: Context, entry: CatalogueEntry, column: str) -> bool:
    """Return False if a query's column is NULL for all its input, as when the input has only just gained that field."""
    query = replace(query_of(entry), emit=None, partition_by=())
    probe = parsed_query(f"SELECT 1 FROM result WHERE {quoted(column)} IS NOT NULL LIMIT 1")
    probe = replace(probe, source=syntax.TableReference("", query=query))
    with suppress(SqlError), collecting(), collecting_warnings():  # Not every query can be a pull query.
        if is_deterministic(query):
            return bool(ask(context, entry.query or "", probe, entry.parameters).columns[0])
    return True


def describe_gap(context: Context, entry: CatalogueEntry) -> str | None:
    """Describe the first table that would lack an edit of a stream once a stream or table is stored, if there is one."""
    entries = {**context.catalogue.entries(), entry.name.upper(): entry}
    is_table = entry.declared.kind == "TABLE"
    for stream in [each for each in (entries.values() if is_table else [entry]) if each.edited_columns]:
        for table in [entry] if is_table else entries.values():
            is_view = table.query and table.create and table.declared.kind == "TABLE"
            if is_view and not context.planner.is_ksqldb(table) and _affected(entries, table, stream):
                return (
                    f"the table {table.name} would have an edit of the stream {stream.name} only for later records, "
                    f"because a stream's records are not written again. {recreation_advice(context, stream)}. If the "
                    f"later records are enough, add WITH (on_change='accept') to the statement of {stream.name}"
                )
    return None


def dependents(context: Context, source: CatalogueEntry) -> list[CatalogueEntry]:
    """Return the queries that fill a stream or table and all queries after it, the last ones first."""
    targets = [entry.into or entry.name for entry in context.catalogue.entries().values() if entry.query]
    readers = {entry.name for entry in context.readers_of(source)}
    return [
        entry
        for entry in reversed(context.planner.feeding(targets))
        if any(
            source.name in (each.name, each.into) or each.name in readers
            for each in [entry, *_before(context, entry)]
        )
    ]


def drop_statement(entry: CatalogueEntry) -> str:
    """Return the statement that deletes a query, and its results unless it is an INSERT."""
    return (
        f"TERMINATE {entry.name}" if entry.into else f"DROP {entry.declared.kind} {entry.name} DELETE TOPIC"
    )


def recreation_advice(context: Context, stream: CatalogueEntry) -> str:
    """Return the steps that compute a stream, and the queries after it, from all the input."""
    drops = map(drop_statement, dependents(context, stream))
    return (
        f"To include the earlier records, run {'; '.join(drops)} and repeat the statements that create those. The "
        "stream's other readers then get all records again. If they must not, create all of those under another name"
        + describe_deleted_input(context, context.planner.inputs(stream))
    )


def _before(context: Context, entry: CatalogueEntry) -> list[CatalogueEntry]:
    return context.planner.feeding([source.name for source in sources_of(query_of(entry))])


def _affected(
    entries: Mapping[str, CatalogueEntry], entry: CatalogueEntry, stream: CatalogueEntry
) -> set[str]:
    """Return the columns of a query's result that depend on the `edited_columns` of a stream."""
    if entry.name == stream.name:
        return set(stream.edited_columns)
    query = query_of(entry)
    sources = {source.name.upper() for source in sources_of(query) if not source.is_topic}
    edited = {
        column
        for writer in entries.values()
        if writer.query and (writer.into or writer.name).upper() in sources
        if writer.into or writer.declared.kind == "STREAM"  # A table has been checked, or has accepted it.
        for column in _affected(entries, writer, stream)
    }
    if ALL_COLUMNS in edited or _uses(query if entry.into else replace(query, select=()), edited):
        return {ALL_COLUMNS}
    selected = () if entry.into else zip(entry.declared.types, query.select, strict=False)
    return {name.upper() for name, item in selected if _uses(item, edited)}


def _uses(node: syntax.Node, columns: Collection[str]) -> bool:
    return any(isinstance(part, syntax.Name) and part.name.upper() in columns for part in parts_of(node))
