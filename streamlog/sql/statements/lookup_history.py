"""Reject a new lookup whose records need rows that an aggregate has never written.

Until a query looks it up, an aggregate writes only the last update of each row in a batch. The join cannot notice the
missing versions, because the topic has no gap. See `view_versions.py` for the views without aggregates.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from streamlog.errors import AuthorizationError, UnknownTopicOrPartitionError
from streamlog.sql.conversions import collecting
from streamlog.sql.lexer import error_at
from streamlog.sql.persistent.common.lookups import combines_rows
from streamlog.sql.persistent.common.view_versions import timestamps_of
from streamlog.sql.persistent.edits.rebuilding import ALLOW_LOSS
from streamlog.sql.persistent.planner import query_of, sources_of

if TYPE_CHECKING:
    from streamlog.sql import syntax
    from streamlog.sql.context import Context
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
    from streamlog.sql.persistent.edits.replacement import Decision


def check_lookups(
    context: Context,
    text: str,
    node: syntax.Node,
    entry: CatalogueEntry,
    before: CatalogueEntry | None,
    decision: Decision,
) -> None:
    """Raise SqlError if a query begins to look up an aggregate for records from the time of its missing updates."""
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
