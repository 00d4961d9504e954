"""Remember when a query's stream gained columns, and warn the queries that read its earlier records."""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.planner import query_of, sources_of

if TYPE_CHECKING:
    from streamlog.sql.context import Context
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry


def column_starts(context: Context, before: CatalogueEntry, after: CatalogueEntry) -> dict[str, list[int]]:
    """Return `CatalogueEntry.column_starts` for a replacement. The old query must have stopped."""
    ends = [partition.high_watermark for partition in context.cluster.topic(after.declared.topic)]
    added = set(map(str.lower, after.declared.order)).difference(map(str.lower, before.declared.order))
    return before.column_starts | dict.fromkeys(sorted(added), ends)


def warn_of_partial_columns(context: Context, entry: CatalogueEntry) -> None:
    """Warn if a query that reads its input from the beginning uses a column that the first records lack."""
    query = query_of(entry)
    names = [part for part in parts_of(query) if isinstance(part, syntax.Name)]
    for source in sources_of(query):
        if (stream := context.catalogue.find(source.name)) is None:
            continue
        qualifiers = ("", (source.alias or source.name).lower())
        used = {name.name.lower() for name in names if (name.source or "").lower() in qualifiers}
        for column in sorted(used & stream.column_starts.keys()):
            starts = zip(
                context.cluster.topic(stream.declared.topic), stream.column_starts[column], strict=False
            )
            if any(partition.log_start_offset < start for partition, start in starts):
                subject = f"query {entry.name}, column {column} of stream {stream.name}"
                message = "the records from before the column was added have NULL, so the result is partial"
                pitfalls.warn("column-added-later", subject, message, count=0)
