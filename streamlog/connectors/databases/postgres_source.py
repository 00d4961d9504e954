"""Change data capture (CDC) for PostgreSQL tables, using logical replication.

    create a slot --> snapshot the tables at its start --> stream transactions from the log
                                                             ^                          |
                                                             +-- confirm when stored ---+

The replication slot makes the database retain its log until the connector has read it. The slot follows the
connector's position, and after a crash the log is read again from there.

Invariant: only stored changes are confirmed to the server. If the slot is ahead of the stored position, it
was read by another client or recreated. Changes have then been lost, and the connector stops with an error.

Source: PostgreSQL's logical replication uses the same sequence of steps. Header names follow Debezium.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.postgres_changes import Changes, Rows
from streamlog.connectors.databases.postgres_log import ChangeLog, lsn_of, told_lsn
from streamlog.connectors.databases.postgres_rows import BYTES_MAX, IN_ORDER, ROWS_MAX, complete, first_read
from streamlog.connectors.databases.postgres_tables import (
    Catalog,
    Table,
    publications_for,
    publish,
    unpublished,
)
from streamlog.connectors.databases.postgres_values import OPTIONS, adapt
from streamlog.connectors.running.source_part import Batch
from streamlog.errors import ConfigError, ConnectorError
from streamlog.runtime import ThreadedRuntime

TRANSACTION_ROWS_MAX: Final = ROWS_MAX // 2
"""A transaction with at most this many changes is never split across batches."""
LOG_BYTES_IDLE: Final = 16 * 1024 * 1024
"""After this much unrelated log, the position advances without a record.

It is the size of the segments in which the server frees its log.
"""
SILENCE_SECONDS: Final = 0.05
TIMEOUTS: Final = {
    "connect_timeout": 10,
    "keepalives_idle": 30,
    "keepalives_interval": 10,
    "keepalives_count": 3,
}
"""Connection timeouts in seconds and keepalive settings, which detect a server that fails silently."""
DETAILS_MS: Final = 1_000
"""The time for which the result of `details` is cached."""
SERVER_MIN: Final = 130_000

_SLOT: Final = """
SELECT confirmed_flush_lsn::text, wal_status = 'lost', (pg_current_wal_lsn() - restart_lsn)::bigint
FROM pg_replication_slots WHERE slot_name = %s AND database = current_database()
"""
_FIRST_READ: Final = ("snapshot", "files", "after")


def postgres(
    url: str, tables: str | Iterable[str], *, topic_per_table: bool = False, publication: str | None = None
) -> PostgresSource:
    """Create a source that reads a snapshot of PostgreSQL tables and then every change to them.

    Args:
        url: `postgresql://user:password@host/database`. The user needs the REPLICATION attribute, and the
            server needs `wal_level = logical`.
        tables: The table names, with a schema where needed, such as `"orders"` or `"sales.orders"`.
        topic_per_table: Whether each table gets its own topic. With `to="shop"`, the table `orders` is then
            written to `shop.orders`. By default all tables are written to `shop`.
        publication: An existing publication that includes all the tables. By default one is created, which
            requires the user to own the tables.

    Raises:
        ConfigError: `url` or `tables` is invalid, or a required package is not installed.
    """
    names = [tables] if isinstance(tables, str) else list(tables)
    if not names or not all(isinstance(name, str) and name for name in names) or len(set(names)) < len(names):
        raise ConfigError(
            f"tables={tables!r:.80}; allowed: names of tables, each once",
            option="tables",
            value=repr(tables)[:80],
        )
    database = Database(url)
    if database.engine.driver != "psycopg":
        raise ConfigError("the change log is PostgreSQL's, read by psycopg: postgresql://...", option="url")
    return PostgresSource(database, names, topic_per_table, publication)


class PostgresSource:
    """A source that reads a snapshot of the tables and then streams the change log."""

    def __init__(
        self, database: Database, names: list[str], topic_per_table: bool, publication: str | None
    ) -> None:
        self.names_topics = topic_per_table
        self._database = database
        self._names = names
        self._publication = publication
        self._slot = "streamlog"
        self._topic = "streamlog"
        self._clock = ThreadedRuntime().clock
        self._details: dict[str, Any] = {}
        self._looked_ms = 0

    def introduce(self, name: str, cluster: str, topic: str) -> None:
        """Set the topic and derive a slot name that is unique to this connector and cluster."""
        self._topic = topic
        words = re.sub(r"[^a-z0-9]+", "_", name.lower())[:30]
        self._slot = f"streamlog_{words}_{hashlib.sha256(f'{cluster} {name}'.encode()).hexdigest()[:12]}"

    def details(self) -> dict[str, Any]:
        """Return the slot name and the bytes of log retained for it, even while the source is not reading."""
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._looked_ms >= DETAILS_MS or self._details.get("slot") != self._slot:
            with self._database.errors(), self._connected(connect_timeout=2) as connection:
                found = connection.execute(_SLOT, [self._slot]).fetchone()
            self._details = {"slot": self._slot, "kept_bytes": found[2] if found else None}
            self._looked_ms = now_ms
        return self._details

    def __call__(self, position: dict[str, Any] | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        with self._database.errors(), self._connected() as connection:
            self._check_server(connection)
            catalog = Catalog(connection, self._names, self._topic if self.names_topics else None)
            tables = catalog.tables()
            if position is None or _is_rewritten(tables, position):
                position, tables = self._begin(connection, catalog, tables)
            else:
                self._check(connection, tables, position)
                connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
            if "snapshot" in position:
                yield from first_read(connection, tables, position)
            connection.execute("COMMIT")
            position = {name: value for name, value in position.items() if name not in _FIRST_READ}
            with closing(ChangeLog(self._arguments())) as log:
                log.start(self._slot, position["lsn"], [*self._publications(tables)])
                yield from self._changes(connection, catalog, log, position)

    # -- setup -----------------------------------------------------------------------------------------------

    def _arguments(self) -> dict[str, Any]:
        """Return the connection arguments for psycopg."""
        engine = self._database.engine
        _, arguments = engine.dialect.create_connect_args(engine.url)
        arguments.pop("context", None)  # SQLAlchemy's own loaders
        return {**TIMEOUTS, **arguments, "client_encoding": "utf8"}

    @contextmanager
    def _connected(self, **options: Any) -> Iterator[Any]:
        arguments = {**self._arguments(), **options}
        arguments["options"] = f"{arguments.get('options', '')} {OPTIONS}".strip()
        with closing(self._database.engine.dialect.dbapi.connect(**arguments, autocommit=True)) as connection:
            adapt(connection)
            connection.execute(IN_ORDER)
            yield connection

    def _check_server(self, connection: Any) -> None:
        version = connection.info.server_version
        if version < SERVER_MIN:
            raise ConnectorError(f"PostgreSQL {version // 10_000} is too old; allowed: 13 and newer")
        [(level,)] = connection.execute("SHOW wal_level").fetchall()
        if level != "logical":
            raise ConnectorError(
                f"wal_level is {level}; the change log needs wal_level = logical in postgresql.conf, and a restart"
            )

    def _begin(
        self, connection: Any, catalog: Catalog, tables: list[Table]
    ) -> tuple[dict[str, Any], list[Table]]:
        """Recreate the slot, open a transaction on its snapshot, and return the position and tables."""
        if self._publication is None:
            publish(connection, self._publications(tables))
        elif missing := unpublished(connection, self._publications(tables)):
            raise ConnectorError(missing)
        connection.execute(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = %s",
            [self._slot],
        )
        with closing(ChangeLog(self._arguments())) as log:
            lsn, snapshot = self._made_slot(log)
            connection.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
            connection.execute(f"SET TRANSACTION SNAPSHOT '{snapshot}'")
        [(seen, system)] = connection.execute(
            "SELECT pg_current_snapshot()::text, system_identifier::text FROM pg_control_system()"
        ).fetchall()
        tables = catalog.tables()  # a table may have gained a partition
        position = {
            "database": system,
            "tables": _names_of(tables),
            "lsn": lsn,
            "snapshot": seen,
            "files": {str(part): file for table in tables for part, file in table.parts.items()},
        }
        return position, tables

    def _made_slot(self, log: ChangeLog) -> tuple[str, str]:
        try:
            return log.create_slot(self._slot)
        except self._database.engine.dialect.dbapi.errors.LockNotAvailable:
            raise ConnectionError(
                "the change log begins when the transactions have ended that are open at the moment; one takes long "
                "(see pg_stat_activity)"
            ) from None

    def _check(self, connection: Any, tables: list[Table], position: dict[str, Any]) -> None:
        """Verify that the source can resume from `position`.

        Raises:
            ConnectorError: Changes have been lost.
            ConfigError: The configured tables differ from those in the position.
        """
        if position["tables"] != _names_of(tables):
            raise ConfigError(
                f"tables={_names_of(tables)}, but the position is that of {position['tables']}; copy others by another "
                "connector",
                option="tables",
            )
        [(system,)] = connection.execute("SELECT system_identifier::text FROM pg_control_system()").fetchall()
        found = connection.execute(_SLOT, [self._slot]).fetchone()
        if system != position["database"]:
            what = "this is another database than the one that was read until now"
        elif found is None:
            what = f"the replication slot {self._slot!r} is gone"
        elif found[1]:
            what = f"the replication slot {self._slot!r} has lost its log (max_slot_wal_keep_size)"
        elif lsn_of(found[0]) > lsn_of(position["lsn"]):
            what = (
                f"the replication slot {self._slot!r} was made anew, or read by somebody else: it begins at {found[0]}, "
                f"and stored is what was before {position['lsn']}"
            )
        elif missing := unpublished(connection, self._publications(tables)):
            what = f"{missing}: the table was made anew, or has another key"
        else:
            return
        raise ConnectorError(
            f"{what}. Changes are lost; alter_offsets(NAME) and restart(NAME) read the tables anew"
        )

    def _publications(self, tables: list[Table]) -> dict[str, list[Table]]:
        if self._publication is not None:
            return {self._publication: tables}
        return publications_for(self._slot, tables)

    # -- the log ---------------------------------------------------------------------------------------------

    def _changes(
        self, connection: Any, catalog: Catalog, log: ChangeLog, position: dict[str, Any]
    ) -> Iterator[Batch]:
        from psycopg.adapt import Transformer

        changes = Changes(Rows(Transformer(connection)), catalog.relation)
        changes.committed_to = lsn_of(position["lsn"])
        changes.already = tuple(position.get("within", (0, 0)))
        while True:
            self._receive(connection, log, changes)
            if changes.incomplete:
                complete(connection, changes.records, changes.incomplete)
            records = changes.take_away()
            is_far = changes.committed_to - lsn_of(position["lsn"]) >= LOG_BYTES_IDLE
            if records or is_far or "within" in position:
                position = {**position, "lsn": told_lsn(changes.committed_to)}
                position.pop("within", None)
                if changes.transaction is not None:
                    position["within"] = [changes.transaction.commit_lsn, changes.transaction.changes]
            yield records, position
            log.confirm(lsn_of(position["lsn"]))

    def _receive(self, connection: Any, log: ChangeLog, changes: Changes) -> None:
        """Receive messages until the batch is full or all transactions committed so far have arrived."""
        end: int | None = None
        is_pushed = False
        while len(changes.records) < ROWS_MAX and changes.size_bytes < BYTES_MAX:
            message = log.next()
            if message is not None:
                changes.take(message)
                if changes.transaction is None and len(changes.records) >= TRANSACTION_ROWS_MAX:
                    return
            elif changes.transaction is not None:
                log.wait(SILENCE_SECONDS)
            elif changes.records:
                return
            elif end is None:
                end = _asked(connection, "SELECT pg_current_wal_flush_lsn()::text")
                log.ask()
            elif log.read_to >= end:
                changes.committed_to = max(changes.committed_to, log.read_to)
                return
            elif not log.wait(SILENCE_SECONDS):
                if not is_pushed:  # the last WAL record may be partly flushed; a new one flushes it
                    is_pushed = True
                    end = _asked(connection, "SELECT pg_logical_emit_message(true, 'streamlog', '')::text")
                log.ask()


def _asked(connection: Any, statement: str) -> int:
    [(lsn,)] = connection.execute(statement).fetchall()
    return lsn_of(lsn)


def _names_of(tables: list[Table]) -> list[str]:
    return [table.relation.as_written for table in tables]


def _is_rewritten(tables: list[Table], position: dict[str, Any]) -> bool:
    """Return whether a table's data file has changed while the initial snapshot is incomplete."""
    files = {str(part): file for table in tables for part, file in table.parts.items()}
    return any(files.get(part, file) != file for part, file in position.get("files", {}).items())
