"""Find the migrations that change a captured table's rows without a record in the change log.

The position has a `Layout` of each table, which every check compares with the catalog. A table that differs is read
again. A table without a key cannot be, because its earlier rows would remain, so the source stops instead.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.connectors.databases.postgres_changes import Relation
from streamlog.connectors.databases.postgres_publications import is_blocked
from streamlog.connectors.databases.postgres_tables import LeafTable, Table, quoted
from streamlog.connectors.databases.topic_rows import NEW_TOPIC
from streamlog.errors import ConnectorError
from streamlog.files.column_types import types_of

_VERSIONS: Final = "SELECT attnum::text, xmin::text FROM pg_attribute WHERE attrelid = %s AND attnum > 0"
_PARTS: Final = """
SELECT part::text, coalesce(i.xmin::text, ''), pg_stat_get_tuples_updated(part) + pg_stat_get_tuples_deleted(part)
FROM unnest(%s::oid[]) part LEFT JOIN pg_inherits i ON inhrelid = part AND inhseqno = 1
"""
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
    writes: dict[str, int] = {}
    """The number of updates and deletes in each part, if the log omits them."""
    operations: list[str] = []


class Change(NamedTuple):
    """A reason to read a table again."""

    reason: str
    loses_keys: bool = False
    """Whether the topic may have keys that the table no longer has."""
    is_certain: bool = True
    """Whether it is worth stopping for, if the table has no key."""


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
        {oid: [files[oid], attached] for oid, attached, _ in parts},
        {oid: writes for oid, _, writes in parts if table.identity_problem},
        table.membership.operations if table.membership else [],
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
        if old is not None and old != name:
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
    if before.parts.keys() - now.parts.keys():
        yield Change("a partition was detached or dropped", True)
    for part in table.parts:
        file, attached = now.parts[str(part.oid)]
        old = before.parts.get(str(part.oid))
        if old is None:  # the log has the rows that were written after it became a partition
            if _has_rows_up_to(connection, part, int(attached)):
                yield Change(f"{part.name} was attached")
        elif table.is_partitioned and old[1] != attached:
            yield Change(f"{part.name} was detached for a while", True)
        # The log reports the truncation of a whole table. Only VACUUM FULL and CLUSTER keep the IDs in the rows.
        elif (
            old[0] != file
            and (altered or table.is_partitioned)
            and not _has_rows_up_to(connection, part, checked - 1)
        ):
            yield Change(
                f"{part.name} was rewritten", table.is_partitioned or not altered.isdisjoint(now.key)
            )


def check_followed(
    connection: Any, table: Table, before: Layout, now: Layout, changes: Sequence[Change]
) -> None:
    """Raise `ConnectorError` for changes that neither the log nor a new snapshot can bring to the topic."""
    if before.key and not now.key:
        raise ConnectorError(
            f"table {table.name} has lost its primary key. Restore it and reset the connector, or {NEW_TOPIC}"
        )
    if now.operations == ["insert"] or table.membership is None:
        return
    publication = quoted(table.membership.publication)
    inserts_only = f"To copy only inserts, run ALTER PUBLICATION {publication} SET (publish = 'insert')"
    if not is_blocked(table) and any(
        count > before.writes.get(oid, count) for oid, count in now.writes.items()
    ):
        remedy = "Correct that and reset the connector" if now.key else f"Add one and {NEW_TOPIC}"
        raise ConnectorError(
            f"table {table.name} has had updates or deletes, which cannot be captured because "
            f"{table.identity_problem}. {remedy}. {inserts_only}"
        )
    for change in () if now.key else changes:
        rows = f"SELECT FROM {table.root.name} LIMIT 1"
        if change.is_certain and (change.loses_keys or connection.execute(rows).fetchone() is not None):
            raise ConnectorError(
                f"the rows of {table.name} are outdated, because {change.reason}. Without a primary key they cannot "
                f"be replaced, so {NEW_TOPIC}. {inserts_only}"
            )


def _key(relation: Relation) -> list[str]:
    return [relation.columns[index] for index in relation.keys]


def _is_related(first: Sequence[str], second: Sequence[str]) -> bool:
    """Return whether one list of columns results from dropping some of the other."""
    shorter, longer = sorted((first, second), key=len)
    return [name for name in longer if name in shorter] == list(shorter)


def _has_rows_up_to(connection: Any, part: LeafTable, transaction_id: int) -> bool:
    """Return whether a table has a row that this transaction or an earlier one has written."""
    query = f"SELECT FROM ONLY {part.name} WHERE age(xmin) >= age('{transaction_id % 2**32}'::xid) LIMIT 1"
    return connection.execute(query).fetchone() is not None
