"""Parse and format durations (`"10s"`, `timedelta(minutes=1)`, or milliseconds in a `*_ms` option) and times."""

import re
from datetime import UTC, timedelta
from typing import Any, Final
lazy from email.utils import parsedate_to_datetime

from streamlog.dates import datetime
from streamlog.errors import ConfigError
from streamlog.errors.wording import invalid_argument
lazy from streamlog.values.times import epoch_ms

Seconds = float | str | timedelta
"""A duration whose numbers are seconds."""
Duration = int | str | timedelta
"""A duration whose numbers have the unit in the option's name, such as `retention_ms`."""

_UNITS_MS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_SUFFIXES_MS: Final = {"ms": 1, "seconds": 1_000, "minutes": 60_000, "hours": 3_600_000}
AWARE_DATETIME: Final = "a datetime with a time zone, such as datetime.now(timezone.utc)"
_EXAMPLES: Final = "'500ms', '10s', '1m', '2h' or '7d'"
_ALLOWED: Final = f"a string such as {_EXAMPLES}, or a timedelta"


def parse_duration(given: object) -> int | None:
    """Return the milliseconds of a `timedelta` or of a string with a unit. Return None for any other value.

    Negative durations are among those, so that none can become the -1 that means "no limit".
    """
    if isinstance(given, timedelta):
        return round(given.total_seconds() * 1000) if given.days >= 0 else None
    if isinstance(given, str) and (parts := re.fullmatch(r"\s*(\d+(?:\.\d+)?)\s*(ms|s|m|h|d)\s*", given)):
        return round(float(parts[1]) * _UNITS_MS[parts[2]])
    return None


def unit_ms_of(option: str) -> int | None:
    """Return the milliseconds in the unit that an option's name ends with, or None if it is not a duration."""
    return _SUFFIXES_MS.get(option.replace(".", "_").rpartition("_")[2])


def duration_ms(given: object, option: str, given_ms: Duration | None = None, *, least_ms: int = 0) -> int:
    """Return a duration in milliseconds, or raise ConfigError. `given_ms` is the value of `<option>_ms`."""
    ms: int | None = None
    if given_ms is None:
        ms = parse_duration(given)
    elif given is None:
        given = given_ms
        ms = given if isinstance(given, int) and not isinstance(given, bool) else parse_duration(given)
    if ms is None or ms < least_ms:
        hint = f"; for milliseconds, use {option}_ms={given}" if isinstance(given, int) and ms is None else ""
        least = f", at least {least_ms} ms" if least_ms else ""
        raise ConfigError(
            f"invalid {option}={given!r}: expected {_ALLOWED}{least}{hint}",
            option=option,
            value=repr(given),
            allowed=_ALLOWED + least,
        )
    return ms


def in_unit_of(option: str, value: object) -> Any:
    """Convert a `timedelta` or a string with a unit to the unit of a duration option. Return others unchanged.

    Raises:
        ConfigError: The duration is not a multiple of that unit.
    """
    unit_ms = unit_ms_of(option)
    if unit_ms is None or (ms := parse_duration(value)) is None:
        return value
    if ms % unit_ms:
        allowed = f"a multiple of {format_duration(unit_ms)}"
        raise invalid_argument(option, value, allowed)
    return ms // unit_ms


def timestamp_ms(given: object) -> object:
    """Convert an aware `datetime` to milliseconds since the epoch. Return any other value unchanged."""
    if not isinstance(given, datetime) or given.utcoffset() is None:
        return given
    return epoch_ms(given)


def http_date_ms(text: str) -> int | None:
    """Convert an HTTP date to milliseconds since the epoch, or return `None` if it is invalid."""
    try:
        parsed = parsedate_to_datetime(text)
    except ValueError, OverflowError:
        return None
    return int(parsed.replace(tzinfo=parsed.tzinfo or UTC).timestamp() * 1000)


def format_duration(ms: int) -> str:
    """Format a duration in the largest unit that represents it exactly."""
    for unit, size_ms in reversed(_UNITS_MS.items()):
        if ms and not ms % size_ms:
            return f"{ms // size_ms}{unit}"
    return f"{ms}ms"
