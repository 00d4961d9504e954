"""Describe an existing table, and convert entries to its rows."""

import re
from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.column_values import (
    Converter,
    json_text,
    to_bytes,
    to_text,
    with_precision,
)
from streamlog.connectors.databases.databases import (
    UNTYPED_COLUMN,
    Constraints,
    Database,
    Reflection,
    Spellings,
    identity_columns,
)
from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY, ORIGIN, Fields, RowEntry, hides_key
from streamlog.connectors.databases.key_equality import KeyEquality
from streamlog.connectors.databases.sql_types import is_parsed_type, sa
from streamlog.connectors.databases.table_names import TableName
from streamlog.connectors.running.schema_headers import key_schema, key_versions, value_schema
from streamlog.record import Record

INFERRED: Final = "streamlog_inferred_types"
"""The marker of a table that the sink created: its comment, or the name of a constraint on SQLite."""

_NULL_DEFAULT: Final = re.compile(r'\(*NULL(::[a-z_ ."]+|[\d(),\[\]])*', re.IGNORECASE)
type _Index = dict[Any, str | None]
"""The collation of each column in an index. An expression or a prefix has the name `None`."""


class ColumnTypeError(ValueError):
    """A column's type cannot hold a value."""


class _ColumnNames:
    """Match the names of fields with columns, which may be in another case."""

    def __init__(self, database: Database, names: Iterable[str], is_inferred: bool) -> None:
        self._names, self._lowercase = dict.fromkeys(names).keys(), database.lowercase
        self._by_case: dict[str, str | None] = {}
        for name in () if database.is_case_sensitive and is_inferred else self._names:
            self._by_case[self._lowercase(name)] = None if self._lowercase(name) in self._by_case else name
        self._by_lower = {name.lower(): name for name in self._names if database.lowercases_ascii_only}

    def by_column(self, fields: Any) -> Fields:
        """Return fields under the names of their columns, which may be in another case."""
        if fields.keys() <= self._names:
            return fields  # type: ignore[no-any-return]
        renamed: Fields = {}
        for name, value in fields.items():
            column = name if name in self._names else self._by_case.get(self._lowercase(name))
            column = column or self._by_lower.get(name.lower())
            is_taken = column != name and (column in fields or column in renamed)
            renamed[name if column is None or is_taken else column] = value
        return renamed

    def has_column(self, name: str) -> bool:
        """Return whether the table has this column, or one that matches it in another case."""
        return name in self._names or self._by_case.get(self._lowercase(name)) is not None


class Target(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """An existing table, with a value converter for each column."""

    name: TableName
    table: Any
    is_inferred: bool
    """Whether the sink chose the column types."""
    types: dict[str, Any]
    converters: dict[str, Converter]
    by_column: Callable[[Any], Fields]
    has_column: Callable[[str], bool]
    domains: set[str]
    untyped: set[str]
    """The text columns that were created for nulls, until they are known to have values."""
    parsed: set[str]
    """The columns that take the typed value of a CSV cell."""
    origin: list[tuple[str, int]]
    """The columns of `ORIGIN` that the table has, with their indexes."""
    computed: set[str]
    """The generated columns, which no statement can set."""
    identities: set[str]
    generated: set[str]
    """The columns for which null means that the database generates a value."""
    nullable: set[str]
    """The columns that a record can set to NULL by omitting their field. The others have a default, or forbid NULL."""
    required: set[str]
    """The columns without which a row cannot be inserted."""
    keys: list[str]
    """The columns that identify a row."""
    computed_keys: set[str]
    equality: KeyEquality
    spellings: dict[str, Spellings]
    """The key columns in which other programs may spell a key differently."""
    has_named_key: bool
    has_quoted_keys: bool
    unique_indexes: list[_Index]
    constraints: Constraints

    @property
    def rows_name(self) -> str:
        return f"the rows of table {self.table.fullname!r}"

    def has_columns_for(self, entries: Iterable[RowEntry]) -> bool:
        """Return whether the table has a column for every field that is not null, or whose default is not."""
        known = self.types.keys()
        return all(
            self.has_column(name) or (value is None and not (self.is_inferred and _has_default(entry, name)))
            for entry in entries
            if entry.fields and not entry.fields.keys() <= known
            for name, value in self.by_column(entry.fields).items()
        )

    def has_values(self, connection: Any, column: str, *conditions: Any) -> bool:
        """Return whether a column has a value in any row that meets the conditions."""
        is_filled = sa.type_coerce(self.table.columns[column], sa.types.NullType()).is_not(None)
        return bool(connection.scalar(sa.select(1).where(is_filled, *conditions).limit(1)))

    def written_columns(self, row: Fields) -> list[str]:
        """Return the columns that a statement for this row sets."""
        return [name for name in self.converters if name in row and name not in self.computed]

    def converted(self, fields: Fields, cells: Fields | None = None) -> Fields:
        """Convert the fields that have a writable column or a key column.

        Args:
            fields: The values by field name.
            cells: The original strings of a CSV row. Text columns get these instead of the typed values.

        Raises:
            ColumnTypeError: A value does not fit its column.
            ValueError: Two fields belong to the same column.
        """
        row = {}
        converters = self.converters
        if not fields.keys() <= converters.keys():
            fields, cells = self.by_column(fields), cells and self.by_column(cells)
        for name, value in fields.items():
            if name not in converters:
                if value is not None and name not in self.types and self.has_column(name):
                    raise ValueError(f"field {name!r} differs from another field only in case")
                continue
            if cells is not None and name not in self.parsed:
                value = cells[name]
            try:
                row[name] = None if value is None else converters[name](value)
            except ValueError:
                kind = getattr(self.types[name], "declared", self.types[name])
                raise ColumnTypeError(
                    f"column {name!r} is {kind}, and does not hold {json_text(value):.80}"
                ) from None
        return row

    def row_of(self, entry: RowEntry) -> Fields:
        """Return the row that an entry's fields describe. Raise `ValueError` if they do not fit."""
        row = self.converted(entry.fields or {}, entry.cells)
        for name in self.generated:
            if row.get(name, True) is None:
                del row[name]
        if self.is_inferred and entry.key is not None and entry.fields is not None and entry.record.headers:
            row = self._columns_of_key(entry) | row
        if self.origin:
            numbers = (entry.record.partition, entry.record.offset, entry.record.timestamp)
            row = {**{name: numbers[index] for name, index in self.origin}, **row}
        return row

    @property
    def event_key(self) -> str | None:
        """The column for the record key, if the sink has created the table with a row for each event."""
        names = (ALTERNATE_KEY, KEY) if self.is_inferred and not self.keys else ()
        return next((name for name in names if name in self.types), None)

    def binary_key(self, record: Record) -> Fields:
        """Return the value of the column for a record's key, if the sink has created it for binary keys."""
        name = self.event_key or (
            self.keys[0] if self.is_inferred and self.keys in ([KEY], [ALTERNATE_KEY]) else ""
        )
        # A registered key that consists of bytes has versions, and is Base64 already.
        if self.converters.get(name) is not to_bytes or record.key is None or key_versions(record):
            return {}
        return {name: b64encode(record.key).decode()}

    def _columns_of_key(self, entry: RowEntry) -> Fields:
        """Return the window or the event's key, for the columns that the sink has created for them."""
        fields: Fields = key_schema(entry.record).window(entry.record.key, entry.fields or ())
        if (name := self.event_key) and entry.is_event:
            fields[name] = key = None if entry.is_none_group else to_text(entry.key)
            if name == KEY and hides_key(entry.fields or {}, key):
                raise ValueError(
                    f"the column {KEY!r} is for the record key; rename the field with transform="
                )
            fields |= self.binary_key(entry.record)
        return self.converted(fields)


def _has_default(entry: RowEntry, name: str) -> bool:
    schema = value_schema(entry.record)
    return schema is not None and name in schema.defaults


def read_target(
    database: Database, connection: Any, name: TableName, key: str | None, widened: Mapping[str, Any]
) -> Target:
    """Read a table's definition. Raise `ConnectorError` if it does not support transactions.

    `key` is the sink's option. `widened` has the types that override those which the database cannot change.
    """
    reflection = database.reflect(connection, *name)
    table, types = reflection.table, {**reflection.types, **widened}
    is_inferred = has_marker(table, INFERRED)
    names = _ColumnNames(database, types, is_inferred)
    domains = {column.name for column in table.columns if hasattr(column.type, "data_type")}
    computed = {*reflection.period, *(str(c.name) for c in table.columns if c.computed is not None)}
    indexes = _unique_indexes(database, connection, reflection)
    keys, has_named_key = _choose_keys(reflection, names, indexes, key)
    index = next((columns for columns in indexes if columns.keys() == set(keys)), {})
    equality = KeyEquality(database, connection, table, {column: index.get(column) for column in keys})
    constraints = database.constraints(connection, table)
    if computed_keys := computed.intersection(keys):
        constraints = constraints._replace(allows_upsert=False)
    _prepare_columns(database, reflection, widened)
    converters = {
        column: database.converter(types[column])
        for column in types
        if column not in computed - computed_keys
    }
    spellings = {}
    for column in keys:
        kind = types[column]
        converters[column] = _key_converter(reflection, kind, converters[column])
        if not is_inferred and (spell := database.key_spellings(table.columns[column], kind, converters)):
            spellings[column] = spell
    writable = {str(column.name): column for column in table.columns if column.name not in computed}
    generated = {column for column in writable if _is_generated(writable[column], reflection.rowid)}
    not_null = {column for column in writable if not writable[column].nullable}
    with_default = {column for column in writable if writable[column].server_default is not None}
    return Target(
        name=name,
        table=table,
        is_inferred=is_inferred,
        types=types,
        converters=converters,
        by_column=names.by_column,
        has_column=names.has_column,
        domains=domains,
        untyped={
            c.name for c in table.columns if c.comment == UNTYPED_COLUMN and isinstance(c.type, sa.String)
        },
        parsed={column for column, kind in types.items() if is_parsed_type(kind)},
        origin=[(column, at) for at, column in enumerate(ORIGIN) if column in types],
        computed=computed,
        identities=identity_columns(table),
        generated=generated,
        nullable=writable.keys() - not_null - with_default - {*keys, *table.primary_key.columns.keys()},
        required=not_null - with_default - generated,
        keys=keys,
        computed_keys=computed_keys,
        equality=equality,
        spellings=spellings,
        has_named_key=has_named_key,
        has_quoted_keys=len(keys) == 1 and _has_quotes(database, connection, table.columns[keys[0]]),
        unique_indexes=indexes,
        constraints=constraints,
    )


def _key_converter(reflection: Reflection, kind: Any, convert: Converter) -> Converter:
    """Return a converter with which the key of a tombstone matches the value that is stored."""
    digits = (kind.fsp or 0) if hasattr(kind, "fsp") else getattr(kind, "precision", None)
    if isinstance(kind, sa.DateTime) and digits is not None:
        return partial(with_precision, digits, reflection.rounds_timestamps, convert)
    return convert


def _unique_indexes(database: Database, connection: Any, reflection: Reflection) -> list[_Index]:
    indexes: dict[object, _Index] = {}
    rows = database.catalog(connection, database.unique_indexes_query, reflection.table)
    for index, column, collation in rows:
        if column not in reflection.period:
            indexes.setdefault(index, {})[column] = collation
    return list(indexes.values())


def split_key(key: str, columns: Mapping[str, Any]) -> list[str]:
    """Split the `key` option at its commas, unless it is the name of one of the columns."""
    given = [key] if key in columns else key.split(",")
    return list(dict.fromkeys(name if name in columns else name.strip() for name in given if name.strip()))


def _choose_keys(
    reflection: Reflection, names: _ColumnNames, indexes: list[_Index], key: str | None
) -> tuple[list[str], bool]:
    """Return the columns that `key` names and `True` if they are unique, or else the primary key and `False`."""
    table, types, period = reflection.table, reflection.types, reflection.period
    primary = [str(column.name) for column in table.primary_key if column.name not in period]
    wanted = [] if key is None else list(names.by_column(dict.fromkeys(split_key(key, types))))
    is_unique = bool(wanted) and set(wanted) in map(set, (primary, *indexes))
    return wanted if is_unique else primary, is_unique


def _prepare_columns(database: Database, reflection: Reflection, widened: Mapping[str, Any]) -> None:
    """Adapt the reflected columns to the statements that SQLAlchemy builds for them."""
    for column in reflection.table.columns:
        column.nullable |= column.name == reflection.rowid  # or SQLAlchemy warns of an insert that omits it
        if _NULL_DEFAULT.fullmatch(str(getattr(column.server_default, "arg", ""))):
            column.server_default = None
        column.type = database.parameter_type(column.type)
        if isinstance(column.type, sa.JSON):
            column.type.none_as_null = True  # store a missing field as SQL NULL, not JSON null
        elif column.name in widened:
            kind = widened[column.name]
            column.type = kind if isinstance(kind, sa.DateTime) else sa.types.NullType()


def _is_generated(column: Any, rowid: str | None) -> bool:
    if column.identity or column.autoincrement is True or column.name == rowid:
        return bool(column.primary_key or not column.nullable)
    return bool(column.primary_key and column.server_default)


def _has_quotes(database: Database, connection: Any, column: Any) -> bool:
    """Return whether a text column has a value that starts with a double quote."""
    if not isinstance(column.type, sa.String) or isinstance(column.type, sa.Enum):
        return False
    return bool(connection.scalar(sa.select(1).where(database.like_operand(column).like('"%')).limit(1)))


def has_marker(table: Any, marker: str) -> bool:
    """Return whether a reflected table has this comment, or a constraint of this name."""
    return marker in (table.comment, *(constraint.name for constraint in table.constraints))
