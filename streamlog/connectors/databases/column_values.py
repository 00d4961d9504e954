"""Convert JSON values and typed CSV cells to the types of database columns.

Invariant: a value is either stored unchanged or rejected. The check is needed because databases silently
round a value such as 1.5 in an integer column. There are three exceptions: single-precision columns round,
times lose the digits beyond their column's precision, and a float such as 0.30000000000000004 counts as 0.3 in
a column with a fixed scale.

The `postgres` and `query` sources encode values so that they can be written back to the same columns: bytes
as base64, timestamps as ISO 8601, numbers at full precision, and non-finite numbers as "NaN" and "Infinity".
"""

from __future__ import annotations

import re
import struct
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Context, Decimal, InvalidOperation
from functools import partial
from math import isfinite
from typing import Any, Final
from uuid import UUID

import msgspec

from streamlog.runtime import WARNING, Logger
from streamlog.values.numbers import ENCODER, FLOAT_DIGITS, NON_FINITE, is_exact
from streamlog.values.times import in_utc, time_of, timestamp_of, without_date_zone

Converter = Callable[[Any], Any]

INT64_LIMIT: Final = 2**63

_INTEGER_BITS: Final = {"TINYINT": 8, "SMALLINT": 16, "MEDIUMINT": 24, "INTEGER": 32}
_MYSQL_TEXT_BYTES: Final = {"TINYTEXT": 2**8 - 1, "TEXT": 2**16 - 1, "MEDIUMTEXT": 2**24 - 1}
_NUMBER: Final = re.compile(r"(?!-?[1-9][0-9]{0,2}\.[0-9]{3}$)-?(0|[1-9][0-9]*)(\.[0-9]+)?")
"""A string that is unambiguously a number. `007` may be an identifier, and `1.234` may be an integer."""
_BEYOND_PYTHON: Final = re.compile(
    r"[+-]?infinity|(\d{4}-\d\d-\d\d[-+T :.\d]* BC|\d{5,}-\d\d-\d\d[-+T :.\d]*)", re.I
)
"""The dates and timestamps that PostgreSQL has and `datetime` lacks."""
_NAMED_ZONE: Final = re.compile(r"\d{4}-\d\d-\d\d[T ][\d:.]+ [A-Za-z][-+\w/]*")
_RANGE_TYPE: Final = re.compile(r"(DATE|TS|TSTZ)(MULTI)?RANGE")
_BOUND: Final = re.compile(r"[^,\[\](){}]+")
_UUID: Final = re.compile(r"\{?([0-9a-fA-F]{4}-?){8}\}?")
_DURATION: Final = re.compile(r"-?\d+:\d\d:\d\d(\.\d+)?")
"""PostgreSQL's times include 24:00:00, and MySQL's range from -838:59:59 to 838:59:59."""


def json_text(value: Any) -> str:
    """Serialize a value as a JSON string."""
    return ENCODER.encode(value).decode()


def warn_of_text(column: str, destination: str) -> None:
    """Log that a typed column has become text, which changes how its values compare."""
    Logger("streamlog.connectors").log(
        WARNING,
        "column %r of %s has become text, because no other type holds all its values",
        column,
        destination,
    )


def is_number_type(sa: Any, kind: Any) -> bool:
    """Return whether a column type holds integers, floats or decimals."""
    return isinstance(kind, (sa.Integer, sa.Float, sa.Numeric))


def is_parsed_type(sa: Any, kind: Any) -> bool:
    """Return whether a column type takes the typed value of a CSV cell rather than the original string."""
    return is_number_type(sa, kind) or isinstance(kind, (sa.Boolean, sa.Date, sa.DateTime, sa.Time, AnyValue))


def is_money(kind: Any) -> bool:
    """Return whether a column type is PostgreSQL's `money`."""
    return type(kind).__name__ == "MONEY"


def without_domains(kind: Any) -> Any:
    """Return the type underlying a PostgreSQL domain, or else `kind`."""
    while hasattr(kind, "data_type"):
        kind = kind.data_type
    return kind


class AnyValue:
    """The type of a SQLite column that holds strings as well as numbers: a widened one, or one such as `UUID`."""

    def __init__(self, is_real: bool = False) -> None:
        self.is_real = is_real
        """Whether the column converts integers to floats."""

    def __str__(self) -> str:
        return "REAL" if self.is_real else "NUMERIC"


def converter_for(sa: Any, kind: Any, dialect: str) -> Converter:
    """Return a function that converts a value for a column of type `kind`.

    The function raises `ValueError` if the column cannot hold the value.
    """
    base = without_domains(kind)
    if hasattr(base, "check_text"):  # see `truncating_types.py`
        return lambda value: base.check_text(_text(value))
    if isinstance(kind, AnyValue):
        return partial(_sqlite_value, partial(_double, False) if kind.is_real else _sqlite_number)
    if isinstance(kind, sa.JSON):
        return _sqlite_json if dialect == "sqlite" else _unchanged
    if isinstance(kind, sa.Enum):
        return partial(_one_of, kind.enums)
    if dialect == "mysql" and (special := _mysql_converter(kind)):
        return special
    if isinstance(kind, sa.Uuid):
        return _uuid
    if isinstance(kind, sa.String):
        is_bounded = kind.length is not None and dialect != "sqlite"
        return (
            partial(_bounded_text, kind.length, isinstance(kind, (sa.CHAR, sa.NCHAR)))
            if is_bounded
            else _text
        )
    if isinstance(kind, sa.Boolean):
        return _boolean
    if is_number_type(sa, kind):
        number = _number_converter(sa, kind, dialect)
        return partial(_finite, getattr(kind, "unsigned", False), number) if dialect == "mysql" else number
    if isinstance(kind, (sa.LargeBinary, sa.BINARY, sa.VARBINARY)) or type(kind).__name__.endswith("BLOB"):
        return _bytes
    if isinstance(kind, sa.ARRAY):
        return partial(_array, converter_for(sa, kind.item_type, dialect))
    if isinstance(kind, sa.DateTime):
        if dialect == "postgresql":
            return partial(_postgresql_text, _timestamptz if kind.timezone else _timestamp)
        return _timestamp
    if isinstance(kind, sa.Date):
        return partial(_postgresql_text, _date) if dialect == "postgresql" else _date
    if isinstance(kind, sa.Time):
        return _time if dialect == "sqlite" else partial(_time_text, bool(kind.timezone))
    if dialect == "sqlite":
        return _sqlite_untyped
    if type(kind).__name__ == "BIT":  # a cast would pad or truncate it
        return partial(_matching, f"[01]{{{'0,' if kind.varying else ''}{kind.length or ''}}}")
    if type(kind).__name__ == "CIDR":  # 5 would be 5.0.0.0/8
        return partial(_matching, ".*")
    if is_money(kind):
        return partial(_money, getattr(kind, "scale", 2))
    if found := _RANGE_TYPE.fullmatch(type(base).__name__):
        return partial(_date_range, {"DATE": _date, "TS": _timestamp, "TSTZ": _timestamptz}[found[1]])
    return _literal


def _mysql_converter(kind: Any) -> Converter | None:
    """Return the converter for a type whose values MySQL would round or reinterpret."""
    match type(kind).__name__:
        case "YEAR":
            return _year
        case "BIT":
            return partial(_bits, kind.length or 1)
        case "SET":
            return partial(_subset, set(kind.values))
        case "TIME":
            return _mysql_time
        case "TINYTEXT" | "TEXT" | "MEDIUMTEXT" as name:
            return partial(_bounded_bytes, _MYSQL_TEXT_BYTES[name], getattr(kind, "charset", None) or "utf8")
        case "BINARY":  # a key matches only with its padding
            return lambda value: _bytes(value).ljust(kind.length or 1, b"\0")
    return None


def _year(value: Any) -> int:
    return 0 if type(value) is int and value == 0 else _integer(1901, 2156, False, value)  # 24 would be 2024


def _bits(count: int, value: Any) -> int:
    if isinstance(value, str):  # it may be digits, bits or base64
        raise ValueError
    return _integer(0, 2**count, True, value)


def _subset(members: set[str], value: Any) -> str:
    if isinstance(value, str) and (not value or members.issuperset(value.split(","))):
        return value
    raise ValueError


def _mysql_time(value: Any) -> str:
    if isinstance(value, str) and value.isdigit() and len(value) < 6:  # 1030 is 00:10:30 only to MySQL
        raise ValueError
    return _time_text(False, value)


def _matching(pattern: str, value: Any) -> str:
    if not isinstance(value, str) or not re.fullmatch(pattern, value):
        raise ValueError
    return value


def _uuid(value: Any) -> str:
    if not isinstance(value, str) or not _UUID.fullmatch(value):
        raise ValueError
    return str(UUID(value))


def _sqlite_untyped(value: Any) -> Any:
    return value if isinstance(_scalar(value), (str, bool)) else _sqlite_number(value)


def _sqlite_json(value: Any) -> Any:
    """Reject a number that would be rounded, because a JSON column has numeric affinity."""
    if type(value) in (int, Decimal):
        _sqlite_number(value)
    return value


def mariadb_json(value: Any) -> str:
    """Serialize a value. MariaDB returns JSON as text, so a string that holds a document counts as one."""
    if isinstance(value, str) and value.lstrip().startswith(("{", "[", '"')):
        with suppress(msgspec.DecodeError):
            msgspec.json.decode(value, type=msgspec.Raw)
            return value
    return json_text(value)


def _unchanged(value: Any) -> Any:
    return value


def _scalar(value: Any) -> Any:
    if isinstance(value, (dict, list)):
        raise ValueError
    return value


def _literal(value: Any) -> str:
    """Return text for the database to parse. A number would keep its own type, except in a bulk load."""
    return _text(_scalar(value))


def _text(value: Any) -> str:
    return value if isinstance(value, str) else json_text(value)


def _bounded_text(length: int, is_padded: bool, value: Any) -> str:
    text = _text(value)
    if len(text.rstrip(" ") if is_padded else text) > length:  # SQL would discard excess trailing spaces
        raise ValueError
    return text


def _bounded_bytes(size: int, charset: str, value: Any) -> str:
    """Limit the size of a string. In other character sets than UTF-8, the database makes the exact check."""
    text = _text(value)
    if len(text.encode() if charset.startswith("utf8") else text) > size:
        raise ValueError
    return text


def _one_of(values: list[str], value: Any) -> str:
    if value in values:
        return str(value)
    raise ValueError


def _boolean(value: Any) -> bool:
    if isinstance(value, int) and value in (0, 1):  # MySQL's booleans are integers
        return bool(value)
    raise ValueError


def _bytes(value: Any) -> bytes:
    if not isinstance(value, str):
        raise ValueError
    return b64decode(value, validate=True)


def _array(item: Converter, value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise ValueError
    return [
        None if element is None else _array(item, element) if isinstance(element, list) else item(element)
        for element in value
    ]


def _sqlite_value(number: Converter, value: Any) -> Any:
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


# -- numbers -------------------------------------------------------------------------------------------------


def _number_converter(sa: Any, kind: Any, dialect: str) -> Converter:
    if isinstance(kind, sa.Integer):
        bits = 64 if dialect == "sqlite" else _INTEGER_BITS.get(type(kind).__name__, 64)
        low = 0 if getattr(kind, "unsigned", False) else -(2 ** (bits - 1))
        return partial(_integer, low, low + 2**bits, dialect == "mysql" and bits == 8)
    if dialect == "sqlite":
        return partial(_double, False) if isinstance(kind, sa.Float) else _sqlite_number
    if getattr(kind, "scale", None) is not None:
        return partial(
            _fixed, Context(kind.precision), Decimal(1).scaleb(-kind.scale), dialect == "postgresql"
        )
    if not isinstance(kind, sa.Float):
        return _decimal
    if type(kind).__name__ in ("REAL", "FLOAT"):
        return _single if dialect == "postgresql" else _mysql_single
    return partial(_double, dialect == "postgresql")


def _decimal(value: Any) -> Decimal:
    kind = type(value)
    if kind is Decimal:
        return value  # type: ignore[no-any-return]
    if kind is int or (kind is str and (value in NON_FINITE or _NUMBER.fullmatch(value))):
        return Decimal(value)
    if kind is float:
        return Decimal(repr(value))
    raise ValueError


def _integer(low: int, high: int, is_boolean: bool, value: Any) -> int:
    if type(value) is int and low <= value < high:
        return value
    if is_boolean and type(value) is bool:
        return int(value)
    number = _decimal(value)
    if number.is_finite() and low <= number < high and number == int(number):
        return int(number)
    raise ValueError


def _double(holds_nan: bool, value: Any) -> float:
    if type(value) is float and (holds_nan or value == value):
        return value
    if (
        type(value) is Decimal
        and len(literal := str(value)) <= FLOAT_DIGITS
        and "E" not in literal
        and value.is_finite()
    ):
        return float(literal)
    number = _decimal(value)
    if is_exact(number) if number.is_finite() else holds_nan or number.is_infinite():
        return float(number)
    raise ValueError


def _single(value: Any) -> str:
    return str(_decimal(value))  # a string takes the column's type, so a key compares equal after rounding


def _mysql_single(value: Any) -> Any:
    """Round to single precision, because MySQL compares a FLOAT key with its parameter as doubles."""
    try:
        return struct.unpack("<f", struct.pack("<f", _decimal(value)))[0]
    except (OverflowError, struct.error):
        raise ValueError from None


def _fixed(context: Context, unit: Decimal, holds_nan: bool, value: Any) -> Decimal:
    number = _decimal(value)
    if holds_nan and number.is_nan():
        return number
    try:
        rounded = context.quantize(number, unit)
    except InvalidOperation:  # too many digits
        raise ValueError from None
    if rounded == number or (is_exact(number) and rounded == Decimal(f"{number:.{FLOAT_DIGITS}g}")):
        return rounded
    raise ValueError


def _money(scale: int, value: Any) -> Decimal | str:
    if isinstance(value, str) and not _NUMBER.fullmatch(value):  # in the server's format, such as $1,000.50
        if scale and re.search(rf"\.\d{{{scale}}}\d*[1-9]\d*\D*$", value):
            raise ValueError
        return value
    return _fixed(Context(19), Decimal(1).scaleb(-scale), False, value)


def _sqlite_number(value: Any) -> int | float:
    if type(value) is int and -INT64_LIMIT <= value < INT64_LIMIT:
        return value
    return _double(False, value)


def _finite(is_unsigned: bool, convert: Converter, value: Any) -> Any:
    number = convert(value)
    if not isfinite(number) or (is_unsigned and number < 0):
        raise ValueError
    return number


# -- dates and times -----------------------------------------------------------------------------------------


def _timestamp(value: Any) -> datetime:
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
        timestamp, unit = _timestamp(value), timedelta(microseconds=10 ** (6 - digits))
        excess = (timestamp - datetime.min) % unit
        value = timestamp - excess + (is_rounded and 2 * excess >= unit) * unit
    return convert(value)


def _timestamptz(value: Any) -> date | str:
    """Convert a value for a column with a time zone. A value without one is in UTC, not in the session's."""
    if isinstance(value, str) and _NAMED_ZONE.fullmatch(value) and value[-3:].upper() not in (" AM", " PM"):
        return value
    return _timestamp(value).replace(tzinfo=timezone.utc)


def _date_range(convert: Converter, value: Any) -> str:
    """Convert each bound of a range or multirange as for a column of the bound's type."""

    def bound(found: re.Match[str]) -> str:
        text = found[0].replace('"', "").strip()
        return found[0] if text.lower() in ("", "empty") else f'"{_postgresql_text(convert, text)}"'

    return _BOUND.sub(bound, _literal(value))


def _date(value: Any) -> date:
    timestamp = _timestamp(without_date_zone(value))
    if timestamp.time() != time():
        raise ValueError
    return timestamp.date()


def _postgresql_text(convert: Converter, value: Any) -> str:
    """Return a date or timestamp in a form that leaves PostgreSQL nothing to guess."""
    try:
        return str(convert(value))
    except ValueError:
        if isinstance(value, str) and _BEYOND_PYTHON.fullmatch(value):
            return value
        raise


def _time(value: Any) -> time:
    if isinstance(value, str):
        return time_of(value)
    if not isinstance(value, time):
        raise ValueError
    return value


def _time_text(keeps_offset: bool, value: Any) -> str:
    if isinstance(value, str) and keeps_offset:
        return value
    try:
        return str(_time(value))
    except ValueError:
        if isinstance(value, str) and _DURATION.fullmatch(value):
            return value
        raise
