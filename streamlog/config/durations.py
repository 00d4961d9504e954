"""Parse and format durations: `"10s"`, `timedelta(minutes=1)`, or milliseconds in a `*_ms` option."""

from __future__ import annotations

import re
from datetime import timedelta
from typing import Final

from streamlog.errors import ConfigError

_UNITS_MS: Final = {"ms": 1, "s": 1_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_EXAMPLES: Final = "'500ms', '10s', '1m', '2h' or '7d'"
_ALLOWED: Final = f"a string such as {_EXAMPLES}, or a timedelta"


def duration_ms(given: object, option: str, given_ms: int | None = None, *, least_ms: int = 0) -> int:
    """Return a duration in milliseconds, or raise ConfigError. `given_ms` is the value of `<option>_ms`."""
    found: int | None = None
    if given is None or given_ms is not None:
        if given is None and isinstance(given_ms, int) and not isinstance(given_ms, bool):
            found, given = given_ms, given_ms
    elif isinstance(given, timedelta):
        found = round(given.total_seconds() * 1000)
    elif isinstance(given, str) and (parts := re.fullmatch(r"\s*(\d+(?:\.\d+)?)\s*(ms|s|m|h|d)\s*", given)):
        found = round(float(parts[1]) * _UNITS_MS[parts[2]])
    if found is None or found < least_ms:
        hint = (
            f"; for milliseconds, use {option}_ms={given}" if isinstance(given, int) and found is None else ""
        )
        least = f", at least {least_ms} ms" if least_ms else ""
        raise ConfigError(
            f"invalid {option}={given!r}: expected {_ALLOWED}{least}{hint}",
            option=option,
            value=repr(given),
            allowed=_ALLOWED + least,
        )
    return found


def format_duration(ms: int) -> str:
    """Format a duration in the largest unit that represents it exactly."""
    for unit, size_ms in reversed(_UNITS_MS.items()):
        if ms and not ms % size_ms:
            return f"{ms // size_ms}{unit}"
    return f"{ms}ms"
