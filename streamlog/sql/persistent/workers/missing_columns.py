"""Stop a query when an imported table, or the view that a push query follows, loses a column that it uses."""

from collections.abc import Iterable

from streamlog.client.declarations.descriptions import description_of, descriptions_of, source_tables_of
from streamlog.client.reading.newest_record import newest_record
from streamlog.errors import SqlError
from streamlog.files.column_types import types_of
from streamlog.files.source_tables import UNAVAILABLE
from streamlog.sql import syntax
from streamlog.sql.formats.column_decoders import json_values
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.planner import query_of, sources_of
from streamlog.values.descriptions import TABLE
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.columns import Columns
lazy from streamlog.record import Record
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.functions.types import SqlType
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry


class MissingColumns:
    """A check of the last row in each batch that a query reads from an imported table."""

    def __init__(self, cluster: Cluster, entry: CatalogueEntry) -> None:
        self._cluster = cluster
        self._used = {
            topic: _used_fields(query_of(entry), topic, fields)
            for topic, fields in entry.found.items()
            if isinstance(fields, dict)
        }
        self._complete_ms: dict[str, int] = {}
        """For each topic, the timestamp of a row that has all the used columns."""

    def check(self, columns: Columns) -> None:
        """Raise SqlError if records that were read, and are not yet processed, lack a column that is gone."""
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
        elif not (missing := self._missing(topic, newest.value)):
            self._complete_ms[topic] = newest.timestamp
        elif missing := missing - self._omitted(newest):
            raise SqlError(
                f"the rows of {topic} no longer have the column {min(missing)!r}. Continue the query with CREATE OR "
                "REPLACE and the current columns. To read a renamed column from the earlier rows too, write "
                "COALESCE(new_name, old_name)",
                is_mistake=True,
            )

    def _omitted(self, row: Record) -> set[str]:
        """Return the columns that a captured table has although a row may lack them, as after ADD COLUMN."""
        (unavailable,) = json_values([dict(row.headers).get(UNAVAILABLE)])
        captured = (table for table in source_tables_of(self._cluster, row.topic) if table.name)
        return {column.name for table in captured for column in table.columns}.union(unavailable or ())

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


class ViewColumns:
    """The columns that a push query uses of the results of persistent queries, which an edit can take away."""

    def __init__(self, context: Context, query: syntax.Query) -> None:
        self._context = context
        has_star = any(
            isinstance(part, syntax.Selected) and isinstance(part.expression, syntax.Star)
            for part in parts_of(query)
        )
        self._used: dict[str, dict[str, SqlType]] = {}
        self._layouts: dict[str, object] = {}
        for source in sources_of(query):
            entry = None if source.is_topic else context.catalogue.find(source.name)
            if entry is not None and entry.create and entry.query:
                types = entry.declared.columns or {}
                names = types if has_star else _used_fields(query, source.name, types)
                self._used[entry.name] = {name: types[name] for name in names}
                self._layouts[entry.name] = _layout(entry)
        self._checked_end = -1

    def check(self) -> None:
        """Raise SqlError if records that were just read may lack a column. An edit is recorded before its records."""
        catalogue = self._context.catalogue
        if not self._used or (end := catalogue.end) == self._checked_end:
            return
        for view, used in self._used.items():
            self._context.catch_up_queries.await_edit(view)
            if (entry := catalogue.find(view)) is None or entry.create is None:
                continue
            types = {name.upper(): str(type) for name, type in (entry.declared.columns or {}).items()}
            for name, type in used.items():
                if types.get(name.upper()) != str(type):
                    raise SqlError(f"{view} no longer has the column {name} {type}; run the push query again")
            if _layout(entry) != self._layouts[view]:
                raise SqlError(f"the keys or the format of {view} have changed; run the push query again")
        self._checked_end = end


def _layout(entry: CatalogueEntry) -> object:
    """Return the parts of a declaration, other than the value columns, that decide how its records are decoded."""
    declared = entry.declared
    cells = list(declared.columns or {}) if declared.value_format == "DELIMITED" else None
    return declared.keys, declared.is_wrapped, declared.delimiter, cells


def _used_fields(query: syntax.Query, topic: str, fields: Iterable[str]) -> set[str]:
    """Return the fields of a topic that a query names, except with another source or as a fallback in COALESCE."""
    parts = list(parts_of(query))
    calls = (part for part in parts if isinstance(part, syntax.Call) and part.name == "COALESCE")
    fallbacks = {id(argument) for call in calls for argument in call.arguments[1:]}
    qualifiers = {"", topic.lower(), topic.lower().rpartition(".")[2]} | {
        (part.alias or "").lower()
        for part in parts
        if isinstance(part, syntax.TableReference) and part.name.lower() == topic.lower()
    }
    names = {
        part.name.lower()
        for part in parts
        if isinstance(part, syntax.Name)
        and (part.source or "").lower() in qualifiers
        and id(part) not in fallbacks
    }
    return {field for field in fields if field.lower() in names}
