"""Reject a new lookup whose records need rows that compaction has removed, or that an aggregate has never written.

Until a query looks it up, an aggregate writes only the last update of each row in a batch. The join cannot notice the
missing versions, because the topic has no gap. See `view_versions.py` for the views without aggregates.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress

from streamlog.client.reading.compacted_offsets import is_compacted_after
from streamlog.errors import AuthorizationError, UnknownTopicOrPartitionError
from streamlog.sql.conversions import collecting
from streamlog.sql.lexer import error_at
from streamlog.sql.persistent.common.lookups import combines_rows
from streamlog.sql.persistent.common.view_versions import timestamps_of
from streamlog.sql.persistent.edits.rebuilding import ALLOW_LOSS
from streamlog.sql.persistent.planner import query_of, sources_of
from streamlog.sql.persistent.workers.worker import QueryHooks
from streamlog.streams.for_sql.running import all_partitions, has_missing_versions
lazy from streamlog.sql import syntax
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
lazy from streamlog.sql.persistent.edits.replacement import Decision


def check_lookups(
    context: Context,
    text: str,
    node: syntax.Node,
    entry: CatalogueEntry,
    before: CatalogueEntry | None,
    decision: Decision,
) -> None:
    """Raise SqlError if a query begins to look up a table that lacks the rows which existing records need."""
    planner = context.planner
    if decision.allow_loss or planner.is_ksqldb(entry):
        return
    tables = planner.lookups(entry) - (planner.lookups(before) if before and before.query else set())
    with suppress(AuthorizationError, UnknownTopicOrPartitionError), collecting():
        for table in sorted(tables):
            for writer in planner.feeding([table]):
                missing = _missing_times(context, writer)
                if missing and any(time in missing for time in _stream_times(context, entry)):
                    message = (
                        f"{table} lacks the rows that it had at the time of some existing records, because "
                        f"{writer.name} has written only the last update of each batch. Drop {writer.name} with "
                        "DELETE TOPIC and create it in the same script as this query, or create a table that "
                        f"joins (SELECT * FROM {table}) to match the latest rows. To let those records find an "
                        f"older row or none, add WITH ({ALLOW_LOSS}=true)"
                    )
                    raise error_at(text, node.at, node.width, message)
        # A replacement does not process the existing records again, unless it is rebuilt, which checks this itself.
        if not (before and before.query) and entry.on_error != "skip":
            _check_compaction(context, text, node, entry, tables)


def _check_compaction(
    context: Context, text: str, node: syntax.Node, entry: CatalogueEntry, tables: Iterable[str]
) -> None:
    """Raise SqlError if a new query would fail on existing records because their rows were compacted."""
    compacted = [table for table in sorted(tables) if _has_gaps(context, table)]
    if not compacted:
        return
    writers = context.planner.feeding([source.name for source in sources_of(query_of(entry))])
    # A table that the same script has created must not start before its lookup.
    context.catch_up_queries(
        [writer for writer in writers if writer.into or writer.declared.kind == "STREAM"]
    )
    if has_missing_versions(context.planner.application(entry, QueryHooks(context, entry.name)).program):
        message = (
            f"compaction may have removed the rows that {' or '.join(compacted)} had at the time of some existing "
            "records, so the result would lack those records. To match the latest rows, write FOR SYSTEM_TIME AS OF "
            f"PROCTIME() after the table's name. To leave those records to the error policy, add WITH ({ALLOW_LOSS}=true)"
        )
        raise error_at(text, node.at, node.width, message)


def _has_gaps(context: Context, table: str) -> bool:
    """Return whether compaction has removed records of a table, or of the topics that it is computed from."""
    planner, cluster = context.planner, context.cluster
    inputs = (topic for writer in planner.feeding([table]) for topic in planner.inputs(writer))
    partitions = all_partitions(cluster, {planner.topic_of(table), *inputs})
    return any(is_compacted_after(cluster, tp, 0) for tp in partitions)


def _missing_times(context: Context, writer: CatalogueEntry) -> range:
    """Return the times from the first input record for which an aggregate has no update to its last one."""
    query = query_of(writer)
    if not combines_rows(query):
        return range(0)
    written = timestamps_of(context.cluster, context.planner.output(writer))
    if not (written or context.workers.get(writer.name) is not None or context.group(writer).runners()):
        return range(0)  # it starts together with the lookup
    given = set(_times(context, writer, sources_of(query)))
    missing = given - written.keys()
    return range(min(missing), max(given)) if missing else range(0)


def _stream_times(context: Context, entry: CatalogueEntry) -> Iterator[int]:
    """Yield the times of the records in a query's streams, including those that other queries have yet to pass on."""
    planner = context.planner
    streams = [node for node in sources_of(query_of(entry)) if not planner.is_table(entry, node)]
    yield from _times(context, entry, streams)
    for writer in planner.feeding([node.name for node in streams]):
        sources = sources_of(query_of(writer))
        yield from _times(context, writer, [node for node in sources if not planner.is_table(writer, node)])


def _times(
    context: Context, entry: CatalogueEntry, sources: Iterable[syntax.TableReference]
) -> Iterator[int]:
    for node in sources:
        for part in context.planner.source(entry.query or "", node).records():
            yield from part.timestamps or ()
