"""Warn when the input of a persistent `SELECT *` gains a field, which the query's columns do not include."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import OF_RECORDS
from streamlog.sql.formats.column_decoders import json_values
from streamlog.sql.lexer import quoted
from streamlog.sql.persistent.planner import query_of

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

SAMPLED_RECORDS: Final = 16


def selects_all(entry: CatalogueEntry, columns: Collection[str]) -> bool:
    """Return whether a query selects these columns with `*`, which is stored as their quoted names."""
    text, items = entry.query or "", query_of(entry).select
    names = {
        item.expression.name for item in items if isinstance(item.expression, syntax.Name) and not item.alias
    }
    return (
        entry.into is None
        and bool(columns)
        and all(name in names and quoted(name) in text for name in columns)
    )


def warn_of_dropped(query: str, topic: str, fields: Collection[str]) -> None:
    """Report the fields that a query's `*` does not include."""
    message = f"its * was expanded when it was created, so its results lack {', '.join(sorted(fields)):.200}"
    pitfalls.warn("star-omits-field", f"query {query}, topic {topic!r}", message, count=0)


class DroppedFields:
    """A check of a sample of the records in the undeclared topics that a query selects with `*`."""

    def __init__(self, entry: CatalogueEntry) -> None:
        self._name = entry.name
        self._known = {
            topic: set(map(str.lower, fields))
            for topic, fields in entry.found.items()
            if isinstance(fields, dict) and selects_all(entry, fields.keys() - OF_RECORDS.keys())
        }

    def check(self, columns: Columns) -> None:
        """Check records that were read, including the newest one."""
        if (known := self._known.get(columns.topic)) is not None and columns.values:
            rows = json_values(columns.values[:: -1 - len(columns) // SAMPLED_RECORDS])
            names = {name for row in rows if isinstance(row, dict) for name in row}
            if new := [name for name in names if name.lower() not in known]:
                del self._known[columns.topic]
                warn_of_dropped(self._name, columns.topic, new)
