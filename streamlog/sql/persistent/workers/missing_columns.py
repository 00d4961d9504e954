"""Warn when an imported table loses a column that a persistent query uses."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import description_of, descriptions_of
from streamlog.client.reading.newest_record import newest_record
from streamlog.files.column_types import types_of
from streamlog.sql import syntax
from streamlog.sql.formats.column_decoders import json_values
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.planner import query_of
from streamlog.values.descriptions import TABLE

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.columns import Columns
    from streamlog.record import Record
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry


class MissingColumns:
    """A check of the last row in each batch that a query reads from an imported table."""

    def __init__(self, cluster: Cluster, entry: CatalogueEntry) -> None:
        self._cluster, self._name = cluster, entry.name
        self._used = {
            topic: _used_fields(query_of(entry), topic, fields)
            for topic, fields in entry.found.items()
            if isinstance(fields, dict)
        }
        self._complete_ms: dict[str, int] = {}
        """For each topic, the timestamp of a row that has all the used columns."""

    def check(self, columns: Columns) -> None:
        """Check records that were read."""
        topic = columns.topic
        if not self._used.get(topic) or not columns.values or not columns.timestamps:
            return
        if columns.timestamps[-1] < self._complete_ms.get(topic, 0):
            return
        if not self._missing(topic, next(filter(None, reversed(columns.values)), None)):
            return
        # The row may be older than the column, so the topic's newest row decides.
        newest = self._newest_row(topic)
        if newest is None:
            del self._used[topic]
        elif missing := self._missing(topic, newest.value):
            self._used[topic] -= missing
            for name in sorted(missing):
                subject = f"query {self._name}, column {name!r} of topic {topic!r}"
                message = "the imported rows no longer have this column, so the query reads it as NULL"
                pitfalls.warn("imported-column-missing", subject, message, count=0)
        else:
            self._complete_ms[topic] = newest.timestamp

    def _missing(self, topic: str, value: bytes | None) -> set[str]:
        (row,) = json_values([value])
        return self._used[topic] - row.keys() if isinstance(row, dict) else set()

    def _newest_row(self, topic: str) -> Record | None:
        """Return the newest row of an imported table, unless its rows can omit fields, as those of a JSON file can."""
        description = description_of(self._cluster, topic)
        if description is None or description.kind != TABLE:
            return None
        if not any(writer.location for writer in descriptions_of(self._cluster, topic)):
            return None
        row = newest_record(self._cluster, topic)
        if row is None or types_of(row.headers):
            return row
        path = dict(row.headers).get("file")  # a table that has only strings has no type header
        return row if path is None or path.lower().endswith((b".csv", b".tsv")) else None


def _used_fields(query: syntax.Query, topic: str, fields: Iterable[str]) -> set[str]:
    """Return the fields of a topic that a query names, except where it qualifies them with another source."""
    parts = list(parts_of(query))
    qualifiers = {"", topic.lower(), topic.lower().rpartition(".")[2]} | {
        (part.alias or "").lower()
        for part in parts
        if isinstance(part, syntax.TableReference) and part.name.lower() == topic.lower()
    }
    names = {
        part.name.lower()
        for part in parts
        if isinstance(part, syntax.Name) and (part.source or "").lower() in qualifiers
    }
    return {field for field in fields if field.lower() in names}
