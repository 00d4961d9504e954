"""Find and parse timestamps as they are written in log lines.

    2026-01-05T10:00:01.120+02:00    2026/01/05 10:00:01    20260105-10:00:01:120    1767607201.120
    2026-01-05-10.00.01.120000
    05/Jan/2026:10:00:01 +0200       Jan 5, 2026 10:00:01 AM                         Mon Jan  5 10:00:01 2026
    Jan  5 10:00:01                  01-05 10:00:01.120     the year comes from the time of reading
    05.01.2026 10:00:01              01/05/26 10:00:01      the order of day, month and year must be known

A timestamp with a UTC offset or an unambiguous zone abbreviation is converted to UTC. Any other is taken as
written; see `log_zones.py`. The patterns only find the parts of a timestamp, and `values.times` reads its date.
"""

import re
from collections.abc import Iterable
from datetime import timedelta
from typing import Final

from streamlog.dates import date, datetime
from streamlog.values.times import MONTH_ABBREVIATIONS, common_timestamp, parse_date

_ZONE_HOURS: Final = {
    "Z": 0, "UTC": 0, "GMT": 0, "WET": 0, "WEST": 1, "CET": 1, "CEST": 2, "EET": 2, "EEST": 3, "MSK": 3,
    "HKT": 8, "SGT": 8, "JST": 9, "KST": 9, "AEST": 10, "AEDT": 11, "NZST": 12, "NZDT": 13,
    "EST": -5, "EDT": -4, "MST": -7, "MDT": -6, "PST": -8, "PDT": -7,
    "AKST": -9, "AKDT": -8, "HST": -10, "SAST": 2, "WIB": 7, "AWST": 8, "ACST": 9.5, "ACDT": 10.5,
}  # fmt: skip
_AMBIGUOUS_ZONES: Final = ("CST", "CDT", "IST", "BST", "AST", "ADT")

_WEEKDAY: Final = r"(?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)[a-z]{0,6},? )?"
_MONTH: Final = rf"(?P<month>(?i:{'|'.join(MONTH_ABBREVIATIONS)})[a-z]{{0,6}})"
_DAY: Final = r"(?P<day>\d\d?)"
_YEAR: Final = r"(?P<year>(?:19|2\d)\d\d)"
_CLOCK: Final = (
    r"(?P<hour>\d\d?):(?P<minute>\d\d)"
    r"(?::(?P<second>\d\d)(?:(?:[.,]|:(?=\d{3}\b))(?P<fraction>\d+))?)?(?!\d)"
    r"(?:[ \u202f]?(?P<half>[AP]M|[ap]m)\b)?"
    rf"(?: ?(?P<zone>{'|'.join([*_ZONE_HOURS, *_AMBIGUOUS_ZONES])})\b)?"
    r"(?P<offset> ?[+-](?:0\d|1[0-4]):?(?:00|30|45)(?!\d)|[+-][01]\d(?::?[0-5]\d(?!\d)|(?![\w:]))"
    r"| [+-][01]\d(?= \[| 20\d\d|\Z))?"
)
_PATTERNS: Final = tuple(
    re.compile(pattern, re.ASCII)
    for pattern in (
        rf"{_YEAR}[-/.](?P<month>\d\d?|[A-Z][a-z][a-z])[-/.]{_DAY}(?:[-T_:\u00a0]|,? +| - |\t){_CLOCK}",
        rf"{_WEEKDAY}{_DAY}[-/ ]{_MONTH}[-/ ]{_YEAR}(?::|,? +){_CLOCK}",
        rf"{_WEEKDAY}{_MONTH} +{_DAY},? {_YEAR},? +{_CLOCK}",
        # The year of ctime and date(1). Its range excludes numbers such as 2048 at the start of a message.
        rf"{_WEEKDAY}{_MONTH} +{_DAY} +{_CLOCK}"
        r"(?:(?: [A-Z]{2,4}T)? (?P<year>(?:19[7-9]|20[0-3])\d)(?![\w.:-]))?",
        rf"{_YEAR}-(?P<month>\d\d)-{_DAY}-(?P<hour>\d\d)\.(?P<minute>\d\d)\.(?P<second>\d\d)"
        r"(?:\.(?P<fraction>\d+))?",
        rf"{_YEAR}(?P<month>\d\d)(?P<day>\d\d)-(?P<hour>\d\d?):(?P<minute>\d\d?):(?P<second>\d\d?)"
        r":(?P<millis>\d{1,3})(?!\d)",
        rf"{_YEAR}(?P<month>\d\d)(?P<day>\d\d)[-T ]{_CLOCK}",
        rf"(?P<numeric>\d\d?[-/.]\d\d?[-/.](?:\d{{4}}|\d\d))(?:T|,? +| - ){_CLOCK}",
    )
)
_OTHER_PATTERNS: Final = tuple(
    re.compile(pattern, re.ASCII)
    for pattern in (
        rf"(?P<month>\d\d)-?(?P<day>\d\d) {_CLOCK}",
        r"(?P<year>\d\d)(?P<month>\d\d)(?P<day>\d\d) (?P<hour>\d\d):?(?P<minute>\d\d):?(?P<second>\d\d)",
    )
)
"""Patterns that are too unspecific to search for, but can be parsed once the layout of a line is known."""

TIMESTAMP: Final = re.compile(
    r"(?<![\w.])(?:" + "|".join(re.sub(r"\?P<\w+>", "?:", regex.pattern) for regex in _PATTERNS) + ")",
    re.ASCII,
)
"""Matches a date with a time of day."""
_EPOCH: Final = re.compile(r"(1\d{9})(?:\.?(\d{1,9}))?", re.ASCII)
_NUMERIC_DATE: Final = re.compile(r"(\d\d?)([-/.])(\d\d?)[-/.](\d{4}|\d\d)(?!\d)", re.ASCII)
_LEAP_YEARS_APART_MAX: Final = 8
ORDERS: Final = ("ymd", "dmy", "mdy")


def parse_timestamp(text: str, order: str, today: date) -> datetime | None:
    """Parse a timestamp. Return None if it matches no known pattern or does not exist, like 31 February.

    Args:
        text: The timestamp.
        order: "dmy", "mdy" or "ymd" for dates that are all digits. If empty, such a date is parsed only if
            it has a single valid reading. Dates with dots are never month first.
        today: The day on which the line was read. A date without a year is its latest occurrence up to the
            following day, which allows for time zones ahead of UTC.
    """
    if (common := common_timestamp(text.replace(",", "."))) is not None:
        return common.replace(tzinfo=None) if common.tzinfo else common
    for pattern in (*_PATTERNS, *_OTHER_PATTERNS):
        if found := pattern.fullmatch(text):
            try:
                return _timestamp(found.groupdict(""), order, today)
            except ValueError, OverflowError:
                return None
    if found := _EPOCH.fullmatch(text):
        return datetime(1970, 1, 1) + timedelta(seconds=int(found[1]), microseconds=_micros(found[2] or ""))
    return None


def has_zone(text: str) -> bool:
    """Return whether `parse_timestamp` gives UTC for a timestamp, because it has a zone or counts from the epoch."""
    if (common := common_timestamp(text.replace(",", "."))) is not None:
        return common.tzinfo is not None
    for pattern in (*_PATTERNS, *_OTHER_PATTERNS):
        if found := pattern.fullmatch(text):
            fields = found.groupdict()
            return bool(fields.get("offset")) or fields.get("zone") in _ZONE_HOURS
    return _EPOCH.fullmatch(text) is not None


def needs_order(text: str) -> bool:
    """Return whether a timestamp's date depends on the order of day, month and year, like 01/05/26."""
    return _NUMERIC_DATE.match(text) is not None


def numeric_date(text: str) -> str | None:
    """Return the date at the start of a timestamp, if it `needs_order`."""
    found = _NUMERIC_DATE.match(text)
    return None if found is None else found[0]


def date_orders(timestamps: Iterable[str]) -> list[str]:
    """Return the orders that fit the all-digit dates among some timestamps best. There is at least one."""
    dates = {found[0] for text in timestamps if (found := _NUMERIC_DATE.match(text))}
    readings = {order: [day for text in dates if (day := _in_order(text, order))] for order in ORDERS}
    most = max(map(len, readings.values()))
    orders = [order for order in ORDERS if len(readings[order]) == most]
    # 13/01/26 and 14/01/26 are consecutive days, not the same day in two years.
    return [order for order in orders if not _differ_only_in_year(readings[order])] or orders


def _differ_only_in_year(days: list[date]) -> bool:
    return len({day.year for day in days}) > 1 and len({(day.month, day.day) for day in days}) == 1


def _timestamp(fields: dict[str, str], order: str, today: date) -> datetime | None:
    if "numeric" in fields:
        day = _numeric_date(fields["numeric"], order)
    elif fields.get("year"):
        day = parse_date(f"{fields['year']}/{fields['month'][:3]}/{fields['day']}", "ymd")
    else:
        day = _latest(f"{fields['month'][:3]}/{fields['day']}", today + timedelta(days=1))
    if day is None:
        return None
    hour = int(fields["hour"])
    if half := fields.get("half"):
        hour = hour % 12 + (12 if half[0] in "Pp" else 0)
    micros = _micros(fields.get("fraction") or fields.get("millis", "").zfill(3))
    clock = hour, int(fields["minute"]), int(fields["second"] or 0), micros
    value = datetime(day.year, day.month, day.day, *clock)
    if offset := fields.get("offset", "").strip().replace(":", ""):
        minutes = int(offset[1:3]) * 60 + int(offset[3:] or 0)
        return value - timedelta(minutes=-minutes if offset[0] == "-" else minutes)
    return value - timedelta(hours=_ZONE_HOURS.get(fields.get("zone", ""), 0))


def _numeric_date(text: str, order: str) -> date | None:
    readings = {day for candidate in ([order] if order else ORDERS) if (day := _in_order(text, candidate))}
    return readings.pop() if len(readings) == 1 else None


def _in_order(text: str, order: str) -> date | None:
    found = _NUMERIC_DATE.match(text)
    assert found is not None
    first, separator, second, third = found.groups()
    if (separator == "." and order == "mdy") or (order == "ymd" and len(first) == 1):
        return None
    return parse_date(f"{first}/{second}/{third}", order)


def _latest(month_and_day: str, limit: date) -> date | None:
    """Return the last date with this month and day that is not after `limit`."""
    days = (
        parse_date(f"{limit.year - back}/{month_and_day}", "") for back in range(_LEAP_YEARS_APART_MAX + 1)
    )
    return next((day for day in days if day is not None and day <= limit), None)


def _micros(fraction: str) -> int:
    return int(f"{fraction:0<6.6}")
