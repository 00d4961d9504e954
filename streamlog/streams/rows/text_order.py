"""Recognize the dates whose order as text is not their order in time."""

import re
from typing import Final

from streamlog.values.times import parse_timestamp

_DATE_ORDERS: Final = ("dmy", "mdy")
_may_be_date: Final = re.compile(
    r"\d\d?([-/]\d|\. ?\d\d?\. ?\d{4})|\d{4}[/.]"
    r"|(\d\d?[-/ ])?(jan|feb|ma[ry]|apr|ju[nl]|aug|sep|oct|nov|dec|mon|tue|wed|thu|fri|sat|sun)[a-z]*[-/., ]+\d",
    re.IGNORECASE,
).match
"""A fast test that rejects ISO 8601, version numbers and most other text."""


def is_non_iso_date(value: str) -> bool:
    """Return whether a string is a date or timestamp in a form such as 01/25/2026 or 25 Jan 2026."""
    return bool(_may_be_date(value)) and any(parse_timestamp(value, order) for order in _DATE_ORDERS)
