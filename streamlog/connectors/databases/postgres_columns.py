"""Store the columns of captured tables for SQL and sinks, with the defaults that the change log does not report.

`ADD COLUMN ... DEFAULT` with a constant writes no row. PostgreSQL keeps the value in `pg_attribute.attmissingval`
until it rewrites the table, so the value is stored when the connector first sees the column, and is kept from then on.
The queries take no lock on the tables, so a migration does not block them.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import msgspec

from streamlog.client.declarations.descriptions import source_tables_of
from streamlog.connectors.databases.postgres_changes import Relation, TextRowDecoder, key_of
from streamlog.connectors.databases.postgres_snapshot import Position
from streamlog.connectors.databases.postgres_tables import Catalog, Table
from streamlog.connectors.databases.postgres_values import declared_type, is_portable, learn
from streamlog.connectors.running.destination import Destination
from streamlog.files.source_tables import SourceColumn, SourceTable

_COLUMNS: Final = """
SELECT attnum, attname, atttypid, atttypmod, attgenerated <> '', ARRAY(
  SELECT DISTINCT array_to_string(part.attmissingval, '') FROM pg_attribute part
  WHERE part.attrelid = ANY (%s::oid[]) AND part.attname = a.attname AND part.atthasmissing
)
FROM pg_attribute a WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
"""Selects each column with the text of its value in older rows. Each partition of a table has its own copy."""


class CapturedColumns:
    """The columns of one connector's tables."""

    def __init__(self, connection: Any, catalog: Catalog, destination: Destination | None) -> None:
        self._connection = connection
        self._catalog = catalog
        self._destination = destination

    def are_visible(self, relation: Relation) -> bool:
        """Return whether the catalog has all the columns of a definition from the log."""
        found = self._connection.execute(_COLUMNS, [[], relation.oid]).fetchall()
        return set(relation.columns) <= {name for _, name, *_ in found}

    def store(self, tables: Sequence[Table], position: Position) -> dict[str, Collection[str]]:
        """Store the current columns, and return for each table those whose defaults readers will apply."""
        destination = self._destination
        if destination is None:
            return {}
        layouts = dict(zip(position["tables"], position.get("layouts", ()), strict=False))
        by_topic: dict[str, list[Table]] = {}
        for table in tables:
            by_topic.setdefault(table.relation.topic or destination.topic, []).append(table)
        defaults: dict[str, Collection[str]] = {}
        for topic, own in by_topic.items():
            if topic not in destination.cluster.topics:
                continue
            stored = {table.name: table for table in source_tables_of(destination.cluster, topic)}
            current = [self._current(table, stored, layouts.get(table.name)) for table in own]
            if destination.describe_tables(topic, current):
                for table, found in zip(own, current, strict=True):
                    defaults[table.name] = {column.name for column in found.added}
        return defaults

    def _current(
        self, table: Table, stored: Mapping[str, SourceTable], layout: Mapping[str, Any] | None
    ) -> SourceTable:
        relation = table.relation
        qualified = relation.qualified
        numbers = table.columns_by_number if layout is None else layout["columns"]
        before = stored.get(qualified) or SourceTable(
            tuple(SourceColumn(name, number=int(number)) for number, name in numbers.items()),
            last_number=max(map(int, numbers), default=0),
        )
        parts = [part.oid for part in table.parts]
        rows = self._connection.execute(_COLUMNS, [parts, relation.oid]).fetchall()
        if not rows:  # The table was dropped, but its topic keeps the rows.
            return before
        membership = self._catalog.membership(relation.oid, relation.schema, relation.name)
        published = membership.columns if membership else None
        earlier = {column.name: column for column in before.columns}
        excluded = self._catalog.exclusions.current(relation.oid, relation.name)
        columns = []
        for number, name, type_oid, modifier, is_generated, missing in rows:
            is_logged = (published is None or name in published) and (
                not is_generated or name in relation.columns
            )
            if not is_logged or name in excluded:
                continue
            kind = declared_type(self._connection, type_oid, modifier)
            # Earlier rows have the value of a renamed column under its old name, and may have that of a dropped
            # column under this name. Neither can be completed.
            default = None
            if name in earlier and earlier[name].number == number:
                default = earlier[name].default
            elif name not in earlier and number > before.last_number and len(missing) == 1:
                encoded = self._as_json(relation, type_oid, missing[0])
                # A sink fills its earlier rows in a column of the declared type, so another value would stop it.
                default = encoded if is_portable(encoded, kind) else None
            columns.append(SourceColumn(name, kind, default, number))
        key = key_of(relation, (None,) * len(relation.columns))
        return SourceTable(tuple(columns), key.decode() if key else None, qualified, last_number=rows[-1][0])

    def _as_json(self, relation: Relation, type_oid: int, text: str) -> str:
        """Convert a value from PostgreSQL's text format, like one from the log."""
        learn(self._connection, [type_oid])
        single = msgspec.structs.replace(relation, types=(type_oid,))
        [value] = TextRowDecoder(self._connection).values(single, [text.encode()])
        return msgspec.json.encode(value).decode()
