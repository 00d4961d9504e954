"""SQL date and time functions from ksqlDB and other SQL dialects."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from typing import Any, Final

from streamlog.runtime.clock import SystemClock
from streamlog.sql.functions.date_patterns import java_format, java_parse
from streamlog.sql.functions.timestamps import (
    EPOCH,
    MONTHS,
    PARTS,
    SPANS,
    UNITS,
    Months,
    between,
    in_zone,
    moved,
    part_of,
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

TAKE_UNITS: Final = {
    **dict.fromkeys(
        (
            "TIMESTAMPADD",
            "TIMESTAMPSUB",
            "DATEADD",
            "DATESUB",
            "TIMEADD",
            "TIMESUB",
            "DATE_TRUNC",
            "DATE_DIFF",
        ),
        UNITS,
    ),
    **dict.fromkeys(("EXTRACT", "DATE_PART"), tuple(PARTS)),
}
"""The functions whose first argument is a unit such as DAYS or 'days', with the units that each accepts."""

_MONDAY: Final = datetime(2000, 1, 3)
_DAYS: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
_MONTHS: Final = (
    *("January", "February", "March", "April", "May", "June", "July"),
    *("August", "September", "October", "November", "December"),
)
_wall_ms: Final = SystemClock().wall_ms


def _span(unit: str, count: int) -> timedelta | Months:
    unit = unit_of(unit)
    return count * SPANS[unit] if unit in SPANS else Months(count * MONTHS[unit])


def _added(sign: int) -> Callable[[str, int, Any], Any]:
    return lambda unit, count, moment: moved(to_timestamp(moment), _span(unit, count), sign)


def _day_added(sign: int) -> Callable[[str, int, Any], date]:
    return lambda unit, count, day: _day(moved(day, _span(unit, count), sign))


def _time_added(sign: int) -> Callable[[str, int, time], time]:
    return lambda unit, count, at: (datetime.combine(EPOCH, at) + sign * count * SPANS[unit_of(unit)]).time()


def _day(moment: Any) -> date:
    return to_timestamp(moment).date()


def _format_timestamp(moment: Any, pattern: str, zone: str = "UTC") -> str:
    return java_format(in_zone(to_timestamp(moment), zone, 1), pattern)


def _parse_timestamp(text: str, pattern: str, zone: str = "UTC") -> datetime:
    return in_zone(java_parse(text, pattern), zone, -1)


def _part(name: str) -> Callable[[Any], int | float]:
    return lambda moment: part_of(name, moment)


def _bucket(width: timedelta | Months, moment: Any) -> datetime:
    """Return the start of the bucket of size `width` that contains a timestamp, with its origin in 2000."""
    at = to_timestamp(moment)
    if isinstance(width, Months):
        months = (at.year - 2000) * 12 + at.month - 1
        return datetime(
            2000 + (months - months % width.count) // 12, (months - months % width.count) % 12 + 1, 1
        )
    return at - (at - _MONDAY) % width


def _last_day(moment: Any) -> date:
    first = to_timestamp(truncated("month", moment))
    return _day(moved(first, Months(1)) - timedelta(days=1))


def _trunc_type(types: Sequence[SqlType]) -> SqlType:
    """Return the result type of DATE_TRUNC. A string may hold a date or a timestamp, so it gives ANY."""
    return types[1] if types[1].name == "DATE" else TIMESTAMP if types[1].name != "STRING" else UNKNOWN


def _strftime(moment: Any, pattern: Any) -> str:
    """Format a timestamp. The pattern can be the second argument or, as in SQLite, the first."""
    if isinstance(moment, str) and "%" in moment:
        moment, pattern = pattern, moment
    return to_timestamp(moment).strftime(pattern)


TIMES: Final[Mapping[str, tuple[Callable[..., Any], SqlType | Callable[[Sequence[SqlType]], SqlType]]]] = {
    "UNIX_DATE": (lambda day: (_day(day) - _day(EPOCH)).days, INTEGER),
    "FROM_DAYS": (lambda n: _day(EPOCH) + timedelta(days=n), DATE),
    "FROM_UNIXTIME": (to_timestamp, TIMESTAMP),
    "UNIX_TIMESTAMP": (lambda t=None: _wall_ms() if t is None else to_ms(t), BIGINT),
    "FORMAT_TIMESTAMP": (_format_timestamp, STRING), "PARSE_TIMESTAMP": (_parse_timestamp, TIMESTAMP),
    "TIMESTAMPTOSTRING": (_format_timestamp, STRING),
    "STRINGTOTIMESTAMP": (lambda t, p, z="UTC": to_ms(_parse_timestamp(t, p, z)), BIGINT),
    "FORMAT_DATE": (lambda day, pattern: java_format(to_timestamp(day), pattern), STRING),
    "PARSE_DATE": (lambda t, pattern: java_parse(t, pattern).date(), DATE),
    "FORMAT_TIME": (lambda t, pattern: java_format(datetime.combine(EPOCH, t), pattern), STRING),
    "PARSE_TIME": (lambda t, pattern: java_parse(t, pattern).time(), TIME),
    "CONVERT_TZ": (lambda t, a, b: in_zone(in_zone(to_timestamp(t), a, -1), b, 1), TIMESTAMP),
    "TIMESTAMPADD": (_added(1), TIMESTAMP), "TIMESTAMPSUB": (_added(-1), TIMESTAMP),
    "DATEADD": (_day_added(1), DATE), "DATESUB": (_day_added(-1), DATE),
    "TIMEADD": (_time_added(1), TIME), "TIMESUB": (_time_added(-1), TIME),
    # Functions from other SQL dialects.
    "NOW": (lambda: to_timestamp(_wall_ms()), TIMESTAMP), "CURRENT_DATE": (lambda: _day(_wall_ms()), DATE),
    "DATE": (_day, DATE), "DATE_TRUNC": (truncated, _trunc_type), "TIME_BUCKET": (_bucket, TIMESTAMP),
    "DATE_DIFF": (between, BIGINT), "LAST_DAY": (_last_day, DATE),
    "EXTRACT": (part_of, lambda types: UNKNOWN), "EPOCH": (_part("epoch"), DOUBLE), "EPOCH_MS": (to_ms, BIGINT),
    **{
        name.upper(): (_part(name), BIGINT)
        for name in ("year", "quarter", "month", "week", "day", "hour", "minute", "second", "dayofweek", "dayofyear")
    },
    "DAYNAME": (lambda t: _DAYS[to_timestamp(t).weekday()], STRING),
    "MONTHNAME": (lambda t: _MONTHS[to_timestamp(t).month - 1], STRING),
    "STRFTIME": (_strftime, STRING),
    "STRPTIME": (lambda text, pattern: datetime.strptime(text, pattern), TIMESTAMP),
}  # fmt: skip
