"""Convert columns of bytes, JSON values or text cells to SQL types.

    Type        Accepted forms
    DECIMAL     a number or a string, with all its digits
    DATE        ISO 8601, or days since 1970
    TIME        ISO 8601, or milliseconds since midnight
    TIMESTAMP   ISO 8601, or milliseconds since 1970
    BYTES       base64

The numeric forms of dates and times are those of Kafka Connect and ksqlDB. A value that cannot be converted
becomes NULL, and `report_losses` reports those values and the ones that were rounded or truncated.
"""

import re
from base64 import b64decode
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from itertools import compress
from struct import calcsize, unpack
from types import NoneType
from typing import Any, Final
lazy import json

import msgspec

from streamlog.dates import date
from streamlog.files.typed_columns import parsed_column
from streamlog.sql.conversions import CHANGED
from streamlog.sql.functions.timestamps import EPOCH
from streamlog.sql.functions.types import (
    ANY,
    DECIMAL,
    DOUBLE,
    NESTED,
    STRING,
    TEMPORAL,
    UUID,
    SqlType,
    cast,
    changes_values,
    is_rounded,
    loses_values,
    unbounded,
)
from streamlog.sql.functions.uuids import standard_uuids
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.values import times
from streamlog.values.numbers import DECODER
lazy from streamlog.sql.functions.fitting import checked_milliseconds, is_in_seconds
lazy from streamlog.sql.functions.operators import item
lazy from streamlog.values.keys import NULL_KEY, string_or_bytes, unquoted

type Report = Callable[[str, Sequence[int], Column], None]
"""Takes the name of a conversion, the indexes of the values that it lost or changed, and all its inputs."""
NUMBERS: Final = {"INTEGER": ">i", "BIGINT": ">q", "DOUBLE": ">d"}
"""The `struct` formats of Kafka's numeric serializers."""
INVALID = sentinel("INVALID")
"""The result of `json_values` for a value that is not JSON."""

_NUMBER: Final = re.compile(rb"-?\d+(\.\d+)?([eE][+-]?\d+)?|Infinity")
_INTEGER: Final = re.compile(r"\s*-?[0-9]{1,19}\s*")
_NOT_IN_FIELD: Final = re.compile(r'["\\\x00-\x1f]')
_PYTHON: Final = {"INTEGER": int, "BIGINT": int, "DOUBLE": float, "STRING": str, "BOOLEAN": bool}
_DAYS_MAX: Final = (date.max - EPOCH.date()).days
_DATE_MS_MIN: Final = 86_400_000
_JSON_ERRORS: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)
_type_of: Final[Callable[[object], type]] = type
_decode: Final = msgspec.json.Decoder().decode
_decode_exactly: Final = DECODER.decode


class ColumnLoss(str):
    """The name of a conversion that has lost or changed values of a declared column, with that column."""

    column: str
    type: SqlType

    def __new__(cls, column: str, type: SqlType, prefix: str = "") -> ColumnLoss:
        loss = super().__new__(cls, f"{prefix}column {column} {type}")
        loss.column, loss.type = column, type
        return loss

    def as_written(self, given: SqlValue) -> SqlValue:
        """Return a value that does not fit the column, for a SELECT."""
        value = json_or_string(given) if isinstance(given, bytes) else given
        is_decimal = self.type.name == "DECIMAL" and (number := cast(value, DECIMAL)) is not None
        return number if is_decimal else value


def can_be_field(name: str) -> bool:
    """Return whether msgspec accepts this field name. Other fields require decoding the entire object."""
    return _NOT_IN_FIELD.search(name) is None


# -- bytes to Python values ------------------------------------------------------------------------------


def strings(column: Sequence[bytes | None]) -> list[SqlValue]:
    """Decode values as UTF-8. Values that are not valid UTF-8 remain bytes."""
    try:
        return [None if value is None else value.decode() for value in column]
    except UnicodeDecodeError:
        return [value if value is None else string_or_bytes(value) for value in column]


def json_values(column: Sequence[bytes | None], is_exact: bool = False) -> list[SqlValue]:
    """Decode values as JSON, with `INVALID` for those that are not. If `is_exact`, fractions are Decimals."""
    try:
        return list(map(_decode_exactly if is_exact else _decode, column))  # type: ignore[arg-type]
    except (TypeError, *_JSON_ERRORS):
        return [None if data is None else json_value(data, is_exact) for data in column]


def json_value(data: bytes, is_exact: bool = False) -> SqlValue:
    """Decode one value like `json_values`. NaN and Infinity are accepted, as Python's `json` writes them."""
    try:
        return _decode_exactly(data) if is_exact else _decode(data)
    except _JSON_ERRORS:
        if b"NaN" not in data and b"Infinity" not in data:
            return INVALID
    try:
        number = Decimal if is_exact else float
        return json.loads(data, parse_float=number, parse_constant=lambda name: cast(name, DOUBLE))
    except ValueError, RecursionError:
        return INVALID


def plain(column: Sequence[bytes | None], type: SqlType, is_binary: bool = False) -> Column:
    """Decode byte strings that each hold a single value.

    Args:
        column: The raw values.
        type: The SQL type to convert them to.
        is_binary: Prefer Kafka's binary encoding over text for numbers that have the right size.
    """
    if type.name == "BYTES":
        return column
    if type.name == "INTERVAL":
        column = [value and value.strip(b'"') for value in column]
    if type.name in (*TEMPORAL, "DECIMAL"):  # Streams writes computed keys of these types in quotes.
        column = [value and unquoted(value) for value in column]
    if type.name not in NUMBERS:
        return from_cells(strings(column), type)
    if not is_binary:
        try:
            found: Sequence[Any] = _decode(b"[" + b",".join(column) + b"]")  # type: ignore[arg-type]
            if len(found) == len(column):
                return identifying(found, type)
        except (TypeError, *_JSON_ERRORS):
            pass  # The column contains binary data or NULLs.
    size = None if type.is_csv_number and not is_binary else calcsize(NUMBERS[type.name])
    values = [
        unpack(NUMBERS[type.name], value)[0]
        if value is not None and len(value) == size and (is_binary or not _NUMBER.fullmatch(value))
        else None
        if value == NULL_KEY
        else json_or_string(value)
        for value in column
    ]
    return identifying(values, type)


def json_or_string(data: bytes | None, is_exact: bool = False) -> SqlValue:
    """Decode a value as JSON, falling back to plain text."""
    if data is None:
        return None
    value = json_value(data, is_exact)
    return string_or_bytes(data) if value is INVALID else value


# -- Python values to SQL types --------------------------------------------------------------------------


def conformed(column: Column, type: SqlType) -> Column:
    """Cast values to a declared type. Return `column` itself if they all have that type."""
    kind = _PYTHON.get(type.name)
    if type == UUID:
        return standard_uuids(conformed(column, STRING))
    if type.name == ANY or set(map(_type_of, column)) <= {kind, NoneType}:
        return column
    if type.name in NESTED:  # As in a plain column, an integer can be a result that exceeds 32 bits.
        type = type.mapped(unbounded)
    kind = None if kind is float else kind  # The cast makes all NaNs one object.
    return [value if _type_of(value) is kind else cast(value, type) for value in column]


def identifying(column: Column, to: SqlType) -> Column:
    """Convert key values to a type. Keys identify rows, so 5.5 and '5.5' are not truncated to integers."""
    found = conformed(column, to)
    if found is not column and to.is_csv_number:
        return [
            value if _is_code(value, key) else _untruncated(value, key) if type(key) is int else key
            for value, key in zip(column, found, strict=True)
        ]
    if found is column or to.name not in ("INTEGER", "BIGINT"):
        return found
    return [
        key if key is None or type(value) is int else _untruncated(value, key)
        for value, key in zip(column, found, strict=True)
    ]


def _is_code(value: SqlValue, number: SqlValue) -> bool:
    """Return whether a value is a CSV cell, such as 01067 or A7, that is not simply the text of its number."""
    return type(value) is str and (
        number is None or value not in (str(number), str(number).removesuffix(".0"))
    )


def _untruncated(value: SqlValue, integer: int) -> int | float:
    """Return `integer` if it equals the original value, or else the original value as a float."""
    number = Decimal(value.strip()) if isinstance(value, str) else value
    return integer if number == integer else float(number)


def from_json(column: Column, type: SqlType) -> Column:
    """Convert decoded JSON values to a declared type."""
    return conformed(unpacked(column, type), type)


def parsed_strings(column: Column, type: SqlType) -> Column | None:
    """Convert a whole column like `from_json`, if it has only regular strings, which lose nothing."""
    if type.name == "INTERVAL":
        with suppress(msgspec.ValidationError):  # Years and months need `parse_duration`.
            return msgspec.convert(column, list[timedelta | None])
    is_parsed = type.name in TEMPORAL or (type.name == "DECIMAL" and type.scale is None)
    if not is_parsed or not set(map(_type_of, column)) <= {str, NoneType}:
        return None
    if type.name != "TIMESTAMP" or (zoned := parsed_column("timestamptz", column)) is None:
        return parsed_column(type.name.lower(), column)
    naive = [value and EPOCH + (value - times.EPOCH) for value in zoned]  # much faster than `replace`
    return [value and value.replace(fold=1) for value in naive]


def from_cells(column: Column, type: SqlType) -> Column:
    """Convert strings, such as the cells of delimited text, to a declared type. Nested values are JSON."""
    if type.name in TEMPORAL:
        column = [
            int(value) if isinstance(value, str) and _INTEGER.fullmatch(value) else value for value in column
        ]
    elif type.name in NESTED:
        is_exact = type.contains("DECIMAL")
        column = [
            json_or_string(value.encode(), is_exact) if isinstance(value, str) else value for value in column
        ]
    return from_json(column, type)


def unpacked(column: Column, type: SqlType) -> Column:
    """Decode the forms that differ from those of CAST: base64 for BYTES, and numbers for DATE and TIME."""
    return [_unpacked(value, type) for value in column] if type.contains("BYTES", "DATE", "TIME") else column


def _unpacked(value: SqlValue, type: SqlType) -> SqlValue:
    if type.name == "BYTES" and isinstance(value, str):
        try:
            return b64decode("".join(value.split()), validate=True)  # Some encoders wrap lines.
        except ValueError:
            return value
    if type.name in TEMPORAL:
        return from_number(value, type)
    if type.element is not None and isinstance(value, list):
        return [_unpacked(element, type.element) for element in value]
    if type.element is not None and isinstance(value, dict):
        return {name: _unpacked(element, type.element) for name, element in value.items()}
    if type.fields and isinstance(value, dict):
        return {name: _unpacked(item(value, name), field_type) for name, field_type in type.fields}
    return value


def from_number(value: SqlValue, type: SqlType) -> SqlValue:
    """Convert a number to a DATE or TIME, or to None if it is out of range. Other values are unchanged."""
    if isinstance(value, bool) or not isinstance(value, (int, float, Decimal)) or value != value:
        return value
    if type.name == "TIME":
        return (EPOCH + timedelta(milliseconds=int(value))).time() if 0 <= value < 86_400_000 else None
    if type.name != "DATE" or not -_DATE_MS_MIN < value < _DATE_MS_MIN:
        return value  # This is too large for a number of days, so it is in milliseconds.
    try:
        return EPOCH.date() + timedelta(days=int(value)) if value <= _DAYS_MAX else None
    except OverflowError:
        return None


def report_losses(name: str, type: SqlType, given: Column, converted: Column, report: Report) -> None:
    """Report the values of a column that the conversion to its type turned into NULL, rounded or truncated."""
    if type.name == "TIMESTAMP" and converted is not given:
        checked_milliseconds(next(filter(is_in_seconds, given), None))
    if failed := _nulls(given, converted, type):
        report(ColumnLoss(name, type), failed, given)
    if converted is not given and type.contains(*NUMBERS, "DECIMAL", "DATE") and converted != given:
        if set(map(_type_of, given)) == {bytes}:  # Raw keys are never rounded.
            return
        is_changed = map(changes_values if type.name in NESTED else is_rounded, given, converted)
        if changed := list(compress(range(len(given)), is_changed)):
            report(ColumnLoss(name, type, CHANGED), changed, given)


def ignore_losses(what: str, indexes: Sequence[int], given: Column) -> None:
    """Discard a report."""


def _nulls(given: Column, converted: Column, type: SqlType) -> list[int]:
    """Return the indexes of the values that a conversion turned into NULL, entirely or in part.

    An empty string is a missing value rather than a loss.
    """
    if converted is given:
        return []
    pairs = enumerate(zip(given, converted, strict=True))
    if type.name in NESTED:
        return [index for index, (old, new) in pairs if old not in ("", b"") and loses_values(old, new)]
    if None not in converted:
        return []
    return [index for index, (old, new) in pairs if new is None and old not in (None, "", b"")]
