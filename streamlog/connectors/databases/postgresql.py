"""The PostgreSQL dialect, which is accessed through psycopg 3 by default."""

import re
from collections.abc import Iterator
from datetime import UTC
from decimal import Context, Decimal
from functools import lru_cache, partial
from typing import Any, Final
from zlib import crc32

from streamlog.connectors.databases import column_values
from streamlog.connectors.databases.column_values import Converter
from streamlog.connectors.databases.databases import (
    Constraints,
    Database,
    Reflection,
    Weigher,
    identity_columns,
)
from streamlog.connectors.databases.postgres_copy import copy_rows
from streamlog.connectors.databases.postgres_sequences import SEQUENCES, ColumnSequence
from streamlog.connectors.databases.postgres_values import SETTINGS, adapt
from streamlog.connectors.databases.sql_types import is_money, is_number_type, sa, without_domains
from streamlog.dates import date
from streamlog.errors import ConnectorError

_LOGIN_REJECTED: Final = re.compile(
    "password authentication failed|no password supplied|authentication failed for user|no pg_hba.conf entry|"
    '(role|database) "[^"]*" does not exist|permission denied for database|is not permitted to log in|'
    "must be superuser or replication role|permission denied to start WAL sender"
)
"""The English messages of a permanently rejected login, which has no error code. Others count as transient."""
_INVALID_ROW: Final = ("21", "27", "38", "42804", "42846", "44", "54000", "54001", "P0")
"""The SQLSTATE prefixes of errors in triggers, check options, and values of the wrong type or size."""
_ROW_CHECKS: Final = ("exec_stmt_raise", "ExecWithCheckOptions")
"""The server's functions that report a RAISE with any SQLSTATE, and a violation of row-level security."""
_TRANSIENT: Final = ("08", "40", "53", "55P03", "57", "58")

_OVERRIDES_IDENTITY: Final = "streamlog_overrides_identity"
"""The execution option of an INSERT that needs OVERRIDING SYSTEM VALUE, which SQLAlchemy cannot express."""
_INSERT_COLUMNS: Final = re.compile(r"""INSERT INTO (?:"[^"]*"|[^"(])+\((?:"[^"]*"|[^")])+\)""")
_TRIGGERS: Final = """
WITH RECURSIVE parts (id) AS (
  SELECT CAST(CAST(:qualified AS regclass) AS oid) UNION SELECT inhrelid FROM pg_inherits, parts WHERE inhparent = id)
SELECT tgtype & 7 = 7 FROM pg_trigger, parts WHERE tgrelid = id AND NOT tgisinternal AND tgenabled <> 'D'
UNION SELECT false FROM pg_rewrite, parts WHERE ev_class = id"""
"""For each trigger or rule of a table and its partitions, whether it runs before a row is inserted."""
_CASCADES: Final = (
    "SELECT confdeltype NOT IN ('a', 'r') FROM pg_constraint WHERE confrelid = CAST(:qualified AS regclass)"
)
_ROW_SECURITY: Final = "SELECT row_security_active(CAST(:qualified AS regclass))"
_WRITE_RULES: Final = (
    "SELECT 1 FROM pg_rewrite WHERE ev_class = CAST(:qualified AS regclass) AND ev_type IN ('2', '3')"
)
_COLUMN_TYPE: Final = """
SELECT format_type(atttypid, atttypmod),
  CASE WHEN attcollation = typcollation THEN '' ELSE format(' COLLATE %s.%I', collnamespace::regnamespace, collname) END,
  collisdeterministic
FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_collation c ON c.oid = attcollation
WHERE attrelid = CAST(:qualified AS regclass) AND attname = :column"""
"""A column's type, its COLLATE clause or an empty string, and whether the collation compares bytes."""
_SIZE: Final = """
WITH RECURSIVE types (id) AS (
  SELECT atttypid FROM pg_attribute WHERE attrelid = CAST(:qualified AS regclass) AND attname = :column
  UNION SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END FROM pg_type, types WHERE oid = id)
SELECT max(typlen) FROM pg_type, types WHERE oid = id"""
"""The fixed size of a column's values or array elements."""
_CHAR: Final = r"[\x01-\x7f]?|\\[0-3][0-7]{2}"
_COMPLETE_INTERVALS: Final = (None, "second", "day to second", "hour to second")
"""COPY and INSERT read `1:30` differently in MINUTE TO SECOND, so that type is checked too."""
_CACHED_MAX: Final = 10_000
_BEYOND_PYTHON: Final = re.compile(
    r"[+-]?infinity|(\d{4}-\d\d-\d\d[-+T :.\d]* BC|\d{5,}-\d\d-\d\d[-+T :.\d]*)", re.I
)
"""The dates and timestamps that PostgreSQL has and `datetime` lacks."""
_NAMED_ZONE: Final = re.compile(r"\d{4}-\d\d-\d\d[T ][\d:.]+ [A-Za-z][-+\w/]*")
_RANGE_TYPE: Final = re.compile(r"(DATE|TS|TSTZ)(MULTI)?RANGE")
_BOUND: Final = re.compile(r"[^,\[\](){}]+")


class PostgreSql(Database):
    """A PostgreSQL database."""

    name = "postgresql"
    columns_max = 1_600
    unique_indexes_query = (
        "SELECT indexrelid, attname, NULL FROM pg_index LEFT JOIN pg_attribute ON attrelid = indrelid "
        "AND attnum = ANY ((CAST(indkey AS int2[]))[0 : indnkeyatts - 1]) WHERE indrelid = CAST(:qualified AS regclass) "
        "AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL"
    )
    without_foreign_keys = "SET LOCAL session_replication_role = replica"
    is_case_sensitive = True
    alters_key_types = True
    holds_nan = True
    holds_nul = False
    deletes_by_list = True

    def __init__(self, url: Any) -> None:
        super().__init__(url)
        self.can_copy = self.is_psycopg = self.engine.driver == "psycopg"
        sa.event.listen(self.engine, "before_cursor_execute", _override_identity, retval=True)

    def configure_reading(self, connection: Any, _: object) -> None:
        if self.is_psycopg:  # return values in the same form as change data capture
            adapt(connection)
            for name, value in SETTINGS.items():
                connection.execute(f"SET {name} = '{value}'")
            connection.commit()

    def _error_class(self, error: Exception, state: str, default: type[Exception]) -> type[Exception]:
        is_row_check = getattr(getattr(error, "diag", None), "source_function", None) in _ROW_CHECKS
        if not state.startswith(_TRANSIENT) if is_row_check else state.startswith(_INVALID_ROW):
            return ValueError
        is_permanent = (
            state == "54011"  # too many columns
            or (state == "55000" and "ON CONFLICT" in str(error))  # a deferrable key
            or _LOGIN_REJECTED.search(str(error))
        )
        return ConnectorError if default is ConnectionError and is_permanent else default

    def set_constraints(self, connection: Any, mode: str) -> None:
        connection.exec_driver_sql(f"SET CONSTRAINTS ALL {mode}")

    def order_deletes(self, connection: Any, connector: str, deletes: bool) -> None:
        # A DELETE does not wait for a row that has not been committed yet.
        mode = "" if deletes else "_shared"
        connection.exec_driver_sql(f"SELECT pg_advisory_xact_lock{mode}({crc32(connector.encode())})")

    def is_identifier(self, name: str) -> bool:
        return super().is_identifier(name) and len(name.encode()) <= 63  # a longer one would be truncated

    def is_in_destination(self, schema: str | None) -> bool:
        # A URL that sets `search_path` may name the captured database, where the schema has the source table.
        has_path = "search_path" in str(self.engine.url.query.get("options", ""))
        return not has_path and not re.fullmatch("pg_.*|information_schema", schema or "")

    def reflect(self, connection: Any, schema: str | None, name: str) -> Reflection:
        table, declared, *_ = super().reflect(connection, schema, name)
        types = {column: _base_type(kind) for column, kind in declared.items()}
        for column in table.columns:
            self._add_check(connection, column)
        for kind in filter(is_money, types.values()):
            kind.scale = connection.scalar(sa.text("SELECT scale(CAST(CAST(0 AS money) AS numeric))"))
        return Reflection(table, types)

    def _add_check(self, connection: Any, column: Any) -> None:
        """If a column's innermost type silently truncates, give it a `check_text` function and a `declared` name."""
        kind = without_domains(column.type)
        while isinstance(kind, sa.ARRAY):
            kind = without_domains(kind.item_type)
        if type(kind) is sa.String:  # SQLAlchemy does not tell the two types apart
            size = self.catalog(connection, _SIZE, column.table, column.name).scalar()
            if size == 1:
                kind.declared, kind.check_text = '"char"', partial(column_values.matching, _CHAR)
            else:  # the size includes a terminator
                kind.declared, kind.check_text = "name", partial(column_values.bounded_bytes, size - 1)
        elif type(kind).__name__ == "INTERVAL" and kind.fields not in _COMPLETE_INTERVALS:
            kind.declared = f"INTERVAL {kind.fields.upper()}"
            kind.check_text = lru_cache(_CACHED_MAX)(partial(_interval, self, kind.declared))

    def constraints(self, connection: Any, table: Any) -> Constraints:
        foreign_keys = sa.inspect(connection).get_foreign_keys(table.name, table.schema)
        cascades = self.catalog(connection, _CASCADES, table).scalars().all()
        allows_copy = not self.catalog(connection, _ROW_SECURITY, table).scalar()
        allows_upsert = not self.catalog(connection, _WRITE_RULES, table).scalar()  # they forbid ON CONFLICT
        triggers = self.catalog(connection, _TRIGGERS, table).scalars().all()
        sequences = [ColumnSequence(*row) for row in self.catalog(connection, SEQUENCES, table)]
        return Constraints(triggers, foreign_keys, cascades, allows_copy, allows_upsert, sequences)

    def converter(self, kind: Any) -> Converter:
        base, type_name = without_domains(kind), type(kind).__name__
        if hasattr(base, "check_text"):
            return lambda value: base.check_text(column_values.to_text(value))
        if isinstance(kind, sa.ARRAY):
            return partial(_array, self.converter(kind.item_type))
        if isinstance(kind, sa.DateTime):
            return partial(_date_text, _timestamptz if kind.timezone else column_values.to_timestamp)
        if isinstance(kind, sa.Date):
            return partial(_date_text, column_values.to_date)
        if type_name in ("REAL", "FLOAT"):
            return _single
        if type_name == "BIT":  # a cast would pad or truncate it
            return partial(
                column_values.matching, f"[01]{{{'0,' if kind.varying else ''}{kind.length or ''}}}"
            )
        if type_name == "CIDR":  # 5 would be 5.0.0.0/8
            return partial(column_values.matching, ".*")
        if is_money(kind):
            return partial(_money, getattr(kind, "scale", 2))
        if match := _RANGE_TYPE.fullmatch(type(base).__name__):
            bounds = {"DATE": column_values.to_date, "TS": column_values.to_timestamp, "TSTZ": _timestamptz}
            return partial(_date_range, bounds[match[1]])
        return super().converter(kind)

    def parameter_type(self, kind: Any) -> Any:
        return _encoded_type(kind)

    def weigher(self, connection: Any, column: Any, collation: str | None) -> Weigher | None:
        if isinstance(column.type, (sa.Integer, sa.Uuid, sa.Date, sa.Enum)):
            return None
        kind, collate, is_deterministic = self._column_type(connection, column)
        if is_deterministic and kind.partition("(")[0] in ("text", "character varying"):
            return None
        typed = f"CAST(value AS {kind}){collate}"
        query = sa.text(
            "SELECT min(value) OVER (PARTITION BY {}) ".format(typed.replace(":", "\\:"))
            + "FROM unnest(CAST(:values AS text[])) WITH ORDINALITY AS given (value, number) ORDER BY number"
        )

        def weigh(values: list[str]) -> list[object]:
            with self.transaction() as connection:
                return list(connection.scalars(query, {"values": values}))

        return weigh

    def key_cast(self, connection: Any, column: Any) -> Any:
        base = without_domains(column.type)
        if isinstance(base, sa.Enum) and base is not column.type:
            return sa.literal_column(base.compile(dialect=self.engine.dialect))
        # NullType: a composite.
        if isinstance(base, (sa.JSON, sa.ARRAY, sa.types.NullType)) or is_money(base):
            return sa.literal_column(self._column_type(connection, column)[0])
        return None

    def _column_type(self, connection: Any, column: Any) -> Any:
        return self.catalog(connection, _COLUMN_TYPE, column.table, column.name).one()

    def lock_definition(self, connection: Any, table: str) -> None:
        connection.execute(sa.select(sa.func.pg_advisory_xact_lock(sa.func.hashtext(table))))

    def retyping(self, connection: Any, column: Any, kind: str) -> str:
        name, collate = self.quoted(column.name), self._column_type(connection, column)[1]
        if isinstance(column.type, sa.Boolean) and kind == "BIGINT":
            return f"ALTER COLUMN {name} TYPE {kind} USING {name}::integer"
        # A direct cast would round floats to 15 digits.
        return f"ALTER COLUMN {name} TYPE {kind}{collate} USING {name}::text::{kind}"

    def wider_types(self, column: Any, kind: Any, values: list[Any], may_be_text: bool) -> Iterator[Any]:
        if may_be_text and isinstance(kind, sa.Boolean) and all(type(value) is int for value in values):
            yield sa.BigInteger()  # a BOOLEAN of MySQL or SQLite may hold any integer
        yield from super().wider_types(column, kind, values, may_be_text)

    def like_operand(self, column: Any) -> Any:
        return sa.cast(column, sa.Text).collate("C")  # LIKE needs a deterministic collation

    def insert(self, table: Any) -> Any:
        return super().insert(table).execution_options(**{_OVERRIDES_IDENTITY: bool(identity_columns(table))})

    def copy(self, connection: Any, table: Any, columns: dict[str, list[Any]], keys: list[str]) -> None:
        upsert = self.upsert(table, keys, list(columns)) if keys else None
        copy_rows(self, connection, table, list(columns), zip(*columns.values(), strict=True), upsert)

    def for_many_rows(self, insert: Any) -> Any:
        # RETURNING makes SQLAlchemy send one statement. psycopg's `executemany` logs each failure.
        return insert.returning(sa.literal_column("1"))


def _override_identity(
    _connection: Any, _cursor: Any, statement: str, parameters: Any, context: Any, _is_many: bool
) -> tuple[str, Any]:
    if context.execution_options.get(_OVERRIDES_IDENTITY) and (columns := _INSERT_COLUMNS.match(statement)):
        statement = f"{columns[0]} OVERRIDING SYSTEM VALUE{statement[columns.end() :]}"
    return statement, parameters


def _base_type(kind: Any) -> Any:
    """Return the type underlying a PostgreSQL domain whose values need conversion, or else `kind`."""
    base = without_domains(kind)
    if isinstance(base, sa.ARRAY) and isinstance(
        item := without_domains(base.item_type), (sa.Date, sa.DateTime)
    ):
        return sa.ARRAY(item)
    is_converted = is_number_type(base) or is_money(base) or isinstance(base, (sa.Date, sa.DateTime, sa.Time))
    return base if is_converted else _encoded_type(kind)


def _encoded_type(kind: Any) -> Any:
    """Return the type underlying a domain of bytes, JSON or arrays, or else `kind`."""
    base = without_domains(kind)
    if isinstance(base, sa.ARRAY) and (item := _encoded_type(base.item_type)) is not base.item_type:
        return sa.ARRAY(item)
    return base if isinstance(base, (sa.LargeBinary, sa.JSON, sa.ARRAY)) else kind


# -- converters ----------------------------------------------------------------------------------------------


def _array(item: Converter, value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise ValueError
    return [
        None if element is None else _array(item, element) if isinstance(element, list) else item(element)
        for element in value
    ]


def _single(value: Any) -> str:
    # A string takes the column's type, so a key compares equal after rounding.
    return str(column_values.to_decimal(value))


def _money(scale: int, value: Any) -> Decimal | str:
    # In the server's format, such as $1,000.50.
    if isinstance(value, str) and not column_values.NUMBER.fullmatch(value):
        if scale and re.search(rf"\.\d{{{scale}}}\d*[1-9]\d*\D*$", value):
            raise ValueError
        return value
    return column_values.to_fixed(Context(19), Decimal(1).scaleb(-scale), False, value)


def _timestamptz(value: Any) -> date | str:
    """Convert a value for a column with a time zone. A value without one is in UTC, not in the session's."""
    if isinstance(value, str) and _NAMED_ZONE.fullmatch(value) and value[-3:].upper() not in (" AM", " PM"):
        return value
    return column_values.to_timestamp(value).replace(tzinfo=UTC)


def _date_range(convert: Converter, value: Any) -> str:
    """Convert each bound of a range or multirange as for a column of the bound's type."""

    def bound(match: re.Match[str]) -> str:
        text = match[0].replace('"', "").strip()
        return match[0] if text.lower() in ("", "empty") else f'"{_date_text(convert, text)}"'

    return _BOUND.sub(bound, column_values.to_literal(value))


def _date_text(convert: Converter, value: Any) -> str:
    """Return a date or timestamp in a form that leaves PostgreSQL nothing to guess."""
    try:
        return str(convert(value))
    except ValueError:
        if isinstance(value, str) and _BEYOND_PYTHON.fullmatch(value):
            return value
        raise


def _interval(database: Database, declared: str, text: str) -> str:
    """Return the server's spelling of an interval. Raise `ValueError` if the type would drop a part of it."""
    if re.fullmatch(r"[-+]?\d+", text):  # in SQL, a number counts the last field
        text += f" {declared.split()[-1]}"
    query = (
        f"SELECT CAST(v AS text) FROM CAST(CAST(:text AS text) AS interval) v WHERE v = CAST(v AS {declared})"
    )
    with database.transaction() as connection:
        spelling: str | None = connection.scalar(sa.text(query), {"text": text})
    if spelling is None:
        raise ValueError
    return spelling
