"""The dialect of MySQL and MariaDB, which are accessed through PyMySQL by default.

Source: the server and client error references of both products.
"""

import re
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, timedelta
from functools import partial
from math import isfinite
from typing import Any, Final

import msgspec

from streamlog.connectors.databases import column_values
from streamlog.connectors.databases.column_values import Converter
from streamlog.connectors.databases.databases import (
    Constraints,
    Database,
    DependencyError,
    Reflection,
    RowConflictError,
    Weigher,
    execute_raw,
)
from streamlog.connectors.databases.sql_types import is_number_type, sa
from streamlog.dates import datetime
from streamlog.errors import ConnectorError
from streamlog.values.times import timestamp_of

_KEY_CHARACTERS_MAX: Final = 768
"""InnoDB limits an index key to 3,072 bytes, and utf8mb4 reserves four bytes per character."""
_VARCHAR_MAX: Final = 16_383
_PRECISION_MAX, _SCALE_MAX = 65, 30
_TEXT_BYTES: Final = {"TINYTEXT": 2**8 - 1, "TEXT": 2**16 - 1, "MEDIUMTEXT": 2**24 - 1}
_FILE_NAME_MAX: Final = 251
_ESCAPED: Final = re.compile("[^0-9A-Za-z_\u00c0-\u05ff\u1e00-\u1fff]")
"""The characters that take five bytes in the name of a table's file."""
_TRANSACTIONAL_ENGINES: Final = ("innodb", "rocksdb", "ndbcluster")
_WEIGHTS_MAX: Final = 250
"""The number of strings that one query compares."""

_TABLE_EXISTS, _DUPLICATE_KEY, _ROW_TOO_LARGE, _PACKET_TOO_LARGE = 1050, 1062, 1118, 1153
_FOREIGN_KEY: Final = (1216, 1217, 1451, 1452)
_INVALID_ROW: Final = (
    *(1048, 1264, 1265, 1292, 1364, 1365, 1366, 1367, 1406, 1411, 1416, 1441, 1525, 1690),  # bad value
    *(3140, 3141, 3156, 3157, 3903, 3904, 3906, 4078),  # invalid JSON, or a value of the wrong type
    *(1267, 1270, 1271, 1300, 3854, 3988),  # a string outside the column's character set
    *(_ROW_TOO_LARGE, _PACKET_TOO_LARGE, 1301),
    *(1369, 1526, 1591, 3819, 4025),  # a failed check, or no partition for the row
    *(1906, 3105),  # a value for a generated column
    *(1172, 1242, 1643, 1644),  # an error in a trigger
)
_TRANSIENT: Final = (
    _TABLE_EXISTS,
    *(1053, 1152, 1158, 1159, 1160, 1161, 1317, 1927, 4031),  # the server has ended the connection
    *(0, 2002, 2003, 2006, 2013, 2055),  # the client has no connection
    *(1021, 1040, 1114, 1203, 1226),  # out of disk space or connections
    *(1020, 1205, 1213, 1305, 1412),  # lock conflicts; a deadlock also discards savepoints
    *(1290, 1836),  # read-only during a failover
)

_OF_TABLE: Final = "WHERE table_schema = COALESCE(:schema, DATABASE()) AND table_name = :name"
_COLUMNS: Final = (
    "SELECT column_name, is_nullable = 'YES', column_default <> 'NULL' "
    f"FROM information_schema.columns {_OF_TABLE}"
)
_COLLATION: Final = f"""
SELECT character_set_name, collation_name FROM information_schema.columns
{_OF_TABLE} AND column_name = :column"""
_TRIGGERS: Final = """
SELECT action_timing = 'BEFORE' AND event_manipulation = 'INSERT' FROM information_schema.triggers
WHERE event_object_schema = COALESCE(:schema, DATABASE()) AND event_object_table = :name"""
_CASCADES: Final = (
    "SELECT delete_rule NOT IN ('NO ACTION', 'RESTRICT') FROM information_schema.referential_constraints "
    "WHERE referenced_table_name = :name AND unique_constraint_schema = COALESCE(:schema, DATABASE())"
)
_MARIADB_PERIOD: Final = (
    f"SELECT column_name FROM information_schema.columns {_OF_TABLE} "
    "AND generation_expression IN ('ROW START', 'ROW END')"
)
_MARIADB_CHECKS: Final = (
    "SELECT check_clause FROM information_schema.check_constraints "
    "WHERE constraint_schema = COALESCE(:schema, DATABASE()) AND table_name = :name"
)

_TIMESTAMP, _TIME, _JSON = 7, 11, 245
"""Column type codes of the client protocol."""
_OFFSET_MINUTES: Final = range(-779, 781)
"""The UTC offsets that MariaDB accepts for a session."""


class MySql(Database):
    """A MySQL or MariaDB database.

    A session has the server's time zone, so that `NOW()` and column defaults mean what they do in other programs.
    The zone is set as its current offset, because with daylight saving time a TIMESTAMP would be ambiguous for an
    hour each year. TIMESTAMP values are converted between that offset and UTC.
    """

    name = "mysql"
    columns_max = 1_017
    unique_indexes_query = (
        "SELECT index_name, IF(sub_part IS NULL, column_name, NULL), NULL FROM information_schema.statistics "
        f"{_OF_TABLE} AND non_unique = 0"
    )
    without_foreign_keys = "SET foreign_key_checks = 0"
    has_session_offset = True
    decimal_digits_max = _PRECISION_MAX, _SCALE_MAX

    def __init__(self, url: Any) -> None:
        super().__init__(url)
        self._is_pymysql = self.engine.driver == "pymysql"
        self._offset = timedelta()
        self.column_types |= {
            **dict.fromkeys(("numeric", "decimal"), sa.Numeric(_PRECISION_MAX, _SCALE_MAX)),
            **dict.fromkeys(("timestamp", "timestamptz"), self._dialect.DATETIME(fsp=6)),
            "time": self._dialect.TIME(fsp=6),
            "text": self._dialect.LONGTEXT(),
            "binary": self._dialect.LONGBLOB(),
        }
        sa.event.listen(self.engine, "connect", self._configure)
        sa.event.listen(self.engine, "begin", self.follow_time_zone)

    def _configure(self, connection: Any, _: object) -> None:
        """Reject invalid values instead of truncating them, store a key of 0 as 0, and limit statements."""
        with connection.cursor() as cursor:
            cursor.execute("SET @streamlog_zone = @@time_zone")
            cursor.execute(
                "SET time_zone = '+00:00', sql_mode = "
                "CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'STRICT_ALL_TABLES', 'NO_AUTO_VALUE_ON_ZERO')"
            )
            cursor.execute("SELECT @@max_allowed_packet")
            [bytes_max] = cursor.fetchone()
        if self._is_pymysql:
            connection.cursorclass = _limited(connection.cursorclass, bytes_max)

    def configure_reading(self, connection: Any, _: object) -> None:
        if self._is_pymysql:
            connection.decoders = {
                **connection.decoders,
                _TIMESTAMP: self._utc,
                _TIME: str,
                _JSON: msgspec.Raw,
            }

    def follow_time_zone(self, connection: Any) -> None:
        if not self._is_pymysql:  # other drivers stay in UTC
            return
        current, wanted = connection.exec_driver_sql(
            "SELECT TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), NOW()), "
            "TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', @streamlog_zone))"
        ).one()
        self.server_minutes = wanted if wanted in _OFFSET_MINUTES else 0
        minutes = self.server_minutes if self.fixed_minutes is None else self.fixed_minutes
        if minutes != current:
            connection.exec_driver_sql(f"SET time_zone = '{zone_name(minutes)}'")
        self._offset = timedelta(minutes=minutes)

    def _local(self, value: Any) -> Any:
        """Convert a naive `datetime` in UTC, or a timestamp that ends in `+00:00`, to the session's time."""
        if isinstance(value, str) and re.fullmatch(r"\d{4}-\d\d-\d\d [\d:.]+\+00:00", value):
            return str(timestamp_of(value).replace(tzinfo=None) + self._offset)
        return value + self._offset if isinstance(value, datetime) else value

    def _utc(self, value: str) -> datetime | str:
        try:
            return (timestamp_of(value) - self._offset).replace(tzinfo=UTC)
        except ValueError:  # the zero date
            return value

    def _error_class(self, error: Exception, state: str, default: type[Exception]) -> type[Exception]:
        code = _error_code(error)
        if code in _FOREIGN_KEY:
            return DependencyError
        if code == _DUPLICATE_KEY:
            return RowConflictError
        if code in _TRANSIENT:
            return default
        if code in _INVALID_ROW or state.startswith(("22", "23", "45")):  # a SIGNAL may choose its own code
            return ValueError
        return ConnectorError if default is ConnectionError else default

    def restore_foreign_keys(self) -> None:
        self.close()  # the setting lasts for the session

    def is_identifier(self, name: str) -> bool:
        return (
            super().is_identifier(name)
            and len(name) <= 64
            and not name[-1].isspace()
            and max(name) <= "\uffff"
        )

    def is_table_identifier(self, name: str) -> bool:
        file_name_bytes = len(name) + 4 * len(_ESCAPED.findall(name))
        return (
            self.is_identifier(name)
            and file_name_bytes <= _FILE_NAME_MAX
            and not name.startswith("#mysql50#")
        )

    def reflect(self, connection: Any, schema: str | None, name: str) -> Reflection:
        table, types, *_ = super().reflect(connection, schema, name)
        for column_name, is_nullable, has_default in self.catalog(connection, _COLUMNS, table):
            if (column := table.columns.get(column_name)) is not None:
                column.nullable &= bool(is_nullable) or column.primary_key
                if has_default and column.server_default is None:
                    column.server_default = sa.FetchedValue()
        default = table.kwargs.get(f"{self.engine.name}_default charset")
        for kind in types.values():
            if isinstance(kind, sa.String):
                kind.charset = getattr(kind, "charset", None) or default
        if not self.engine.dialect.is_mariadb:
            return Reflection(table, types)
        period = set(self.catalog(connection, _MARIADB_PERIOD, table).scalars())
        checks = set(self.catalog(connection, _MARIADB_CHECKS, table).scalars())
        for column_name, kind in types.items():  # a JSON column is text with a check
            kind.is_json = any(f"json_valid({mark}{column_name}{mark})" in checks for mark in '`"')
        return Reflection(table, types, period=period, rounds_timestamps=False)

    def constraints(self, connection: Any, table: Any) -> Constraints:
        foreign_keys = sa.inspect(connection).get_foreign_keys(table.name, table.schema)
        cascades = self.catalog(connection, _CASCADES, table).scalars().all()
        engine = table.kwargs.get(f"{self.engine.name}_engine")
        if engine and engine.lower() not in _TRANSACTIONAL_ENGINES:
            raise ConnectorError(
                f"table {table.fullname!r} uses {engine}, which has no transactions. "
                f"Convert it: ALTER TABLE {self.qualified(table)} ENGINE = InnoDB"
            )
        return Constraints(self.catalog(connection, _TRIGGERS, table).scalars().all(), foreign_keys, cascades)

    def converter(self, kind: Any) -> Converter:
        if getattr(kind, "is_json", False):
            return _mariadb_json
        convert = super().converter(kind)
        match type(kind).__name__:
            case "YEAR":
                return _year
            case "BIT":
                return partial(_bits, kind.length or 1)
            case "SET":
                return partial(_subset, set(kind.values))
            case "TIME":
                return _time
            case "TINYTEXT" | "TEXT" | "MEDIUMTEXT" as name:
                is_utf8 = (getattr(kind, "charset", None) or "utf8").startswith("utf8")
                # In other character sets, the database makes the exact check.
                return partial(
                    column_values.bounded_bytes if is_utf8 else column_values.bounded_text, _TEXT_BYTES[name]
                )
            case "BINARY":  # a key matches only with its padding
                return lambda value: convert(value).ljust(kind.length or 1, b"\0")
            case "REAL" | "FLOAT" if getattr(kind, "scale", None) is None:
                convert = _single
        return (
            partial(_finite, getattr(kind, "unsigned", False), convert) if is_number_type(kind) else convert
        )

    def parameter_type(self, kind: Any) -> Any:
        return _timestamp_type(self._local) if isinstance(kind, sa.TIMESTAMP) else kind

    def weigher(self, connection: Any, column: Any, collation: str | None) -> Weigher | None:
        if not isinstance(column.type, sa.String):
            return None
        charset, collation = self.catalog(connection, _COLLATION, column.table, column.name).first()
        is_char = isinstance(column.type, sa.CHAR)
        if collation is None or (collation.endswith(("_nopad_bin", "_0900_bin")) and not is_char):
            return None
        collated = f"CONVERT(%s USING {charset}) COLLATE {collation}"
        ignores_padding = is_char or connection.exec_driver_sql(f"SELECT {collated} = ''", (" ",)).scalar()

        def weigh(values: list[str]) -> list[object]:
            weights: list[object] = []
            with self.transaction() as connection:
                for start in range(0, len(values), _WEIGHTS_MAX):
                    some = [
                        v.rstrip(" ") if ignores_padding else v for v in values[start : start + _WEIGHTS_MAX]
                    ]
                    query = "SELECT " + ", ".join([f"WEIGHT_STRING({collated}) AS w"] * len(some))
                    weights += connection.exec_driver_sql(query, tuple(some)).one()
            # CONVERT writes `?` for a character that the column cannot hold.
            return [(weight, value.count("?")) for weight, value in zip(weights, values, strict=True)]

        return weigh

    def new_table(self, name: str, *columns: Any, comment: str, **options: Any) -> Any:
        # The default collations would treat `a`, `A` and `a ` as one key.
        collation = "utf8mb4_nopad_bin" if self.engine.dialect.is_mariadb else "utf8mb4_0900_bin"
        for option, value in {"engine": "InnoDB", "charset": "utf8mb4", "collate": collation}.items():
            options[f"{self.engine.name}_{option}"] = value
        return super().new_table(name, *columns, comment=comment, **options)

    def key_type(self, kind: Any, count: int = 1) -> Any:
        if kind is self.column_types["binary"]:
            return sa.VARBINARY(_KEY_CHARACTERS_MAX // count)
        is_unbounded = isinstance(kind, (sa.String, sa.JSON))  # which MySQL cannot index
        return sa.String(_KEY_CHARACTERS_MAX // count) if is_unbounded else kind

    def define(self, connection: Any, execute: Callable[[Any], Any]) -> None:
        try:
            execute(connection)
        except sa.exc.DBAPIError as error:
            if _error_code(error.orig) == _TABLE_EXISTS:
                return  # Another sink has just created it. Callers read the definition afterwards.
            if _error_code(error.orig) != _ROW_TOO_LARGE:
                raise
            # InnoDB assumes that every string is long. A row that really is too large is still rejected.
            connection.exec_driver_sql("SET SESSION innodb_strict_mode = OFF")
            execute(connection)

    def retyping(self, connection: Any, column: Any, kind: str) -> str:
        # MODIFY drops whatever it omits, so repeat the rest of the column's definition.
        definition = execute_raw(f"SHOW CREATE TABLE {self.qualified(column.table)}", connection).one()[1]
        spellings = [f"{mark}{column.name.replace(mark, mark * 2)}{mark}" for mark in ("`", '"', "")]
        pattern = rf"^  ({'|'.join(map(re.escape, spellings))}) \w+(?:\([\d,]+\))?(?: unsigned)?(.*?),?$"
        if (line := re.search(pattern, definition, re.MULTILINE)) is None:
            raise ConnectorError(f"SHOW CREATE TABLE has no column {column.name!r}")
        return f"MODIFY {line[1]} {kind}{line[2]}"

    def wider_types(self, column: Any, kind: Any, values: list[Any], may_be_text: bool) -> Iterator[Any]:
        if isinstance(kind, sa.String):
            if not isinstance(kind, (sa.Enum, self._dialect.SET)):
                yield from self._longer_strings(column, values)
            return
        signs = (True, False) if getattr(kind, "unsigned", False) else (False,)
        if isinstance(kind, sa.Integer) and not isinstance(kind, sa.BigInteger):
            yield from (self._dialect.BIGINT(unsigned=is_unsigned) for is_unsigned in signs)
        if not is_number_type(kind):
            yield from super().wider_types(column, kind, values, may_be_text=False)
        elif not isinstance(kind, sa.Float):
            digits, scale = getattr(kind, "precision", None) or 0, getattr(kind, "scale", None) or 0
            scale = max(scale, min(_SCALE_MAX, _PRECISION_MAX - digits + scale))
            yield from (
                self._dialect.NUMERIC(_PRECISION_MAX, scale, unsigned=is_unsigned) for is_unsigned in signs
            )
        if may_be_text:
            yield self.column_types["text"]

    def _longer_strings(self, column: Any, values: list[Any]) -> Iterator[Any]:
        """Yield string types. TEXT cannot have a plain default, or be indexed in full."""
        is_indexed = column.primary_key or any(column.name in index.columns for index in column.table.indexes)
        is_text = type(column.type).__name__.endswith("TEXT")
        if not is_text and (is_indexed or column.server_default is not None):
            limit = _KEY_CHARACTERS_MAX if is_indexed else _VARCHAR_MAX
            sizes = sorted(len(column_values.to_text(value)) for value in values)
            # Spare capacity avoids an ALTER TABLE for every additional character.
            for bits, size in {size.bit_length(): size for size in sizes if size <= limit}.items():
                yield from map(sa.String, dict.fromkeys((min(2**bits, limit), size)))
        if is_text or not is_indexed:
            yield self.column_types["text"]

    def literal(self, value: Any) -> Any:
        # The session's offset is known once the transaction has begun.
        return sa.bindparam(None, callable_=partial(self._local, value), type_=sa.types.NullType())

    def can_upsert(self, names: list[str], has_other_unique_index: bool) -> bool:
        # It overwrites any row with the same unique value, and PyMySQL does not unescape `%` after VALUES.
        return not has_other_unique_index and "%" not in "".join(names)

    def upsert(self, table: Any, keys: list[str], names: list[str]) -> Any:
        statement, changed = self.insert(table), [name for name in names if name not in keys]
        return statement.on_duplicate_key_update({name: statement.inserted[name] for name in changed or keys})


def _error_code(error: BaseException) -> int:
    return error.args[0] if error.args and isinstance(error.args[0], int) else 0


def zone_name(minutes: int) -> str:
    """Format a UTC offset, such as `-03:30`."""
    hours, rest = divmod(abs(minutes), 60)
    return f"{'-' if minutes < 0 else '+'}{hours:02}:{rest:02}"


def _timestamp_type(to_local: Converter) -> Any:
    """Return a SQLAlchemy type for a TIMESTAMP column that takes values in UTC."""

    class Timestamp(sa.TypeDecorator):  # type: ignore[misc]
        impl = sa.TIMESTAMP
        cache_ok = True

        def process_bind_param(self, value: Any, _: object) -> Any:
            return to_local(value)

    return Timestamp()


def _limited(base: Any, bytes_max: int) -> Any:
    """Return a cursor class that rejects an oversized statement. The server would just close the connection."""

    class Cursor(base):  # type: ignore[misc]
        max_stmt_length = min(base.max_stmt_length, bytes_max // 2)

        def execute(self, query: Any, args: Any = None) -> Any:
            query = self.mogrify(query, args)
            size = len(query.encode("utf-8", "surrogateescape") if isinstance(query, str) else query)
            if size + 2 > bytes_max:
                message = f"the statement has {size:,} bytes, and max_allowed_packet is {bytes_max:,}"
                raise self.connection.DataError(_PACKET_TOO_LARGE, message)
            return super().execute(query)

    return Cursor


# -- converters ----------------------------------------------------------------------------------------------


def _year(value: Any) -> int:
    return (
        0 if type(value) is int and value == 0 else column_values.to_integer(1901, 2156, False, value)
    )  # 24 would be 2024


def _bits(count: int, value: Any) -> int:
    if isinstance(value, str):  # it may be digits, bits or base64
        raise ValueError
    return column_values.to_integer(0, 2**count, True, value)


def _subset(members: set[str], value: Any) -> str:
    if isinstance(value, str) and (not value or members.issuperset(value.split(","))):
        return value
    raise ValueError


def _time(value: Any) -> str:
    if isinstance(value, str) and value.isdigit() and len(value) < 6:  # 1030 is 00:10:30 only to MySQL
        raise ValueError
    return column_values.to_time_text(False, value)


def _mariadb_json(value: Any) -> str:
    """Serialize a value. MariaDB returns JSON as text, so a string that holds a document counts as one."""
    if isinstance(value, str) and value.lstrip().startswith(("{", "[", '"')):
        with suppress(msgspec.DecodeError):
            msgspec.json.decode(value, type=msgspec.Raw)
            return value
    return column_values.json_text(value)


def _single(value: Any) -> Any:
    """Round to single precision, because MySQL compares a FLOAT key with its parameter as doubles."""
    try:
        return struct.unpack("<f", struct.pack("<f", column_values.to_decimal(value)))[0]
    except OverflowError, struct.error:
        raise ValueError from None


def _finite(is_unsigned: bool, convert: Converter, value: Any) -> Any:
    number = convert(value)
    if not isfinite(number) or (is_unsigned and number < 0):
        raise ValueError
    return number
