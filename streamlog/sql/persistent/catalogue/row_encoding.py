"""Serialize rows as JSON or delimited text. `formats.column_decoders` reads both encodings of each type.

    Type        type_encoding='TEXT' (default)   type_encoding='KSQLDB'
    DECIMAL     "7.95"                           7.95
    DATE        "2026-01-01"                     20454
    TIME        "09:30:00"                       34200000
    TIMESTAMP   "2026-01-01T09:30:00"            1767259800000

JSON has no NaN or infinity, so they are written as the strings "NaN", "Infinity" and "-Infinity".
"""

import io
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from datetime import time, timedelta
from decimal import Decimal
from math import isfinite
from typing import Any
lazy from csv import writer

import msgspec

from streamlog.dates import date, datetime
from streamlog.sql.formats.column_decoders import can_be_field
from streamlog.sql.functions.timestamps import EPOCH, to_ms
from streamlog.sql.functions.types import ANY, TEMPORAL, SqlType, text_of
from streamlog.sql.functions.zone_marks import CLOCK_TYPES, with_zones
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.rows import json_column, types_in

type Encode = Callable[[Sequence[Column], int], list[bytes | None]]
"""Takes the value columns and the number of rows, and returns a record value per row."""


def json_encoder(columns: Mapping[str, SqlType], as_numbers: bool, is_wrapped: bool = True) -> Encode:
    """Return a function that serializes rows as JSON objects, or a single column without an object.

    Args:
        columns: The column types, by name.
        as_numbers: Whether decimals, dates and times are written as numbers.
        is_wrapped: Whether the columns are the fields of an object. If not, NULL is a null value.
    """
    names, types = list(columns), list(columns.values())

    def unwrapped(given: Sequence[Column], count: int) -> list[bytes | None]:
        pairs = zip(given[0], json_column(list(_encodable(given, types, as_numbers)[0])), strict=True)
        return [None if value is None else data for value, data in pairs]

    make: Callable[..., Any]
    if not is_wrapped:
        return unwrapped
    if all(map(can_be_field, names)):
        fields = [f"f{number}" for number in range(len(names))]
        make = msgspec.defstruct("Row", fields, rename=dict(zip(fields, names, strict=True)), gc=False)
    else:
        make = lambda *row: dict(zip(names, row, strict=True))  # noqa: E731
    return lambda given, count: json_column(list(map(make, *_encodable(given, types, as_numbers))))


def delimited_encoder(columns: Mapping[str, SqlType], as_numbers: bool, delimiter: str) -> Encode:
    """Return a function that serializes rows as delimited text."""
    types = list(columns.values())
    return lambda given, count: [
        delimited_line(row, delimiter) for row in zip(*_encodable(given, types, as_numbers), strict=True)
    ]


def zoned_encoder(encode: Encode, columns: Mapping[str, SqlType]) -> Encode:
    """Extend an encoder to write the times that had a zone with that of UTC."""
    has_times = [type.contains(*CLOCK_TYPES) for type in columns.values()]

    def encode_zoned(given: Sequence[Column], count: int) -> list[bytes | None]:
        pairs = zip(given, has_times, strict=True)
        return encode([with_zones(column) if is_time else column for column, is_time in pairs], count)

    return encode_zoned if any(has_times) else encode


def delimited_line(row: Sequence[SqlValue], delimiter: str) -> bytes:
    """Serialize one row as delimited text."""
    text = io.StringIO()
    # The line terminator makes the writer quote cells that contain line breaks.
    writer(text, delimiter=delimiter, lineterminator="\r\n").writerow(map(_cell, row))
    return text.getvalue()[:-2].encode()


def _cell(value: SqlValue) -> SqlValue:
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, timedelta):
        return msgspec.to_builtins(value)
    return msgspec.json.encode(value).decode() if isinstance(value, (list, dict, msgspec.Raw)) else value


def _encodable(columns: Sequence[Column], types: Sequence[SqlType], as_numbers: bool) -> list[Column]:
    """Convert the columns that need more than msgspec's own encoding."""
    return [
        _converted_column(column, as_numbers)
        if type.contains("DECIMAL")
        or (as_numbers and type.contains(*TEMPORAL, ANY))
        or (type.contains("DOUBLE") and _may_be_infinite(column))
        else column
        for column, type in zip(columns, types, strict=True)
    ]


def _converted_column(column: Column, as_numbers: bool) -> Column:
    if not as_numbers and types_in(column) == {Decimal}:
        strings = list(map(str, column))
        if "E" not in "".join(strings).upper():  # `str` uses an exponent for very large and small numbers.
            return strings
    return [_converted(value, as_numbers) for value in column]


def _may_be_infinite(column: Column) -> bool:
    try:
        return not isfinite(sum(filter(None, column)))
    except TypeError, OverflowError:  # The values are nested, or of several types.
        return b"null" in msgspec.json.encode(column)


def _converted(value: SqlValue, as_numbers: bool) -> SqlValue:
    if isinstance(value, float):
        return value if isfinite(value) else text_of(value)
    if isinstance(value, Decimal):
        return msgspec.Raw(text_of(value).encode()) if as_numbers and value.is_finite() else text_of(value)
    if isinstance(value, list):
        return [_converted(item, as_numbers) for item in value]
    if isinstance(value, dict):
        return {name: _converted(item, as_numbers) for name, item in value.items()}
    if not as_numbers or not isinstance(value, (date, time)):
        return value
    if isinstance(value, time):
        return to_ms(datetime.combine(EPOCH, value))
    return to_ms(value) if isinstance(value, datetime) else (value - EPOCH.date()).days
