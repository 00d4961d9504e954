"""Check whether PostgreSQL tables can be captured, and describe the changes that the log will not report.

Nothing here modifies the database. The checks run before the connector creates a publication or a slot.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator
from typing import Any, Final, NamedTuple

from streamlog.connectors.databases.postgres_publications import is_blocked
from streamlog.connectors.databases.postgres_tables import GENERATED_SINCE, OPERATIONS, Table, quoted
from streamlog.errors import ConfigError, ConnectorError

SERVER_MIN: Final = 130_000
NEW_SNAPSHOT: Final = "call alter_offsets(NAME) and restart(NAME) to take a new snapshot, into an empty copy"

_SERVER: Final = "SELECT current_setting('wal_level'), pg_is_in_recovery()"
_STANDBYS: Final = "SHOW synchronous_standby_names"
_ANY_STANDBY: Final = re.compile(r'(^|[(,])\s*"?\*"?\s*($|[),])')
_QUORUM: Final = re.compile(r"\s*any\s", re.IGNORECASE)
_ANCESTORS: Final = "SELECT relid::oid FROM pg_partition_ancestors(%(oid)s) WHERE relid::oid <> %(oid)s"
_CHILDREN: Final = """
WITH RECURSIVE children (oid) AS (
  SELECT inhrelid FROM pg_inherits WHERE inhparent = %s
  UNION SELECT inhrelid FROM pg_inherits JOIN children ON inhparent = oid
)
SELECT oid::regclass::text FROM children WHERE oid <> ALL (%s::oid[]) ORDER BY 1
"""
_MAY_HIDE_ROWS: Final = """
SELECT t.oid::regclass::text FROM unnest(%s::oid[]) t (oid)
WHERE row_security_active(t.oid) AND NOT coalesce((
  SELECT bool_or(polpermissive AND pg_get_expr(polqual, polrelid) = 'true') AND bool_and(polpermissive)
  FROM pg_policy WHERE polrelid = t.oid AND polcmd IN ('r', '*') AND EXISTS (
    SELECT FROM unnest(polroles) role WHERE CASE WHEN role = 0 THEN true ELSE pg_has_role(role, 'USAGE') END
  )
), false)
"""
"""The tables whose policies apply to the current user, unless they plainly allow reading every row."""
_FILLED: Final = """
SELECT FROM pg_attribute WHERE attrelid = ANY (%s::oid[]) AND attname = %s AND pg_relation_size(attrelid) > 0
  AND (atthasmissing OR %s AND (atthasdef OR attnotnull))
"""
"""Finds a column whose addition gave existing rows a value: a constant, or one that needed a table rewrite."""


class Limitation(NamedTuple):
    """The arguments of a named warning. The default remedy is the catalogue's."""

    name: str
    subject: str
    message: str
    remedy: str | None = None


def check_server(connection: Any) -> None:
    """Raise `ConnectorError` if the server cannot provide a change log."""
    version = connection.info.server_version
    if version < SERVER_MIN:
        raise ConnectorError(f"PostgreSQL {version // 10_000} is too old; version 13 or later is required")
    [(level, is_standby)] = connection.execute(_SERVER).fetchall()
    if is_standby:
        raise ConnectorError("the server is a standby; change data capture must connect to the primary")
    if level != "logical":
        raise ConnectorError(
            f"wal_level is {level}; set wal_level = logical in postgresql.conf and restart the server"
        )


def check_standby_names(connection: Any) -> None:
    """Raise `ConnectorError` if the server could make every commit wait for the connector."""
    [(names,)] = connection.execute(_STANDBYS).fetchall()
    if _ANY_STANDBY.search(names) and not _QUORUM.match(names):
        raise ConnectorError(f"{_standby_message(names)}; list the standbys by name instead of *")


def check_topics(tables: list[Table]) -> None:
    """Raise `ConfigError` if the records of different tables could not be distinguished."""
    by_topic: dict[str, Table] = {}
    for table in tables:
        relation = table.relation
        if relation.key_prefix and not relation.keys:
            raise ConfigError(
                f"table {table.name!r} has no primary key in the change log, so it cannot share a topic; use "
                "topic_per_table=True or a separate connector",
                option="tables",
                value=table.name,
            )
        other = by_topic.setdefault(relation.topic, table)
        if relation.topic and other.root.oid != table.root.oid:
            raise ConfigError(
                f"tables {other.name!r} and {table.name!r} would both be written to the topic "
                f"{relation.topic!r}; capture one of them with a separate connector",
                option="tables",
                value=table.name,
            )


def check_publishable(connection: Any, tables: list[Table]) -> None:
    """Raise `ConfigError` if no publication could report a table's changes under its name."""
    names = {table.root.oid: table.name for table in tables}
    for table in tables:
        ancestors = [
            oid for (oid,) in connection.execute(_ANCESTORS, {"oid": table.root.oid}) if oid in names
        ]
        if ancestors:
            problem = f"is a partition of {names[ancestors[0]]!r}; list only one of them"
        elif not table.root.is_logged:
            problem = f"is unlogged, so it has no change log; run ALTER TABLE {table.root.name} SET LOGGED"
        else:
            continue
        raise ConfigError(f"table {table.name!r} {problem}", option="tables", value=table.name)


def check_published(connection: Any, publication: str, tables: list[Table]) -> None:
    """Raise `ConnectorError` if the user's publication does not include all tables."""
    if connection.execute("SELECT FROM pg_publication WHERE pubname = %s", [publication]).fetchone() is None:
        raise ConnectorError(f"publication {publication!r} does not exist in this database")
    missing = [table for table in tables if table.membership is None]
    if missing:
        message = f"publication {publication!r} does not have {', '.join(table.name for table in missing)}"
        if any(table.is_partitioned for table in missing):
            message += "; a partitioned table also requires publish_via_partition_root = true"
        raise ConnectorError(message)


def check_readable(connection: Any, tables: list[Table]) -> None:
    """Raise `ConnectorError` if the user cannot read every published row, as the snapshot must."""
    from psycopg.errors import InsufficientPrivilege

    for table in tables:
        if restricted := _restricted(connection, table):
            raise ConnectorError(
                f"row-level security may hide rows of {restricted} from the snapshot, although the change log "
                f"includes every row. Run ALTER ROLE {quoted(connection.info.user)} BYPASSRLS, and use a row "
                "filter in a publication to leave rows out"
            )
        columns = ", ".join(["ctid", "xmin", *map(quoted, table.relation.columns)])
        condition = (table.membership and table.membership.row_filter) or "true"
        for part in table.parts:
            try:
                connection.execute(f"SELECT {columns} FROM ONLY {part.name} WHERE {condition} LIMIT 0")
            except InsufficientPrivilege as error:
                raise ConnectorError(
                    f"cannot read {part.name} for the snapshot: {error}. The user needs USAGE on the schema and "
                    f"SELECT on the table, or on the columns ({columns}) and those of the row filter"
                ) from None


def limitations(connection: Any, tables: list[Table], owns_publication: bool) -> Iterator[Limitation]:
    """Yield each way in which a copy of the tables can differ from them."""
    [(standbys,)] = connection.execute(_STANDBYS).fetchall()
    if _ANY_STANDBY.search(standbys):
        yield Limitation("cdc-synchronous-standby", "the server", _standby_message(standbys))
    oids = [table.root.oid for table in tables]
    for table in tables:
        subject = f"table {table.name}"
        yield from _operation_limitations(table, subject, owns_publication)
        if table.unpublished_generated:
            is_supported = connection.info.server_version >= GENERATED_SINCE
            rule = (
                "only stored ones, if the publication says so" if is_supported else "none before version 18"
            )
            columns = ", ".join(table.unpublished_generated)
            message = f"records omit the generated columns {columns} (PostgreSQL publishes {rule})"
            yield Limitation("cdc-generated-columns", subject, message)
        if table.is_partitioned:
            yield from _partition_limitations(table, subject)
        elif children := [name for (name,) in connection.execute(_CHILDREN, [table.root.oid, oids])]:
            message = (
                f"rows of {', '.join(children)} are not copied with {table.name}, from which they inherit"
            )
            yield Limitation("cdc-inherited-tables", subject, message)
        if restricted := _restricted(connection, table):
            message = (
                f"row-level security may hide rows of {restricted} from the connector, so rows or their large "
                "values can be missing"
            )
            remedy = f"Run ALTER ROLE {quoted(connection.info.user)} BYPASSRLS"
            yield Limitation("cdc-row-security", subject, message, remedy)


def layout(table: Table) -> dict[str, Any]:
    """Return the part of a position from which `column_changes` detects an altered table."""
    return {
        "columns": table.columns_by_number,
        "file": min((part.file or 0 for part in table.parts), default=0),
    }


def column_changes(
    connection: Any, table: Table, before: dict[str, Any], completed: Container[str]
) -> Iterator[Limitation]:
    """Yield the columns that have received values outside the log since `before`, an earlier `layout`.

    The `completed` columns are omitted, because readers give earlier rows their defaults.
    """
    oids, is_rewritten = [part.oid for part in table.parts], layout(table)["file"] != before["file"]
    for number, name in table.columns_by_number.items():
        old = before["columns"].get(number)
        if old == name or name in completed or name in table.relation.excluded:
            continue
        if not (old or connection.execute(_FILLED, [oids, name, is_rewritten]).fetchall()):
            continue
        change = f"renamed from {old!r}" if old else "added with a default"
        message = f"it was {change}, so rows that were copied earlier lack its values"
        update = f"run UPDATE {table.root.name} SET {quoted(name)} = {quoted(name)} in the source"
        needs_snapshot = table.identity_problem or table.relation.columns.index(name) in table.relation.keys
        remedy = "To correct a copy, " + (NEW_SNAPSHOT if needs_snapshot else f"{update}, or {NEW_SNAPSHOT}")
        yield Limitation("cdc-column-changed", f"column {name!r} of table {table.name}", message, remedy)


def _operation_limitations(table: Table, subject: str, owns_publication: bool) -> Iterator[Limitation]:
    membership, problem = table.membership, table.identity_problem
    if membership is None:
        return
    if is_blocked(table):
        message = (
            f"PostgreSQL rejects updates and deletes of {table.name} for all clients, because the publication "
            f"{membership.publication!r} includes them and {problem}"
        )
        yield Limitation("cdc-blocks-updates", subject, message)
    elif problem:
        message = f"a copy of {table.name} receives new rows but cannot follow updates and deletes, because {problem}"
        yield Limitation("cdc-no-replica-identity", subject, message)
    missing = [operation.upper() for operation in OPERATIONS if operation not in membership.operations]
    if missing and not owns_publication:
        message = (
            f"a copy will miss changes, because the publication {membership.publication!r} "
            f"does not publish {', '.join(missing)}"
        )
        yield Limitation("cdc-unpublished-operations", subject, message)


def _partition_limitations(table: Table, subject: str) -> Iterator[Limitation]:
    message = (
        "it is partitioned, and PostgreSQL does not report rows that are added or removed by "
        "attaching, detaching, dropping or truncating a partition"
    )
    yield Limitation("cdc-partitioned-table", subject, message, f"After such a change, {NEW_SNAPSHOT}")
    if unlogged := [part.name for part in table.parts if not part.is_logged]:
        message = f"changes are not copied for its unlogged or foreign partitions {', '.join(unlogged)}"
        yield Limitation("cdc-unlogged-partitions", subject, message)
    if table.relation.keys and (table.relation.is_key_deferrable or table.root.identity == "i"):
        yield Limitation(
            "cdc-partition-identity", subject, "new partitions do not inherit its replica identity"
        )


def _restricted(connection: Any, table: Table) -> str | None:
    """Return the name of the table, or of a partition, if row-level security may hide some of its rows."""
    oids = [table.root.oid, *(part.oid for part in table.parts)]
    row = connection.execute(_MAY_HIDE_ROWS, [oids]).fetchone()
    return None if row is None else str(row[0])


def _standby_message(names: str) -> str:
    return (
        f"synchronous_standby_names is {names!r}, so the connector would count as a synchronous standby and the "
        "application's commits could wait for it"
    )
