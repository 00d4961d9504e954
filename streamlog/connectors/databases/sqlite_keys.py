"""The spellings under which a SQLite table may hold a key.

SQLite compares dates and times as text, so `10:00:00` and `10:00:00.000000` are different keys. A column without
a type also tells `12` from `"12"`, which a record key does not.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime, time
from typing import Any, Final

from streamlog.connectors.databases.column_values import INT64_LIMIT, Converter

_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,18}")

Spellings = Callable[[Any], list[Any]]
"""A function that returns the values under which a table may hold a converted key, starting with that key."""


def temporal_text(convert: Converter, value: Any) -> str:
    """Convert a date or time, and format it as SQLAlchemy does."""
    converted = convert(value)
    if isinstance(converted, datetime):
        return converted.replace(tzinfo=None).isoformat(" ", "microseconds")
    if isinstance(converted, time):
        return converted.replace(tzinfo=None).isoformat("microseconds")
    return str(converted)


def temporal_spellings(text: str) -> list[Any]:
    """Return the forms of a result of `temporal_text` that SQLite's date and time functions read."""
    if ":" not in text:
        return [text, f"{text} 00:00:00", f"{text}T00:00:00"]
    forms = [text, text.removesuffix("000"), text.rstrip("0").removesuffix(".")]
    forms.append(forms[-1].removesuffix(":00"))
    zoned = [
        form.replace(" ", mark) + zone for zone in ("", "Z", "+00:00") for mark in " T" for form in forms
    ]
    return list(dict.fromkeys([*zoned, text.removesuffix(" 00:00:00.000000")]))


def as_integer(value: Any) -> Any:
    """Return the integer that a string spells, or else the value."""
    is_integer = isinstance(value, str) and _INTEGER.fullmatch(value) and abs(int(value)) < INT64_LIMIT
    return int(value) if is_integer else value


def untyped_spellings(value: Any) -> list[Any]:
    """Return a value, followed by the string or integer that has the same record key."""
    return [value, str(value) if type(value) is int else as_integer(value)]
