"""Manage the publications that the connector creates for itself.

PostgreSQL rejects every client's UPDATE and DELETE on a table that publishes those operations without having
a replica identity. The connector therefore has two publications: one for all changes, and one for inserts and
truncations only. A table is moved to the second while it has no identity, which stops the source.

Both are created before the replication slot, although the second is empty, because the server cannot decode log that
is older than a publication.
"""

from typing import Any, Final

lazy from psycopg.errors import InsufficientPrivilege

from streamlog.connectors.databases.postgres_tables import GENERATED_SINCE, Table, quoted
from streamlog.errors import ConnectorError

ALL_CHANGES: Final = "insert, update, delete, truncate"
NEW_ROWS: Final = "insert, truncate"
LOCK_TIMEOUT: Final = "SET LOCAL lock_timeout = '10s'"


def new_rows_publication(slot: str) -> str:
    """Return the name of a slot's second publication. The first has the name of the slot."""
    return f"{slot}_new_rows"


class Publications:
    """The two publications that belong to one replication slot."""

    def __init__(self, connection: Any, slot: str) -> None:
        self._connection = connection
        self._all_changes = slot
        self._new_rows = new_rows_publication(slot)

    def existing(self) -> list[str]:
        """Return the names of those that exist. Earlier releases did not create an empty publication."""
        statement = "SELECT pubname FROM pg_publication WHERE pubname IN (%s, %s) ORDER BY 1"
        return [name for (name,) in self._connection.execute(statement, [self._all_changes, self._new_rows])]

    def create(self, tables: list[Table]) -> None:
        """Create both publications in one transaction, replacing any that exist.

        Raises:
            ConnectorError: The user lacks a privilege.
        """
        options = "publish_via_partition_root = true"
        if self._connection.info.server_version >= GENERATED_SINCE:
            options += ", publish_generated_columns = stored"
        try:
            with self._connection.transaction():
                self._connection.execute(LOCK_TIMEOUT)
                self.drop()
                for name, members, operations in (
                    (self._all_changes, f"FOR {_listed(tables)}", ALL_CHANGES),
                    (self._new_rows, "", NEW_ROWS),
                ):
                    self._connection.execute(
                        f"CREATE PUBLICATION {quoted(name)} {members} WITH (publish = '{operations}', {options})"
                    )
        except InsufficientPrivilege as error:
            raise ConnectorError(
                f"cannot create a publication: {error}. The user must own the tables and have CREATE on the "
                "database, or publication= must name an existing publication"
            ) from None

    def add(self, tables: list[Table]) -> None:
        """Publish all changes of more tables, or of tables that the second publication has.

        The brief lock waits for their writers, whose open transactions could otherwise make the server decode
        later changes with the old list of tables.
        """
        first, second = quoted(self._all_changes), quoted(self._new_rows)
        for table in tables:
            if self._all_changes not in self.existing():
                raise ConnectorError(
                    f"{table.name} needs the missing publication {first}; use another connector"
                )
            with self._connection.transaction():
                self._connection.execute("SET LOCAL lock_timeout = '1s'")
                self._connection.execute(f"LOCK TABLE {table.root.name} IN SHARE ROW EXCLUSIVE MODE")
                self._connection.execute(f"ALTER PUBLICATION {first} ADD {_listed([table])}")
                if table.membership is not None:
                    self._connection.execute(f"ALTER PUBLICATION {second} DROP {_listed([table])}")

    def drop(self) -> None:
        """Drop both publications if they exist."""
        names = f"{quoted(self._all_changes)}, {quoted(self._new_rows)}"
        self._connection.execute(f"DROP PUBLICATION IF EXISTS {names}")

    def follow_identities(self, tables: list[Table]) -> bool:
        """Publish the updates and deletes of exactly the tables with an identity. Return whether a table has moved."""
        if self._unblock_updates(tables):
            return True
        identified = [
            table
            for table in tables
            if table.membership is not None
            and table.membership.publication == self._new_rows
            and not table.identity_problem
            and (table.relation.keys or not table.has_only_inserts)
        ]
        if not identified or self._all_changes not in self.existing():
            return False
        self.add(identified)
        return True

    def _unblock_updates(self, tables: list[Table]) -> bool:
        """Stop publishing updates and deletes of tables that have no replica identity.

        No change is lost by this, because PostgreSQL has been rejecting those statements.

        Returns:
            Whether a publication was altered. This is not possible if the second publication does not exist
            and other tables need the first.
        """
        blocked = [table for table in tables if _is_blocked(table)]
        if not blocked:
            return False
        others = [table for table in tables if publishes_updates(table) and not _is_blocked(table)]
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


def _is_blocked(table: Table) -> bool:
    """Return whether a table's publication makes PostgreSQL reject updates or deletes."""
    return publishes_updates(table) and bool(table.lacks_identity)


def inserts_only_advice(table: Table, slot: str) -> str:
    """Return the advice for confirming that only a table's inserts are wanted. `slot` names the connector's own."""
    members, options = _listed([table]), "publish = 'insert'"
    if table.membership is None:
        options += ", publish_via_partition_root = true"
        return f"To copy only inserts, pass publication= after CREATE PUBLICATION NAME FOR {members} WITH ({options})"
    name, moves = quoted(table.membership.publication), ""
    if table.membership.publication == slot:  # other tables may need all of its operations
        first, name = name, quoted(new_rows_publication(slot))
        moves = f"; ALTER PUBLICATION {name} ADD {members}; ALTER PUBLICATION {first} DROP {members}"
    return f"To copy only inserts, run ALTER PUBLICATION {name} SET ({options}){moves}"


def _listed(tables: list[Table]) -> str:
    names = dict.fromkeys(quoted(table.relation.schema, table.relation.name) for table in tables)
    return "TABLE " + ", ".join(f"ONLY {name}" for name in names)
