"""Format and parse timestamps with Java date patterns such as `yyyy-MM-dd HH:mm:ss.SSS`, as ksqlDB does."""

from __future__ import annotations

import re
from datetime import datetime, timedelta, timezone
from functools import lru_cache
from typing import Final

_LETTERS: Final = {
    "yyyy": "%Y", "uuuu": "%Y", "yy": "%y", "MMMM": "%B", "MMM": "%b", "MM": "%m", "M": "%m", "dd": "%d", "d": "%d",
    "HH": "%H", "H": "%H", "hh": "%I", "h": "%I", "mm": "%M", "m": "%M", "ss": "%S", "s": "%S", "a": "%p",
    "EEEE": "%A", "EEE": "%a", "E": "%a", "DDD": "%j", "D": "%j",
    "X": "%z", "XX": "%z", "X" * 3: "%z", "Z": "%z", "z": "%Z",
}  # fmt: skip


@lru_cache(256)
def _parts(pattern: str) -> tuple[str, ...]:
    """Split a pattern into `strftime` directives, runs of S (fractional seconds) and NUL-prefixed literals.

    Raises:
        ValueError: The pattern contains an unsupported sequence of letters.
    """
    parts = []
    for found in re.finditer(r"'((?:[^']|'')*)'|([A-Za-z])\2*|[^A-Za-z']+", pattern):
        run = found.group()
        if found[1] is not None:
            parts.append("\0" + (found[1].replace("''", "'") or "'"))
        elif found[2] is None:
            parts.append("\0" + run)
        elif found[2] == "S":
            parts.append(run)
        elif run in _LETTERS:
            parts.append(_LETTERS[run])
        else:
            raise ValueError(f"{run!r} of the pattern {pattern!r} is not known")
    return tuple(parts)


def java_format(moment: datetime, pattern: str) -> str:
    """Format a timestamp with a Java date pattern."""
    shown = []
    for part in _parts(pattern):
        if part.startswith("\0"):
            shown.append(part[1:])
        elif part.startswith("S"):
            shown.append(f"{moment.microsecond:06d}".ljust(len(part), "0")[: len(part)])
        else:
            aware = moment.replace(tzinfo=timezone.utc) if part in ("%z", "%Z") else moment
            shown.append(aware.strftime(part))
    return "".join(shown)


def java_parse(text: str, pattern: str) -> datetime:
    """Parse a string with a Java date pattern, and return a naive timestamp in UTC.

    Raises:
        ValueError: The pattern is invalid or the string does not match it.
    """
    python, fraction = "", ""
    for part in _parts(pattern):
        if part.startswith("\0"):
            python += part[1:].replace("%", "%%")
        elif part.startswith("S"):
            python += "%f"
            fraction = part
        else:
            python += part
    if len(fraction) > 6:  # Python supports at most six fractional digits.
        text = re.sub(r"(\.\d{6})\d+", r"\1", text)
    moment = datetime.strptime(text, python)
    if moment.tzinfo is not None:
        moment = moment.astimezone(timezone.utc).replace(tzinfo=None)
    return moment + timedelta(0)
