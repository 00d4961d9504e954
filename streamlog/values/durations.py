"""Parse the text of a duration: ISO 8601 as msgspec, pydantic and PostgreSQL write it, or `1 day, 0:00:09`."""

import re
from datetime import timedelta
from decimal import Decimal
from typing import Final

from streamlog.values.numbers import EXACT

_COUNT: Final = r"(-?\d{1,20}(?:\.\d{1,20})?)"
_ISO: Final = re.compile(
    rf"([-+]?)P(?=.*\d)(?:{_COUNT}Y)?(?:{_COUNT}M)?(?:{_COUNT}W)?(?:{_COUNT}D)?"
    rf"(?:T(?:{_COUNT}H)?(?:{_COUNT}M)?(?:{_COUNT}S)?)?",
    re.ASCII | re.IGNORECASE,
)
_UNIT_SECONDS: Final = (365 * 86_400, 30 * 86_400, 7 * 86_400, 86_400, 3_600, 60, 1)
"""Years and months have the lengths that pydantic gives them."""
_CLOCK: Final = re.compile(rf"([-+]?)(?:(\d+) days?, )?(\d+):(\d\d):{_COUNT}", re.ASCII)
"""The other form that pydantic reads, and that an import therefore passes on."""


def seconds_of(value: object) -> Decimal | None:
    """Return the length of a `timedelta` or of the text of a duration, or None for any other value."""
    if isinstance(value, timedelta):
        return EXACT.scaleb(value // timedelta(microseconds=1), -6)
    match = (_ISO.fullmatch(value) or _CLOCK.fullmatch(value)) if isinstance(value, str) else None
    if match is None:
        return None
    sign, *counts = match.groups()
    seconds = Decimal(0)
    for count, unit in zip(counts, _UNIT_SECONDS[-len(counts) :], strict=True):
        if count is not None:
            seconds = EXACT.fma(Decimal(count), unit, seconds)
    return seconds.copy_negate() if sign == "-" else seconds


def parse_duration(text: object) -> timedelta | None:
    """Parse the text of a duration. Return None for any other value, or if a `timedelta` cannot hold it."""
    seconds = seconds_of(text)
    try:
        return None if seconds is None else timedelta(microseconds=int(EXACT.scaleb(seconds, 6)))
    except OverflowError:
        return None
