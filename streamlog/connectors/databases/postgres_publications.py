"""Manage the publications that the connector creates for itself.

PostgreSQL rejects every client's UPDATE and DELETE on a table that publishes those operations without having
a replica identity. The connector therefore has two publications: one for all changes, and one for inserts and
truncations only.

Both are created before the replication slot, even if one is empty, because the server cannot decode log that
is older than a publication. A table that loses its replica identity can then be moved from one to the other.
"""

from __future__ import annotations

from typing import Any, Final

from streamlog.connectors.databases.postgres_tables import GENERATED_SINCE, Table, quoted
from streamlog.errors import ConnectorError

ALL_CHANGES: Final = "insert, update, delete, truncate"
NEW_ROWS: Final = "insert, truncate"
LOCK_TIMEOUT: Final = "SET LOCAL lock_timeout = '10s'"


class Publications:
    """The two publications that belong to one replication slot."""

    def __init__(self, connection: Any, slot: str) -> None:
        self._connection = connection
        self._all_changes = slot
        self._new_rows = f"{slot}_new_rows"

    def existing(self) -> list[str]:
        """Return the names of those that exist. Earlier releases did not create an empty publication."""
        statement = "SELECT pubname FROM pg_publication WHERE pubname IN (%s, %s) ORDER BY 1"
        return [name for (name,) in self._connection.execute(statement, [self._all_changes, self._new_rows])]

    def create(self, tables: list[Table]) -> None:
        """Create both publications in one transaction, replacing any that exist.

        Raises:
            ConnectorError: The user lacks a privilege.
        """
        from psycopg.errors import InsufficientPrivilege

        options = "publish_via_partition_root = true"
        if self._connection.info.server_version >= GENERATED_SINCE:
            options += ", publish_generated_columns = stored"
        try:
            with self._connection.transaction():
                self._connection.execute(LOCK_TIMEOUT)
                self.drop()
                for name, operations, members in (
                    (
                        self._all_changes,
                        ALL_CHANGES,
                        [table for table in tables if not table.identity_problem],
                    ),
                    (self._new_rows, NEW_ROWS, [table for table in tables if table.identity_problem]),
                ):
                    self._connection.execute(
                        f"CREATE PUBLICATION {quoted(name)} {f'FOR {_listed(members)}' if members else ''} "
                        f"WITH (publish = '{operations}', {options})"
                    )
        except InsufficientPrivilege as error:
            raise ConnectorError(
                f"cannot create a publication: {error}. The user must own the tables and have CREATE on the "
                "database, or publication= must name an existing publication"
            ) from None

    def add(self, tables: list[Table]) -> None:
        """Publish more tables.

        The brief lock waits for their writers, whose open transactions could otherwise make the server decode
        later changes with the old list of tables.
        """
        for table in tables:
            if table.membership is None:
                name = self._new_rows if table.identity_problem else self._all_changes
                if name not in self.existing():
                    raise ConnectorError(
                        f"{table.name} needs the missing publication {name!r}; use another connector"
                    )
                with self._connection.transaction():
                    self._connection.execute("SET LOCAL lock_timeout = '1s'")
                    self._connection.execute(f"LOCK TABLE {table.root.name} IN SHARE ROW EXCLUSIVE MODE")
                    self._connection.execute(f"ALTER PUBLICATION {quoted(name)} ADD {_listed([table])}")

    def drop(self) -> None:
        """Drop both publications if they exist."""
        names = f"{quoted(self._all_changes)}, {quoted(self._new_rows)}"
        self._connection.execute(f"DROP PUBLICATION IF EXISTS {names}")

    def unblock_updates(self, tables: list[Table]) -> bool:
        """Stop publishing updates and deletes of tables that have no replica identity.

        No change is lost by this, because PostgreSQL has been rejecting those statements.

        Returns:
            Whether a publication was altered. This is not possible if the second publication does not exist
            and other tables need the first.
        """
        blocked = [table for table in tables if is_blocked(table)]
        if not blocked:
            return False
        others = [table for table in tables if publishes_updates(table) and not is_blocked(table)]
        first, second = quoted(self._all_changes), quoted(self._new_rows)
        if self._new_rows in self.existing():
            members = [table for table in tables if table.membership and table not in others]
            statements = [f"{first} DROP {_listed(blocked)}", f"{second} SET {_listed(members)}"]
        elif not others:
            statements = [f"{first} SET (publish = '{NEW_ROWS}')"]
        else:
            return False
        with self._connection.transaction():
            self._connection.execute(LOCK_TIMEOUT)
            for statement in statements:
                self._connection.execute(f"ALTER PUBLICATION {statement}")
        return True


def publishes_updates(table: Table) -> bool:
    """Return whether a table's publication includes updates or deletes."""
    return table.membership is not None and not {"update", "delete"}.isdisjoint(table.membership.operations)


def is_blocked(table: Table) -> bool:
    """Return whether a table's publication makes PostgreSQL reject updates or deletes."""
    return publishes_updates(table) and bool(table.lacks_identity)


def _listed(tables: list[Table]) -> str:
    names = dict.fromkeys(quoted(table.relation.schema, table.relation.name) for table in tables)
    return "TABLE " + ", ".join(f"ONLY {name}" for name in names)
