"""Create tables for entries, add columns for new fields, and widen columns for new values.

A column is widened only if `auto_evolve` is set, with two exceptions for tables that the sink created, whose
types are a guess from the first batch: a float column becomes an exact one rather than lose digits, and the
columns of a CSV file follow its later rows.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import date, datetime, time, timezone
from decimal import Decimal
from typing import Any, Final

import msgspec

from streamlog.connectors.databases import mysql
from streamlog.connectors.databases.column_values import (
    INT64_LIMIT,
    AnyValue,
    converter_for,
    is_number_type,
    is_parsed_type,
    json_text,
    warn_of_text,
)
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY, ORIGIN, RowEntry, hides_key
from streamlog.connectors.databases.postgres_changes import TABLE
from streamlog.connectors.databases.table_names import TableName
from streamlog.connectors.databases.tables import INFERRED, Target
from streamlog.connectors.running.schema_headers import key_versions, value_schema
from streamlog.errors import ConnectorError
from streamlog.files.column_types import SCHEMA_TYPES, types_of
from streamlog.record import Record
from streamlog.values.numbers import is_exact

_CSV_TYPES: Final[dict[str, type]] = {
    "boolean": bool,
    "integer": int,
    "double": float,
    "decimal": Decimal,
    "date": date,
    "time": time,
    "timestamp": datetime,
    "timestamptz": timezone,
}
"""The class that represents each type during inference. `timezone` represents an aware `datetime`."""
_decode_key: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_MYSQL_DECIMAL: Final = (65, 30)
"""The largest precision and scale."""


class TableDefinitions:
    """Create and alter the tables of one sink."""

    def __init__(self, database: Database, key: str | None, auto_evolve: bool) -> None:
        self._database = database
        self._sa = database.sa
        self._key = key
        self._auto_evolve = auto_evolve

    def target_for(self, connection: Any, name: TableName, entries: list[RowEntry]) -> Target | None:
        """Return a table that has a column for every field of `entries`, creating it if necessary.

        Returns:
            The table, or `None` if it does not exist and the entries need no columns.

        Raises:
            ConnectorError: Columns are missing and `auto_evolve` is not set. The message contains the
                statements that add them.
        """
        if not self._sa.inspect(connection).has_table(name.name, name.schema):
            types = self._inferred_types(entries)
            if not types:
                return None  # only deletions, and nothing to delete
            self._create(connection, name, types, entries)
        target = Target(self._database, connection, name)
        if target.has_columns_for(entries):
            return target
        missing = {
            column: kind
            for column, kind in self._inferred_types(entries).items()
            if column not in target.types
        }
        statements = [
            self._alter(target, f"ADD COLUMN {self._database.quoted(column)} {self._compiled(kind)}")
            for column, kind in missing.items()
        ]
        if not self._auto_evolve:
            raise ConnectorError(
                f"table {target.table.fullname!r} has no column {next(iter(missing))!r}. "
                f"Add it, or set auto_evolve=True: {'; '.join(statements)}"
            )
        self._check_names(missing)
        self._execute(connection, statements)
        return Target(self._database, connection, name)

    def check_keys(self, target: Target, entries: list[RowEntry]) -> None:
        """Raise ConnectorError if a key has gained a field, so that different keys would share a row."""
        for entry in entries if self._key is None else ():
            key = entry.key_in(target.keys)
            if not isinstance(key, dict) or len(key) < 2 or key.keys().isdisjoint(target.keys):
                continue
            versions = None if target.is_inferred else key_versions(entry.record)
            for name in key if target.is_inferred else versions.added if versions else ():
                if name not in target.keys and key.get(name) is not None:
                    raise ConnectorError(
                        f"the key {json_text(key):.100} has the field {name!r}, which is not in the primary key "
                        f"of table {target.table.fullname!r}, so different keys would share a row. Add it to "
                        f"the primary key, or set key={target.keys[0]!r} to ignore it"
                    )

    def may_have_other_keys(self, target: Target, records: list[Record]) -> bool:
        """Return false if `check_keys` would certainly pass. This is faster than creating the entries."""
        columns = {*target.keys, TABLE}
        try:
            return self._key is None and any(
                not _decode_key(record.key).keys() <= columns
                for record in records
                if record.key and record.key[:1] == b"{" and (target.is_inferred or key_versions(record))
            )
        except (msgspec.DecodeError, UnicodeDecodeError):
            return True

    def widened(self, connection: Any, target: Target, entries: list[RowEntry]) -> Target:
        """Widen columns, where that is allowed, so that they hold the values of `entries`."""
        types = {}
        for name, values in self._misfits(target, entries).items():
            from_csv = target.is_inferred and any(entry.cells and name in entry.cells for entry in entries)
            is_float = target.is_inferred and isinstance(target.types[name], self._sa.Float)
            if self._auto_evolve or from_csv or is_float:
                kind = self._wider_type(target, name, values, from_csv)
                if kind is not None:
                    types[name] = kind
                    if from_csv and isinstance(kind, self._sa.String):
                        warn_of_text(name, target.table.fullname)
        if not types:
            return target
        table = TableName(target.table.schema, target.table.name)
        if self._database.dialect == "sqlite":  # any column can store these values
            return Target(self._database, connection, table, types)
        self._execute(connection, [self._widening(target, name, kind) for name, kind in types.items()])
        return Target(self._database, connection, table)

    def advice(self, target: Target, entry: RowEntry) -> str:
        """Return a sentence that explains how to make a rejected entry fit, or an empty string."""
        for name, values in self._misfits(target, [entry]).items():
            kind = self._wider_type(target, name, values, to_text=False)
            if kind is not None and self._database.dialect == "sqlite":
                return ". Set auto_evolve=True to store it"
            if kind is not None:
                return f". Widen it, or set auto_evolve=True: {self._widening(target, name, kind)}"
        return ""

    def table_options(self) -> dict[str, str]:
        """Return the dialect's options for a new table. A connection must have been opened."""
        return mysql.table_options(self._database.engine.dialect) if self._database.dialect == "mysql" else {}

    def key_type(self, kind: Any, count: int = 1) -> Any:
        """Return the type for one of `count` primary key columns. MySQL cannot index unbounded text."""
        if self._database.dialect == "mysql" and isinstance(kind, (self._sa.String, self._sa.JSON)):
            return self._sa.String(mysql.KEY_CHARACTERS_MAX // count)
        return kind

    # -- new tables and columns ------------------------------------------------------------------------------

    def _create(
        self, connection: Any, name: TableName, types: dict[str, Any], entries: list[RowEntry]
    ) -> None:
        sa, keys = self._sa, self._primary_key(entries)
        self._check_names([*keys, *types])
        parts = [
            sa.Column(
                key,
                self.key_type(types.get(key, sa.Text()), len(keys)),
                primary_key=True,
                autoincrement=False,
            )
            for key in keys
        ]
        parts += [sa.Column(column, kind) for column, kind in types.items() if column not in keys]
        if not keys:
            parts += [sa.Column(column, sa.BigInteger) for column in ORIGIN if column not in types]
        if self._database.dialect == "sqlite":
            parts.append(sa.CheckConstraint("1", name=INFERRED))
        options = {"schema": name.schema, "comment": INFERRED, **self.table_options()}
        sa.Table(name.name, sa.MetaData(), *parts, **options).create(connection)

    def _primary_key(self, entries: list[RowEntry]) -> list[str]:
        if self._key is not None:
            return [self._key]
        first = next((entry for entry in entries if entry.key), None)
        if first is not None and isinstance(first.key, dict):
            complete = [key for key in first.all_keys() if None not in key.values()]
            widest = max(complete or [first.key], key=len)
            return list(widest)
        keyed = [(entry.fields or {}, entry.key) for entry in entries if isinstance(entry.key, str)]
        if not keyed:
            return []
        return [ALTERNATE_KEY if any(hides_key(fields, key) for fields, key in keyed) else KEY]

    def _check_names(self, names: Iterable[str]) -> None:
        """Reject column names that PostgreSQL would silently truncate."""
        limit = self._database.engine.dialect.max_identifier_length
        for name in names:
            if not name or (self._database.dialect == "postgresql" and len(name.encode()) > limit):
                raise ConnectorError(
                    f"field {name!r:.100} is empty or too long for a column name; rename it with transform="
                )

    def _inferred_types(self, entries: Iterable[RowEntry]) -> dict[str, Any]:
        """Infer column types. A field that is always null gets no column, unless a header gives its type."""
        classes: dict[str, set[type]] = {}
        nulls: dict[str, type] = {}
        for entry in entries:
            if entry.fields is not None and (schema := value_schema(entry.record)):
                for name, shape in schema.shapes.items():
                    if name not in nulls and (name in entry.fields or name in schema.omitted):
                        nulls[name] = _class_of_kind(shape.kind)
            declared = entry.cells and types_of(entry.record.headers)
            for name, value in (entry.fields or {}).items():
                is_typed = not isinstance(value, str) and _class_of(value) is not Decimal
                if declared and name in declared.types and is_typed:
                    classes.setdefault(name, set()).add(_CSV_TYPES[declared.types[name]])
                elif value is not None:
                    classes.setdefault(name, set()).add(_class_of(value))
        classes = {name: {kind} for name, kind in nulls.items()} | classes
        return {name: self._type_for(found) for name, found in classes.items()}

    def _type_for(self, classes: set[type]) -> Any:
        sa = self._sa
        if classes == {bool}:
            return sa.Boolean()
        if classes <= {int, _LongInteger}:
            return sa.BigInteger()
        if classes <= {int, float}:
            return sa.Double()
        if classes <= {int, _LongInteger, float, Decimal}:
            is_rounded = self._database.dialect == "sqlite" and Decimal in classes  # it has no exact type
            return sa.Text() if is_rounded else self._decimal()
        if classes == {date}:
            return sa.Date()
        if classes <= {date, datetime} or classes == {timezone}:
            return self._timestamp(classes == {timezone})
        if classes == {time}:
            return _mysql_types().TIME(fsp=6) if self._database.dialect == "mysql" else sa.Time()
        return sa.JSON() if classes <= {dict, list} else self._text()

    def _decimal(self) -> Any:
        return self._sa.Numeric(*(_MYSQL_DECIMAL if self._database.dialect == "mysql" else ()))

    def _text(self) -> Any:
        return _mysql_types().LONGTEXT() if self._database.dialect == "mysql" else self._sa.Text()

    def _timestamp(self, has_zone: bool = False) -> Any:
        is_mysql = self._database.dialect == "mysql"
        return _mysql_types().DATETIME(fsp=6) if is_mysql else self._sa.DateTime(has_zone)

    # -- wider types -----------------------------------------------------------------------------------------

    def _misfits(self, target: Target, entries: list[RowEntry]) -> dict[str, list[Any]]:
        """Return the values that do not fit, by column."""
        found: dict[str, list[Any]] = {}
        for entry in entries:
            for name, value in (entry.fields or {}).items():
                if entry.cells and not is_parsed_type(self._sa, target.types.get(name)):
                    value = entry.cells[name]
                if (
                    value is not None
                    and name in target.converters
                    and not _fits(target.converters[name], value)
                ):
                    found.setdefault(name, []).append(value)
        return found

    def _wider_type(self, target: Target, name: str, values: list[Any], to_text: bool) -> Any:
        """Return the narrowest type that holds the most of `values`, or `None` if no type holds any."""
        if name in target.keys and self._database.dialect != "postgresql":
            return None
        best, most = None, 0
        for kind in self._wider_types(target.types[name], to_text):
            convert = converter_for(self._sa, kind, self._database.dialect)
            count = sum(_fits(convert, value) for value in values)
            if count > most:
                best, most = kind, count
        return best

    def _wider_types(self, kind: Any, to_text: bool) -> Iterator[Any]:
        """Yield the types that hold every value of `kind`, narrowest first."""
        sa, dialect = self._sa, self._database.dialect
        if isinstance(kind, sa.Integer) and not getattr(kind, "unsigned", False):
            yield sa.BigInteger()
        is_float = isinstance(kind, sa.Float)
        scale = getattr(kind, "scale", None) or 0
        fits_decimal = dialect == "postgresql" or (not is_float and scale <= _MYSQL_DECIMAL[1])
        if is_number_type(sa, kind) and fits_decimal:
            yield self._decimal()
        if isinstance(kind, sa.Date):
            yield AnyValue() if dialect == "sqlite" and to_text else self._timestamp()
        if isinstance(kind, sa.String) and not isinstance(kind, sa.Enum):
            yield self._text()
        elif to_text:
            yield AnyValue(is_float) if dialect == "sqlite" else self._text()

    def _widening(self, target: Target, name: str, kind: Any) -> str:
        column, quoted, compiled = (
            target.table.columns[name],
            self._database.quoted(name),
            self._compiled(kind),
        )
        if self._database.dialect == "postgresql":  # a direct cast would round floats to 15 digits
            return self._alter(
                target, f"ALTER COLUMN {quoted} TYPE {compiled} USING {quoted}::text::{compiled}"
            )
        # MODIFY replaces the whole definition, so the default, comment and collation must be repeated.
        dialect, declared = self._database.engine.dialect, column.type
        if isinstance(declared, self._sa.String):
            kind = _mysql_types().LONGTEXT(charset=declared.charset, collation=declared.collation)
        column.type = kind
        try:
            definition = str(self._sa.schema.CreateColumn(column).compile(dialect=dialect))
        finally:
            column.type = declared
        return self._alter(target, f"MODIFY {definition.replace('%%', '%')}")

    # -- statements ------------------------------------------------------------------------------------------

    def _compiled(self, kind: Any) -> str:
        return str(kind.compile(dialect=self._database.engine.dialect))

    def _alter(self, target: Target, action: str) -> str:
        return f"ALTER TABLE {self._database.qualified(target.table)} {action}"

    def _execute(self, connection: Any, statements: list[str]) -> None:
        for statement in statements:
            connection.execute(self._sa.text(statement.replace(":", "\\:")))


class _LongInteger:
    """Represents a 64-bit integer that a float would round."""


def _class_of_kind(kind: str) -> type:
    if kind in SCHEMA_TYPES:
        return _CSV_TYPES[SCHEMA_TYPES[kind].partition(":")[0]]
    return dict if kind in ("record", "array", "map") else str


def _class_of(value: Any) -> type:
    kind = type(value)
    if kind is Decimal:
        return float if is_exact(value) else Decimal
    if kind is int and not -(2**53) <= value <= 2**53:
        return _LongInteger if -INT64_LIMIT <= value < INT64_LIMIT else Decimal
    return kind


def _fits(convert: Any, value: Any) -> bool:
    try:
        convert(value)
    except ValueError:
        return False
    return True


def _mysql_types() -> Any:
    from sqlalchemy.dialects import mysql as types

    return types
