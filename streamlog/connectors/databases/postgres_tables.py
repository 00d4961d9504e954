"""Look up captured tables in PostgreSQL's catalog and manage their publications.

A table without a key is captured as append-only, because publishing its updates would make PostgreSQL reject
them for every client. There are therefore two publications: one for all changes, and one for inserts and
truncations only.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.postgres_changes import TABLE, Relation
from streamlog.connectors.databases.postgres_values import learn
from streamlog.errors import ConfigError
from streamlog.errors.wording import closest

_NOT_IN_TOPICS: Final = re.compile(r"[^a-zA-Z0-9._-]")
ALL_CHANGES: Final = "insert, update, delete, truncate"
NEW_ROWS: Final = "insert, truncate"
OF_NEW_ROWS: Final = "_new_rows"

_FIND: Final = """
SELECT c.oid, n.nspname, c.relname, c.relreplident
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p')
  AND (n.nspname || '.' || c.relname = %(name)s OR c.relname = %(name)s AND pg_table_is_visible(c.oid))
ORDER BY pg_table_is_visible(c.oid) DESC LIMIT 1
"""
_NAMES: Final = """
SELECT CASE WHEN pg_table_is_visible(oid) THEN relname ELSE relnamespace::regnamespace || '.' || relname END
FROM pg_class WHERE relkind IN ('r', 'p') AND relnamespace::regnamespace::text !~ '^(pg_|information_schema)' ORDER BY 1
"""
_COLUMNS: Final = """
SELECT attname, atttypid FROM pg_attribute
WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum
"""
_KEY: Final = """
SELECT a.attname FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid JOIN pg_attribute a ON a.attrelid = c.oid
WHERE c.oid = %s AND CASE WHEN c.relreplident = 'i' THEN i.indisreplident ELSE i.indisprimary END
  AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])
"""
_PARTS: Final = """
SELECT oid, pg_relation_filenode(oid) FROM pg_class
WHERE oid = %(oid)s AND relkind = 'r' OR oid IN (SELECT relid FROM pg_partition_tree(%(oid)s) WHERE isleaf)
"""


class Table(msgspec.Struct, frozen=True):
    """A captured table."""

    oid: int
    relation: Relation
    takes_changes: bool
    """Whether PostgreSQL can identify the row that an update or delete affects."""
    parts: dict[int, int]
    """The file node of the table, or of each of its partitions, by OID."""


def quoted(*names: str) -> str:
    """Return a quoted SQL identifier, joining the parts with dots."""
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


class Catalog:
    """A resolver for the table names that the user configured."""

    def __init__(self, connection: Any, names: list[str], topic: str | None) -> None:
        """Create a catalog. `topic` is the prefix for per-table topics, or `None` for one shared topic."""
        self._connection = connection
        self._names = names
        self._topic = topic

    def tables(self) -> list[Table]:
        """Look up the configured tables.

        Raises:
            ConfigError: A table does not exist, or it shares a topic and has no primary key.
        """
        return [self._table(name) for name in self._names]

    def relation(
        self, oid: int, schema: str, name: str, columns: list[str], types: list[int], keys: list[int]
    ) -> Relation:
        """Build a `Relation`. If `keys` has no column indexes, use the table's current primary key."""
        learn(self._connection, types)
        if not keys:
            found = {column for (column,) in self._connection.execute(_KEY, [oid])}
            keys = [place for place, column in enumerate(columns) if column in found]
        relation = Relation(oid, schema, name, tuple(columns), tuple(types), tuple(keys), {})
        if self._topic is not None:
            topic = f"{self._topic}.{_NOT_IN_TOPICS.sub('_', relation.as_written)}"
            return msgspec.structs.replace(relation, topic=topic)
        if len(self._names) == 1:
            return relation
        return msgspec.structs.replace(relation, key_prefix={TABLE: relation.as_written})

    def _table(self, name: str) -> Table:
        found = self._connection.execute(_FIND, {"name": name}).fetchone()
        if found is None:
            known = [one for (one,) in self._connection.execute(_NAMES)]
            near = closest(name, known)
            hint = f"did you mean {near!r}?" if near else f"there are {', '.join(known) or 'none'}"
            raise ConfigError(f"there is no table {name!r}; {hint}", option="tables", value=name)
        oid, schema, table, identity = found
        columns = self._connection.execute(_COLUMNS, [oid]).fetchall()
        relation = self.relation(
            oid, schema, table, [column for column, _ in columns], [kind for _, kind in columns], []
        )
        if relation.key_prefix and not relation.keys:
            raise ConfigError(
                f"table {name!r} has no primary key, and shares no topic; topic_per_table=True gives it its own",
                option="tables",
                value=name,
            )
        parts = dict(self._connection.execute(_PARTS, {"oid": oid}).fetchall())
        return Table(oid, relation, bool(relation.keys) and identity != "n", parts)


def publications_for(name: str, tables: list[Table]) -> dict[str, list[Table]]:
    """Return the tables for each of the connector's publications, by publication name."""
    both = {
        name: [table for table in tables if table.takes_changes],
        f"{name}{OF_NEW_ROWS}": [table for table in tables if not table.takes_changes],
    }
    return {name: some for name, some in both.items() if some}


def publish(connection: Any, publications: dict[str, list[Table]]) -> None:
    """Create the publications, replacing any that exist."""
    for name, tables in publications.items():
        names = ", ONLY ".join(quoted(table.relation.schema, table.relation.name) for table in tables)
        operations = NEW_ROWS if name.endswith(OF_NEW_ROWS) else ALL_CHANGES
        connection.execute(f"DROP PUBLICATION IF EXISTS {quoted(name)}")
        connection.execute(
            f"CREATE PUBLICATION {quoted(name)} FOR TABLE ONLY {names} "
            f"WITH (publish = '{operations}', publish_via_partition_root = true)"
        )


def unpublished(connection: Any, publications: dict[str, list[Table]]) -> str | None:
    """Return a message that names the tables missing from a publication, or `None` if there are none."""
    for name, tables in publications.items():
        found = connection.execute(
            "SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = %s", [name]
        ).fetchall()
        relations = [table.relation for table in tables]
        missing = [one.as_written for one in relations if (one.schema, one.name) not in found]
        if missing:
            return f"publication {name!r} does not have {', '.join(missing)}"
    return None
