"""A fast path that decodes JSON objects directly into table rows.

    {"id":1,"who":"ann"}  --msgspec, using the column types-->  (1, "ann")

This is several times faster than checking each field in Python, but it accepts only exact matches. If any
record does not match, the whole batch falls back to `tables.py`, which can report the reason. Among records
with the same key, the last one wins.
"""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec

from streamlog.connectors.databases.column_values import Converter, is_exact, may_be_inexact
from streamlog.connectors.databases.entries import ORIGIN
from streamlog.files.column_types import types_of
from streamlog.record import Record


class Field(NamedTuple):
    """A column as the decoder sees it."""

    name: str
    kind: type
    is_nullable: bool
    is_optional: bool
    convert: Converter | None
    """The converter, if the database would silently change some values of this kind."""


class Shape:
    """A decoder for records that exactly match the columns of one table."""

    def __init__(self, fields: list[Field], origin: tuple[str, ...], keys: list[str]) -> None:
        """Create a decoder.

        Args:
            fields: The columns that come from the record value.
            origin: The names of the partition, offset and timestamp columns, if the table has them.
            keys: The names of the primary key columns.
        """
        self.names = [*(field.name for field in fields), *origin]
        self._decode = _decoder(
            [(one.name, one.kind | None if one.is_nullable else one.kind, one.is_optional) for one in fields],
            forbid_unknown_fields=True,
        )
        floats = [field.name for field in fields if field.kind is float]
        self._decode_floats = _decoder([(name, msgspec.Raw, True) for name in floats]) if floats else None
        self._floats = [self.names.index(name) for name in floats]
        self._converters = [(index, one.convert) for index, one in enumerate(fields) if one.convert]
        self._is_all_text = all(one.kind is str and one.convert is None for one in fields)
        self._has_origin = bool(origin)
        self._key = itemgetter(*map(self.names.index, keys)) if keys else None

    def rows(self, records: list[Record]) -> list[tuple[Any, ...]] | None:
        """Decode records into rows, or return `None` if any record does not match."""
        if not self._is_all_text and any(types_of(one.headers) for one in records if one.headers):
            return None
        values = [record.value or b"" for record in records]
        try:
            rows = list(map(msgspec.structs.astuple, map(self._decode, values)))
            if not self._floats_are_exact(values, rows):
                return None
            if self._converters:
                columns: list[Any] = list(zip(*rows, strict=True))
                for index, convert in self._converters:
                    columns[index] = [None if one is None else convert(one) for one in columns[index]]
                rows = list(zip(*columns, strict=True))
        except (msgspec.DecodeError, ValueError):
            return None
        if self._has_origin:
            origins = [(record.partition, record.offset, record.timestamp) for record in records]
            rows = [row + origin for row, origin in zip(rows, origins, strict=True)]
        return (
            rows if self._key is None else list(dict(zip(map(self._key, rows), rows, strict=True)).values())
        )

    def _floats_are_exact(self, values: list[bytes], rows: list[tuple[Any, ...]]) -> bool:
        if self._decode_floats is None or not may_be_inexact(b"".join(values)):
            return True
        encode = msgspec.json.encode
        literals = zip(*map(msgspec.structs.astuple, map(self._decode_floats, values)), strict=True)
        for index, column in zip(self._floats, literals, strict=True):
            # Most producers write the shortest form of a float, so the whole column usually compares equal.
            given, stored = encode(column), encode([row[index] for row in rows])
            if given != stored and not all(
                one == other or is_exact(Decimal(one.decode()))
                for one, other in zip(given[1:-1].split(b","), stored[1:-1].split(b","), strict=True)
            ):
                return False
        return True


def _decoder(fields: list[tuple[str, Any, bool]], forbid_unknown_fields: bool = False) -> Any:
    """Return a function that decodes an object, given each field's name, type and whether it is optional."""
    attributes: list[Any] = [
        (f"f{number}", kind, *([None] if is_optional else []))
        for number, (_, kind, is_optional) in enumerate(fields)
    ]
    row = msgspec.defstruct(
        "Row",
        attributes,
        rename={f"f{number}": name for number, (name, *_) in enumerate(fields)},
        kw_only=True,
        forbid_unknown_fields=forbid_unknown_fields,
        gc=False,
    )
    return msgspec.json.Decoder(row).decode


def shape_of(sa: Any, table: Any, converters: Mapping[str, Converter]) -> Shape | None:
    """Return the `Shape` for a PostgreSQL table, or `None` if a column does not map to a single JSON type.

    Args:
        sa: The `sqlalchemy` module.
        table: The SQLAlchemy table. It must have all of the `ORIGIN` columns or none.
        converters: The converter of each writable column.
    """
    origin = tuple(name for name in ORIGIN if name in table.columns)
    keys = [str(column.name) for column in table.primary_key]
    if origin not in ((), ORIGIN) or not converters.keys() >= set(keys):
        return None
    json_types = (
        *((sa.Boolean, bool), (sa.Integer, int), (sa.Float, float), (sa.Numeric, Decimal)),
        ((sa.String, sa.DateTime, sa.Date, sa.Time, sa.Uuid), str),
    )
    fields = []
    for name, convert in converters.items():
        if name in origin:
            continue
        column = table.columns[name]
        kind = next((found for of, found in json_types if isinstance(column.type, of)), None)
        if kind is None or any(mark in name for mark in '"\\') or not name.isprintable():
            return None  # msgspec does not support field names that JSON escapes
        is_checked = isinstance(column.type, (sa.DateTime, sa.Date, sa.Time)) or (
            kind is Decimal and column.type.scale is not None
        )
        is_optional = column.nullable and column.server_default is None
        fields.append(Field(name, kind, column.nullable, is_optional, convert if is_checked else None))
    return Shape(fields, origin, keys)
