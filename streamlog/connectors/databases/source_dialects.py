"""The catalog queries of the polling sources, with one class per database.

Column types are named as in `streamlog.files.column_types`.
"""

import os
import re
import struct
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from hashlib import blake2b
from typing import Any, Final

from streamlog import pitfalls
from streamlog.connectors.databases.databases import Database, execute_raw
from streamlog.connectors.databases.postgres_values import column_type
from streamlog.connectors.databases.sql_types import sa
from streamlog.errors import ConnectorError
from streamlog.files.column_types import decimal_spec
from streamlog.runtime.clock import SystemClock

_SQLITE_TYPES: Final = {
    "boolean": r"BOOL(EAN)?",
    "integer": r"(UNSIGNED BIG |TINY|SMALL|MEDIUM|BIG)?INT(EGER|\d)?( UNSIGNED)?",
    "double": r"REAL|FLOAT|DOUBLE( PRECISION)?",
    "decimal": r"NUMERIC|DECIMAL|MONEY",
    "date": r"DATE",
    "time": r"TIME",
    "timestamp": r"DATETIME|TIMESTAMP( WITHOUT TIME ZONE)?",
    "timestamptz": r"TIMESTAMPTZ|TIMESTAMP WITH TIME ZONE",
    "uuid": r"UUID",
    "binary": r"BLOB|(VAR)?BINARY",
}
_MYSQL_TYPES: Final = {
    **dict.fromkeys((1, 2, 3, 8, 9, 13), "integer"),
    4: "double", 5: "double", 7: "timestamptz", 10: "date", 11: "time", 12: "timestamp", 246: "decimal",
}  # fmt: skip
"""The type for each code of the client protocol. Text and binary columns share their codes."""
_MYSQL_BOOLEAN: Final = (1, 1)
"""The code and width of TINYINT(1), for which BOOLEAN is a synonym."""
_MYSQL_FLOAT: Final = 4
_SINGLE: Final = struct.Struct("<f")
_ADDRESS_OPTIONS: Final = ("host", "port", "dbname", "service", "unix_socket")
_PARTITIONS: Final = "SELECT relname FROM pg_class WHERE relispartition AND pg_table_is_visible(oid)"
_WRITERS: Final = """
WITH locks AS (SELECT * FROM pg_locks),
tables AS (SELECT database, relation FROM locks WHERE pid = pg_backend_pid())
SELECT virtualtransaction, pid FROM locks WHERE mode = 'RowExclusiveLock' AND (database, relation) IN (
  SELECT * FROM tables
  UNION SELECT database, objid FROM tables JOIN pg_depend ON refobjid = relation AND deptype IN ('a', 'i'))
UNION SELECT virtualtransaction, pid FROM locks JOIN pg_stat_activity USING (pid)
WHERE pid <> pg_backend_pid() AND datname = current_database() AND (
  backend_type = 'client backend' AND xact_start <= CAST(:time AS timestamptz) + CAST(:margin AS interval)
  OR backend_type IS NULL AND usesysid IS NOT NULL AND locktype = 'virtualxid' AND CAST(:time AS timestamptz) IS NOT NULL)
"""
"""The transactions that write a table that this one has read, or its sequence, or that began by `:time`.

Without `pg_read_all_stats`, the start of another role's transaction is hidden, so all of those count.
"""
LOCK_MS_MAX: Final = 4_000
"""The time after which a lock on a SQLite database is reported. Writers usually give up after five seconds."""
_LOCK_CHECK_STEPS: Final = 1_000_000


@cache
def all_columns() -> Any:
    """Return a `*` that keeps its statement out of SQLAlchemy's cache, which would keep its first result's columns."""

    class Uncached(sa.TextClause):  # type: ignore[misc]
        inherit_cache = False

    return Uncached("*")


class SourceDialect:
    """The base class of the dialects."""

    def __init__(self, database: Database) -> None:
        self._database = database

    def check_exists(self) -> None:
        """Raise `ConnectorError` if connecting would create an empty database."""

    def location(self) -> str:
        """Return the identity of the database, which does not depend on the credentials."""
        url = self._database.engine.url
        address = url.host, url.port, url.database, *map(url.query.get, _ADDRESS_OPTIONS)
        return blake2b(repr(address).encode(), digest_size=8).hexdigest()

    def is_unique(self, connection: Any, table: Any, names: list[str]) -> bool:
        """Return whether some columns are a table's primary key or have a unique index."""
        primary = sa.inspect(connection).get_pk_constraint(table.name, table.schema)["constrained_columns"]
        indexes: dict[object, list[str]] = {}
        for index, column, _ in self._database.catalog(
            connection, self._database.unique_indexes_query, table
        ):
            indexes.setdefault(index, []).append(column)
        return set(names) in map(set, (primary, *indexes.values()))

    def table_names(self, connection: Any) -> list[str]:
        """Return the tables of the default schema."""
        return sorted(sa.inspect(connection).get_table_names())

    def column_types(
        self, connection: Any, rows: Any, invisible: Iterable[Any] = ()
    ) -> dict[str, str | None]:
        """Return the type of each column of a table or subquery, including a result of `invisible_columns`."""
        with connection.execute(sa.select(all_columns(), *invisible).select_from(rows).limit(0)) as result:
            return {
                column[0]: self._type(column[1], column[4], column[5]) for column in result.cursor.description
            }

    def invisible_columns(self, connection: Any, rows: Any, needed: Iterable[str]) -> list[Any]:
        """Return those of the needed columns that `SELECT *` omits."""
        return []

    def rounded_columns(self, connection: Any, table: Any) -> list[str]:
        """Return the 32-bit float columns of which the server sends too few digits."""
        return []

    @contextmanager
    def snapshot(self, connection: Any, table: Any) -> Iterator[Any]:
        """Yield a table or a copy of it, which can be read slowly without blocking the application."""
        yield table

    def missing_grant(self, connection: Any, table: Any, column: str) -> str | None:
        """Return the statement that grants the privilege which `last_id` lacks, if any."""
        return None

    def check_visible(self, connection: Any, table: Any) -> None:
        """Raise `ConnectorError` if row-level security limits what the user reads from a table."""

    def _type(self, code: int, precision: int | None, scale: int | None) -> str | None:
        raise NotImplementedError

    def last_id(self, connection: Any, table: Any, column: str) -> Any:
        """Return the last value of a table's ID generator, 0 if it reuses IDs, or None if that is unknown."""
        raise NotImplementedError

    def writers(self, connection: Any, end: Any, kind: str | None) -> dict[str, int | None]:
        """Return the open transactions that may add rows up to the value just read, with their process IDs."""
        return {}

    def open_transactions(self, connection: Any) -> set[str]:
        """Return all open transactions, identified as by `writers`."""
        return set()


class _Sqlite(SourceDialect):
    def check_exists(self) -> None:
        path = self._database.engine.url.database
        if path and not path.startswith((":memory:", "file:")) and not os.path.exists(path):
            raise ConnectorError(f"unable to open the database: no such file: {path}")

    def location(self) -> str:
        return os.fsencode(os.path.realpath(self._database.engine.url.database or "")).decode(
            errors="replace"
        )

    def table_names(self, connection: Any) -> list[str]:
        internal = set()
        if connection.dialect.server_version_info >= (3, 37):  # the storage of full-text indexes
            internal = set(
                connection.scalars(sa.text("SELECT name FROM pragma_table_list WHERE type = 'shadow'"))
            )
        return [name for name in super().table_names(connection) if name not in internal]

    def column_types(
        self, connection: Any, rows: Any, invisible: Iterable[Any] = ()
    ) -> dict[str, str | None]:
        # The driver does not report declared types, but a view inherits them.
        select = sa.select(all_columns()).select_from(rows).compile(connection)
        execute_raw(f"CREATE TEMP VIEW streamlog_types AS {select}", connection)
        try:
            columns = execute_raw("PRAGMA temp.table_info(streamlog_types)", connection).all()
        finally:
            execute_raw("DROP VIEW temp.streamlog_types", connection)
        # A view renames columns that are called `true` or `false`, so the names come from the query.
        with execute_raw(f"{select} LIMIT 0", connection) as result:
            names = [column[0] for column in result.cursor.description]
        return {name: _sqlite_type(column.type) for name, column in zip(names, columns, strict=True)}

    @contextmanager
    def snapshot(self, connection: Any, table: Any) -> Iterator[Any]:
        if execute_raw("PRAGMA journal_mode", connection).scalar() == "wal":
            yield table
            return
        # Without WAL, a reader blocks all writers. SQLite copies rows many times faster than they are encoded.
        quote = connection.dialect.identifier_preparer.quote_identifier
        # The columns have no types, so that the copy converts no value.
        columns = ", ".join(map(quote, self.column_types(connection, table)))
        execute_raw(f"CREATE TEMP TABLE streamlog_rows ({columns})", connection)
        clock, driver = SystemClock(), connection.connection.driver_connection
        deadline_ms = clock.monotonic_ms() + LOCK_MS_MAX

        def check_duration() -> None:
            if clock.monotonic_ms() >= deadline_ms:
                message = "reading it blocks the database's writers for several seconds"
                pitfalls.warn("import-blocks-writers", f"table {table.name!r}", message, count=0)

        driver.set_progress_handler(check_duration, _LOCK_CHECK_STEPS)
        try:
            execute_raw(f"INSERT INTO temp.streamlog_rows SELECT * FROM {quote(table.name)}", connection)
        finally:
            driver.set_progress_handler(None, 0)
        driver.commit()  # the driver began a transaction for the INSERT, which holds the lock
        yield sa.table("streamlog_rows", schema="temp")
        execute_raw("DROP TABLE temp.streamlog_rows", connection)  # after an error, the connection is closed

    def last_id(self, connection: Any, table: Any, column: str) -> Any:
        is_generated = "SELECT 1 FROM pragma_table_info(:name) WHERE pk AND upper(type) = 'INTEGER'"
        if not self._database.catalog(connection, is_generated, table).scalar():
            return None
        if not sa.inspect(connection).has_table("sqlite_sequence"):
            return 0
        query = "SELECT seq FROM sqlite_sequence WHERE name = :name COLLATE NOCASE"
        return self._database.catalog(connection, query, table).scalar() or 0


def _sqlite_type(declared: str) -> str | None:
    name = declared.partition("(")[0].strip().upper()
    kind = next((kind for kind, pattern in _SQLITE_TYPES.items() if re.fullmatch(pattern, name)), None)
    digits = [int(number) for number in re.findall(r"\d+", declared)]
    return decimal_spec(*digits) if kind == "decimal" and len(digits) == 2 else kind


class _PostgreSql(SourceDialect):
    def table_names(self, connection: Any) -> list[str]:
        partitions = set(connection.scalars(sa.text(_PARTITIONS)))
        return [name for name in super().table_names(connection) if name not in partitions]

    def _type(self, code: int, precision: int | None, scale: int | None) -> str | None:
        return column_type(code, precision, scale)

    def last_id(self, connection: Any, table: Any, column: str) -> Any:
        query = (
            "SELECT last_value FROM pg_sequences WHERE quote_ident(schemaname) || '.' || "
            "quote_ident(sequencename) = pg_get_serial_sequence(:qualified, :column)"
        )
        return self._database.catalog(connection, query, table, column).scalar()

    def missing_grant(self, connection: Any, table: Any, column: str) -> str | None:
        query = (
            "SELECT 'GRANT SELECT ON SEQUENCE ' || name || ' TO ' || quote_ident(current_user) "
            "FROM pg_get_serial_sequence(:qualified, :column) AS name "
            "WHERE NOT has_sequence_privilege(name, 'SELECT, USAGE')"
        )
        grant: str | None = self._database.catalog(connection, query, table, column).scalar()
        return grant

    def check_visible(self, connection: Any, table: Any) -> None:
        query = "SELECT quote_ident(current_user) WHERE row_security_active(CAST(:qualified AS text))"
        if role := self._database.catalog(connection, query, table).scalar():
            raise ConnectorError(
                f"row-level security may hide rows of {table.fullname}. Run ALTER ROLE {role} BYPASSRLS, or poll "
                f"a statement such as SELECT * FROM {table.fullname} if the visible rows are enough"
            )

    def writers(self, connection: Any, end: Any, kind: str | None) -> dict[str, int | None]:
        # now() is the start of a transaction, even if it writes much later. Local time is at least UTC-12.
        margin = {"timestamptz": "0", "timestamp": "12 hours"}.get(kind or "")
        return dict(connection.execute(sa.text(_WRITERS), {"time": margin and end, "margin": margin}).all())

    def open_transactions(self, connection: Any) -> set[str]:
        return set(connection.scalars(sa.text("SELECT DISTINCT virtualtransaction FROM pg_locks")))


class _MySql(SourceDialect):
    def column_types(
        self, connection: Any, rows: Any, invisible: Iterable[Any] = ()
    ) -> dict[str, str | None]:
        types = super().column_types(connection, rows, invisible)
        if isinstance(rows, sa.TableClause):
            for column in sa.inspect(connection).get_columns(rows.name, rows.schema):
                name, kind = column["name"], column["type"]
                if type(kind).__name__.endswith(("BLOB", "BINARY")):
                    types[name] = "binary"
                elif types.get(name) == "decimal":
                    types[name] = decimal_spec(kind.precision, kind.scale)
        return types

    def invisible_columns(self, connection: Any, rows: Any, needed: Iterable[str]) -> list[Any]:
        query = (
            "SELECT column_name FROM information_schema.columns WHERE LOCATE('INVISIBLE', extra) "
            "AND table_schema = COALESCE(:schema, DATABASE()) AND table_name = :name ORDER BY ordinal_position"
        )
        names = (
            self._database.catalog(connection, query, rows).scalars()
            if isinstance(rows, sa.TableClause)
            else ()
        )
        wanted = set(map(str.lower, needed))
        return [sa.column(name) for name in names if name.lower() in wanted]

    def rounded_columns(self, connection: Any, table: Any) -> list[str]:
        with connection.execute(sa.select(all_columns()).select_from(table).limit(0)) as result:
            return [column[0] for column in result.cursor.description if column[1] == _MYSQL_FLOAT]

    def _type(self, code: int, precision: int | None, scale: int | None) -> str | None:
        return "boolean" if (code, precision) == _MYSQL_BOOLEAN else _MYSQL_TYPES.get(code)

    def last_id(self, connection: Any, table: Any, column: str) -> Any:
        # MySQL 8 caches the value for a day. Other servers ignore the commented part.
        execute_raw(
            "SET @streamlog = 0 /*!80003 , SESSION information_schema_stats_expiry = 0 */", connection
        )
        query = (
            "SELECT auto_increment - 1 FROM information_schema.tables "
            "WHERE table_schema = COALESCE(:schema, DATABASE()) AND table_name = :name"
        )
        return self._database.catalog(connection, query, table).scalar()


def correct_types(types: dict[str, str | None], names: list[str], rows: list[Any]) -> None:
    """Change the declared types that the values contradict.

    SQLite allows text in a BLOB, which must not be taken for base64, and reports a column without a type as one.
    A boolean column of SQLite or MySQL can hold any small integer.
    """
    for index, name in enumerate(names):
        if types.get(name) == "binary" and any(isinstance(row[index], (str, int, float)) for row in rows):
            types[name] = None
        elif types.get(name) == "boolean" and any(
            type(row[index]) is int and row[index] not in (0, 1) for row in rows
        ):
            types[name] = "integer"


def as_double(name: str) -> Any:
    """Return an expression for one of the `rounded_columns` with all its digits."""
    return sa.column(sa.quoted_name(name, True)) + sa.literal_column("0e0")


def shortest_single(value: float) -> float:
    """Return the number with the fewest digits that is the same 32-bit float, such as 19.99 for 19.98999977."""
    for digits in range(6, 9):  # six are always exact, and the format removes trailing zeros
        with suppress(OverflowError):
            if _SINGLE.pack(short := float(f"{value:.{digits}g}")) == _SINGLE.pack(value):
                return short
    return float(f"{value:.9g}")


def source_dialect(database: Database) -> SourceDialect:
    """Return the dialect of a database."""
    return {"sqlite": _Sqlite, "postgresql": _PostgreSql, "mysql": _MySql}[database.name](database)
