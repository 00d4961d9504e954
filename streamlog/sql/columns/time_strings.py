"""Compare strings by the time that they represent, if one of them is a constant ISO 8601 date or timestamp.

JSON has no type for times. As text, '2024-01-01T10:30:00Z' is after '2024-01-01 12:00:00', so all operands of such a
comparison are converted to one spelling, whose text order is the time order:

    2024-01-01 12:30:00.50+02:00    2024-01-01T10:30:00.5
    2024-01-01T00:00:00Z            2024-01-01
"""

import re
from datetime import timedelta
from functools import lru_cache
from typing import Final

from streamlog.dates import date
from streamlog.sql.conversions import is_strict
from streamlog.sql.functions.operators import check_date_format
from streamlog.sql.functions.timestamps import to_timestamp
from streamlog.sql.typedefs import SqlValue

_DATE_CHARS: Final = 10
_ISO: Final = re.compile(
    r"(\d{4}-\d\d-\d\d)(?:[T ](\d\d)(?:$|:(\d\d))(?::(\d\d)(?:[.,](\d+))?)?(?: ?(?:Z|UTC|([+-]\d\d(?::?\d\d)?)))?)?",
    re.ASCII,
)
_WHOLE_SECONDS: Final = re.compile(r"\d{4}-\d\d-\d\dT(?!00:00:00)\d\d:\d\d:\d\dZ?", re.ASCII)


def is_time_string(value: object) -> bool:
    """Return whether a value is a string with the form of an ISO 8601 date or timestamp."""
    return isinstance(value, str) and _ISO.fullmatch(value) is not None


def normalized_time(value: SqlValue, is_ordered: bool = False) -> SqlValue:
    """Normalize the timestamp that a string starts with. Return any other value unchanged.

    An empty string is a missing time, so it has no place in an order, although as text it would come first.
    """
    if not isinstance(value, str):
        return value
    has_time = len(value) > _DATE_CHARS
    if has_time and _WHOLE_SECONDS.fullmatch(value):
        return value.removesuffix("Z")
    if value[4:5] != "-":
        if is_ordered:
            check_date_format(value)
        return None if is_ordered and not value and is_strict() else value
    if not has_time or (match := _ISO.match(value)) is None or match[2] is None:
        return value
    day, hour, minute, second, fraction, offset = match.groups("00")
    text = f"{day}T{hour}:{minute}:{second}"
    if offset.strip("+-:0"):
        try:
            text = to_timestamp(text + offset).isoformat()
        except ValueError:
            return value
    fraction, rest = fraction.rstrip("0"), value[match.end() :]
    text = f"{text}.{fraction}" if fraction else text.removesuffix("T00:00:00")
    return f"{text} {rest}" if rest else text


normalized_parameter: Final = lru_cache(256)(normalized_time)


def spelling_range(text: str) -> tuple[str, str]:
    """Return two strings between which all spellings of a time sort, whatever their UTC offsets."""
    try:
        day = date.fromisoformat(normalized_time(text)[:_DATE_CHARS])
        return str(day - timedelta(days=1)), str(day + timedelta(days=2))
    except ValueError, OverflowError:
        return "", "~"
