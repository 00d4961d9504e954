"""The parser of dates and times, as programs, people and spreadsheets write them.

    2024-03-01   2024/3/1   1 Mar 2024   01-Mar-24   Friday, March 1st, 2024     no order is needed
    01/03/2024   1.3.2024   3-1-24                                               "dmy" or "mdy" is needed
    14:30   14:30:05.25   2:30 PM                                                times
    2024-03-01T14:30:05+02:00   1.3.2024 14:30   20240301T143005Z                timestamps

Month names are English. Two-digit years are between 1969 and 2068, as in POSIX `strptime`. Digits beyond
microseconds are dropped. The result is the same in every version of Python, unlike that of `fromisoformat`.
"""

import re
from datetime import UTC, time, timedelta, timezone
from functools import lru_cache
from typing import Any, Final

from streamlog.dates import date, datetime

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
CHARACTERS_MAX: Final = 100

_NAMES: Final = "january february march april may june july august september october november december"
MONTH_ABBREVIATIONS: Final = tuple(name[:3] for name in _NAMES.split())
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
_CLOCK: Final = r"(\d\d?):(\d\d)(?::(\d\d)(?:[.,](\d+))?)?(?:[ \u00a0\u202f]?([ap])\.?m\.?)?"
_TIME: Final = re.compile(_CLOCK, _FLAGS)
_TIMESTAMP: Final = re.compile(
    rf"(.{{6,40}}?)(?:T|,? | at ){_CLOCK} ?(Z|UTC|GMT)?(?:([+-])(\d\d)(?::?([0-5]\d))?)?", _FLAGS
)
_ISO_CLOCK: Final = (
    r"(\d\d)(?::?(\d\d)(?::?(\d\d)(?:[.,](\d+))?)?)?"
    r" ?(Z|UTC|GMT)?(?:([+-])(\d\d)(?::?([0-5]\d)(?::?([0-5]\d))?)?)?"
)
_ISO_TIME: Final = re.compile(f"T?{_ISO_CLOCK}", _FLAGS)
_ISO: Final = re.compile(rf"(\d{{4}})-?(?:(\d\d)-?(\d\d)|W(\d\d)(?:-?(\d))?)(?:[T _]{_ISO_CLOCK})?", _FLAGS)
_DATE_WITH_ZONE: Final = re.compile(r"(\d{4}[-/]\d\d?[-/]\d\d?) ?(Z|UTC|[+-]\d\d(?::?\d\d)?)", _FLAGS)
_COMMON_LENGTHS: Final = (19, 23, 26)
_MILLISECOND: Final = timedelta(milliseconds=1)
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
    return None if found is None else _time(*found.groups(""))


def parse_timestamp(cell: str, order: str) -> datetime | None:
    """Parse a date with an optional time and UTC offset, or return None. `order` is as for `parse_date`.

    The result is in UTC if the cell has an offset, and naive otherwise.
    """
    if (common := common_timestamp(cell)) is not None:
        return common
    if len(cell) > CHARACTERS_MAX:
        return None
    cell = " ".join(cell.split())
    found = _TIMESTAMP.fullmatch(cell)
    if found is None:
        if cell[8:9] in ("T", "t") and len(cell) > 12 and cell[:8].isdigit():
            return _iso_timestamp(cell)
        day = parse_date(cell, order)
        return None if day is None else datetime(day.year, day.month, day.day)
    day_text, hour, minute, second, fraction, half, *zone = found.groups("")
    return _combined(parse_date(day_text, order), _time(hour, minute, second, fraction, half), *zone)


def timestamp_of(text: str) -> datetime:
    """Parse text that is known to be a date or timestamp, like `parse_timestamp`. Raises ValueError.

    This also accepts the forms of ISO 8601 that a CSV cell is not taken for, such as 20240301 and 2024-03-01T14.
    """
    found = common_timestamp(text) or parse_timestamp(text, "")
    if found is None and len(text) <= CHARACTERS_MAX:
        text = text.strip()
        zoned = _DATE_WITH_ZONE.fullmatch(text)
        found = _iso_timestamp(text) if zoned is None else parse_timestamp(f"{zoned[1]} 00:00{zoned[2]}", "")
    if found is None:
        hint = ", because the order of day and month is unclear" if _NUMERIC.match(text) else ""
        raise ValueError(f"{text!r:.80} is not a valid date or timestamp{hint}")
    return found


def without_date_zone(value: Any) -> Any:
    """Remove the zone from a date such as "2024-03-01+02:00". Return any other value unchanged."""
    zoned = isinstance(value, str) and len(value) > 10 and _DATE_WITH_ZONE.fullmatch(value.strip())
    return zoned[1] if zoned else value


def date_of(text: str) -> date:
    """Parse a date, which may be written as a timestamp at midnight UTC. Raises ValueError."""
    found = in_utc(timestamp_of(without_date_zone(text)))
    if found.time() != time():
        raise ValueError(f"{text!r:.80} has a time of day")
    day: date = found.date()
    return day


def time_of(text: str) -> time:
    """Parse a time of day, and convert it to UTC if it has an offset. Raises ValueError."""
    found = parse_time(text)
    if found is None and (iso := _ISO_TIME.fullmatch(text.strip())):
        hour, minute, second, fraction, *zone = iso.groups("")
        combined = _combined(EPOCH.date(), _time(hour, minute or "0", second, fraction, ""), *zone)
        found = None if combined is None else combined.time()
    if found is None:
        raise ValueError(f"{text!r:.80} is not a valid time")
    return found


def in_utc(value: Any) -> Any:
    """Convert an aware `datetime` to naive UTC. Return any other value unchanged."""
    if isinstance(value, datetime) and value.tzinfo is not None:
        return value.astimezone(UTC).replace(tzinfo=None)
    return value


def epoch_ms(value: datetime, is_local: bool = False) -> int:
    """Return the milliseconds since the epoch. A naive value is in UTC, or in local time if `is_local`."""
    if value.tzinfo is None:
        value = value.astimezone() if is_local else value.replace(tzinfo=UTC)
    return (value - EPOCH) // _MILLISECOND


def common_timestamp(text: str) -> datetime | None:
    """Parse the spellings that `fromisoformat` reads in the same way in all versions, or return None."""
    is_utc = text[-1:] == "Z"
    if (
        len(text) - is_utc not in _COMMON_LENGTHS
        or text[4:17:3] not in ("--T::", "-- ::")
        or text[11:13] == "24"
    ):
        return None
    try:
        found = datetime.fromisoformat(f"{text[:-1]}+00:00" if is_utc else text)
    except ValueError:
        return None
    return found if is_utc or found.tzinfo is None else None


def _iso_timestamp(text: str) -> datetime | None:
    if (found := _ISO.fullmatch(text)) is None:
        return None
    year, month, day_of_month, week, weekday, hour, minute, second, fraction, *zone = found.groups("")
    try:
        if week:
            day = date.fromisocalendar(int(year), int(week), int(weekday or 1))
        else:
            day = date(int(year), int(month), int(day_of_month))
    except ValueError:
        return None
    return _combined(day, _time(hour or "0", minute or "0", second, fraction, ""), *zone)


def _combined(day: date | None, clock: time | None, utc: str, sign: str, *offset: str) -> datetime | None:
    """Build a timestamp. `offset` holds the hours, the minutes and optionally the seconds after `sign`."""
    if day is None or clock is None:
        return None
    if not (utc or sign):
        return datetime.combine(day, clock)
    seconds = sum(int(part or 0) * unit for part, unit in zip(offset, (3600, 60, 1), strict=False))
    try:
        zone = timezone(timedelta(seconds=-seconds if sign == "-" else seconds))
        return datetime.combine(day, clock, zone).astimezone(UTC)
    except ValueError, OverflowError:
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
