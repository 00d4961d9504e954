"""Look up captured tables in PostgreSQL's catalog: their columns, keys, partitions and replica identities."""

import re
from collections.abc import Collection
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.postgres_changes import TABLE, Relation
from streamlog.connectors.databases.postgres_exclusions import Exclusions
from streamlog.connectors.databases.postgres_values import declared_type, learn
from streamlog.connectors.running.excluded_columns import ExcludedColumns
from streamlog.errors import ConfigError
from streamlog.errors.wording import closest
from streamlog.files.column_types import native_headers

FILTERS_SINCE: Final = 150_000
"""The first server version with column lists and row filters in publications."""
GENERATED_SINCE: Final = 180_000
"""The first server version that can publish stored generated columns."""

_NOT_IN_TOPICS: Final = re.compile(r"[^a-zA-Z0-9._-]")
_FULL, _NOTHING = "f", "n"
_STORED: Final = "s"

_FIND: Final = """
SELECT c.oid, n.nspname, c.relname, c.relkind = 'p'
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p')
  AND (n.nspname || '.' || c.relname = %(name)s OR c.relname = %(name)s AND pg_table_is_visible(c.oid))
ORDER BY pg_table_is_visible(c.oid) DESC LIMIT 1
"""
_NAMES: Final = """
SELECT CASE WHEN pg_table_is_visible(c.oid) THEN relname::text ELSE nspname || '.' || relname END
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE relkind IN ('r', 'p') AND nspname !~ '^(pg_|information_schema)' ORDER BY 1
"""
_COLUMNS: Final = """
SELECT attnum, attname, atttypid, atttypmod, attgenerated FROM pg_attribute
WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_INDEX_COLUMNS: Final = """
pg_index i JOIN pg_attribute a
  ON a.attrelid = i.indrelid AND a.attnum = ANY ((i.indkey::int2[])[0:i.indnkeyatts - 1])
"""
_KEY: Final = f"""
SELECT a.attname, NOT i.indimmediate FROM {_INDEX_COLUMNS} JOIN pg_class c ON c.oid = i.indrelid
WHERE c.oid = %s AND CASE WHEN c.relreplident = 'i' THEN i.indisreplident ELSE i.indisprimary END
"""
_PARTS: Final = f"""
SELECT c.oid, c.oid::regclass::text, nullif(c.relfilenode, 0), c.relkind <> 'f' AND c.relpersistence = 'p',
  c.relreplident, ARRAY(
    SELECT a.attname FROM {_INDEX_COLUMNS} WHERE i.indrelid = c.oid AND i.indisvalid AND i.indimmediate
      AND CASE c.relreplident WHEN 'd' THEN i.indisprimary WHEN 'i' THEN i.indisreplident END
  )
FROM pg_class c
WHERE c.oid = ANY (%(oid)s::oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(%(oid)s) WHERE isleaf))
ORDER BY c.oid
"""
_PUBLISHED: Final = """
SELECT p.pubname, p.pubinsert, p.pubupdate, p.pubdelete, p.pubtruncate, r.oid, {filters}
FROM pg_publication p JOIN pg_publication_tables t USING (pubname)
LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = %s
WHERE p.pubname = ANY (%s) AND t.schemaname = %s AND t.tablename = %s ORDER BY p.pubupdate DESC LIMIT 1
"""
_REFERENCES: Final = """
SELECT conrelid, confrelid FROM pg_constraint
WHERE contype = 'f' AND conrelid <> confrelid AND conrelid = ANY (%(oids)s::oid[]) AND confrelid = ANY (%(oids)s::oid[])
"""
OPERATIONS: Final = ("insert", "update", "delete", "truncate")


class LeafTable(msgspec.Struct, frozen=True):
    """A table or one of its leaf partitions."""

    oid: int
    name: str
    """The name as written in SQL."""
    file: int | None
    """The file node, which changes when the table is rewritten or truncated."""
    is_logged: bool
    """Whether changes are written to the log. This is false for unlogged and foreign tables."""
    identity: str
    """The REPLICA IDENTITY setting, as in `pg_class.relreplident`."""
    identity_columns: list[str]
    """The columns of the replica identity index, or an empty list if there is no usable index."""


class Membership(msgspec.Struct, frozen=True):
    """The settings with which a publication includes a table."""

    publication: str
    operations: list[str]
    oid: int | None
    """The OID in `pg_publication_rel`. It changes when the table is added again or its filters change."""
    columns: list[str] | None
    row_filter: str | None


class Table(msgspec.Struct, frozen=True):
    """A captured table."""

    relation: Relation
    """The table's definition, limited to the published columns."""
    root: LeafTable
    parts: list[LeafTable]
    """The tables that store the rows: the table itself, or its leaf partitions."""
    is_partitioned: bool
    membership: Membership | None
    unpublished_key: list[str]
    """The key columns that are not published. If there are any, records have no key."""
    unpublished_generated: list[str]
    """The generated columns that the log omits."""
    lacks_identity: list[LeafTable]
    """The parts on which PostgreSQL rejects UPDATE and DELETE if a publication includes those operations."""
    columns_by_number: dict[str, str]
    """The names of the published columns by `attnum`, which a renamed column keeps."""

    @property
    def name(self) -> str:
        return self.relation.as_written

    @property
    def has_only_inserts(self) -> bool:
        """Whether its publication says that only inserts are wanted."""
        return self.membership is not None and self.membership.operations == ["insert"]

    @property
    def identity_problem(self) -> str | None:
        """The reason why the log cannot report updates and deletes, or `None` if it can."""
        if self.unpublished_key:
            return f"its key includes {', '.join(self.unpublished_key)}, which the change log omits"
        if not self.relation.keys and self.is_partitioned:  # a new partition does not inherit FULL
            return "it is partitioned and has no primary key"
        if not self.relation.keys and self.root.identity != _FULL:
            return f"it has no primary key (run ALTER TABLE {self.root.name} REPLICA IDENTITY FULL)"
        key = {self.relation.columns[index] for index in self.relation.keys}
        for part in (self.root, *self.parts):
            subject = "it" if part is self.root else f"its partition {part.name}"
            remedy = f"ALTER TABLE {part.name} REPLICA IDENTITY"
            if part.identity == _NOTHING and part.is_logged:
                return f"{subject} has REPLICA IDENTITY NOTHING (run {remedy} DEFAULT)"
            if part not in self.lacks_identity:
                if part.identity_columns and part in self.parts and not key <= set(part.identity_columns):
                    return f"the replica identity of {part.name} does not include the key (run {remedy} FULL)"
            elif part.identity == _FULL or part.identity_columns:
                return (
                    f"the replica identity of {part.name} includes a generated column that is not published"
                )
            elif self.relation.is_key_deferrable:
                return f"a DEFERRABLE primary key cannot be a replica identity (run {remedy} FULL)"
            else:
                return f"{subject} has no replica identity (run {remedy} FULL)"
        return None


def quoted(*names: str) -> str:
    """Return a quoted SQL identifier, joining the parts with dots."""
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


def _without(relation: Relation, excluded: Collection[str], specs: dict[str, str | None]) -> Relation:
    """Add the excluded columns, and the types of the others. Raise `ConnectorError` if one is part of the key."""
    ExcludedColumns(excluded).check_needed(relation.columns[index] for index in relation.keys)
    return msgspec.structs.replace(
        relation,
        excluded=tuple(column for column in relation.columns if column in excluded),
        type_headers=native_headers(
            {column: spec for column, spec in specs.items() if column not in excluded}
        ),
    )


class Catalog:
    """A resolver for the table names that the user configured."""

    def __init__(self, connection: Any, names: list[str], topic: str | None, exclusions: Exclusions) -> None:
        """Create a catalog. `topic` is the prefix for per-table topics, or `None` for one shared topic."""
        self.publications: list[str] = []
        """The publications in use. A table in none of them is described as the connector would publish it."""
        self.only_table: str | None = None
        """The table that had the topic to itself before others were added. Its keys do not name it."""
        self.exclusions = exclusions
        self._connection = connection
        self._version: int = connection.info.server_version
        self._names = names
        self._topic = topic
        self._tables: list[Table] = []

    def tables(self) -> list[Table]:
        """Look up the configured tables.

        Raises:
            ConfigError: A table does not exist.
        """
        self._tables = [self._table(name) for name in self._names]
        return self._tables

    def referenced_first(self) -> list[Table]:
        """Return the tables last looked up, each after those that it references unless they form a cycle."""
        remaining = {
            table.root.oid: table for table in sorted(self._tables, key=lambda table: table.root.oid)
        }
        references = self._references()
        ordered: list[Table] = []
        while remaining:
            waiting = {child for child, parent in references if parent in remaining}
            ready = [oid for oid in remaining if oid not in waiting] or [next(iter(remaining))]
            ordered += map(remaining.pop, ready)
        return ordered

    def with_related(self, tables: list[Table]) -> list[Table]:
        """Return these tables and all that foreign keys connect to them, referenced ones first."""
        oids = {table.root.oid for table in tables}
        references = self._references()
        while more := {oid for pair in references if not oids.isdisjoint(pair) for oid in pair} - oids:
            oids |= more
        return [table for table in self.referenced_first() if table.root.oid in oids]

    def membership(self, oid: int, schema: str, name: str) -> Membership | None:
        """Return the current settings with which a table is published, or `None` if it is not."""
        filters = "t.attnames, t.rowfilter" if self._version >= FILTERS_SINCE else "NULL, NULL"
        arguments = [oid, self.publications, schema, name]
        found = self._connection.execute(_PUBLISHED.format(filters=filters), arguments).fetchone()
        if found is None:
            return None
        publication, *flags, member_oid, columns, row_filter = found
        operations = [operation for operation, flag in zip(OPERATIONS, flags, strict=True) if flag]
        return Membership(publication, operations, member_oid, columns, row_filter)

    def logged_relation(
        self,
        oid: int,
        schema: str,
        name: str,
        columns: list[str],
        types: list[int],
        modifiers: list[int],
        keys: list[int],
        transaction_id: int | None,
    ) -> Relation | None:
        """Build a `Relation` from a definition in the log, or return `None` if the table is not captured.

        If `keys` has no column indexes, use the table's current primary key.
        """
        for table in self._tables:
            known = table.relation
            if known.oid == oid or (known.schema, known.name) == (schema, name):
                break
        else:
            return None
        learn(self._connection, types)
        specs = [declared_type(self._connection, *pair) for pair in zip(types, modifiers, strict=True)]
        is_deferrable = False
        if table.unpublished_key:
            keys = []
        elif not keys:
            key, is_deferrable = self._key(oid)
            keys = [index for index, column in enumerate(columns) if column in key]
        relation = msgspec.structs.replace(
            known,
            oid=oid,
            columns=tuple(columns),
            types=tuple(types),
            keys=tuple(keys),
            is_key_deferrable=is_deferrable,
        )
        excluded = self.exclusions.in_log(
            oid, known.name, columns, keys, table.columns_by_number, transaction_id
        )
        return _without(relation, excluded, dict(zip(columns, specs, strict=True)))

    def _references(self) -> list[tuple[int, int]]:
        """Return the referencing and the referenced OID of each foreign key between two captured tables."""
        return list(
            self._connection.execute(_REFERENCES, {"oids": [table.root.oid for table in self._tables]})
        )

    def _key(self, oid: int) -> tuple[list[str], bool]:
        """Return the names of a table's key columns, and whether the key is deferrable."""
        found = self._connection.execute(_KEY, [oid]).fetchall()
        return [column for column, _ in found], any(is_deferrable for _, is_deferrable in found)

    def _find(self, name: str) -> tuple[int, str, str, bool]:
        found: tuple[int, str, str, bool] | None = self._connection.execute(_FIND, {"name": name}).fetchone()
        if found is None:
            known = [table_name for (table_name,) in self._connection.execute(_NAMES)]
            near = closest(name, known)
            hint = f"did you mean {near!r}?" if near else f"available tables: {', '.join(known) or 'none'}"
            raise ConfigError(f"there is no table {name!r}; {hint}", option="tables", value=name)
        return found

    def _table(self, configured_name: str) -> Table:
        oid, schema, name, is_partitioned = self._find(configured_name)
        membership = self.membership(oid, schema, name)
        listed = None if membership is None else membership.columns
        types: dict[str, int] = {}
        specs: dict[str, str | None] = {}
        generated: list[str] = []
        numbered: dict[str, str] = {}
        for number, column, type_oid, modifier, generation in self._connection.execute(
            _COLUMNS, [oid]
        ).fetchall():
            is_publishable = not generation or (generation == _STORED and self._version >= GENERATED_SINCE)
            if is_publishable and (listed is None or column in listed):
                types[column] = type_oid
                numbered[str(number)] = column
                specs[column] = declared_type(self._connection, type_oid, modifier)
            elif generation:
                generated.append(column)
        learn(self._connection, types.values())
        key, is_deferrable = self._key(oid)
        unpublished_key = [column for column in key if column not in types]
        keys = () if unpublished_key else tuple(index for index, column in enumerate(types) if column in key)
        relation = Relation(oid, schema, name, tuple(types), tuple(types.values()), keys, is_deferrable)
        relation = _without(relation, self.exclusions.current(oid, name), specs)

        found = [LeafTable(*row) for row in self._connection.execute(_PARTS, {"oid": oid})]
        root = next(part for part in found if part.oid == oid)
        parts = [part for part in found if part is not root] if is_partitioned else [root]
        # PostgreSQL 15 and later check only the partitions, which inherit the table's key.
        checked = parts if parts and self._version >= FILTERS_SINCE else found
        lacking = [part for part in checked if part.is_logged and not self._has_identity(part, generated)]
        return Table(
            self._routed(relation),
            root,
            parts,
            is_partitioned,
            membership,
            unpublished_key,
            generated,
            lacking,
            numbered,
        )

    def _has_identity(self, part: LeafTable, unpublished_generated: list[str]) -> bool:
        """Return whether PostgreSQL accepts a part's replica identity for published updates and deletes."""
        forbidden = set(unpublished_generated if self._version >= GENERATED_SINCE else ())
        if part.identity == _FULL:
            return not forbidden
        return bool(part.identity_columns) and forbidden.isdisjoint(part.identity_columns)

    def _routed(self, relation: Relation) -> Relation:
        """Add the topic or key prefix that distinguishes a table's records from those of other tables."""
        if self._topic is not None:
            topic = f"{self._topic}.{_NOT_IN_TOPICS.sub('_', relation.as_written)}"
            return msgspec.structs.replace(relation, topic=topic)
        if len(self._names) == 1 or relation.as_written == self.only_table:
            return relation
        return msgspec.structs.replace(relation, key_prefix={TABLE: relation.as_written})
