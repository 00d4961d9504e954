"""Convert JSON values and typed CSV cells to the types of database columns.

Invariant: a value is either stored unchanged or rejected. The check is needed because databases silently
round a value such as 1.5 in an integer column. There are three exceptions: single-precision columns round,
times lose the digits beyond their column's precision, and a float such as 0.30000000000000004 counts as 0.3 in
a column with a fixed scale.

The `postgres` and `query` sources encode values so that they can be written back to the same columns: bytes
as base64, timestamps as ISO 8601, numbers at full precision, and non-finite numbers as "NaN" and "Infinity".
"""

import re
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from datetime import time, timedelta
from decimal import Context, Decimal, InvalidOperation
from functools import partial
from math import isfinite
from typing import Any, Final
from uuid import UUID

from streamlog import pitfalls
from streamlog.connectors.databases.sql_types import is_number_type, sa
from streamlog.dates import date, datetime
from streamlog.values.inference import kinds_of
from streamlog.values.numbers import ENCODER, FLOAT_DIGITS, NON_FINITE, is_binary_error, is_exact
from streamlog.values.times import in_utc, time_of, timestamp_of, without_date_zone

type Converter = Callable[[Any], Any]

INT64_LIMIT: Final = 2**63

_INTEGER_BITS: Final = {"TINYINT": 8, "SMALLINT": 16, "MEDIUMINT": 24, "INTEGER": 32}
NUMBER: Final = re.compile(r"(?!-?[1-9][0-9]{0,2}\.[0-9]{3}$)-?(0|[1-9][0-9]*)(\.[0-9]+)?")
"""A string that is unambiguously a number. `007` may be an identifier, and `1.234` may be an integer."""
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,18}")
_UUID: Final = r"\{?([0-9a-fA-F]{4}-?){8}\}?"
_DURATION: Final = r"-?\d+:\d\d:\d\d(\.\d+)?"
"""PostgreSQL's times include 24:00:00, and MySQL's range from -838:59:59 to 838:59:59."""


def json_text(value: Any) -> str:
    """Serialize a value as a JSON string."""
    return ENCODER.encode(value).decode()


def warn_of_text(column: str, destination: str) -> None:
    """Log that a typed column has become text, which changes how its values compare."""
    message = (
        "it has become text, because no other type holds all its values. Earlier rows get their original "
        "spelling, such as 4.50, if the topic still has them"
    )
    pitfalls.warn("column-became-text", f"column {column!r} of {destination}", message, count=0)


def converter_for(kind: Any, holds_nan: bool = False, default: Converter | None = None) -> Converter:
    """Return a function that converts a value for a standard SQL type, or else raises `ValueError`.

    Args:
        kind: The column's type.
        holds_nan: Whether the database can store NaN.
        default: The converter for other types. By default, the database parses the value's text.
    """
    if isinstance(kind, sa.JSON):
        return lambda value: value
    if isinstance(kind, sa.Enum):
        return partial(_one_of, kind.enums)
    if isinstance(kind, sa.Uuid):
        return lambda value: str(UUID(matching(_UUID, value)))
    if isinstance(kind, sa.String):
        is_padded = isinstance(kind, (sa.CHAR, sa.NCHAR))
        return to_text if kind.length is None else partial(bounded_text, kind.length, is_padded=is_padded)
    if isinstance(kind, sa.Boolean):
        return _boolean
    if isinstance(kind, sa.Integer):
        bits = _INTEGER_BITS.get(type(kind).__name__, 64)
        low = 0 if getattr(kind, "unsigned", False) else -(2 ** (bits - 1))
        return partial(to_integer, low, low + 2**bits, bits == 8)  # MySQL's BOOLEAN is a TINYINT
    if is_number_type(kind) and getattr(kind, "scale", None) is not None:
        return partial(to_fixed, Context(kind.precision), Decimal(1).scaleb(-kind.scale), holds_nan)
    if is_number_type(kind):
        return partial(to_double, holds_nan) if isinstance(kind, sa.Float) else to_decimal
    if isinstance(kind, (sa.LargeBinary, sa.BINARY, sa.VARBINARY)) or type(kind).__name__.endswith("BLOB"):
        return to_bytes
    if isinstance(kind, sa.DateTime):
        return to_timestamp
    if isinstance(kind, sa.Date):
        return to_date
    if isinstance(kind, sa.Time):
        return partial(to_time_text, bool(kind.timezone))
    return default or to_literal


def converted_column(convert: Converter, values: list[Any]) -> list[Any]:
    """Apply a converter to the values that are not null, unless it would change none. Raises `ValueError`."""
    function, kinds = getattr(convert, "func", convert), kinds_of(values)
    unchanged: dict[object, str] = {to_text: "string", _boolean: "boolean", to_timestamp: "timestamp"}
    if kinds <= {unchanged.get(function)}:
        return values
    if function is to_integer and kinds == {"integer"}:
        for extreme in (min, max):
            convert(extreme(filter(None, values), default=0))
        return values
    if function is to_double and kinds == {"double"} and isfinite(sum(filter(None, values))):
        return values
    return [None if value is None else convert(value) for value in values]


def to_literal(value: Any) -> str:
    """Return text for the database to parse. A number would keep its own type, except in a bulk load."""
    if isinstance(value, (dict, list)):
        raise ValueError
    return to_text(value)


def to_text(value: Any) -> str:
    return value if isinstance(value, str) else json_text(value)


def bounded_text(length: int, value: Any, is_padded: bool = False) -> str:
    text = to_text(value)
    if len(text.rstrip(" ") if is_padded else text) > length:  # SQL would discard excess trailing spaces
        raise ValueError
    return text


def bounded_bytes(size: int, value: Any) -> str:
    text = to_text(value)
    if len(text.encode()) > size:
        raise ValueError
    return text


def matching(pattern: str, value: Any) -> str:
    if not isinstance(value, str) or not re.fullmatch(pattern, value):
        raise ValueError
    return value


def _one_of(values: list[str], value: Any) -> str:
    if value in values:
        return str(value)
    raise ValueError


def _boolean(value: Any) -> bool:
    if isinstance(value, int) and value in (0, 1):  # MySQL's booleans are integers
        return bool(value)
    raise ValueError


def to_bytes(value: Any) -> bytes:
    if not isinstance(value, str):
        raise ValueError
    return b64decode(value, validate=True)


# -- numbers -------------------------------------------------------------------------------------------------


def to_decimal(value: Any) -> Decimal:
    kind = type(value)
    if kind is Decimal:
        return value  # type: ignore[no-any-return]
    if kind is int or (kind is str and (value in NON_FINITE or NUMBER.fullmatch(value))):
        return Decimal(value)
    if kind is float:
        return Decimal(repr(value))
    raise ValueError


def to_integer(low: int, high: int, is_boolean: bool, value: Any) -> int:
    if type(value) is int and low <= value < high:
        return value
    if is_boolean and type(value) is bool:
        return int(value)
    number = to_decimal(value)
    if number.is_finite() and low <= number < high and number == int(number):
        return int(number)
    raise ValueError


def as_integer(value: Any) -> Any:
    """Return the integer that a string spells, or else the value."""
    is_integer = isinstance(value, str) and _INTEGER.fullmatch(value) and abs(int(value)) < INT64_LIMIT
    return int(value) if is_integer else value


def to_double(holds_nan: bool, value: Any) -> float:
    if type(value) is float and (holds_nan or value == value):
        return value
    if (
        type(value) is Decimal
        and len(literal := str(value)) <= FLOAT_DIGITS
        and "E" not in literal
        and value.is_finite()
    ):
        return float(literal)
    number = to_decimal(value)
    if is_exact(number) if number.is_finite() else holds_nan or number.is_infinite():
        return float(number)
    raise ValueError


def to_fixed(context: Context, unit: Decimal, holds_nan: bool, value: Any) -> Decimal:
    number = to_decimal(value)
    if holds_nan and number.is_nan():
        return number
    try:
        rounded = context.quantize(number, unit)
    except InvalidOperation:  # too many digits
        raise ValueError from None
    if rounded == number or is_binary_error(number, rounded):
        return rounded
    raise ValueError


# -- dates and times -----------------------------------------------------------------------------------------


def to_timestamp(value: Any) -> datetime:
    """Convert a value for a column without a time zone. A value with an offset is converted to UTC."""
    if isinstance(value, str):
        value = timestamp_of(value)
    if not isinstance(value, date):
        raise ValueError
    try:
        utc: datetime = in_utc(value) if isinstance(value, datetime) else datetime.combine(value, time())
    except OverflowError:
        raise ValueError from None
    return utc


def with_precision(digits: int, is_rounded: bool, convert: Converter, value: Any) -> Any:
    """Round or truncate a timestamp to a number of fractional digits, and then convert it."""
    with suppress(ValueError, OverflowError):  # `convert` decides about any other value
        timestamp, unit = to_timestamp(value), timedelta(microseconds=10 ** (6 - digits))
        excess = (timestamp - datetime.min) % unit
        value = timestamp - excess + (is_rounded and 2 * excess >= unit) * unit
    return convert(value)


def to_date(value: Any) -> date:
    timestamp = to_timestamp(without_date_zone(value))
    if timestamp.time() != time():
        raise ValueError
    return timestamp.date()


def to_time(value: Any) -> time:
    if isinstance(value, str):
        return time_of(value)
    if not isinstance(value, time):
        raise ValueError
    return value


def to_time_text(keeps_offset: bool, value: Any) -> str:
    if isinstance(value, str) and keeps_offset:
        return value
    try:
        return str(to_time(value))
    except ValueError:
        return matching(_DURATION, value)
