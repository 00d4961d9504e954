"""The catalog queries of the polling sources, with one class per database.

Column types are named as in `streamlog.files.column_types`.
"""

from __future__ import annotations

import os
import re
from hashlib import blake2b
from typing import Any, Final

from streamlog.connectors.databases.databases import Database, execute_raw
from streamlog.connectors.databases.postgres_values import column_type
from streamlog.connectors.databases.sql_types import sa
from streamlog.errors import ConnectorError
from streamlog.files.column_types import decimal_spec

_SQLITE_TYPES: Final = {
    "boolean": r"BOOL(EAN)?",
    "integer": r"(UNSIGNED BIG |TINY|SMALL|MEDIUM|BIG)?INT(EGER|\d)?( UNSIGNED)?",
    "double": r"REAL|FLOAT|DOUBLE( PRECISION)?",
    "decimal": r"NUMERIC|DECIMAL|MONEY",
    "date": r"DATE",
    "time": r"TIME",
    "timestamp": r"DATETIME|TIMESTAMP( WITHOUT TIME ZONE)?",
    "timestamptz": r"TIMESTAMPTZ|TIMESTAMP WITH TIME ZONE",
    "binary": r"BLOB|(VAR)?BINARY",
}
_MYSQL_TYPES: Final = {
    **dict.fromkeys((1, 2, 3, 8, 9, 13), "integer"),
    4: "double", 5: "double", 7: "timestamptz", 10: "date", 11: "time", 12: "timestamp", 246: "decimal",
}  # fmt: skip
"""The type for each code of the client protocol. Text and binary columns share their codes."""
_MYSQL_BOOLEAN: Final = (1, 1)
"""The code and width of TINYINT(1), for which BOOLEAN is a synonym."""
_ADDRESS_OPTIONS: Final = ("host", "port", "dbname", "service", "unix_socket")
_PARTITIONS: Final = "SELECT relname FROM pg_class WHERE relispartition AND pg_table_is_visible(oid)"
_WRITERS: Final = """
WITH locks AS (SELECT * FROM pg_locks),
tables AS (SELECT database, relation FROM locks WHERE pid = pg_backend_pid())
SELECT virtualtransaction, pid FROM locks WHERE mode = 'RowExclusiveLock' AND (database, relation) IN (
  SELECT * FROM tables
  UNION SELECT database, objid FROM tables JOIN pg_depend ON refobjid = relation AND deptype IN ('a', 'i'))
UNION SELECT virtualtransaction, pid FROM locks JOIN pg_stat_activity USING (pid)
WHERE pid <> pg_backend_pid() AND datname = current_database() AND backend_type = 'client backend'
  AND xact_start <= CAST(:time AS timestamptz) + CAST(:margin AS interval)
"""
"""The transactions that write a table that this one has read, or its sequence, or that began by `:time`."""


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

    def unique_columns(self, connection: Any, table: Any) -> list[str]:
        """Return the columns of a table that are its primary key or have a unique index, each on its own."""
        primary = sa.inspect(connection).get_pk_constraint(table.name, table.schema)["constrained_columns"]
        indexes: dict[object, list[str]] = {}
        for index, column, _ in self._database.catalog(
            connection, self._database.unique_indexes_query, table
        ):
            indexes.setdefault(index, []).append(column)
        return [columns[0] for columns in (primary, *indexes.values()) if len(columns) == 1]

    def table_names(self, connection: Any) -> list[str]:
        """Return the tables of the default schema."""
        return sorted(sa.inspect(connection).get_table_names())

    def column_types(self, connection: Any, rows: Any) -> dict[str, str | None]:
        """Return the type of each column of a table or subquery."""
        with connection.execute(sa.select(sa.text("*")).select_from(rows).limit(0)) as result:
            return {
                column[0]: self._type(column[1], column[4], column[5]) for column in result.cursor.description
            }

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

    def column_types(self, connection: Any, rows: Any) -> dict[str, str | None]:
        # The driver does not report declared types, but a view inherits them.
        select = sa.select(sa.text("*")).select_from(rows).compile(connection)
        execute_raw(f"CREATE TEMP VIEW streamlog_types AS {select}", connection)
        try:
            columns = execute_raw("PRAGMA temp.table_info(streamlog_types)", connection).all()
        finally:
            execute_raw("DROP VIEW temp.streamlog_types", connection)
        return {column.name: _sqlite_type(column.type) for column in columns}

    def last_id(self, connection: Any, table: Any, column: str) -> Any:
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

    def writers(self, connection: Any, end: Any, kind: str | None) -> dict[str, int | None]:
        # now() is the start of a transaction, even if it writes much later. Local time is at least UTC-12.
        margin = {"timestamptz": "0", "timestamp": "12 hours"}.get(kind or "")
        return dict(connection.execute(sa.text(_WRITERS), {"time": margin and end, "margin": margin}).all())

    def open_transactions(self, connection: Any) -> set[str]:
        return set(connection.scalars(sa.text("SELECT DISTINCT virtualtransaction FROM pg_locks")))


class _MySql(SourceDialect):
    def column_types(self, connection: Any, rows: Any) -> dict[str, str | None]:
        types = super().column_types(connection, rows)
        if isinstance(rows, sa.TableClause):
            for column in sa.inspect(connection).get_columns(rows.name, rows.schema):
                name, kind = column["name"], column["type"]
                if type(kind).__name__.endswith(("BLOB", "BINARY")):
                    types[name] = "binary"
                elif types.get(name) == "decimal":
                    types[name] = decimal_spec(kind.precision, kind.scale)
        return types

    def _type(self, code: int, precision: int | None, scale: int | None) -> str | None:
        return "boolean" if (code, precision) == _MYSQL_BOOLEAN else _MYSQL_TYPES.get(code)

    def last_id(self, connection: Any, table: Any, column: str) -> Any:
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


def source_dialect(database: Database) -> SourceDialect:
    """Return the dialect of a database."""
    return {"sqlite": _Sqlite, "postgresql": _PostgreSql, "mysql": _MySql}[database.name](database)
