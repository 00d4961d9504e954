"""Map records to table rows, and create or extend tables to hold them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from decimal import Decimal
from operator import is_
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.column_values import DECODER, Fit, fit_for, is_exact, json_text
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.postgres_changes import TABLE, TRUNCATED
from streamlog.connectors.databases.row_shapes import shape_of
from streamlog.errors import ConnectorError
from streamlog.record import Record

KEY: Final = "key"
PLACE: Final = ("_partition", "_offset", "_timestamp")
"""The columns that record the origin of each row in tables created for records without keys."""
OPERATION: Final = ("__op", TRUNCATED)
"""The header that marks a record as a table truncation."""

Fields = dict[str, Any]
_PLAIN: Final = msgspec.json.Decoder()


class Entry(msgspec.Struct):
    """The row change that a record describes."""

    record: Record
    fields: Fields | None
    """The values by column name, or `None` for a delete or truncation."""
    key: Fields | str | None
    """The primary key, as values by column name or as a string."""
    table: str
    """The table named in the record key, or else the topic name."""

    @property
    def empties(self) -> bool:
        """Whether the entry truncates the table. An empty string is a valid key and deletes only one row."""
        return self.fields is None and self.key in (None, {})


def fields_of(record: Record, decoder: Any = _PLAIN) -> Fields:
    """Return a record's columns: the fields of a JSON object, or else its headers and its value as text."""
    fields = _object(record.value or b"", decoder)
    if fields is not None:
        return fields
    headers = {name: content and content.decode("utf-8", "replace") for name, content in record.headers}
    return {**headers, "value": record.value and record.value.decode("utf-8", "replace")}


def key_of(record: Record) -> str | None:
    """Return a record's key as a string."""
    return None if record.key is None else record.key.decode("utf-8", "replace")


def table_of(record: Record) -> str:
    """Return the table named in a record's key, or else the topic name."""
    if record.key is None or TABLE.encode() not in record.key:
        return record.topic
    return entry_of(record).table


def entry_of(record: Record) -> Entry:
    """Parse a record into an `Entry`."""
    key: Fields | str | None = key_of(record)
    table = record.topic
    if record.key is not None and (fields := _object(record.key, DECODER)) is not None:
        if isinstance(fields.get(TABLE), str):
            table = fields.pop(TABLE)
        key = fields
    if record.value is None and (record.key is not None or OPERATION in record.headers):
        return Entry(record, None, key, table)
    return Entry(record, fields_of(record, DECODER), key, table)


def _object(text: bytes, decoder: Any) -> Fields | None:
    if text[:1] != b"{" and not text.lstrip().startswith(b"{"):
        return None
    try:
        found: Fields = decoder.decode(text)
    except msgspec.DecodeError:
        return None
    return found


class Target:
    """An existing table, with a value converter for each column."""

    def __init__(self, database: Database, table: Any) -> None:
        self.table = table
        self.name: str = table.name
        self.keys: list[str] = [column.name for column in table.primary_key]
        self._sa = database.sa
        self._is_postgresql = database.engine.dialect.name == "postgresql"
        self._fits: dict[str, Fit] = {
            column.name: fit_for(database.sa, column.type, database.engine.dialect.name)
            for column in table.columns
        }
        self.generated = {column.name for column in table.columns if column.computed is not None}
        """The columns whose values the database computes."""
        self.shape = shape_of(database.sa, table, PLACE) if self._is_postgresql else None
        self._places = [(name, at) for at, name in enumerate(PLACE) if name in self._fits]
        self._as_they_are: set[tuple[Any, ...]] = set()
        """Combinations of field names and types that need no conversion; PostgreSQL validates them."""

    def has(self, entries: Iterable[Entry]) -> bool:
        """Return whether the table has a column for every non-null field."""
        known = self._fits.keys()
        return not any(
            value is not None and name not in known
            for entry in entries
            if entry.fields and not entry.fields.keys() <= known
            for name, value in entry.fields.items()
        )

    def fitted(self, fields: Fields) -> Fields:
        """Convert the fields that have a column. Raise `ValueError` if a value does not fit."""
        signature = (*fields, *map(type, fields.values()))
        if signature in self._as_they_are:
            return fields
        found = {}
        for name, value in fields.items():
            fit = self._fits.get(name)
            if fit is None or name in self.generated:
                continue
            try:
                found[name] = None if value is None else fit(value)
            except ValueError:
                raise ValueError(
                    f"column {name!r} is {self.table.columns[name].type}, and does not hold {json_text(value):.80}"
                ) from None
        if (
            self._is_postgresql
            and len(found) == len(fields)
            and all(map(is_, found.values(), fields.values()))
        ):
            self._as_they_are.add(signature)
        return found

    def row_of(self, entry: Entry) -> Fields:
        """Return an entry's row, including its key. Raise `ValueError` if the entry does not fit."""
        row = self.fitted(entry.fields or {})
        key = entry.key
        if self._places:
            numbers = (entry.record.partition, entry.record.offset, entry.record.timestamp)
            row = {**{name: numbers[at] for name, at in self._places}, **row}
        if key is None or self.place_of(row) is not None or not self.keys:
            return row
        if isinstance(key, dict) and not key.keys().isdisjoint(self.keys):
            row.update(self.fitted({name: key[name] for name in self.keys if name in key}))
        elif len(self.keys) == 1:
            [name] = self.keys
            key = key if isinstance(key, str) else json_text(key)
            is_number = isinstance(self.table.columns[name].type, self._sa.Integer)
            row.update(self.fitted({name: int(key) if is_number else key}))
        if self.place_of(row) is None:
            raise ValueError(f"nothing says what {', '.join(self.keys)} is, the primary key of {self.name}")
        return row

    def place_of(self, row: Fields) -> object | None:
        """Return the row's primary key, or `None` if any part of it is missing."""
        if len(self.keys) == 1:
            return row.get(self.keys[0])
        values = tuple(map(row.get, self.keys))
        return None if None in values or not values else values


def table_for(
    database: Database, name: str, key: str | None, entries: list[Entry], evolves: bool
) -> Target | None:
    """Return a table that has a column for every field of `entries`, creating it if necessary.

    Args:
        database: The database that holds the table.
        name: The table name.
        key: The name of the primary key column if the table is created.
        entries: The entries to be written.
        evolves: Whether to add columns for new fields.

    Returns:
        The table, or `None` if it does not exist and the entries need no columns.

    Raises:
        ConnectorError: Columns are missing and `evolves` is false. The message contains the statements that
            add them.
    """
    sa = database.sa
    wanted = _columns(sa, entries)
    with database.transaction() as connection:
        if not sa.inspect(connection).has_table(name):
            if not wanted:
                return None  # only deletions, and nothing to delete
            table = sa.Table(name, sa.MetaData(), *_made(sa, wanted, key, entries))
            table.create(connection)
        else:
            table = _there(sa, name, connection)
            missing = [
                sa.Column(column, kind) for column, kind in wanted.items() if column not in table.columns
            ]
            if not missing:
                return Target(database, table)
            statements = [_addition(database, table, column) for column in missing]
            if not evolves:
                raise ConnectorError(
                    f"table {name!r} has no column {missing[0].name!r}. Add it, or say auto_evolve=True: "
                    f"{'; '.join(statements)}"
                )
            for statement in statements:
                connection.execute(sa.text(statement.replace(":", "\\:")))
        return Target(database, _there(sa, name, connection))


def _there(sa: Any, name: str, connection: Any) -> Any:
    """Reflect a table from the database."""
    table = sa.Table(name, sa.MetaData(), autoload_with=connection)
    for column in table.columns:
        if isinstance(column.type, sa.JSON):
            column.type.none_as_null = True  # store a missing field as SQL NULL, not JSON null
    return table


def _columns(sa: Any, entries: Iterable[Entry]) -> dict[str, Any]:
    """Infer column types from the entries. An always-null field gets no column unless it is in the key."""
    kinds: dict[str, set[type]] = {}
    for entry in entries:
        for name, value in (entry.fields or {}).items():
            if value is not None:
                is_float = isinstance(value, Decimal) and is_exact(value)
                kinds.setdefault(name, set()).add(float if is_float else type(value))
    return {name: _type(sa, found) for name, found in kinds.items()}


def _type(sa: Any, kinds: set[type]) -> Any:
    if kinds == {bool}:
        return sa.Boolean()
    if kinds == {int}:
        return sa.BigInteger()
    if kinds <= {int, float}:
        return sa.Double()
    if kinds <= {int, float, Decimal}:
        return sa.Numeric()
    return sa.JSON() if kinds <= {dict, list} else sa.Text()


def _made(sa: Any, wanted: Mapping[str, Any], key: str | None, entries: list[Entry]) -> list[Any]:
    """Return the columns for a new table."""
    keys = [key] if key is not None else []
    if key is None:
        given = next((entry.key for entry in entries if entry.key is not None), None)
        if given is not None:
            keys = list(given) if isinstance(given, dict) else [KEY]
    if keys:
        return [
            *(
                sa.Column(name, wanted.get(name, sa.Text()), primary_key=True, autoincrement=False)
                for name in keys
            ),
            *(sa.Column(name, kind) for name, kind in wanted.items() if name not in keys),
        ]
    return [
        *(sa.Column(name, kind) for name, kind in wanted.items()),
        *(sa.Column(name, sa.BigInteger) for name in PLACE if name not in wanted),
    ]


def _addition(database: Database, table: Any, column: Any) -> str:
    """Return the statement that adds a column."""
    kind = column.type.compile(dialect=database.engine.dialect)
    return f"ALTER TABLE {database.quoted(table.name)} ADD COLUMN {database.quoted(column.name)} {kind}"
