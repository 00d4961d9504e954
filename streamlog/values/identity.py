"""Encode values so that two have the same bytes exactly if they are equal.

1, 1.0, True and Decimal("1.00") are equal, and differ from "1". Unlike in Python, NaN equals itself, and a list
equals a tuple with the same elements.

The bytes are part of the keys in changelogs, so they must never change.
"""

from collections.abc import Callable, Mapping
from datetime import UTC
from decimal import Decimal
from math import isfinite
from typing import Any, Final

import msgspec

from streamlog.dates import datetime
from streamlog.values.foreign_types import encode_hook

type Identify = Callable[[Any], bytes]
"""A function like `identity`. It must return the decimal digits of an integer."""
_DIGITS_MAX: Final = 400
"""More digits than any float has before its decimal point."""


def identity(value: Any) -> bytes:
    """Return the bytes of a value. Raise TypeError if it has no JSON form."""
    if value is None or type(value) is str:
        return msgspec.json.encode(value)
    if isinstance(value, int):
        return b"%d" % value
    if isinstance(value, float):
        return b"%d" % value if value.is_integer() else repr(float(value)).encode()
    if isinstance(value, Decimal):
        return _of_decimal(value)
    if isinstance(value, (list, tuple)):
        return b"[%b]" % b",".join(map(identity, value))
    if isinstance(value, (set, frozenset)):
        return b"(%b)" % b",".join(sorted(map(identity, value)))
    if isinstance(value, Mapping):
        return b"{%b}" % b",".join(sorted(map(identity, value.items())))
    if isinstance(value, datetime) and value.tzinfo is not None:
        value = value.astimezone(UTC)
    builtin = msgspec.to_builtins(value, enc_hook=encode_hook)
    # The mark keeps bytes, dates and UUIDs apart from the strings that JSON has for them.
    return b"~" * (isinstance(builtin, str) and not isinstance(value, str)) + identity(builtin)


def _of_decimal(value: Decimal) -> bytes:
    if value.is_nan():
        return b"nan"
    if value.is_finite() and value.adjusted() < _DIGITS_MAX and value == value.to_integral_value():
        return b"%d" % int(value)
    nearest = float(value)
    if value.is_infinite() or (isfinite(nearest) and Decimal.from_float(nearest) == value):
        return identity(nearest)
    sign, digits, _ = value.as_tuple()
    return f"{'-' * sign}{''.join(map(str, digits)).rstrip('0')}E{value.adjusted()}".encode()
