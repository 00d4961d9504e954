"""Convert JSON values to the types of database columns.

Invariant: a value is either stored unchanged or rejected. The check is needed because databases silently
round a value such as 1.5 in an integer column.

The `postgres` and `query` sources encode values so that they can be written back to the same columns: bytes
as base64, timestamps as ISO 8601, numbers at full precision, and non-finite numbers as "NaN" and "Infinity".
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final

import msgspec

Fit = Callable[[Any], Any]

DECODER: Final = msgspec.json.Decoder(float_hook=Decimal)
"""A JSON decoder that preserves the full precision of numbers."""
ENCODER: Final = msgspec.json.Encoder(decimal_format="number")

NO_NUMBERS: Final = ("NaN", "Infinity", "-Infinity")
WHOLE_MAX: Final = 2**63


def json_text(value: Any) -> str:
    """Serialize a value as a JSON string."""
    return ENCODER.encode(value).decode()


def is_exact(number: Decimal) -> bool:
    """Return whether the number survives a round trip through `float`."""
    return Decimal(repr(float(number))) == number


def fit_for(sa: Any, kind: Any, dialect: str) -> Fit:
    """Return a function that converts a JSON value for a column of type `kind`.

    The function raises `ValueError` if the column cannot hold the value.
    """
    if isinstance(kind, sa.JSON):
        return _same
    if isinstance(kind, sa.Enum):
        return lambda value: _one_of(kind.enums, value)
    if isinstance(kind, sa.String):
        return _text
    if isinstance(kind, sa.Boolean):
        return _truth
    if isinstance(kind, sa.Integer):
        return _whole
    if isinstance(kind, sa.Numeric) and dialect == "postgresql":
        return _number
    if isinstance(kind, sa.Numeric):
        return _float
    if isinstance(kind, sa.LargeBinary):
        return _bytes
    if isinstance(kind, sa.ARRAY):
        item = fit_for(sa, kind.item_type, dialect)
        if item is _number:
            item = _decimal  # psycopg requires all list items to have the same type
        return lambda value: _array(item, value)
    if dialect == "sqlite":  # SQLite needs datetime objects; PostgreSQL parses more formats itself
        for of, parse in ((sa.DateTime, datetime), (sa.Date, date), (sa.Time, time)):
            if isinstance(kind, of):
                return lambda value: _moment(parse, value)
    return _plain


def _same(value: Any) -> Any:
    return value


def _text(value: Any) -> str:
    return value if isinstance(value, str) else json_text(value)


def _one_of(values: list[str], value: Any) -> str:
    if value in values:
        return str(value)
    raise ValueError


def _truth(value: Any) -> bool:
    if value is True or value is False:
        return value
    raise ValueError


def _whole(value: Any) -> int:
    if type(value) is int and -WHOLE_MAX <= value < WHOLE_MAX:
        return value
    raise ValueError


def _float(value: Any) -> float:
    if type(value) is int or isinstance(value, Decimal) or value in NO_NUMBERS:
        return float(value)
    raise ValueError


def _number(value: Any) -> Any:
    if type(value) is int or isinstance(value, Decimal) or value in NO_NUMBERS:
        return value
    raise ValueError


def _decimal(value: Any) -> Decimal:
    return Decimal(_number(value))


def _bytes(value: Any) -> bytes:
    return b64decode(value, validate=True) if isinstance(value, str) else _plain([])


def _array(item: Fit, value: Any) -> list[Any]:
    if not isinstance(value, list):
        raise ValueError
    return [
        None if one is None else _array(item, one) if isinstance(one, list) else item(one) for one in value
    ]


def _moment(parse: Any, value: Any) -> Any:
    """Parse ISO 8601 input. Python 3.10 requires three or six fractional digits and rejects `Z`."""
    if not isinstance(value, str):
        raise ValueError
    head, point, tail = value.replace("Z", "+00:00").partition(".")
    digits = len(tail) - len(tail.lstrip("0123456789"))
    return parse.fromisoformat(
        f"{head}{point}{tail[:digits].ljust(6, '0')}{tail[digits:]}" if point else head
    )


def _plain(value: Any) -> Any:
    if isinstance(value, (dict, list)):
        raise ValueError
    return value
