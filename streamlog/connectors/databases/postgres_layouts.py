"""Find the migrations that change a captured table's rows without a record in the change log.

The position has a `Layout` of each table, which every check compares with the catalog. A table or partition that differs
is read again. A table without a key cannot be, because its earlier rows would remain, so the source stops instead.
"""

from collections.abc import Collection, Container, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.connectors.databases.postgres_changes import Relation
from streamlog.connectors.databases.postgres_publications import inserts_only_advice
from streamlog.connectors.databases.postgres_tables import LeafTable, Table, quoted
from streamlog.connectors.databases.topic_rows import NEW_TOPIC
from streamlog.errors import ConnectorError
from streamlog.files.column_types import types_of

_VERSIONS: Final = "SELECT attnum::text, xmin::text FROM pg_attribute WHERE attrelid = %s AND attnum > 0"
_PARTS: Final = """
SELECT part::text, coalesce(i.xmin::text, '')
FROM unnest(%s::oid[]) part LEFT JOIN pg_inherits i ON inhrelid = part AND inhseqno = 1
"""
_NEVER_ATTACHED: Final = """
SELECT FROM pg_attribute own JOIN pg_attribute system USING (attrelid)
WHERE attrelid = %s AND own.attnum > 0 AND system.attname = 'ctid' AND own.xmin = system.xmin AND own.cmin = system.cmin
"""
"""Finds a column that is as CREATE TABLE ... PARTITION OF has left it. ATTACH PARTITION alters all but system columns."""
_LABELS: Final = """
WITH RECURSIVE used (oid) AS (
  SELECT unnest(%s::oid[])
  UNION SELECT other FROM used JOIN pg_type t USING (oid), LATERAL (
    VALUES (t.typbasetype), (t.typelem) UNION ALL SELECT rngsubtype FROM pg_range WHERE rngtypid = t.oid
    UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid AND attnum > 0
  ) parts (other)
)
SELECT e.oid::text, enumlabel::text FROM pg_enum e JOIN used ON enumtypid = used.oid
UNION ALL SELECT typrelid::text, string_agg(attnum::text, ' ' ORDER BY attnum)
FROM used JOIN pg_type USING (oid) JOIN pg_attribute ON attrelid = typrelid
WHERE attnum > 0 AND NOT attisdropped GROUP BY typrelid
"""
_FILLED: Final = """
SELECT FROM pg_attribute
WHERE attrelid = ANY (%s::oid[]) AND attname = %s AND atthasmissing AND pg_relation_size(attrelid) > 0
"""
"""Finds a column whose addition gave existing rows a constant."""


class Layout(msgspec.Struct, omit_defaults=True):
    """The catalog's entries for a table. A layout of 0.4.0 has only `columns` and `file`."""

    columns: dict[str, str]
    """The names of the published columns by `attnum`."""
    file: int = 0
    """The lowest file node of the table's parts."""
    key: list[str] = []
    types: dict[str, str] = {}
    """The types that determine a value's JSON, by column name."""
    versions: dict[str, str] = {}
    """The transaction that last altered each column, including dropped ones, by `attnum`."""
    dropped: list[str] = []
    """The names of dropped columns, under which rows in the topic may still have values."""
    labels: dict[str, str] = {}
    """The parts of types that appear in the text of values, by OID: enum labels and the fields of composite types."""
    parts: dict[str, list[Any]] = {}
    """The file node of the table or each partition, and the transaction that attached it, by OID."""
    operations: list[str] = []
    excluded: list[str] = []


class Change(NamedTuple):
    """A reason to read a table again."""

    reason: str
    loses_keys: bool = False
    """Whether the topic may have keys that the table no longer has."""
    is_certain: bool = True
    """Whether it is worth stopping for, if the table has no key."""
    parts: Collection[int] | None = None
    """The OIDs of the partitions to read, or None for the whole table."""


class Staleness(NamedTuple):
    """The sum of a table's changes. The position's field `stale` has it by OID, as `loses_keys` alone or as a pair."""

    loses_keys: bool = False
    parts: list[int] | None = []

    @classmethod
    def from_stored(cls, stored: bool | list[Any]) -> Staleness:
        return cls(stored, None) if isinstance(stored, bool) else cls(*stored)

    def stored(self) -> bool | list[Any]:
        return self.loses_keys if self.parts is None else list(self)

    def after(self, change: Change) -> Staleness:
        """Return the staleness that includes another change."""
        parts = None if self.parts is None or change.parts is None else sorted({*self.parts, *change.parts})
        return Staleness(self.loses_keys or change.loses_keys, parts)


def layout_of(connection: Any, table: Table, before: Layout | None) -> Layout:
    """Return a table's layout. The connection's transaction must be the one in which `table` was looked up."""
    relation = table.relation
    parts = connection.execute(_PARTS, [[part.oid for part in table.parts]]).fetchall()
    files = {str(part.oid): part.file for part in table.parts}
    types = types_of(relation.type_headers)
    names = {*before.dropped, *before.columns.values()} if before else set()
    return Layout(
        table.columns_by_number,
        min((file or 0 for file in files.values()), default=0),
        _key(relation),
        dict(types.types) if types else {},
        dict(connection.execute(_VERSIONS, [relation.oid]).fetchall()),
        sorted(names - set(relation.columns)),
        dict(connection.execute(_LABELS, [list(relation.types)]).fetchall()),
        {oid: [files[oid], attached] for oid, attached in parts},
        table.membership.operations if table.membership else [],
        list(relation.excluded),
    )


def column_changes(
    connection: Any, table: Table, before: Layout, now: Layout, completed: Container[str]
) -> Iterator[Change]:
    """Yield the changes to the columns. Readers give earlier rows the defaults of the `completed` ones."""
    last = len(before.versions) or max(map(int, before.columns), default=0)
    oids = [part.oid for part in table.parts]
    for number, name in now.columns.items():
        old = before.columns.get(number)
        if name in table.relation.excluded:
            continue
        if old in before.excluded:
            yield Change(f"column {name!r} is no longer excluded", is_certain=False)
        elif old is not None and old != name:
            yield Change(f"column {old!r} was renamed", name in now.key)
        elif old is not None:
            if before.versions and before.types.get(name) != now.types.get(name):
                yield Change(f"column {name!r} has changed its type", name in now.key)
        elif int(number) <= last or name in before.dropped or name in before.columns.values():
            yield Change(f"column {name!r} was added again")
        elif connection.execute(_FILLED, [oids, name]).fetchall():
            yield Change(f"column {name!r} was added with a default", is_certain=name not in completed)
        elif any(str(other) not in now.columns for other in range(last + 1, int(number))):
            yield Change("a column that was added and dropped may have had its name", is_certain=False)
    if before.versions and before.key != now.key:
        yield Change("its primary key has changed", True)
    if any(now.labels.get(oid, label) != label for oid, label in before.labels.items()):
        yield Change("the type of a column was altered", True)
    if before.versions and not set(before.operations) >= set(now.operations):
        yield Change("its publication has gained an operation", True, is_certain=False)


def logged_changes(before: Layout, now: Layout, logged: Collection[Relation]) -> Iterator[Change]:
    """Yield a change if the log has had a definition that was undone before the catalog could show it."""
    for relation in logged:
        is_known = all(_is_related(relation.columns, [*layout.columns.values()]) for layout in (before, now))
        if not is_known or _key(relation) != now.key:
            yield Change("a column was renamed", _key(relation) != now.key, is_certain=False)


def file_changes(
    connection: Any, table: Table, before: Layout, now: Layout, checked: int
) -> Iterator[Change]:
    """Yield the changes to the table's files and partitions.

    Args:
        connection: The connection.
        table: The table.
        before: The layout at the last check.
        now: The current layout.
        checked: A transaction ID before which all transactions had ended at the last check.
    """
    if not before.versions:
        if before.file != now.file:
            yield Change("it was rewritten", True, is_certain=False)
        return
    altered = {name for at, name in now.columns.items() if before.versions.get(at) != now.versions[at]}
    added = [name for at, name in now.columns.items() if at not in before.versions]
    has_only_inserts = table.has_only_inserts or not now.key
    if before.parts.keys() - now.parts.keys():
        yield Change("a partition was detached or dropped", True, parts=())
    for part in table.parts:
        file, attached = now.parts[str(part.oid)]
        old = before.parts.get(str(part.oid))
        if old is None and connection.execute(_NEVER_ATTACHED, [part.oid]).fetchall():
            old = [part.oid, attached]  # the log has all its rows, and a table's first file node is its OID
        if old is None:
            if file != part.oid or (now.key and _has_row(connection, part)):
                yield Change(f"{part.name} was attached", file != part.oid, parts=[part.oid])
        elif table.is_partitioned and old[1] != attached:
            yield Change(f"{part.name} was detached for a while", True, parts=[part.oid])
        elif old[0] != file and altered:
            if not (has_only_inserts and _was_only_compacted(connection, part, checked, added)):
                yield Change(
                    f"{part.name} was rewritten", table.is_partitioned or not altered.isdisjoint(now.key)
                )
        # The log reports only the truncation of a whole table.
        elif old[0] != file and table.is_partitioned and not has_only_inserts:
            yield Change(f"{part.name} may have been truncated", True, parts=[part.oid])


def check_key_kept(table: Table, before: Layout) -> None:
    """Raise `ConnectorError` if later records would lack the keys of earlier ones."""
    if before.key and not table.relation.keys:
        raise ConnectorError(
            f"table {table.name} has lost its primary key. Restore it and reset the connector, or {NEW_TOPIC}"
        )


def check_keyless(connection: Any, table: Table, changes: Sequence[Change], slot: str) -> None:
    """Raise `ConnectorError` for a change to a table without a key, which no new snapshot can bring to the topic."""
    for change in () if table.has_only_inserts else changes:
        if change.is_certain and (change.loses_keys or _has_row(connection, table.root)):
            raise outdated_rows(table, change.reason, slot)


def outdated_rows(table: Table, reason: str, slot: str) -> ConnectorError:
    """Return the error for a table without a key whose rows have changed."""
    return ConnectorError(
        f"the rows of {table.name} are outdated, because {reason}. Without a primary key they cannot be replaced, so "
        f"{NEW_TOPIC}. {inserts_only_advice(table, slot)}"
    )


def _key(relation: Relation) -> list[str]:
    return [relation.columns[index] for index in relation.keys]


def _is_related(first: Sequence[str], second: Sequence[str]) -> bool:
    """Return whether one list of columns results from dropping some of the other."""
    shorter, longer = sorted((first, second), key=len)
    return [name for name in longer if name in shorter] == list(shorter)


def _was_only_compacted(connection: Any, part: LeafTable, checked: int, added: list[str]) -> bool:
    """Return whether a new file still has a row from before the last check, with no value in the `added` columns.

    Only VACUUM FULL and CLUSTER keep the transaction IDs in the rows. A table that may be read again needs no such proof.
    """
    is_old = f"age(xmin) > age('{checked % 2**32}'::xid)"
    return _has_row(connection, part, is_old, *(f"{quoted(name)} IS NULL" for name in added))


def _has_row(connection: Any, part: LeafTable, *conditions: str) -> bool:
    query = f"SELECT FROM ONLY {part.name} WHERE {' AND '.join(conditions) or 'true'} LIMIT 1"
    return connection.execute(query).fetchone() is not None
