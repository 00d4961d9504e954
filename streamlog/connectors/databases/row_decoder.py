"""A fast path that decodes JSON objects directly into table rows.

    {"id":1,"who":"ann"}  --msgspec, using the column types-->  (1, "ann")

This is several times faster than checking each field in Python, but it accepts only exact matches. If any
record does not match, the whole batch falls back to `tables.py`, which can report the reason. Among records
with the same key, the last one wins.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from decimal import Decimal
from operator import attrgetter, itemgetter
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.connectors.databases.column_values import Converter
from streamlog.connectors.databases.entries import ORIGIN
from streamlog.connectors.databases.postgres_changes import TABLE
from streamlog.connectors.databases.sql_types import sa
from streamlog.files.column_types import types_of
from streamlog.record import Record
from streamlog.values.numbers import DECODER, is_exact

_NULL: Final = msgspec.Raw(b"null")
_FLOATS: Final = msgspec.json.Decoder(list[float | None])


class Field(NamedTuple):
    """A column as the decoder sees it."""

    name: str
    kind: type
    is_nullable: bool
    is_optional: bool
    convert: Converter | None
    """The converter, if the database would silently change some values of this kind."""


class ExactRowDecoder:
    """A decoder for records that exactly match the columns of one table."""

    def __init__(self, fields: list[Field], origin: tuple[str, ...], keys: list[str]) -> None:
        """Create a decoder.

        Args:
            fields: The columns that come from the record value.
            origin: The names of the partition, offset and timestamp columns, if the table has them.
            keys: The names of the columns that identify a row.
        """
        self.names = [*(field.name for field in fields), *origin]
        self._decode = _decoder(fields)
        self._getters = [attrgetter(f"f{number}") for number in range(len(fields))]
        self._floats = [index for index, field in enumerate(fields) if field.kind is float]
        self._converters = [(index, field.convert) for index, field in enumerate(fields) if field.convert]
        self._is_all_text = all(field.kind is str and field.convert is None for field in fields)
        self._has_origin = bool(origin)
        self._key = itemgetter(*map(self.names.index, keys)) if keys else None
        self._keys = keys
        self._decimal_keys = [
            at for at, field in enumerate(fields) if field.kind is Decimal and field.name in keys
        ]

    def rows(self, records: list[Record], ignores_keys: bool) -> Iterable[tuple[Any, ...]] | None:
        """Decode records into rows, or return `None` if any record does not match.

        Unless `ignores_keys` is set, a record key matches only if it repeats the fields of the key columns.
        """
        declared = (types_of(record.headers) for record in records if record.headers)
        if not self._is_all_text and any(types and not types.is_native for types in declared):
            return None
        try:
            decoded = list(map(self._decode, [record.value or b"" for record in records]))
            columns: list[Any] = [list(map(getter, decoded)) for getter in self._getters]
            if any(None in columns[index] for index in self._decimal_keys):
                return None
            if not ignores_keys and not self._keys_match(
                records, dict(zip(self.names, columns, strict=False))
            ):
                return None
            for index in self._floats:
                columns[index] = _float_literals(columns[index])
            for index, convert in self._converters:
                columns[index] = [None if value is None else convert(value) for value in columns[index]]
        except (msgspec.DecodeError, ValueError):
            return None
        if self._has_origin:
            columns += [map(attrgetter(name), records) for name in ("partition", "offset", "timestamp")]
        rows = zip(*columns, strict=True)
        return rows if self._key is None else {self._key(row): row for row in rows}.values()

    def _keys_match(self, records: list[Record], columns: dict[str, list[Any]]) -> bool:
        if not self._keys or not columns.keys() >= set(self._keys):
            return all(record.key is None for record in records)
        plain = [str(value).encode() for value in columns[self._keys[0]]] if len(self._keys) == 1 else None
        if plain == [record.key for record in records]:
            return True
        for record, *values in zip(records, *map(columns.__getitem__, self._keys), strict=True):
            if record.key is not None:
                key = DECODER.decode(record.key)
                if not isinstance(key, dict):
                    return False
                if isinstance(key.get(TABLE), str):
                    del key[TABLE]
                if key != dict(zip(self._keys, values, strict=True)):
                    return False
        return True


def _float_literals(column: list[msgspec.Raw | None]) -> Sequence[str | None]:
    """Return the JSON literals of a column for COPY. Raise `ValueError` if a float would round one of them."""
    given = msgspec.json.encode(column)
    stored = msgspec.json.encode(_FLOATS.decode(given))
    literals = given[1:-1].decode().split(",")
    if given != stored:  # most producers write the shortest form of a float
        for literal, shortest in zip(literals, stored[1:-1].decode().split(","), strict=True):
            if literal != shortest and not is_exact(Decimal(literal)):
                raise ValueError
    return [None if literal == "null" else literal for literal in literals] if b"n" in given else literals


def _json_or_null(value: msgspec.Raw) -> msgspec.Raw | None:
    return None if value == _NULL else value


def _decoder(fields: list[Field]) -> Any:
    """Return a function that decodes an object to a struct. Floats and JSON remain unparsed."""
    attributes: list[Any] = [
        (
            f"f{number}",
            msgspec.Raw
            if field.kind in (float, msgspec.Raw)
            else Any  # msgspec would parse any numeric string, which is for the converter to judge
            if field.kind is Decimal
            else field.kind | None
            if field.is_nullable
            else field.kind,
            *([None] if field.is_optional else []),
        )
        for number, field in enumerate(fields)
    ]
    row = msgspec.defstruct(
        "Row",
        attributes,
        rename={f"f{number}": field.name for number, field in enumerate(fields)},
        kw_only=True,
        forbid_unknown_fields=True,
        gc=False,
    )
    return msgspec.json.Decoder(row, float_hook=Decimal).decode


def decoder_for(table: Any, keys: list[str], converters: Mapping[str, Converter]) -> ExactRowDecoder | None:
    """Return the `ExactRowDecoder` for a PostgreSQL table, or `None` if a column does not map to a single JSON type.

    Args:
        table: The SQLAlchemy table. It must have all of the `ORIGIN` columns or none.
        keys: The columns that identify a row.
        converters: The converter of each writable column.
    """
    origin = tuple(name for name in ORIGIN if name in table.columns)
    if origin not in ((), ORIGIN):
        return None
    json_types = (
        *((sa.Boolean, bool), (sa.Integer, int), (sa.Float, float), (sa.Numeric, Decimal)),
        (sa.JSON, msgspec.Raw),
        ((sa.String, sa.DateTime, sa.Date, sa.Time, sa.Uuid), str),
    )
    fields = []
    for name, convert in converters.items():
        if name in origin:
            continue
        column = table.columns[name]
        kind = next((json_type for of, json_type in json_types if isinstance(column.type, of)), None)
        if kind is None or (kind is float and name in keys):
            return None
        if any(mark in name for mark in '"\\') or not name.isprintable():
            return None  # msgspec does not support field names that JSON escapes
        is_plain_text = isinstance(column.type, (sa.Text, sa.VARCHAR)) and not column.type.length
        is_checked = (
            kind not in (bool, int, float) and not is_plain_text and not isinstance(column.type, sa.Uuid)
        )
        check = _json_or_null if kind is msgspec.Raw else convert if is_checked else None
        is_nullable = column.nullable and name not in keys
        fields.append(Field(name, kind, is_nullable, is_nullable and column.server_default is None, check))
    return ExactRowDecoder(fields, origin, keys) if fields else None
