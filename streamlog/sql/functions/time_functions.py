"""SQL date and time functions from ksqlDB and other SQL dialects."""

import re
from collections.abc import Callable, Sequence
from datetime import time, timedelta
from typing import Any, Final

from streamlog.dates import date, datetime
from streamlog.runtime.clock import SystemClock
from streamlog.sql.functions.date_patterns import (
    DAY_NAMES,
    MONTH_NAMES,
    java_format,
    java_parse,
    parse_local,
    resolution,
)
from streamlog.sql.functions.signatures import Definitions
from streamlog.sql.functions.timestamps import (
    EPOCH,
    MONTHS,
    PARTS,
    SPANS,
    UNITS,
    Months,
    between,
    elapsed,
    marked_like,
    moved,
    of_ms,
    part_of,
    to_date,
    to_ms,
    to_timestamp,
    truncated,
    unit_of,
)
from streamlog.sql.functions.types import (
    BIGINT,
    DATE,
    DOUBLE,
    INTEGER,
    STRING,
    TIME,
    TIMESTAMP,
    UNKNOWN,
    SqlType,
)
from streamlog.sql.functions.zone_marks import without_zone
from streamlog.sql.typedefs import SqlValue
from streamlog.values.times import without_date_zone
from streamlog.values.zones import to_local, to_utc

TAKE_UNITS: Final = {
    **dict.fromkeys(("TIMESTAMPADD", "TIMESTAMPSUB", "DATEADD", "DATESUB", "TIMEADD", "TIMESUB"), UNITS),
    **dict.fromkeys(("DATE_TRUNC", "DATETRUNC", "DATE_DIFF", "DATEDIFF", "TIMESTAMPDIFF"), UNITS),
    **dict.fromkeys(("EXTRACT", "DATE_PART"), tuple(PARTS)),
}
"""The functions whose first argument is a unit such as DAYS or 'days', with the units that each accepts."""
TAKE_PATTERNS: Final = (
    *("FORMAT_TIMESTAMP", "FORMAT_DATE", "FORMAT_TIME", "PARSE_TIMESTAMP", "PARSE_DATE", "PARSE_TIME"),
    *("TIMESTAMPTOSTRING", "STRINGTOTIMESTAMP", "DATETOSTRING", "STRINGTODATE"),
)
"""The functions whose second argument is a date pattern, and whose optional third is a time zone."""
TIME_ARGUMENTS: Final[dict[str, tuple[int, ...]]] = {
    **dict.fromkeys(
        ("YEAR", "QUARTER", "MONTH", "WEEK", "DAY", "HOUR", "MINUTE", "SECOND", "DAYOFWEEK"), (0,)
    ),
    **dict.fromkeys(
        ("DAYOFYEAR", "DAYNAME", "MONTHNAME", "DATE", "LAST_DAY", "UNIX_DATE", "CONVERT_TZ"), (0,)
    ),
    **dict.fromkeys(("FORMAT_TIMESTAMP", "FORMAT_DATE", "TIMESTAMPTOSTRING"), (0,)),
    **dict.fromkeys(("EXTRACT", "DATE_TRUNC", "TIME_BUCKET"), (1,)),
    **dict.fromkeys(("TIMESTAMPADD", "TIMESTAMPSUB", "DATEADD", "DATESUB"), (2,)),
    **dict.fromkeys(("DATE_DIFF", "TIMESTAMPDIFF"), (1, 2)),
    "STRFTIME": (0, 1),
}
"""The positions at which functions take a number for milliseconds, although their names do not say so."""

_MONDAY: Final = datetime(2000, 1, 3)
_RECENT_TIMES_MAX: Final = 1_000
_wall_ms: Final = SystemClock().wall_ms


def _span(unit: str, count: int) -> timedelta | Months:
    unit = unit_of(unit)
    return count * SPANS[unit] if unit in SPANS else Months(count * MONTHS[unit])


def _added(sign: int) -> Callable[[str, int, SqlValue], SqlValue]:
    return lambda unit, count, value: moved(to_timestamp(value), _span(unit, count), sign)


def _day_added(sign: int) -> Callable[[str, int, SqlValue], date]:
    return lambda unit, count, day: to_date(moved(day, _span(unit, count), sign))


def _time_added(sign: int) -> Callable[[str, int, time], time]:
    return lambda unit, count, at: (datetime.combine(EPOCH, at) + sign * count * SPANS[unit_of(unit)]).time()


def _format_timestamp(value: SqlValue, pattern: str, zone: str = "UTC") -> str:
    return java_format(to_local(to_timestamp(value), zone), pattern)


def timestamp_formatter(
    format: Callable[[SqlValue], str | None], kind: type, pattern: str, zone: str = "UTC"
) -> Callable[[SqlValue], str | None]:
    """Wrap a function that formats times with a pattern, so that it runs once for each day, minute or second.

    Args:
        format: The function. It returns None if it fails.
        kind: The type of the times: `datetime`, or `int` for milliseconds.
        pattern: The date pattern.
        zone: The time zone. Its offset can change at any second.
    """
    span = resolution(pattern) if zone == "UTC" else min(resolution(pattern), SPANS["second"])
    if span < SPANS["second"]:
        return format
    origin, width = (0, span // SPANS["millisecond"]) if kind is int else (EPOCH, span)
    latest: tuple[Any, Any, str | None] = origin, origin, None
    recent: dict[Any, str] = {}

    def formatted(time: Any) -> str | None:
        nonlocal latest
        try:
            start, end, text = latest
            if start <= time < end:
                return text
            start = time - (time - origin) % width
            end = start + width
        except TypeError, OverflowError:  # The time has a zone, or is at the end of the year 9999.
            return format(time)
        if (text := recent.get(start) or format(time)) is not None:
            if len(recent) >= _RECENT_TIMES_MAX:
                recent.clear()
            recent[start], latest = text, (start, end, text)
        return text

    return formatted


def _parse_date(text: str, pattern: str) -> date:
    return parse_local(text, pattern)[0].date()


def _from_days(days: int) -> date:
    return EPOCH.date() + timedelta(days=days)


def _to_days(day: SqlValue = None) -> int:
    return (to_date(_wall_ms() if day is None else day) - EPOCH.date()).days


def _convert_zone(value: SqlValue, source: str, target: str) -> datetime:
    local = to_timestamp(value).replace(fold=0)  # A mark would select the later of two ambiguous times.
    return to_local(to_utc(local, source), target).replace(tzinfo=None, fold=0)


def _part(name: str) -> Callable[[SqlValue], int | float]:
    return lambda value: part_of(name, value)


def _bucket(width: timedelta | Months, value: SqlValue) -> date:
    """Return the start of the bucket of size `width` that contains a timestamp, with its origin in 2000."""
    at = to_timestamp(value)
    if isinstance(width, Months):
        months = (at.year - 2000) * 12 + at.month - 1
        year, month = divmod(months - months % width.count, 12)
        return marked_like(datetime(2000 + year, month + 1, 1), at)
    return marked_like(at - (at - _MONDAY) % width, at)


def _last_day(value: SqlValue) -> date:
    first = to_timestamp(truncated("month", value))
    return to_date(moved(first, Months(1)) - timedelta(days=1))


def _trunc_type(types: Sequence[SqlType]) -> SqlType:
    """Return the result type of DATE_TRUNC. A string may hold a date or a timestamp, so it gives ANY."""
    return types[1] if types[1].name == "DATE" else TIMESTAMP if types[1].name != "STRING" else UNKNOWN


def _strftime(value: SqlValue, pattern: SqlValue) -> str:
    """Format a timestamp. The pattern can be the second argument or, as in SQLite, the first."""
    if isinstance(value, str) and "%" in value:
        value, pattern = pattern, value
    return to_timestamp(value).strftime(pattern)


def _strptime(text: str, pattern: str) -> SqlValue:
    try:
        found = datetime.strptime(text, pattern)
    except re.error as error:  # The pattern repeats a directive.
        raise ValueError(str(error)) from None
    if "%p" in pattern.replace("%%", "") and f"{found:%p}".lower() not in text.lower():
        raise ValueError(f"the hour of {text!r:.80} contradicts its AM or PM; the 12-hour clock is %I")
    return without_zone(found)


FUNCTIONS: Final[Definitions] = {
    "UNIX_DATE": (_to_days, INTEGER),
    "FROM_DAYS": (_from_days, DATE),
    "DATETOSTRING": (lambda days, pattern: _format_timestamp(_from_days(days), pattern), STRING),
    "STRINGTODATE": (lambda text, pattern: _to_days(_parse_date(text, pattern)), INTEGER),
    "FROM_UNIXTIME": (to_timestamp, TIMESTAMP),
    "UNIX_TIMESTAMP": (lambda t=None: _wall_ms() if t is None else to_ms(t), BIGINT),
    "FORMAT_TIMESTAMP": (_format_timestamp, STRING), "PARSE_TIMESTAMP": (java_parse, TIMESTAMP),
    "TIMESTAMPTOSTRING": (_format_timestamp, STRING),
    "STRINGTOTIMESTAMP": (lambda t, p, z="UTC": to_ms(java_parse(t, p, z)), BIGINT),
    "FORMAT_DATE": (lambda day, pattern: java_format(to_timestamp(without_date_zone(day)), pattern), STRING),
    "PARSE_DATE": (_parse_date, DATE),
    "FORMAT_TIME": (lambda t, pattern: java_format(datetime.combine(EPOCH, t), pattern), STRING),
    "PARSE_TIME": (lambda t, pattern: parse_local(t, pattern)[0].time(), TIME),
    "CONVERT_TZ": (_convert_zone, TIMESTAMP),
    "TIMESTAMPADD": (_added(1), TIMESTAMP), "TIMESTAMPSUB": (_added(-1), TIMESTAMP),
    "DATEADD": (_day_added(1), DATE), "DATESUB": (_day_added(-1), DATE),
    "TIMEADD": (_time_added(1), TIME), "TIMESUB": (_time_added(-1), TIME),
    # Functions from other SQL dialects.
    "NOW": (lambda: of_ms(_wall_ms()), TIMESTAMP), "CURRENT_DATE": (lambda: to_date(_wall_ms()), DATE),
    "DATE": (to_date, DATE), "DATE_TRUNC": (truncated, _trunc_type), "TIME_BUCKET": (_bucket, TIMESTAMP),
    "DATE_DIFF": (between, BIGINT), "TIMESTAMPDIFF": (elapsed, BIGINT), "LAST_DAY": (_last_day, DATE),
    "EXTRACT": (part_of, lambda types: UNKNOWN), "EPOCH": (_part("epoch"), DOUBLE), "EPOCH_MS": (to_ms, BIGINT),
    **{
        name.upper(): (_part(name), BIGINT)
        for name in ("year", "quarter", "month", "week", "day", "hour", "minute", "second", "dayofweek", "dayofyear")
    },
    "DAYNAME": (lambda t: DAY_NAMES[to_timestamp(t).weekday()], STRING),
    "MONTHNAME": (lambda t: MONTH_NAMES[to_timestamp(t).month - 1], STRING),
    "STRFTIME": (_strftime, STRING),
    "STRPTIME": (_strptime, TIMESTAMP),
}  # fmt: skip
