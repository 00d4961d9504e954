"""Check whether PostgreSQL tables can be captured, and describe the limits that a user should know of.

Nothing here modifies the database. The checks run before the connector creates a publication or a slot.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, NamedTuple

lazy from psycopg.errors import InsufficientPrivilege

from streamlog.connectors.databases.postgres_publications import inserts_only_advice
from streamlog.connectors.databases.postgres_tables import GENERATED_SINCE, OPERATIONS, Table, quoted
from streamlog.errors import ConfigError, ConnectorError

SERVER_MIN: Final = 130_000
NEW_SNAPSHOT: Final = (
    "reset the connector to take a new snapshot (streamlog connect reset NAME, or alter_offsets)"
)

_SERVER: Final = "SELECT current_setting('wal_level'), pg_is_in_recovery()"
_STANDBYS: Final = "SHOW synchronous_standby_names"
_ANY_STANDBY: Final = re.compile(r'(^|[(,])\s*"?\*"?\s*($|[),])')
_QUORUM: Final = re.compile(r"\s*any\s", re.IGNORECASE)
_ANCESTORS: Final = "SELECT relid::oid FROM pg_partition_ancestors(%(oid)s) WHERE relid::oid <> %(oid)s"
_CHILDREN: Final = """
WITH RECURSIVE children (oid) AS (
  SELECT inhrelid FROM pg_inherits WHERE inhparent = %(oid)s
  UNION SELECT inhrelid FROM pg_inherits JOIN children ON inhparent = oid
)
SELECT c.oid::regclass::text FROM children JOIN pg_class c USING (oid) JOIN pg_namespace n ON n.oid = relnamespace
WHERE c.oid <> ALL (%(listed)s::oid[]) AND (%(publication)s::name IS NULL OR EXISTS (
  SELECT FROM pg_publication_tables WHERE (pubname, schemaname, tablename) = (%(publication)s::name, nspname, relname)
)) ORDER BY 1
"""
"""The children that are not listed, except those that the user's own publication leaves out."""
_ROW_SECURITY: Final = "check_enable_rls"
"""The server's function that rejects a query because of `row_security = off`. Its message may be translated."""


class Limitation(NamedTuple):
    """The arguments of a named warning."""

    name: str
    subject: str
    message: str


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


def check_publishable(
    connection: Any, tables: list[Table], names: dict[int, str], publication: str | None
) -> None:
    """Raise `ConfigError` if the log would not report the changes to all rows of a table under its name.

    `names` has all configured tables by OID, including those that are about to be added.
    """
    for table in tables:
        ancestors = [
            oid for (oid,) in connection.execute(_ANCESTORS, {"oid": table.root.oid}) if oid in names
        ]
        arguments = {"oid": table.root.oid, "listed": [*names], "publication": publication}
        if ancestors:
            problem = f"is a partition of {names[ancestors[0]]!r}; list only one of them"
        elif not table.root.is_logged:
            problem = f"is unlogged, so it has no change log; run ALTER TABLE {table.root.name} SET LOGGED"
        elif unlogged := [part.name for part in table.parts if not part.is_logged]:
            problem = (
                f"has the unlogged or foreign partitions {', '.join(unlogged)}, which have no change log; list the "
                "other partitions instead, or import the table"
            )
        elif not table.is_partitioned and (children := connection.execute(_CHILDREN, arguments).fetchall()):
            problem = (
                f"includes the rows of {', '.join(name for (name,) in children)}, which inherit from it; list them "
                "too, or name a publication that has only the parent"
            )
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


def check_identity(table: Table, slot: str) -> None:
    """Raise `ConnectorError` if the log could not report a table's updates and deletes, unless they are not wanted."""
    if table.identity_problem and not table.has_only_inserts:
        raise ConnectorError(
            f"the updates and deletes of table {table.name} cannot be captured, because {table.identity_problem}. "
            f"{inserts_only_advice(table, slot)}"
        )


def check_readable(connection: Any, tables: list[Table]) -> None:
    """Raise `ConnectorError` if the user cannot read every published row, as the snapshot must."""
    for table in tables:
        columns = ", ".join(["ctid", "xmin", *map(quoted, table.relation.columns)])
        condition = (table.membership and table.membership.row_filter) or "true"
        for part in table.parts:
            try:
                connection.execute(f"SELECT {columns} FROM ONLY {part.name} WHERE {condition} LIMIT 0")
            except InsufficientPrivilege as error:
                if error.diag.source_function == _ROW_SECURITY:
                    raise
                raise ConnectorError(
                    f"cannot read {part.name} for the snapshot: {error}. The user needs USAGE on the schema and "
                    f"SELECT on the table, or on the columns ({columns}) and those of the row filter"
                ) from None


@contextmanager
def row_security_errors(connection: Any) -> Iterator[None]:
    """Add the remedy to the server's error for a query from which policies could hide rows."""
    user = connection.info.user
    try:
        yield
    except InsufficientPrivilege as error:
        if error.diag.source_function != _ROW_SECURITY:
            raise
        raise ConnectorError(
            f"{error.diag.message_primary}, but the change log includes every row. Run ALTER ROLE {quoted(user)} "
            "BYPASSRLS, and use a publication with a row filter to leave rows out"
        ) from None


def limitations(connection: Any, tables: list[Table], owns_publication: bool) -> Iterator[Limitation]:
    """Yield the effects of the server's settings and of the user's own publication."""
    [(standbys,)] = connection.execute(_STANDBYS).fetchall()
    if _ANY_STANDBY.search(standbys):
        yield Limitation("cdc-synchronous-standby", "the server", _standby_message(standbys))
    for table in tables:
        if (membership := table.membership) is None:
            continue
        missing = [operation.upper() for operation in OPERATIONS if operation not in membership.operations]
        if missing and not owns_publication:
            message = (
                f"the publication {membership.publication!r} does not publish {', '.join(missing)}, so a copy misses "
                "those changes"
            )
            yield Limitation("cdc-publication", f"table {table.name}", message)


def generated_columns(connection: Any, tables: list[Table]) -> Iterator[Limitation]:
    """Yield the tables that have generated columns which the log omits."""
    is_supported = connection.info.server_version >= GENERATED_SINCE
    rule = "only stored ones, if the publication says so" if is_supported else "none before version 18"
    for table in tables:
        if columns := ", ".join(table.unpublished_generated):
            message = f"records omit the generated columns {columns} (PostgreSQL publishes {rule})"
            yield Limitation("cdc-generated-columns", f"table {table.name}", message)


def _standby_message(names: str) -> str:
    return (
        f"synchronous_standby_names is {names!r}, so the connector would count as a synchronous standby and the "
        "application's commits could wait for it"
    )
