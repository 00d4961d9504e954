"""Date, timestamp and interval arithmetic for SQL.

All values are in UTC. Epoch milliseconds and ISO 8601 strings are also accepted as timestamps.

    SQL      DATE               TIMESTAMP                  INTERVAL 2 HOURS     INTERVAL 1 MONTH
    Python   date(2026, 1, 5)   datetime(2026, 1, 5, 10)   timedelta(hours=2)   Months(1)
"""

import re
from collections.abc import Callable
from datetime import timedelta
from functools import lru_cache
from typing import Any, Final
lazy from calendar import monthrange

import msgspec

from streamlog.dates import date, datetime
from streamlog.errors.wording import closest
from streamlog.sql.typedefs import SqlValue
from streamlog.values.times import timestamp_of, without_date_zone

EPOCH: Final = datetime(1970, 1, 1)
_MS: Final = timedelta(milliseconds=1)
_INTERVAL_CHARS_MAX: Final = 200
_is_numeric_date: Final = re.compile(r"\d{4}[-/.]W?\d\d?[-/.]\d\d?").fullmatch


class Months(msgspec.Struct, frozen=True, order=True):
    """An interval in calendar months. 31 January plus one month is the last day of February."""

    count: int


def to_moment(value: SqlValue) -> date:
    """Convert a value to a `date` if it is one or a string such as '2026-01-05', and to a `datetime` otherwise.

    All strings of one format get the same type, because a date and a timestamp are different grouping keys.

    Raises:
        ValueError: A string is not a valid date or timestamp.
        TypeError: The value has an unsupported type.
    """
    if isinstance(value, date):
        return value
    if isinstance(value, str) and (_is_numeric_date(value) or without_date_zone(value) != value):
        return to_date(value)
    return to_timestamp(value)


def to_date(value: SqlValue) -> date:
    """Convert a value like `to_timestamp`, and return its day. A date with a zone keeps its day."""
    return to_timestamp(without_date_zone(value)).date()


def to_timestamp(value: SqlValue) -> datetime:
    """Convert epoch milliseconds, an ISO 8601 string or a date to a `datetime`.

    Raises:
        ValueError: A string is not a valid date or timestamp.
        TypeError: The value has an unsupported type.
    """
    if isinstance(value, datetime):
        return value
    if isinstance(value, str):
        found = timestamp_of(value)
        return found if found.tzinfo is None else found.replace(tzinfo=None, fold=1)
    if isinstance(value, date):
        return datetime(value.year, value.month, value.day)
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        return EPOCH + timedelta(milliseconds=int(value))
    raise TypeError(f"{value!r:.80} is not a date or timestamp")


def to_ms(value: SqlValue) -> int:
    """Convert a date or timestamp to milliseconds since the epoch."""
    return value if isinstance(value, int) else (to_timestamp(value) - EPOCH) // _MS


# -- units -----------------------------------------------------------------------------------------------

SPANS: Final = {
    "microsecond": timedelta(microseconds=1),
    "millisecond": _MS,
    "second": timedelta(seconds=1),
    "minute": timedelta(minutes=1),
    "hour": timedelta(hours=1),
    "day": timedelta(days=1),
    "week": timedelta(weeks=1),
}
MONTHS: Final = {"month": 1, "quarter": 3, "year": 12, "decade": 120}
UNITS: Final = (*SPANS, *MONTHS)
_SHORT: Final = {
    "us": "microsecond", "ms": "millisecond", "s": "second", "sec": "second", "min": "minute", "m": "minute",
    "h": "hour", "hr": "hour", "d": "day", "w": "week", "mon": "month", "y": "year", "yr": "year",
}  # fmt: skip

PARTS: Final[dict[str, Callable[[datetime], int | float]]] = {
    "year": lambda t: t.year,
    "quarter": lambda t: (t.month + 2) // 3,
    "month": lambda t: t.month,
    "week": lambda t: t.isocalendar()[1],
    "day": lambda t: t.day,
    "hour": lambda t: t.hour,
    "minute": lambda t: t.minute,
    "second": lambda t: t.second,
    "millisecond": lambda t: t.second * 1_000 + t.microsecond // 1_000,
    "microsecond": lambda t: t.second * 1_000_000 + t.microsecond,
    "dow": lambda t: t.isoweekday() % 7,
    "dayofweek": lambda t: t.isoweekday() % 7,
    "isodow": lambda t: t.isoweekday(),
    "doy": lambda t: t.timetuple().tm_yday,
    "dayofyear": lambda t: t.timetuple().tm_yday,
    "isoyear": lambda t: t.isocalendar()[0],
    "epoch": lambda t: (t - EPOCH).total_seconds(),
}
"""The fields that EXTRACT can read from a timestamp."""


def unit_of(name: str, units: tuple[str, ...] = UNITS) -> str:
    """Return the canonical name of a time unit, such as "hour" for HOURS, hour or h.

    Raises:
        ValueError: The unit is not in `units`. The message suggests the closest match.
    """
    plain = name.strip().lower()
    for spelling in (plain, plain.removesuffix("s"), _SHORT.get(plain, "")):
        if spelling in units:
            return spelling
    near = closest(plain, units)
    raise ValueError(
        f"unknown time unit {name!r}"
        + (f"; did you mean {near}?" if near else f"; expected one of {', '.join(units)}")
    )


def interval_of(text: str) -> timedelta | Months:
    """Parse the string of an INTERVAL literal, such as `2 hours` or `1 day 02:30:00`.

    Raises:
        ValueError: The string is malformed, has fractional months, or mixes months with shorter units.
    """
    if len(text) > _INTERVAL_CHARS_MAX:
        raise ValueError(f"an interval can have at most {_INTERVAL_CHARS_MAX} characters")
    span, months, rest = timedelta(), 0, text.strip()
    clock = re.search(r"([+-]?)(\d+):(\d\d)(?::(\d\d(?:\.\d+)?))?$", rest)
    if clock is not None:
        size = timedelta(hours=int(clock[2]), minutes=int(clock[3]), seconds=float(clock[4] or 0))
        span, rest = -size if clock[1] == "-" else size, rest[: clock.start()]
    found = list(re.finditer(r"\s*([+-]?\d+(?:\.\d+)?)\s*([A-Za-z]+)", rest))
    if "".join(match.group() for match in found) != rest.rstrip() or not (found or clock):
        raise ValueError(f"invalid interval {text!r}; expected a form such as '2 hours'")
    for match in found:
        unit = unit_of(match[2])
        if unit in SPANS:
            span += float(match[1]) * SPANS[unit]
        elif (count := float(match[1]) * MONTHS[unit]).is_integer():
            months += int(count)
        else:
            raise ValueError(f"invalid interval {text!r}: the number of months must be an integer")
    if months and span:
        raise ValueError(
            f"{text!r} mixes months and shorter units; write + INTERVAL 1 MONTH + INTERVAL 2 DAYS"
        )
    return Months(months) if months else span


# -- operations ------------------------------------------------------------------------------------------


def truncated(unit: str, value: SqlValue) -> date:
    """Truncate a timestamp to the start of its hour, day, month or other unit. A date remains a date."""
    return _truncate(unit)(value)


@lru_cache(256)
def _truncate(unit: str) -> Callable[[Any], date]:
    """Return a function that truncates to `unit`, so that the unit is parsed once instead of per row."""
    unit = unit_of(unit)
    is_short = unit in SPANS and unit != "week"
    span = SPANS.get(unit, _MS)
    span_ms = max(1, span // _MS)

    def of_time(at: datetime) -> datetime:
        if is_short:
            return at - (at - EPOCH) % span
        if unit == "week":
            return datetime(at.year, at.month, at.day) - timedelta(days=at.weekday())
        month = 1 if MONTHS[unit] >= 12 else at.month - (at.month - 1) % MONTHS[unit]
        return datetime(max(1, at.year - at.year % max(1, MONTHS[unit] // 12)), month, 1)

    def truncate(value: Any) -> date:
        if is_short and type(value) is int:
            return of_ms(value - value % span_ms)
        moment = to_moment(value)
        if isinstance(moment, datetime):
            return marked_like(of_time(moment), moment)
        return of_time(to_timestamp(moment)).date()

    return truncate


@lru_cache(4096)
def of_ms(value: int) -> datetime:
    """Convert epoch milliseconds that many rows share, such as the start of a window."""
    return to_timestamp(value)


def part_of(part: str, value: SqlValue) -> int | float:
    """Evaluate `EXTRACT(part FROM value)`."""
    name = _part(part)
    if isinstance(value, timedelta):
        return value.total_seconds() if name == "epoch" else int(value // SPANS[name])
    return PARTS[name](
        to_timestamp(without_date_zone(value) if type(value) is str and name != "epoch" else value)
    )


@lru_cache(256)
def _part(name: str) -> str:
    return unit_of(name, tuple(PARTS))


def between(unit: str, start: SqlValue, end: SqlValue) -> int:
    """Count the unit boundaries between two timestamps. For example, 23:59 to 00:01 is one day."""
    unit = unit_of(unit)
    low, high = (to_timestamp(truncated(unit, value)) for value in (start, end))
    if unit in MONTHS:
        return ((high.year - low.year) * 12 + high.month - low.month) // MONTHS[unit]
    return (high - low) // SPANS[unit]


def elapsed(unit: str, start: SqlValue, end: SqlValue) -> int:
    """Count the complete units between two timestamps. For example, 23:59 to 00:01 is zero days.

    A month is complete when the same day and time is reached, so 31 January to 28 February is zero months.
    """
    unit, first, last = unit_of(unit), to_timestamp(start), to_timestamp(end)
    if last < first:
        return -elapsed(unit, last, first)
    if unit in SPANS:
        return (last - first) // SPANS[unit]
    is_short = (last.day, last.time()) < (first.day, first.time())
    return (between("month", first, last) - is_short) // MONTHS[unit]


def moved(moment: SqlValue, by: timedelta | Months, sign: int = 1) -> date:
    """Add an interval to a date or timestamp, or subtract it if `sign` is -1.

    A date remains a date if the interval is a number of full days or months.
    """
    found = to_moment(moment)
    if isinstance(by, Months):
        months = found.year * 12 + found.month - 1 + sign * by.count
        year, month = divmod(months, 12)
        return found.replace(year=year, month=month + 1, day=min(found.day, monthrange(year, month + 1)[1]))
    if not isinstance(found, datetime) and by % SPANS["day"]:
        found = to_timestamp(found)
    return marked_like(found + sign * by, found)


def marked_like(result: date, given: date) -> date:
    """Keep the mark of `zone_marks`, which Python's arithmetic clears."""
    return result.replace(fold=1) if getattr(given, "fold", 0) and isinstance(result, datetime) else result
