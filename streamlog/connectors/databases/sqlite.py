"""The SQLite dialect.

A table may hold a key in several spellings. SQLite compares dates and times as text, so `10:00:00` and
`10:00:00.000000` are different keys. A column without a type also tells `12` from `"12"`, which a record key does not.
"""

import re
from collections.abc import Callable, Iterator
from datetime import time
from decimal import Decimal
from functools import partial
from typing import Any, Final

import msgspec

from streamlog.connectors.databases import column_values
from streamlog.connectors.databases.column_values import Converter
from streamlog.connectors.databases.databases import (
    UNTYPED_COLUMN,
    Constraints,
    Database,
    Reflection,
    RowConflictError,
    Spellings,
    Weigher,
    execute_raw,
)
from streamlog.connectors.databases.sql_types import AnyValue, is_number_type, sa
from streamlog.dates import date, datetime
from streamlog.errors import ConfigError, ConnectorError

_TRANSIENT: Final = re.compile("locked|busy|disk")
"""Other operational errors, such as a missing table or directory, are permanent."""
_OTHER_TYPES: Final = (
    "SELECT name, upper(type) FROM pragma_table_info(:name) "
    "WHERE type NOT LIKE 'NUM%' AND type NOT LIKE 'DEC%'"
)
_IS_STRICT: Final = "SELECT strict FROM pragma_table_list(:name)"
_ROWID: Final = (
    "SELECT name FROM pragma_table_info(:name) "
    "WHERE pk AND 'pk' NOT IN (SELECT origin FROM pragma_index_list(:name))"
)
_DEFINITIONS: Final = """
SELECT type, sql FROM sqlite_master WHERE tbl_name = :name COLLATE NOCASE AND sql NOT NULL ORDER BY type <> 'table'"""
_STORED_COLUMNS: Final = "SELECT name, type FROM pragma_table_info(:name)"
_UNTYPED: Final = "UNTYPED_TEXT"
"""A type with text affinity. It replaces the comment `UNTYPED_COLUMN`, because SQLite has no comments."""
_ON_CONFLICT: Final = re.compile(r"\bON\s+CONFLICT\b", re.IGNORECASE)
_BEFORE_INSERT: Final = re.compile(r"(?<!\sAFTER)\sINSERT\s+ON\b", re.IGNORECASE)
_COLLATIONS: Final[dict[str, Callable[[str], object]]] = {
    "NOCASE": lambda value: value.encode().lower(),  # ASCII letters only
    "RTRIM": lambda value: value.rstrip(" "),
}


class Sqlite(Database):
    """A SQLite database. It does not enforce foreign keys by default."""

    name = "sqlite"
    columns_max = 2_000
    unique_indexes_query = (
        "SELECT i.name, c.name, c.coll FROM pragma_index_list(:name) i, pragma_index_xinfo(i.name) c "
        'WHERE i."unique" AND NOT i.partial AND c."key"'
    )
    has_schemas = False
    lowercases_ascii_only = True
    alters_types = False
    can_list_keys = False
    can_copy = True

    def __init__(self, url: Any) -> None:
        super().__init__(url)
        self.column_types["decimal"] = sa.Text()  # SQLite has no exact type

    def check_destination(self, url: str) -> None:
        is_in_memory = self.engine.url.query.get("mode") == "memory"
        if is_in_memory or self.engine.url.database in (None, "", ":memory:", "file::memory:"):
            raise ConfigError(f"{url!r} names no file; allowed: sqlite:///FILE", option="url", value=url)

    def _error_class(self, error: Exception, state: str, default: type[Exception]) -> type[Exception]:
        if str(error).startswith("UNIQUE constraint failed"):
            return RowConflictError
        if str(error).startswith(("malformed JSON", "integer overflow")):
            return ValueError
        return ConnectorError if default is ConnectionError and not _TRANSIENT.search(str(error)) else default

    def begin(self, connection: Any) -> None:
        connection.exec_driver_sql("BEGIN")  # sqlite3 does not send BEGIN before a savepoint

    def define(self, connection: Any, execute: Callable[[Any], Any]) -> None:
        try:
            execute(connection)
        except sa.exc.OperationalError as error:
            # Another sink may just have created it. Callers read the definition afterwards.
            if not re.fullmatch("table .* already exists", str(error.orig)):
                raise

    def has_rolled_back(self, connection: Any) -> bool:
        return not connection.connection.driver_connection.in_transaction  # after RAISE(ROLLBACK)

    def is_table_identifier(self, name: str) -> bool:
        return self.is_identifier(name) and not name.lower().startswith("sqlite_")

    def reflect(self, connection: Any, schema: str | None, name: str) -> Reflection:
        # SQLite ignores the case of a table's name, but SQLAlchemy's reflection does not.
        stored = sa.inspect(connection).get_table_names(schema)
        name = next((other for other in stored if self.lowercase(other) == self.lowercase(name)), name)
        table, types, *_ = super().reflect(connection, schema, name)
        rowid = self.catalog(connection, _ROWID, table).scalar()
        for column, declared in self.catalog(connection, _OTHER_TYPES, table).all():
            if declared == _UNTYPED:
                table.columns[column].comment = UNTYPED_COLUMN
            if type(types.get(column)) is sa.NUMERIC:  # as SQLAlchemy reads an unknown type, such as UUID
                types[column] = AnyValue()
                may_be_untyped = declared == "ANY" and self.engine.dialect.server_version_info >= (3, 37)
                if may_be_untyped and self.catalog(connection, _IS_STRICT, table).scalar():
                    types[column] = table.columns[column].type = sa.types.NullType()
        return Reflection(table, types, rowid)

    def constraints(self, connection: Any, table: Any) -> Constraints:
        triggers = [
            _BEFORE_INSERT.search(definition)
            for kind, definition in self.catalog(connection, _DEFINITIONS, table)
            if kind == "trigger" or _ON_CONFLICT.search(definition)  # which also reacts to each statement
        ]
        return Constraints(triggers, allows_copy=True)

    def converter(self, kind: Any) -> Converter:
        if isinstance(kind, AnyValue) and isinstance(kind.widened, (sa.Date, sa.DateTime, sa.Time)):
            return partial(_temporal_or_other, self.converter(kind.widened))
        if isinstance(kind, AnyValue):
            return partial(_any_value, partial(column_values.to_double, False) if kind.is_real else _number)
        if isinstance(kind, sa.JSON):
            return _json
        if isinstance(kind, sa.String):  # SQLite ignores declared sizes
            return column_values.to_text
        if isinstance(kind, sa.Integer):
            return super().converter(sa.BigInteger())
        if is_number_type(kind):
            return partial(column_values.to_double, False) if isinstance(kind, sa.Float) else _number
        if isinstance(kind, sa.Time):
            return column_values.to_time
        return column_values.converter_for(kind, default=_untyped)

    def parameter_type(self, kind: Any) -> Any:
        # It would round large integers to floats.
        return sa.types.NullType() if is_number_type(kind) else kind

    def weigher(self, connection: Any, column: Any, collation: str | None) -> Weigher | None:
        is_untyped = isinstance(column.type, sa.types.NullType)
        weigh = _COLLATIONS.get((collation or "").upper(), column_values.as_integer if is_untyped else None)
        return None if weigh is None else lambda values: list(map(weigh, values))

    def key_spellings(self, column: Any, kind: Any, converters: dict[str, Converter]) -> Spellings | None:
        if isinstance(kind, (sa.DateTime, sa.Date, sa.Time)):
            converters[column.name] = partial(_temporal_text, converters[column.name])
            column.type = sa.types.NullType()
            return _temporal_spellings
        return _untyped_spellings if isinstance(kind, sa.types.NullType) else None

    def new_table(self, name: str, *columns: Any, comment: str, **options: Any) -> Any:
        marker = sa.CheckConstraint("1", name=comment)  # SQLite has no comments
        return super().new_table(name, *columns, marker, comment=comment, **options)

    def untyped_column(self, name: str) -> Any:
        kind = sa.types.UserDefinedType()
        kind.get_col_spec = lambda **_: _UNTYPED
        return sa.Column(name, kind)

    def retype(self, column: Any, kind: str, connection: Any) -> None:
        """Recreate the table with its rows, indexes and triggers, because SQLite cannot alter a column."""
        connection.exec_driver_sql("BEGIN IMMEDIATE")
        declared = dict(map(tuple, self.catalog(connection, _STORED_COLUMNS, column.table)))
        definition, *dependents = (sql for _, sql in self.catalog(connection, _DEFINITIONS, column.table))
        table = self.qualified(column.table)
        name = self.quoted(column.name)
        pattern = rf'([(,]\s*"?{re.escape(name)}"?\s+){re.escape(declared[column.name])}'
        definition, count = re.subn(pattern, rf"\g<1>{kind}", definition)
        if count != 1:
            raise ConnectorError(f"cannot find the type of column {name} in the definition of table {table}")
        convert = _with_midnight if kind == "DATETIME" else _exact_text
        connection.connection.driver_connection.create_function("streamlog_text", 1, convert)
        names = list(map(self.quoted, declared))
        values = [f"streamlog_text({name})" if other == name else other for other in names]
        for statement in (
            f"CREATE TEMP TABLE streamlog_rows AS SELECT {', '.join(values)} FROM {table}",
            f"DROP TABLE {table}",
            definition,
            f"INSERT INTO {table} ({', '.join(names)}) SELECT * FROM temp.streamlog_rows",
            "DROP TABLE temp.streamlog_rows",
            *dependents,
        ):
            execute_raw(statement, connection)

    def copy(self, connection: Any, table: Any, columns: dict[str, list[Any]], keys: list[str]) -> None:
        names = ", ".join(map(self.quoted, columns))
        statement = f"INSERT INTO {self.qualified(table)} ({names}) VALUES ({', '.join('?' * len(columns))})"
        if keys:
            changed = [self.quoted(name) for name in columns if name not in keys]
            action = "UPDATE SET " + ", ".join(f"{name} = excluded.{name}" for name in changed)
            statement += (
                f" ON CONFLICT ({', '.join(map(self.quoted, keys))}) DO {action if changed else 'NOTHING'}"
            )
        parameters = [self._parameters(table.columns[name].type, values) for name, values in columns.items()]
        connection.connection.driver_connection.executemany(statement, zip(*parameters, strict=True))

    def _parameters(self, kind: Any, values: list[Any]) -> list[Any]:
        """Return converted values as SQLAlchemy sends them, but without a call for each timestamp or boolean."""
        if isinstance(kind, sa.DateTime):
            strings = msgspec.to_builtins(values)  # which omits a fraction of zero
            return [text and f"{text[:10]} {text[11:19]}.{text[20:] or '000000'}" for text in strings]
        if isinstance(kind, sa.Boolean):
            return list(map({False: 0, True: 1}.get, values))
        encode = kind.dialect_impl(self.engine.dialect).bind_processor(self.engine.dialect)
        return values if encode is None else list(map(encode, values))

    def wider_types(self, column: Any, kind: Any, values: list[Any], may_be_text: bool) -> Iterator[Any]:
        is_float = isinstance(kind, sa.Float)
        if not is_float:
            yield from super().wider_types(column, kind, values, may_be_text=False)
        if may_be_text and not isinstance(kind, sa.String):
            yield AnyValue(is_float, kind)
            yield sa.Text()  # any other column would store `01067` as a number


# -- converters ----------------------------------------------------------------------------------------------


def _exact_text(value: Any) -> Any:
    return repr(value) if type(value) is float else value  # SQLite would round it to 15 digits


def _with_midnight(value: Any) -> Any:
    is_date = isinstance(value, str) and re.fullmatch(r"\d{4}-\d\d-\d\d", value)
    return f"{value} 00:00:00.000000" if is_date else value


def _temporal_or_other(convert: Converter, value: Any) -> Any:
    """Convert a value for a widened column, whose dates and times keep the form that they had before."""
    return _temporal_text(convert, value) if isinstance(value, (date, time)) else _any_value(_number, value)


def _untyped(value: Any) -> Any:
    return value if isinstance(value, (str, bool)) else _number(value)


def _json(value: Any) -> Any:
    """Reject a number that would be rounded, because a JSON column has numeric affinity."""
    if type(value) in (int, Decimal):
        _number(value)
    return value


def _any_value(number: Converter, value: Any) -> Any:
    if isinstance(value, (date, time)):
        return value.isoformat(" ", "microseconds") if isinstance(value, datetime) else value.isoformat()
    if value != value:
        return "NaN"  # SQLite would store NULL
    if isinstance(value, str):
        try:
            float(value)
        except ValueError:
            return value  # SQLite would convert any other string to a number
    return value if isinstance(value, bool) else number(value)


def _number(value: Any) -> int | float:
    if type(value) is int and -column_values.INT64_LIMIT <= value < column_values.INT64_LIMIT:
        return value
    if type(value) is str and column_values.NUMBER.fullmatch(value):
        # A string holds a decimal, so it is never the 17-digit form of a double.
        number = Decimal(value)
        if abs(number) < column_values.INT64_LIMIT and number == int(number):
            return int(number)
        if Decimal(repr(float(number))) != number:
            raise ValueError
    return column_values.to_double(False, value)


def _temporal_text(convert: Converter, value: Any) -> str:
    """Convert a date or time, and format it as SQLAlchemy does."""
    converted = convert(value)
    if isinstance(converted, datetime):
        return converted.replace(tzinfo=None).isoformat(" ", "microseconds")
    if isinstance(converted, time):
        return converted.replace(tzinfo=None).isoformat("microseconds")
    return str(converted)


def _temporal_spellings(text: str) -> list[Any]:
    """Return the forms of a result of `_temporal_text` that SQLite's date and time functions read."""
    if ":" not in text:
        return [text, f"{text} 00:00:00", f"{text}T00:00:00"]
    forms = [text, text.removesuffix("000"), text.rstrip("0").removesuffix(".")]
    forms.append(forms[-1].removesuffix(":00"))
    zoned = [
        form.replace(" ", mark) + zone for zone in ("", "Z", "+00:00") for mark in " T" for form in forms
    ]
    return list(dict.fromkeys([*zoned, text.removesuffix(" 00:00:00.000000")]))


def _untyped_spellings(value: Any) -> list[Any]:
    """Return a value, followed by the string or integer that has the same record key."""
    return [value, str(value) if type(value) is int else column_values.as_integer(value)]
