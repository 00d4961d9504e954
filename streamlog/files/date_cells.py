"""Parse dates and times as people and spreadsheets write them in CSV cells.

    2024-03-01   2024/3/1   1 Mar 2024   01-Mar-24   Friday, March 1st, 2024     no order is needed
    01/03/2024   1.3.2024   3-1-24                                               "dmy" or "mdy" is needed
    14:30   14:30:05.25   2:30 PM                                                times
    2024-03-01T14:30:05+02:00   1.3.2024 14:30                                   timestamps

Month names are English. Two-digit years are between 1969 and 2068, as in POSIX `strptime`.
"""

from __future__ import annotations

import re
from datetime import date, datetime, time, timedelta, timezone
from functools import lru_cache
from typing import Final

_NAMES: Final = "january february march april may june july august september october november december"
_MONTHS: Final = {
    "sept": 9,
    **{name[:size]: number for number, name in enumerate(_NAMES.split(), 1) for size in (3, None)},
}
_WEEKDAY: Final = r"(?:(?:mon|tue|wed|thu|fri|sat|sun)[a-z]{0,6}\.?,? )?"
_DAY: Final = r"(?P<day>\d\d?)(?:st|nd|rd|th|\.)?"
_MONTH: Final = r"(?P<month>[a-z]{3,9})\.?"
_YEAR: Final = r"(?P<year>\d{4}|\d\d)"
_FLAGS: Final = re.ASCII | re.IGNORECASE
_UNAMBIGUOUS: Final = (
    re.compile(r"(?P<year>\d{4})([-/.])(?P<month>\d\d?|[a-z]{3})\2(?P<day>\d\d?)", _FLAGS),
    re.compile(r"(?P<year>\d{4})年(?P<month>\d\d?)月(?P<day>\d\d?)日", _FLAGS),
    re.compile(rf"{_WEEKDAY}{_DAY}[-/ ]?{_MONTH},?[-/ ]?{_YEAR}", _FLAGS),
    re.compile(rf"{_WEEKDAY}{_MONTH}[-/ ]{_DAY}(?:, ?|[-/ ]){_YEAR}", _FLAGS),
)
_NUMERIC: Final = re.compile(r"(\d\d?)([-/]|\. ?)(\d\d?)\2(\d{4}|\d\d)", _FLAGS)
_COMPACT: Final = re.compile(r"(\d{4})(\d\d)(\d\d)", _FLAGS)
_CLOCK: Final = r"(\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d{1,9}))?)?(?:[ \u00a0\u202f]?([ap])\.?m\.?)?"
_TIME: Final = re.compile(_CLOCK, _FLAGS)
_TIMESTAMP: Final = re.compile(
    rf"(.{{6,40}}?)(?:T|,? | at ){_CLOCK} ?(Z|UTC|GMT)?(?:([+-])(\d\d)(?::?([0-5]\d))?)?", _FLAGS
)
_ISO: Final = re.compile(r"\d{4}-\d\d-\d\d[T ](?:[01]\d|2[0-3]):\d\d:\d\d(?:\.\d{3}|\.\d{6})?Z?", re.ASCII)
"""Timestamps that `datetime.fromisoformat` reads in the same way in all supported Python versions."""
_FIRST_SHORT_YEAR: Final = 69


@lru_cache(4096)
def parse_date(cell: str, order: str) -> date | None:
    """Parse a date, or return None.

    `order` is "dmy", "mdy" or "ymd". If it is empty, only spellings that need no order are accepted.
    """
    fields = _date_fields(" ".join(cell.split()), order)
    if fields is None:
        return None
    year, month, day = fields
    century = 0 if len(year) > 2 else 1900 if int(year) >= _FIRST_SHORT_YEAR else 2000
    try:
        return date(century + int(year), _MONTHS.get(month.lower()) or int(month), int(day))
    except ValueError:
        return None


def _date_fields(cell: str, order: str) -> tuple[str, str, str] | None:
    """Return the year, month and day of a cell."""
    for pattern in _UNAMBIGUOUS:
        if found := pattern.fullmatch(cell):
            return found["year"], found["month"], found["day"]
    if order == "ymd" and (found := _COMPACT.fullmatch(cell)):
        return found[1], found[2], found[3]
    if not order or not (found := _NUMERIC.fullmatch(cell)):
        return None
    first, separator, second, third = found.groups()
    if separator == "." and len(third) == 2 and len(first + second) < 4:
        return None  # 1.2.10 is more likely a version number
    fields = dict(zip(order, (first, second, third), strict=True))
    return fields["y"], fields["m"], fields["d"]


def parse_time(cell: str) -> time | None:
    """Parse a time of day, or return None."""
    found = _TIME.fullmatch(cell.strip())
    return found and _time(*found.groups(""))


def parse_timestamp(cell: str, order: str) -> datetime | None:
    """Parse a date with an optional time and UTC offset, or return None.

    The result is in UTC if the cell has an offset, and naive otherwise. Digits beyond microseconds are dropped.
    """
    if _ISO.fullmatch(cell):  # the fast path
        try:
            return datetime.fromisoformat(cell.replace("Z", "+00:00"))
        except ValueError:
            return None
    found = _TIMESTAMP.fullmatch(" ".join(cell.split()))
    if found is None:
        day = parse_date(cell, order)
        return None if day is None else datetime(day.year, day.month, day.day)
    day_text, hour, minute, second, fraction, half, utc, sign, hours, minutes = found.groups("")
    day, clock = parse_date(day_text, order), _time(hour, minute, second, fraction, half)
    if day is None or clock is None:
        return None
    if not (utc or sign):
        return datetime.combine(day, clock)
    offset = timedelta(hours=int(hours or 0), minutes=int(minutes or 0))
    try:
        zone = timezone(-offset if sign == "-" else offset)
        return datetime.combine(day, clock, zone).astimezone(timezone.utc)
    except (ValueError, OverflowError):
        return None


def _time(hour: str, minute: str, second: str, fraction: str, half: str) -> time | None:
    hours = int(hour)
    if half:
        if not 1 <= hours <= 12:
            return None
        hours = hours % 12 + (12 if half in "pP" else 0)
    try:
        return time(hours, int(minute), int(second or 0), int(f"{fraction:0<6.6}"))
    except ValueError:
        return None
