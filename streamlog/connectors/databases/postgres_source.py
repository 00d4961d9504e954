"""Change data capture (CDC) for PostgreSQL tables, using logical replication.

    check the tables --> create a slot --> snapshot the tables --> stream transactions from the log
                                                                     ^                          |
                                                                     +-- confirm when stored ---+

The replication slot makes the database retain its log until the connector has read it. The slot follows the
connector's position, and after a crash the log is read again from there.

A table that is added later, or that a migration has changed outside the log, gets a snapshot of its own; see
`postgres_layouts.py`. The log is first streamed up to exactly that snapshot, so that no change is lost or repeated.
Until then, the position's field `stale` has the `Staleness` of such tables.

Invariant: only stored changes are confirmed to the server. If the slot is ahead of the stored position, it
was read by another client or recreated. Changes have then been lost, and the connector stops with an error.

A slot that is behind the position is normal after a crash or a restart, but also after the database was restored. The
position's field `last` identifies the latest transaction that was read, which the log of a restored database lacks.

Source: PostgreSQL's logical replication uses the same sequence of steps. Header names follow Debezium.
"""

import hashlib
import re
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import reduce
from typing import Any, Final

import msgspec
lazy from psycopg.errors import LockNotAvailable

from streamlog import pitfalls
from streamlog.connectors.databases import postgres_checks as checks
from streamlog.connectors.databases import postgres_layouts as layouts
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.dialects import database_for
from streamlog.connectors.databases.postgres_changes import (
    DELETED,
    READ,
    TRUNCATED,
    Changes,
    Relation,
    TextRowDecoder,
    headers_of,
    truncation_key,
)
from streamlog.connectors.databases.postgres_columns import CapturedColumns
from streamlog.connectors.databases.postgres_exclusions import FIELD, Exclusions
from streamlog.connectors.databases.postgres_log import (
    NO_STATEMENT_TIMEOUT,
    ChangeLog,
    format_lsn,
    parse_lsn,
    turn_off_transaction_timeout,
)
from streamlog.connectors.databases.postgres_publications import (
    Publications,
    new_rows_publication,
    publishes_updates,
)
from streamlog.connectors.databases.postgres_rows import complete, wait_until_visible
from streamlog.connectors.databases.postgres_snapshot import (
    BYTES_MAX,
    ROWS_MAX,
    OutdatedError,
    Position,
    finished,
    now_ms_of,
    read_keys,
    read_snapshot,
    restart_tables,
    rewritten,
    start_snapshot,
)
from streamlog.connectors.databases.postgres_tables import Catalog, Table
from streamlog.connectors.databases.postgres_values import OPTIONS, adapt
from streamlog.connectors.databases.postgresql import PostgreSql
from streamlog.connectors.databases.source_dialects import source_dialect
from streamlog.connectors.databases.topic_rows import TopicRows
from streamlog.connectors.running.destination import TABLE_TOPIC, Destination
from streamlog.connectors.running.excluded_columns import NO_COLUMNS, ExcludedColumns
from streamlog.connectors.running.row_descriptions import described_rows
from streamlog.connectors.running.source import Batch, Deletions, Source
from streamlog.errors import ConfigError, ConnectorError
from streamlog.files.column_types import types_of
from streamlog.record import Record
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
RECHECK_MS: Final = 2_000
RECHECK_FACTOR: Final = 100
"""The tables are checked again after `RECHECK_MS`, or after this multiple of the last check's duration."""
SLOT_POLL_MS: Final = 20
SLOT_POLLS_MAX: Final = 250

_SLOT: Final = """
SELECT confirmed_flush_lsn::text, wal_status = 'lost', (pg_current_wal_lsn() - restart_lsn)::bigint
FROM pg_replication_slots WHERE slot_name = %s AND database = current_database()
"""
_ACTIVE: Final = "SELECT FROM pg_replication_slots WHERE slot_name = %s AND active"
_DROP_SLOT: Final = (
    "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = %s"
)
_SECRET: Final = re.compile("password|secret|_key|conninfo")
"""Matches the connection parameters that a position must not store."""
_SYSTEM: Final = "SELECT system_identifier::text FROM pg_control_system()"
_BEGIN: Final = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"
_SESSION_OPTIONS: Final = f"-c synchronous_commit=local -c row_security=off {NO_STATEMENT_TIMEOUT}"
"""The connector's own commits never wait for a standby, and a query fails instead of omitting rows."""
_OLDEST: Final = "SELECT pg_snapshot_xmin(pg_current_snapshot())::text::bigint"


def postgres(
    url: str,
    tables: str | Iterable[str],
    *,
    topic_per_table: bool = False,
    publication: str | None = None,
    exclude: str | Iterable[str] | None = None,
) -> PostgresSource:
    """Create a source that reads a snapshot of PostgreSQL tables and then every change to them.

    The tables are checked before anything is created in the database. A table is read again after a migration
    that changes its rows, and the connector stops for changes that it cannot follow.

    Transactions with a `TRUNCATE` or more than 2,500 rows arrive in parts. Large values that an update leaves
    unchanged are read from the table, unless it has `REPLICA IDENTITY FULL`. If the row has been deleted since,
    the record omits them and lists them in the header `__unavailable`.

    Values can be written back to columns of the same types, with these exceptions: arrays lose custom lower
    bounds, a `json[]` of arrays becomes multidimensional, JSON's `null` becomes NULL, and `-0` becomes `0`. For
    an identical copy, create it with `pg_dump --schema-only`, and remove `DEFERRABLE` from primary keys.

    A paused connector closes its connections. A running one delays the server's fast shutdown by about a
    second, or by 30 seconds if its process is frozen. A smart shutdown waits for it.

    Args:
        url: `postgresql://user:password@host/database`. The user needs the REPLICATION attribute, and the
            server needs `wal_level = logical`.
        tables: The table names, with a schema where needed, such as `"orders"` or `"sales.orders"`.
        topic_per_table: Whether each table gets its own topic. With `to="shop"`, the table `orders` is then
            written to `shop.orders`. By default all tables are written to `shop`.
        publication: An existing publication that includes all the tables. Its column lists and row
            filters apply, and its other tables are ignored. By default a publication is created, which
            requires the user to own the tables. A user with column privileges also needs `SELECT (ctid, xmin)`.
        exclude: The column, or list of columns, to leave out of all tables. `"users.password"` names one table's.

    Raises:
        ConfigError: `url` or `tables` is invalid, or a required package is not installed.
    """
    names = [tables] if isinstance(tables, str) else list(tables)
    if not names or not all(isinstance(name, str) and name for name in names) or len(set(names)) < len(names):
        raise ConfigError(
            f"tables={tables!r:.80}; expected one or more distinct table names",
            option="tables",
            value=repr(tables)[:80],
        )
    database = database_for(url)
    if not isinstance(database, PostgreSql) or not database.is_psycopg:
        raise ConfigError(
            "change data capture requires a postgresql:// URL and the psycopg driver", option="url"
        )
    return PostgresSource(database, names, topic_per_table, publication, ExcludedColumns(exclude))


def slot_name(name: str, cluster: str) -> str:
    """Return the name of a connector's replication slot, given the ID of its cluster's positions topic."""
    words = re.sub(r"[^a-z0-9]+", "_", name.lower())[:30]
    return f"streamlog_{words}_{hashlib.sha256(f'{cluster} {name}'.encode()).hexdigest()[:12]}"


def drop_slot(url: str, slot: str) -> None:
    """Drop a replication slot and its publications, as `PostgresSource.release` does."""
    PostgresSource(database_for(url), [], False, None).release({"slot": slot})


class PostgresSource(Source):
    """A source that reads a snapshot of the tables and then streams the change log."""

    topic_config = TABLE_TOPIC
    closes_when_paused = True
    """A paused connector must not hold table locks, a transaction or a replication connection."""
    awaits_first_rows = True

    def __init__(
        self,
        database: Database,
        names: list[str],
        topic_per_table: bool,
        publication: str | None,
        excluded: ExcludedColumns = NO_COLUMNS,
    ) -> None:
        self._excluded = excluded
        self.names_topics = topic_per_table
        self._database = database
        self._names = names
        self._publication = publication
        self._name = self._slot = self._topic = "streamlog"
        self._runtime = ThreadedRuntime()
        self._details: dict[str, Any] = {}
        self._details_ms = 0
        self._warnings: list[str] = []
        self._listed: dict[int, str] = {}
        self._topic_rows: dict[str, TopicRows] = {}
        self._logged: list[Relation] = []
        """The definitions in the log since the last check that differ from the catalog's."""
        self._is_ending = self._is_checked = False

    def attach(self, destination: Destination) -> None:
        """Set the topic and derive a slot name that is unique to this connector and cluster."""
        super().attach(destination)
        self._name, self._topic = destination.connector, destination.topic
        self._slot = slot_name(self._name, destination.identity)

    def release(self, position: Position | None) -> None:
        """Drop the replication slot and the connector's own publications, if they exist.

        Raises:
            ConnectorError: The database is unavailable, or the slot is in use.
        """
        self._slot = slot = (position or {}).get("slot", self._slot)
        try:
            with self._database.errors(), self._connected() as connection:
                self._wait_for_slot(connection)
                connection.execute(_DROP_SLOT, [slot])
                Publications(connection, slot).drop()
        except (ConnectionError, ConnectorError) as error:
            raise ConnectorError(
                f"cannot drop the replication slot: {error}. To do it yourself, run {_drop_statements(slot)}"
            ) from None

    def details(self) -> dict[str, Any]:
        """Return the slot name, the bytes of log retained for it, and the warnings logged so far, if any."""
        now_ms = self._runtime.clock.monotonic_ms()
        if now_ms - self._details_ms >= DETAILS_MS or self._details.get("slot") != self._slot:
            with self._database.errors(), self._connected(connect_timeout=2) as connection:
                slot = connection.execute(_SLOT, [self._slot]).fetchone()
            self._details = {"slot": self._slot, "kept_bytes": slot[2] if slot else None}
            self._details_ms = now_ms
        return {**self._details, "warnings": [*self._warnings]} if self._warnings else self._details

    def expects_more(self) -> bool:
        """Continue until the tables were checked at the end of the log, which does not show every migration."""
        self._is_ending = True
        return not self._is_checked

    def is_import(self, records: list[Record]) -> bool:
        return all(("__op", READ) in record.headers for record in records)

    def __call__(self, position: Position | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        self._is_ending = False
        with self._database.errors(), self._connected() as connection, checks.row_security_errors(connection):
            checks.check_server(connection)
            cluster = self.destination.cluster if self.destination else None
            exclusions = Exclusions(self._excluded, connection, cluster, position or {})
            try:
                with closing(self._batches(connection, exclusions, position)) as batches:
                    for records, reached in batches:
                        yield records, {**reached, FIELD: exclusions.stored} if exclusions.stored else reached
            finally:
                while self._topic_rows:
                    self._topic_rows.popitem()[1].close()

    def _check_excluded(self, catalog: Catalog) -> None:
        relations = [table.relation for table in catalog.referenced_first()]
        self._excluded.check_found(
            (
                relation.name,
                [*relation.columns, *catalog.exclusions.listed_names(relation.oid, relation.name)],
            )
            for relation in relations
        )

    def _batches(
        self, connection: Any, exclusions: Exclusions, position: Position | None
    ) -> Generator[Batch]:
        catalog = self._catalog(connection, exclusions, self._names, position)
        self._listed = {table.root.oid: table.name for table in catalog.tables()}
        if self._excluded:
            self._check_excluded(catalog)
        added = []
        if position is None:
            position = self._begin(connection, catalog)
        else:
            names = self._captured_names(catalog, position)
            added = [name for name in self._names if name not in names]
            catalog = self._catalog(connection, exclusions, names, position)
            position = self._resume(connection, catalog, position)
        position = yield from self._snapshot(connection, catalog, position)
        if added:
            only = {"only_table": position["tables"][0]} if len(names) == 1 else {}
            earlier, catalog = (
                catalog,
                self._catalog(connection, exclusions, [*names, *added], position | only),
            )
            tables = catalog.tables()
            self._check_tables(connection, tables)
            if self._publication is None:
                Publications(connection, self._slot).add(
                    [table for table in tables[len(names) :] if table.membership is None]
                )
            position = yield from self._next_snapshot(connection, earlier, catalog, position)
            position = yield from self._snapshot(connection, catalog, position | only)
        while True:
            if "stale" not in position:
                position = yield from self._stream(connection, catalog, position)
            position = yield from self._next_snapshot(connection, catalog, catalog, position)
            position = yield from self._snapshot(connection, catalog, position)

    def _location(self, relation: Relation) -> tuple[str, str]:
        return source_dialect(self._database).location(), relation.qualified

    def _open_topic(self, relation: Relation) -> None:
        """Create and describe the topic of a table."""
        if self.destination is None:
            return
        topic, types = relation.topic or self._topic, types_of(relation.type_headers)
        self.destination.open_table(topic)
        is_alone = self.names_topics or len(self._names) == 1
        keys = [relation.columns[index] for index in relation.keys] if is_alone else []
        key_types = {name: types.specs.get(name) if types else None for name in keys}
        location = self._location(relation) if is_alone else None
        rows = described_rows(key_types, is_object=True, is_unique=True, location=location)
        rows = rows if is_alone else msgspec.structs.replace(rows, has_versions=True)
        self.destination.describe(topic, rows, deletes_old_keys=is_alone)

    def _rows_of(self, topic: str) -> TopicRows:
        """Return the rows in a table's own topic, or in the connector's if the name is empty."""
        assert self.destination is not None
        topic = topic or self._topic
        if topic not in self._topic_rows:
            self.destination.open_table(topic)
            self._topic_rows[topic] = TopicRows(self.destination, topic)
        return self._topic_rows[topic]

    def _with_rows(self, tables: list[Table], is_added: bool) -> list[int]:
        """Return the OIDs of the new tables of which the topic has rows, as after a reset."""
        found = []
        for table in tables if self.destination is not None else ():
            rows, location = self._rows_of(table.relation.topic), self._location(table.relation)
            if rows.owns_rows(location, is_new=is_added or rows.is_new_source(location)):
                found.append(table.root.oid)
        return found

    def _deletions(
        self, relation: Relation, keys: Iterable[bytes | None], transaction: int | None, timestamp: int
    ) -> Iterator[list[Record]]:
        """Yield batches of tombstones for the topic's rows of a table that have none of these keys."""
        if self.destination is None:  # a user's function calls the source, so the topic is unknown
            headers = headers_of(relation, TRUNCATED, transaction, timestamp)
            yield [Record(topic=relation.topic, key=truncation_key(relation), headers=headers)]
        elif (rows := self._rows_of(relation.topic)).owns_rows(self._location(relation)):
            yield from rows.deletions(
                relation.qualified, keys, headers_of(relation, DELETED, transaction, timestamp)
            )

    def _columns(self, connection: Any, catalog: Catalog) -> CapturedColumns:
        return CapturedColumns(connection, catalog, self.destination)

    # -- connections -----------------------------------------------------------------------------------------

    def _arguments(self) -> dict[str, Any]:
        """Return the connection arguments for psycopg."""
        engine = self._database.engine
        _, arguments = engine.dialect.create_connect_args(engine.url)
        arguments.pop("context", None)  # SQLAlchemy's own loaders
        return {**TIMEOUTS, **arguments, "client_encoding": "utf8"}

    @contextmanager
    def _connected(self, **options: Any) -> Iterator[Any]:
        arguments = {**self._arguments(), **options}
        arguments["options"] = f"{arguments.get('options', '')} {OPTIONS} {_SESSION_OPTIONS}".strip()
        with closing(self._database.engine.dialect.dbapi.connect(**arguments, autocommit=True)) as connection:
            turn_off_transaction_timeout(connection.pgconn)
            adapt(connection)
            yield connection

    def _wait_for_slot(self, connection: Any) -> None:
        """Give the server time to release the slot after the previous connection has closed."""
        for _ in range(SLOT_POLLS_MAX):
            if connection.execute(_ACTIVE, [self._slot]).fetchone() is None:
                return
            self._runtime.waiter().wait(SLOT_POLL_MS)

    # -- starting and resuming -------------------------------------------------------------------------------

    def _catalog(
        self, connection: Any, exclusions: Exclusions, names: list[str], position: Position | None
    ) -> Catalog:
        catalog = Catalog(connection, names, self._topic if self.names_topics else None, exclusions)
        if self._publication is not None:
            catalog.publications = [self._publication]
        elif position is not None:
            catalog.publications = Publications(connection, self._slot).existing()
        catalog.only_table = (position or {}).get("only_table")
        return catalog

    def _captured_names(self, catalog: Catalog, position: Position) -> list[str]:
        """Return the configured names of the position's tables. Raise `ConfigError` if one was removed."""
        names = {table.name: name for table, name in zip(catalog.tables(), self._names, strict=True)}
        if not names.keys() >= set(position["tables"]):
            raise ConfigError(
                f"tables={[*names]}, but the stored position is for {position['tables']}; tables can only be "
                "added, so reset the connector or use another one",
                option="tables",
            )
        return [names[name] for name in position["tables"]]

    def _check_tables(self, connection: Any, tables: list[Table]) -> None:
        checks.check_publishable(connection, tables, self._listed, self._publication)
        if self._publication is not None:
            checks.check_published(connection, self._publication, tables)
        checks.check_topics(tables)
        checks.check_readable(connection, tables)
        for table in tables:
            checks.check_identity(table, self._slot)

    def _next_snapshot(
        self, connection: Any, earlier: Catalog, catalog: Catalog, position: Position
    ) -> Generator[Batch, None, Position]:
        """Yield the log up to a new snapshot, and open a transaction on that for the stale and the added tables.

        `earlier` has the position's tables, and `catalog` the added ones too.
        """
        with closing(ChangeLog(self._arguments())) as log:
            lsn, snapshot = log.create_slot(None)
            position = yield from self._stream(connection, earlier, position, parse_lsn(lsn))
            _import_snapshot(connection, snapshot)
        with _locks_released(connection):
            tables = catalog.tables()
            added = tables[len(position["tables"]) :]
            position = self._reviewed(connection, catalog, tables, position)
        self._warn(checks.generated_columns(connection, added))
        position.pop("reread", None)
        position["lsn"] = max(position["lsn"], lsn, key=parse_lsn)  # past the changes to the added tables
        stale = {
            int(oid): layouts.Staleness.from_stored(value) for oid, value in position.pop("stale", {}).items()
        }
        stale |= dict.fromkeys(self._with_rows(added, is_added=True), layouts.Staleness(True, None))
        read = [table for table in catalog.referenced_first() if table in added or table.root.oid in stale]
        skipped, only_new = set(), []
        for table in read:
            loses_keys, parts = stale.get(table.root.oid, (False, None))
            # Without a topic to compare, the missing keys are reported as a truncation of the whole table.
            if parts is not None and not (loses_keys and self.destination is None):
                skipped |= {part.oid for part in table.parts}.difference(parts)
                only_new += parts if table.has_only_inserts else []
        sweep = [oid for oid in stale if stale[oid].loses_keys]
        plan = {"again": [*stale], "sweep": sweep, "only_new": only_new}
        return {**position, **start_snapshot(connection, read, skipped), **plan}

    def _begin(self, connection: Any, catalog: Catalog) -> Position:
        """Check the tables, recreate the slot, open a transaction on its snapshot, and return the position."""
        tables = catalog.tables()
        checks.check_standby_names(connection)
        self._check_tables(connection, tables)
        if self.destination is not None:
            for relation in (table.relation for table in tables):
                self.destination.check_not_renamed(relation.topic or self._topic, self._location(relation))
        again = self._with_rows(tables, is_added=False)
        with closing(ChangeLog(self._arguments())) as log:  # fails if the user lacks REPLICATION
            self._wait_for_slot(connection)
            connection.execute(_DROP_SLOT, [self._slot])
            with self._published(connection, catalog, tables):
                lsn, snapshot = log.create_slot(self._slot)
            _import_snapshot(connection, snapshot)
        with _locks_released(connection):
            tables = catalog.tables()  # a table may have gained a partition
            self._warn(checks.limitations(connection, tables, self._publication is None))
            self._warn(checks.generated_columns(connection, tables))
            current = [layouts.layout_of(connection, table, None) for table in tables]
        if connection.execute("SHOW max_slot_wal_keep_size").fetchone() == ("-1",):
            message = (
                "whenever it is not running, its replication slot makes PostgreSQL retain WAL without limit, which "
                f"can fill the disk. To drop the slot in SQL, run {_drop_statements(self._slot)}"
            )
            pitfalls.warn("cdc-slot-unlimited", f"connector {self._name!r}", message, count=0)
        [(system,)] = connection.execute(_SYSTEM).fetchall()
        return {
            "database": system,
            "lsn": lsn,
            "last": [],
            "checked": [lsn, _oldest_transaction(connection)],
            **self._identifiers(tables, current),
            **start_snapshot(connection, catalog.referenced_first()),
            "again": again,
            "sweep": again,
        }

    @contextmanager
    def _published(self, connection: Any, catalog: Catalog, tables: list[Table]) -> Iterator[None]:
        """Create the connector's publications if it needs them, and drop them again if the block fails."""
        if self._publication is not None:
            yield
            return
        publications = Publications(connection, self._slot)
        publications.create(tables)
        catalog.publications = publications.existing()
        try:
            yield
        except Exception:
            publications.drop()
            raise

    def _resume(self, connection: Any, catalog: Catalog, position: Position) -> Position:
        """Verify that the source can resume from `position`, and return it with current identifiers.

        Raises:
            ConnectorError: Changes have been lost.
        """
        if cause := self._slot_problem(connection, catalog, position):
            raise _changes_lost(cause)
        position = self._checked(connection, catalog, position, "0")
        if "snapshot" in position or "stale" in position:
            checks.check_readable(connection, catalog.referenced_first())
        return position

    def _checked(self, connection: Any, catalog: Catalog, position: Position, lock_timeout: str) -> Position:
        """Look up and review the tables, after adapting the connector's publications to their replica identities."""
        with _repeatable_read(connection, lock_timeout):
            tables = catalog.tables()
            if self._publication is not None or not Publications(connection, self._slot).follow_identities(
                tables
            ):
                return self._reviewed(connection, catalog, tables, position)
        with _repeatable_read(connection, lock_timeout):  # an error must not undo that repair
            return self._reviewed(connection, catalog, catalog.tables(), position)

    def _identifiers(self, tables: list[Table], current: list[layouts.Layout]) -> Position:
        """Return the position fields that locate the slot, and reveal a replaced, altered or republished table."""
        url = self._database.engine.url._replace(password=None)
        return {
            "slot": self._slot,
            "url": str(url.difference_update_query(name for name in url.query if _SECRET.search(name))),
            "tables": [table.name for table in tables],
            "oids": [table.root.oid for table in tables],
            "layouts": msgspec.to_builtins(current),
            "memberships": [table.membership and table.membership.oid for table in tables],
        }

    def _slot_problem(self, connection: Any, catalog: Catalog, position: Position) -> str | None:
        """Return the reason why the slot cannot supply the log after `position`, if there is one."""
        [(system,)] = connection.execute(_SYSTEM).fetchall()
        slot = connection.execute(_SLOT, [self._slot]).fetchone()
        if system != position["database"]:
            return "the stored position belongs to a different PostgreSQL server"
        if slot is None:
            return f"the replication slot {self._slot!r} does not exist"
        if slot[1]:
            return f"the replication slot {self._slot!r} has lost its log (max_slot_wal_keep_size)"
        if parse_lsn(slot[0]) > parse_lsn(position["lsn"]):
            return (
                f"the replication slot {self._slot!r} was recreated or read by another client: it starts at "
                f"{slot[0]}, but the stored position is {position['lsn']}"
            )
        if not self._has_history(connection, catalog, slot[0], position):
            return "the database was restored to an earlier state, and lacks changes that were copied"
        return None

    def _has_history(self, connection: Any, catalog: Catalog, slot_lsn: str, position: Position) -> bool:
        """Return whether the log from the slot to the position ends with the transaction that was read last."""
        start, end, last = parse_lsn(slot_lsn), parse_lsn(position["lsn"]), position.get("last")
        if _select_lsn(connection, "SELECT pg_current_wal_insert_lsn()::text") < end:
            return False
        expected = last if last and last[0] >= start else None
        if last is None or (start == end and expected is None):  # earlier releases did not store it
            return True
        changes = Changes(TextRowDecoder(connection), lambda *definition: None, lambda relation: None)
        changes.end_lsn = max(end, last[0] + 1) if last else end  # it may be partly stored
        self._wait_for_slot(connection)
        with closing(ChangeLog(self._arguments())) as log:
            log.start(self._slot, slot_lsn, catalog.publications, connection)
            _receive(connection, log, changes)
        return changes.last == expected

    def _table_problem(self, tables: list[Table], position: Position) -> str | None:
        """Return the reason why the log lacks changes to a table, if there is one."""
        oids = position.get("oids") or [table.root.oid for table in tables]
        for table, oid in zip(tables, oids, strict=False):
            if table.membership is None:
                publication = self._publication or self._slot
                return f"publication {publication!r} does not have {table.name}: the table was recreated or removed"
            if table.root.oid != oid:
                return f"table {table.name} was recreated or replaced by another table"
            is_followed = publishes_updates(table) or table.has_only_inserts
            if self._publication is None and not (table.identity_problem or is_followed):
                return f"table {table.name} has a replica identity, but only its inserts were published"
        return None

    def _reviewed(
        self, connection: Any, catalog: Catalog, tables: list[Table], position: Position
    ) -> Position:
        """Return `position` with current identifiers, and with the tables that are stale.

        The connection's transaction must have one snapshot, in which `tables` were looked up.

        Raises:
            ConnectorError: The source cannot follow a change.
        """
        if cause := self._table_problem(tables, position):
            raise _changes_lost(cause)
        checks.check_topics(tables)
        checks.check_publishable(connection, tables, self._listed, self._publication)
        self._warn(checks.limitations(connection, tables, self._publication is None))
        defaults = self._columns(connection, catalog).store(catalog.referenced_first(), position)
        earlier = dict(enumerate(msgspec.convert(position.get("layouts", []), list[layouts.Layout])))
        current = [layouts.layout_of(connection, table, earlier.get(at)) for at, table in enumerate(tables)]
        reviewed = {**position, **self._identifiers(tables, current)}
        checked_lsn, oldest = position.get("checked", ("", 0))
        partitions = reviewed.pop("partitions", ())
        for at, before in earlier.items():
            table, now = tables[at], current[at]
            layouts.check_key_kept(table, before)
            self._check_identity(table, before)
            logged = [relation for relation in self._logged if relation.oid == table.root.oid]
            changes = [
                *layouts.column_changes(connection, table, before, now, defaults.get(table.name, ())),
                *layouts.file_changes(connection, table, before, now, oldest),
                *layouts.logged_changes(before, now, logged),
            ]
            if any(root == table.root.oid and str(part) not in now.parts for root, part in partitions):
                changes.append(layouts.Change("a partition was added and removed", True, parts=()))
            if "memberships" in position and position["memberships"][at] != reviewed["memberships"][at]:
                # A table of which only inserts were captured so far may continue in the publication of all changes.
                is_certain = self._publication is not None or "update" in before.operations
                reason = "it was published again, or its row filter or column list changed"
                changes.append(layouts.Change(reason, True, is_certain))
            if not before.versions and now.key and self._has_truncation_record(table.relation):
                changes.append(layouts.Change("not all readers apply its truncation record", True))
            if not now.key:
                layouts.check_keyless(connection, table, changes, self._slot)
            elif changes:
                stale, oid = reviewed.get("stale", {}), str(table.root.oid)
                known = layouts.Staleness.from_stored(stale[oid]) if oid in stale else layouts.Staleness()
                reviewed["stale"] = {**stale, oid: reduce(layouts.Staleness.after, changes, known).stored()}
        self._logged.clear()
        if checked_lsn != position["lsn"] or reviewed != position:  # an idle source stores nothing
            reviewed["checked"] = [position["lsn"], _oldest_transaction(connection)]
        return reviewed

    def _check_identity(self, table: Table, before: layouts.Layout) -> None:
        """Raise `ConnectorError` if a captured table's updates and deletes are wanted, but are not in the log."""
        is_own = self._publication is None
        # The second publication may have been limited to inserts for another table.
        if is_own and table.identity_problem and before.key and "update" in before.operations:
            raise ConnectorError(
                f"the updates and deletes of table {table.name} cannot be captured any more, because "
                f"{table.identity_problem}. Correct that, and the table is read again"
            )
        checks.check_identity(table, self._slot)

    def _has_truncation_record(self, relation: Relation) -> bool:
        """Return whether the topic reports a TRUNCATE as 0.4.0 did."""
        if self.destination is None:
            return False
        rows = self._rows_of(relation.topic)
        rows.read()
        return relation.qualified in rows.truncated

    def _warn(self, limitations: Iterable[checks.Limitation]) -> None:
        """Log warnings, and keep them for `details`."""
        for name, subject, message in limitations:
            pitfalls.warn(name, f"connector {self._name!r}, {subject}", message, count=0)
            if (text := pitfalls.describe(name, subject, message)) not in self._warnings:
                self._warnings.append(text)

    # -- the snapshot ----------------------------------------------------------------------------------------

    def _snapshot(
        self, connection: Any, catalog: Catalog, position: Position
    ) -> Generator[Batch, None, Position]:
        """Yield the rest of the snapshot, and return the position from which to stream the log."""
        for table in catalog.referenced_first():
            self._open_topic(table.relation)
        while "snapshot" in position:
            if connection.info.transaction_status.name != "IDLE":
                pass  # the transaction of a new snapshot is already open
            elif rewritten(catalog.tables(), position):
                position = self._restarted(connection, catalog, position)
            else:
                connection.execute(_BEGIN)
            with _locks_released(connection):
                tables = catalog.tables()
            with suppress(OutdatedError):
                for records, reached in self._swept(connection, catalog, position):
                    position = dict(reached)
                    yield records, position
                position = {**position, "sweep": []}
                for records, reached in read_snapshot(connection, tables, position):
                    position = dict(reached)
                    if position["after"][0] in position.get("only_new", ()):
                        records = self._with_new_keys(records)
                    if records:
                        yield records, position
                position = finished(position)
            connection.execute("COMMIT")
        self._columns(connection, catalog).store(catalog.referenced_first(), position)
        return position

    def _with_new_keys(self, records: list[Record]) -> list[Record]:
        """Return those records of one table whose keys the topic does not have."""
        if self.destination is None:
            return records
        rows = self._rows_of(records[0].topic)
        rows.read()
        return [record for record in records if rows.digest(record.key) is None]

    def _restarted(self, connection: Any, catalog: Catalog, position: Position) -> Position:
        """Open a transaction on a later snapshot, and plan to read the rewritten tables from that."""
        with closing(ChangeLog(self._arguments())) as log:
            lsn, snapshot = log.create_slot(None)
            _import_snapshot(connection, snapshot)
        with _locks_released(connection):
            tables = catalog.tables()
            position = self._reviewed(connection, catalog, tables, position)
            tables = catalog.with_related(rewritten(tables, position))
        oids = {str(table.root.oid) for table in tables}
        if stale := {oid: value for oid, value in position.pop("stale", {}).items() if oid not in oids}:
            position["stale"] = stale
        return restart_tables(connection, tables, position, lsn)

    def _swept(self, connection: Any, catalog: Catalog, position: Position) -> Iterator[Batch]:
        """Yield tombstones for the rows that the position's tables no longer have, referencing tables first."""
        for table in reversed(catalog.referenced_first()):
            operations = table.membership.operations if self._publication and table.membership else ["delete"]
            # Or the user keeps them.
            if table.root.oid in position.get("sweep", ()) and "delete" in operations:
                done = {**position, "sweep": [oid for oid in position["sweep"] if oid != table.root.oid]}
                keys = read_keys(connection, table)
                for records in self._deletions(table.relation, keys, None, now_ms_of(connection)):
                    yield records, position if isinstance(records, Deletions) else done
                position = done

    # -- the log ---------------------------------------------------------------------------------------------

    def _stream(
        self, connection: Any, catalog: Catalog, position: Position, end: int | None = None
    ) -> Generator[Batch, None, Position]:
        """Yield the log up to the LSN `end` if there is one, and otherwise until a table is stale."""
        self._wait_for_slot(connection)
        changes = self._decoder(connection, catalog, position)
        changes.end_lsn = end
        now_ms = self._runtime.clock.monotonic_ms
        check_ms = now_ms() + RECHECK_MS
        with closing(ChangeLog(self._arguments())) as log:
            log.start(self._slot, position["lsn"], catalog.publications, connection)
            while True:
                _receive(connection, log, changes)
                if changes.incomplete:
                    complete(connection, catalog, changes.records, changes.incomplete)
                records = changes.drain()
                is_far = changes.committed_to - parse_lsn(position["lsn"]) >= LOG_BYTES_IDLE
                if records or is_far or "within" in position or changes.truncated or end is not None:
                    position = _advanced(position, changes)
                is_idle = not (records or changes.truncated)
                self._is_checked = False
                is_altered = self._logged or "partitions" in position
                is_due = is_altered or (is_idle and self._is_ending) or now_ms() >= check_ms
                if end is None and is_due:
                    started_ms = now_ms()
                    position = self._rechecked(connection, catalog, position)
                    check_ms = now_ms() + max(RECHECK_MS, RECHECK_FACTOR * (now_ms() - started_ms))
                is_done = "stale" in position if end is None else is_idle or changes.is_finished
                if records or (is_idle and not is_done):  # an empty batch means that there is no more data
                    yield records, position
                    log.confirm(parse_lsn(position["lsn"]))
                if is_done:
                    return position
                while changes.truncated and (transaction := changes.transaction):
                    relation = changes.truncated.pop(0)
                    for records in self._deletions(relation, (), transaction.id, transaction.timestamp):
                        yield records, position

    def _decoder(self, connection: Any, catalog: Catalog, position: Position) -> Changes:
        """Return a decoder for the log after `position`."""
        columns = self._columns(connection, catalog)
        tables = catalog.referenced_first()
        known = {table.root.oid: table.relation for table in tables}

        def logged_relation(*definition: Any) -> Relation | None:
            if self._excluded and changes.transaction is not None:  # a new column needs its number
                wait_until_visible(connection, {changes.transaction.id})
            definition = *definition, changes.transaction and changes.transaction.id
            if relation := catalog.logged_relation(*definition):  # the log repeats it after a migration
                self._open_topic(relation)
                if known.setdefault(relation.oid, relation) != relation:
                    known[relation.oid] = relation
                    self._logged.append(relation)
                    if changes.transaction is not None and not columns.are_visible(relation):
                        wait_until_visible(connection, {changes.transaction.id})
                    columns.store(catalog.referenced_first(), position)
            return relation

        def reject_keyless(relation: Relation) -> None:
            # The log was written with the publication's settings of that time.
            for table in tables:
                if table.name == relation.as_written and not table.has_only_inserts:
                    raise layouts.outdated_rows(table, "it has had updates or deletes", self._slot)

        changes = Changes(TextRowDecoder(connection), logged_relation, reject_keyless)
        changes.last = position.get("last")
        changes.committed_to = parse_lsn(position["lsn"])
        changes.partly_stored = tuple(position.get("within", (0, 0)))
        changes.start_lsns = {
            int(oid): parse_lsn(table["lsn"]) for oid, table in position.get("reread", {}).items()
        }
        changes.ranks = {table.root.oid: rank for rank, table in enumerate(tables)}
        changes.truncated = None if self.destination is None else []
        return changes

    def _rechecked(self, connection: Any, catalog: Catalog, position: Position) -> Position:
        """Repeat the checks of the tables while streaming."""
        # The application is altering a table; the next check sees the result.
        with suppress(LockNotAvailable):
            position = self._checked(connection, catalog, position, "1s")
            self._is_checked = True
        return position


def _changes_lost(cause: str) -> ConnectorError:
    return ConnectorError(f"{cause}. Changes are lost; {checks.NEW_SNAPSHOT}")


def _oldest_transaction(connection: Any) -> int:
    """Return the ID before which all transactions had ended when the connection's snapshot was taken."""
    return int(connection.execute(_OLDEST).fetchone()[0])


@contextmanager
def _repeatable_read(connection: Any, lock_timeout: str) -> Iterator[None]:
    with connection.transaction():
        connection.execute(
            f"SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET LOCAL lock_timeout = '{lock_timeout}'"
        )
        yield


def _drop_statements(slot: str) -> str:
    return f"SELECT pg_drop_replication_slot('{slot}'); DROP PUBLICATION IF EXISTS {slot}, {new_rows_publication(slot)}"


def _import_snapshot(connection: Any, snapshot: str) -> None:
    """Open a transaction that sees the snapshot that a replication connection has exported."""
    connection.execute(_BEGIN)
    connection.execute(f"SET TRANSACTION SNAPSHOT '{snapshot}'")


@contextmanager
def _locks_released(connection: Any) -> Iterator[None]:
    """Release the table locks that the block takes, without ending the open transaction."""
    connection.execute("SAVEPOINT lookup")
    yield
    connection.execute("ROLLBACK TO lookup")


def _receive(connection: Any, log: ChangeLog, changes: Changes) -> None:
    """Receive messages until the batch is full or all transactions committed so far have arrived."""
    end: int | None = None
    is_flushed = False
    while len(changes.records) < ROWS_MAX and changes.size_bytes < BYTES_MAX:
        message = log.next()
        if message is not None:
            changes.decode(message)
            if changes.truncated or changes.is_finished:
                return
            if changes.transaction is None and len(changes.records) >= TRANSACTION_ROWS_MAX:
                return
        elif changes.transaction is not None:
            log.wait(SILENCE_SECONDS)
        elif changes.records:
            return
        elif end is None:
            end = _select_lsn(connection, "SELECT pg_current_wal_flush_lsn()::text")
            log.request_keepalive()
        elif log.read_to >= end:
            changes.committed_to = max(changes.committed_to, log.read_to)
            return
        elif not log.wait(SILENCE_SECONDS):
            if not is_flushed:  # the last WAL record may be partly flushed; a new one flushes it
                is_flushed = True
                end = _select_lsn(connection, "SELECT pg_logical_emit_message(true, 'streamlog', '')::text")
            log.request_keepalive()


def _advanced(position: Position, changes: Changes) -> Position:
    """Return the position after the changes decoded so far."""
    position = {**position, "lsn": format_lsn(changes.committed_to)}
    if changes.last is not None:
        position["last"] = changes.last
    if changes.partitions:  # the next check looks for them in the catalog
        position["partitions"] = [*position.get("partitions", ()), *map(list, changes.partitions)]
        changes.partitions.clear()
    position.pop("within", None)
    if changes.transaction is not None:
        # A truncation is repeated after a crash, until all of its tombstones are stored.
        stored = changes.transaction.changes - bool(changes.truncated)
        position["within"] = [changes.transaction.commit_lsn, stored]
    if all(lsn <= changes.committed_to for lsn in changes.start_lsns.values()):
        position.pop("reread", None)
    return position


def _select_lsn(connection: Any, statement: str) -> int:
    [(lsn,)] = connection.execute(statement).fetchall()
    return parse_lsn(lsn)
