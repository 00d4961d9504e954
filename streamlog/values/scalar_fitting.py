"""Convert a scalar in JSON form to an accepted type without loss, and check its constraints.

Each conversion returns the same object if the class can read it as it is.
"""

import operator
from collections.abc import Callable
from contextlib import suppress
from datetime import time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec
lazy import regex

from streamlog.dates import date, datetime
from streamlog.values.accepted_types import Accepted
from streamlog.values.numbers import EXACT, PRECISION_MAX, digits_of, trimmed
from streamlog.values.shapes import Convert, unexpected
from streamlog.values.times import date_of, time_of, timestamp_of

NUMBERS: Final = (int, float, Decimal)
UNCONVERTIBLE: Final = (ValueError, ArithmeticError, TypeError, KeyError, msgspec.MsgspecError)
TEXT_CLASSES: Final[dict[str, Any]] = {
    "timestamp": datetime, "date": date, "time": time, "duration": timedelta, "uuid": UUID, "bytes": bytes,
}  # fmt: skip
"""The class of each kind that JSON holds as a string."""
_BOOLEANS: Final = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1", "1.0"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0", "0.0"), False),
}


def number_of(value: Any) -> Decimal:
    """Return a number, or the text of one, as a decimal. Raise one of `UNCONVERTIBLE` for any other value."""
    return Decimal(str(value), EXACT)


def _integer(value: Any) -> int:
    if type(value) is int:
        return value
    number = number_of(value)
    if number.adjusted() >= PRECISION_MAX or number != int(number):
        raise ValueError
    return int(number)


def _double(value: Any) -> Any:
    return value if type(value) in NUMBERS else float(number_of(value))


def _decimal(value: Any) -> Any:
    number = number_of(value)
    return str(number) if not number.is_finite() and type(value) is not str else value


def _string(value: Any) -> str:
    if type(value) is not str and type(value) not in NUMBERS:
        raise TypeError
    return str(value)


def _text_of(kind: str, parse: Callable[[str], Any] | None = None) -> Convert:
    """Return the conversion to a kind of `TEXT_CLASSES`. `parse` reads the spellings that a class may not."""
    cls = TEXT_CLASSES[kind]

    def convert(value: Any) -> Any:
        try:
            msgspec.convert(value, cls)
        except msgspec.ValidationError:
            if parse is None or type(value) is not str:
                raise
            return msgspec.to_builtins(parse(value.strip()))
        return value

    return convert


CONVERSIONS: Final[dict[str, Convert]] = {
    "boolean": lambda value: _BOOLEANS[str(value).strip().lower()],
    "long": _integer,
    "double": _double,
    "decimal": _decimal,
    "string": _string,
    "timestamp": _text_of("timestamp", timestamp_of),
    "date": _text_of("date", date_of),
    "time": _text_of("time", time_of),
    "uuid": _text_of("uuid", UUID),
    "duration": _text_of("duration"),
    "bytes": _text_of("bytes"),
}
"""The conversion to each kind. It raises one of `UNCONVERTIBLE`."""


def member_of(value: Any, members: tuple[Any, ...]) -> Any:
    """Return the value of an enum that a value denotes. Raise ValueError if there is none."""
    if value in members:
        member = members[members.index(value)]
        return value if type(value) is type(member) else member
    for member in members:
        with suppress(*UNCONVERTIBLE):
            if type(member) in NUMBERS:
                if number_of(value) == number_of(member):
                    return member
            elif CONVERSIONS["boolean" if type(member) is bool else "string"](value) == member:
                return member
    raise ValueError


def may_coerce(value: Any, kind: str) -> bool:
    """Return whether pydantic may read a value that has no conversion to a kind."""
    if type(value) is bool:
        return kind in ("long", "double")
    with suppress(*UNCONVERTIBLE):
        if kind == "duration" and type(value) is str:
            return any(map(str.isdigit, value))
        if kind == "date" and type(value) is str and "00:00" in value:  # midnight in another zone
            return True
        return kind in ("timestamp", "date", "time", "duration") and number_of(value).is_finite()
    return False


_BOUNDS: Final = ("gt", "ge", "lt", "le", "multiple_of")
_CHECKS: Final[dict[str, Callable[[Any, Any], Any]]] = {
    **{name: getattr(operator, name) for name in ("gt", "ge", "lt", "le")},
    "multiple_of": lambda number, step: abs(EXACT.remainder_near(number, step)) < 1e-9,
    "min_length": lambda value, length: len(value) >= length,
    "max_length": lambda value, length: len(value) <= length,
    "pattern": lambda text, pattern: _matches(text, pattern),
    "tz": lambda value, is_aware: (value.tzinfo is not None) == is_aware,
    "max_digits": lambda number, digits: sum(digits_of([trimmed(number)])) <= digits,
    "decimal_places": lambda number, digits: digits_of([trimmed(number)])[1] <= digits,
    "whole_digits": lambda number, digits: not number or digits_of([number])[0] <= digits,
    "version": lambda uuid, version: uuid.version == version,
}


def _matches(text: str, pattern: str) -> bool:
    with suppress(regex.error):
        return regex.search(pattern, text) is not None
    return True


def check_limits(value: Any, accepted: Accepted) -> None:
    """Raise `Misfit` if a converted value violates a constraint of its type."""

    def parsed(given: Any) -> Any:
        if accepted.kind in TEXT_CLASSES:
            return msgspec.convert(given, TEXT_CLASSES[accepted.kind])
        if accepted.kind in ("long", "double", "decimal"):
            return number_of(given)
        return given.strip() if "strip_whitespace" in accepted.limits else given

    found = parsed(value)
    for name, limit in accepted.limits.items():
        try:
            holds = name not in _CHECKS or _CHECKS[name](found, parsed(limit) if name in _BOUNDS else limit)
        except ArithmeticError:  # NaN is within no bounds
            holds = False
        except UNCONVERTIBLE:  # only pydantic can compare a naive time with an aware bound
            holds = True
        if not holds:
            zone = f"a time {'with' if limit else 'without'} a zone"
            raise unexpected(zone if name == "tz" else f"a value with {name}={limit!r}", value)
