"""Convert entries to the rows of an existing table."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from streamlog.connectors.databases.column_values import (
    Converter,
    converter_for,
    is_number_type,
    is_parsed_type,
    json_text,
)
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import ORIGIN, Fields, RowEntry
from streamlog.connectors.databases.row_shapes import shape_of
from streamlog.connectors.databases.table_names import TableName
from streamlog.errors import ConnectorError
from streamlog.values.keys import is_typed_string

INFERRED: Final = "streamlog_inferred_types"
"""The marker of a table that the sink created: its comment, or the name of a constraint on SQLite."""

_IS_REFERENCED: Final = {
    "postgresql": "SELECT 1 FROM pg_constraint WHERE confrelid = CAST(:qualified AS regclass) LIMIT 1",
    "mysql": "SELECT 1 FROM information_schema.referential_constraints WHERE referenced_table_name = :name "
    "AND unique_constraint_schema = COALESCE(:schema, DATABASE()) LIMIT 1",
}
_LOOKUPS_MAX: Final = 900
_TRANSACTIONAL_ENGINES: Final = ("innodb", "rocksdb", "ndbcluster")


class ColumnTypeError(ValueError):
    """A column's type cannot hold a value."""


class Target:
    """An existing table, with a value converter for each column."""

    def __init__(
        self, database: Database, connection: Any, name: TableName, widened: Mapping[str, Any] | None = None
    ) -> None:
        """Read a table's definition. `widened` overrides declared types, which SQLite cannot change.

        Raises:
            ConnectorError: The table does not support transactions.
        """
        self._sa = sa = database.sa
        self.table = table = sa.Table(
            name.name, sa.MetaData(), schema=name.schema, autoload_with=connection, resolve_fks=False
        )
        self.keys = [str(column.name) for column in table.primary_key]
        self.types: dict[str, Any] = {
            str(column.name): _base_type(sa, column.type) for column in table.columns
        }
        self.types.update(widened or {})
        self.is_inferred = INFERRED in (table.comment, *(constraint.name for constraint in table.constraints))
        """Whether the sink chose the column types."""
        self.may_equate_characters = database.dialect == "mysql" and not self.is_inferred
        """Whether the collation may equate unrelated characters, as `utf8mb4_general_ci` does all emoji."""
        self.has_unique_columns = any(index.unique for index in table.indexes)
        """Whether a MySQL table has a unique index besides its primary key."""
        self.foreign_keys: list[dict[str, Any]] = []
        self.is_referenced = False
        if database.dialect != "sqlite":  # SQLite does not enforce foreign keys by default
            self.foreign_keys = sa.inspect(connection).get_foreign_keys(name.name, name.schema)
            names = {"qualified": database.qualified(table), **name._asdict()}
            self.is_referenced = bool(connection.scalar(sa.text(_IS_REFERENCED[database.dialect]), names))
        engine = table.kwargs.get(f"{database.engine.dialect.name}_engine")
        if engine and engine.lower() not in _TRANSACTIONAL_ENGINES:
            raise ConnectorError(
                f"table {table.fullname!r} uses {engine}, which has no transactions. "
                f"Convert it: ALTER TABLE {database.qualified(table)} ENGINE = InnoDB"
            )
        for column in table.columns:
            column.type = _encoded_type(sa, column.type)
            if isinstance(column.type, sa.JSON):
                column.type.none_as_null = True  # store a missing field as SQL NULL, not JSON null
            elif widened and column.name in widened:
                kind = widened[column.name]
                column.type = kind if isinstance(kind, sa.DateTime) else sa.types.NullType()
            elif database.dialect == "sqlite" and is_number_type(sa, column.type):
                column.type = sa.types.NullType()  # SQLAlchemy would round large integers to floats
        writable = [column for column in table.columns if column.computed is None]
        self.converters: dict[str, Converter] = {
            str(column.name): converter_for(sa, self.types[column.name], database.dialect)
            for column in writable
        }
        self.defaulted = [
            str(column.name)
            for column in writable
            if column.primary_key or not column.nullable or column.server_default is not None
        ]
        """The columns that are left to the database if a row omits them. The others are set to NULL."""
        self.required = {
            str(column.name) for column in writable if not column.nullable and column.server_default is None
        }
        """The columns without which a row cannot be inserted."""
        self.shape = shape_of(sa, table, self.converters) if database.dialect == "postgresql" else None
        self._has_quoted_keys = False
        if len(self.keys) == 1 and isinstance(kind := self.types[self.keys[0]], sa.String):
            quoted = sa.select(1).where(table.columns[self.keys[0]].like('"%')).limit(1)
            self._has_quoted_keys = not isinstance(kind, sa.Enum) and bool(connection.scalar(quoted))
        self._parsed = {name for name, kind in self.types.items() if is_parsed_type(sa, kind)}
        self._origin = [(name, index) for index, name in enumerate(ORIGIN) if name in self.types]

    def has_columns_for(self, entries: Iterable[RowEntry]) -> bool:
        """Return whether the table has a column for every non-null field."""
        known = self.types.keys()
        return not any(
            value is not None and name not in known
            for entry in entries
            if entry.fields and not entry.fields.keys() <= known
            for name, value in entry.fields.items()
        )

    def adopt_stored_keys(self, database: Database, entries: list[RowEntry]) -> None:
        """Give entries the spelling of their key that the table's text key column already has, if any."""
        if len(self.keys) != 1 or not isinstance(self.types[self.keys[0]], self._sa.String):
            return
        column, choices = self.table.columns[self.keys[0]], []
        for entry in entries:
            key = entry.key
            if isinstance(key, str):
                if self._has_quoted_keys and (is_typed_string(key.encode()) or entry.record.key[:1] == b'"'):
                    choices.append((entry, [key, f'"{key}"']))
            elif key and column.name not in key and entry.record.headers:
                versions = entry.all_keys()
                if len(versions) > 1 and not any(column.name in version for version in versions):
                    choices.append((entry, [json_text(version) for version in reversed(versions)]))
        wanted = list({spelling for _, spellings in choices for spelling in spellings})
        if not wanted:
            return
        stored: set[str] = set()
        with database.transaction() as connection:
            for start in range(0, len(wanted), _LOOKUPS_MAX):
                some = wanted[start : start + _LOOKUPS_MAX]
                stored.update(connection.scalars(self._sa.select(column).where(column.in_(some))))
        for entry, spellings in choices:
            own = entry.key if isinstance(entry.key, str) else json_text(entry.key)
            entry.key = next((spelling for spelling in spellings if spelling in stored), own)
            stored.add(entry.key)

    def written_columns(self, row: Fields) -> list[str]:
        """Return the columns that a statement for this row sets."""
        return [name for name in self.converters if name in row or name not in self.defaulted]

    def converted(self, fields: Fields, cells: Fields | None = None) -> Fields:
        """Convert the fields that have a writable column.

        Args:
            fields: The values by column name.
            cells: The original strings of a CSV row. Text columns get these instead of the typed values.

        Raises:
            ColumnTypeError: A value does not fit its column.
        """
        row = {}
        converters = self.converters
        for name, value in fields.items():
            if name not in converters:
                continue
            if cells is not None and name not in self._parsed:
                value = cells[name]
            try:
                row[name] = None if value is None else converters[name](value)
            except ValueError:
                raise ColumnTypeError(
                    f"column {name!r} is {self.types[name]}, and does not hold {json_text(value):.80}"
                ) from None
        return row

    def row_of(self, entry: RowEntry) -> Fields:
        """Return an entry's row, including its key. Raise `ValueError` if the entry does not fit."""
        row = self.converted(entry.fields or {}, entry.cells)
        key = entry.key_in(self.keys)
        if self._origin:
            numbers = (entry.record.partition, entry.record.offset, entry.record.timestamp)
            row = {**{name: numbers[index] for name, index in self._origin}, **row}
        if key is None or not self.keys or None not in map(row.get, self.keys):
            return row
        if isinstance(key, dict) and not key.keys().isdisjoint(self.keys):
            row.update(self.converted({name: key[name] for name in self.keys if name in key}))
        elif len(self.keys) == 1:
            [name] = self.keys
            key = key if isinstance(key, str) else json_text(key)
            is_integer = isinstance(self.types[name], self._sa.Integer)
            row.update(self.converted({name: int(key) if is_integer else key}))
        if self.key_of(row) is None:
            raise ValueError(
                f"the record has no value for {', '.join(self.keys)}, the primary key of {self.table.fullname}"
            )
        return row

    def key_of(self, row: Fields) -> object | None:
        """Return the row's primary key, or `None` if any part of it is missing."""
        if len(self.keys) == 1:
            value = row.get(self.keys[0])
            return value if type(value) in (int, str) else _hashable(value)
        values = tuple(_hashable(row.get(name)) for name in self.keys)
        return None if None in values or not values else values


def _hashable(value: Any) -> object:
    return json_text(value) if isinstance(value, (dict, list)) else value


def _base_type(sa: Any, kind: Any) -> Any:
    """Return the type underlying a PostgreSQL domain whose values need conversion, or else `kind`."""
    base = _without_domains(kind)
    if isinstance(base, sa.ARRAY) and isinstance(
        item := _without_domains(base.item_type), (sa.Date, sa.DateTime)
    ):
        return sa.ARRAY(item)
    is_converted = is_number_type(sa, base) or isinstance(base, (sa.Date, sa.DateTime, sa.Time))
    return base if is_converted else _encoded_type(sa, kind)


def _encoded_type(sa: Any, kind: Any) -> Any:
    """Return the type underlying a domain of bytes, JSON or arrays, or else `kind`."""
    base = _without_domains(kind)
    if isinstance(base, sa.ARRAY) and (item := _encoded_type(sa, base.item_type)) is not base.item_type:
        return sa.ARRAY(item)
    return base if isinstance(base, (sa.LargeBinary, sa.JSON, sa.ARRAY)) else kind


def _without_domains(kind: Any) -> Any:
    while hasattr(kind, "data_type"):
        kind = kind.data_type
    return kind
