"""Format numbers, sizes, durations and times for display. Every function shows `None` as a dash."""

import re
from datetime import timedelta
from functools import lru_cache
from typing import Final

from streamlog.errors import ConfigError
from streamlog.values.times import EPOCH, epoch_ms, timestamp_of

DASH: Final = "\N{EN DASH}"
DAY_MS: Final = 86_400_000
_INVISIBLE: Final = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, lone surrogates, and the marks that reverse the direction of the text after them."""


def number(value: float | None) -> str:
    """Format a number with thousands separators. Integers are exact."""
    if value is None:
        return DASH
    if isinstance(value, int):
        return f"{value:,}"
    if abs(value) >= 10 or value == 0:
        return f"{value:,.0f}"
    return f"{value:.2g}"


def compact(value: float | None) -> str:
    """Format a number in a few characters, such as 1.2k."""
    if value is None:
        return DASH
    if abs(value) >= 1e15:
        return f"{value:.2g}"
    for limit, suffix in ((1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")):
        if abs(value) >= limit * 0.9995:
            return f"{value / limit:.{2 if abs(value) < 10 * limit else 3}g}{suffix}"
    return number(value)


def size(count: float | None) -> str:
    """Format a number of bytes in decimal units."""
    if count is None:
        return DASH
    for limit, unit in ((1e12, "TB"), (1e9, "GB"), (1e6, "MB"), (1e3, "kB")):
        if count >= limit * 0.9995:
            return f"{count / limit:.{1 if count < 10 * limit else 0}f} {unit}"
    return f"{count:.0f} B"


def duration(ms: float | None) -> str:
    """Format a duration in its largest convenient unit."""
    if ms is None:
        return DASH
    units = ((365 * DAY_MS, "years"), (DAY_MS, "days"), (3_600_000, "h"), (60_000, "min"))
    for length, unit in units:
        if ms >= 2 * length:
            return f"{ms / length:,.0f} {unit}"
    if ms >= 100 or ms == 0:
        return f"{number(ms / 1000)} s"
    return f"{number(ms)} ms"


def count_of(count: int, noun: str) -> str:
    """Format a count with a noun that has a regular plural."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def listed(names: list[str], shown: int = 2) -> str:
    """Join the first names and count the others."""
    if len(names) > shown + 1:
        return f"{', '.join(names[:shown])} and {len(names) - shown:,} others"
    return " and ".join(filter(None, [", ".join(names[:-1]), *names[-1:]]))


@lru_cache(maxsize=1024)  # live pages format the same times at every poll
def timestamp(ms: float | None) -> str:
    """Format milliseconds since the epoch as a UTC date and time, or as a number if there is no such date."""
    if ms is None:
        return DASH
    try:
        return (EPOCH + timedelta(milliseconds=ms)).isoformat(" ", "milliseconds")[:23]
    except OverflowError:
        return f"{ms} ms"


def time_of_day(ms: float | None, characters: int = 8) -> str:
    """Format the UTC time of day. 5 characters give minutes, 8 seconds and 12 milliseconds."""
    text = timestamp(ms)
    return text[11 : 11 + characters] if text[4:5] == "-" else text


def parse_time(text: str) -> int:
    """Parse an ISO 8601 time, which is UTC unless it has an offset, or milliseconds since the epoch."""
    text = text.strip()
    if text.isascii() and text.isdecimal() and len(text) <= 18:
        return int(text)
    try:
        parsed = timestamp_of(text)
    except ValueError:
        raise ConfigError(
            f"invalid time {text[:50]!r}: expected a UTC time such as 2026-01-05 10:00, or milliseconds since 1970"
        ) from None
    return max(0, epoch_ms(parsed))


def instant(text: str) -> str:
    """Format the instant that `parse_time` uses for a time."""
    return f"{timestamp(parse_time(text)).removesuffix('.000')} UTC"


def visible(text: str, characters_max: int = 200) -> str:
    """Truncate text, and replace the characters that a browser would hide or act on with their escapes."""
    if len(text) > characters_max:
        text = text[: characters_max - 1] + "…"
    return _INVISIBLE.sub(lambda found: ascii(found[0])[1:-1], text)
