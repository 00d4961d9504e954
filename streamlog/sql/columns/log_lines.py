"""Detect common log file formats and parse log lines into columns.

A line that does not match the format, such as part of a stack trace, is NULL in every parsed column. The
`value` column still contains the entire line.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any, Final

from streamlog.sql.functions.timestamps import to_timestamp

_LEVEL: Final = r"(?P<level>TRACE|DEBUG|INFO|SUCCESS|NOTICE|WARN|WARNING|ERROR|FATAL|CRITICAL|SEVERE)"
_MOMENT: Final = r"\d{2,4}[-/]\d{2}[-/]\d{2}[ T]\d{2}:\d{2}:\d{2}(?:[.,]\d+)?(?:Z| ?[+-]\d{2}:?\d{2})?"

FORMATS: Final[dict[str, re.Pattern[str]]] = {
    name: re.compile(pattern)
    for name, pattern in {
        "apache_error": r"\[(?P<time>\w{3} \w{3} [ \d]\d [\d:.]+ \d{4})\] \[(?:[\w-]+:)?(?P<level>\w+)\] "
        r"(?:\[pid (?P<pid>\d+)[^\]]*\] )?(?:\[client (?P<client>[^\]]+)\] )?(?P<message>.*)",
        "apache_access": r"(?P<host>\S+) (?P<ident>\S+) (?P<user>\S+) \[(?P<time>[^\]]+)\] "
        r'"(?:(?P<method>[A-Z]+) (?P<path>\S+)(?: (?P<protocol>[^"]*))?|[^"]*)" (?P<status>\d{3}) (?P<bytes>\d+|-)'
        r'(?: "(?P<referer>[^"]*)" "(?P<agent>[^"]*)")?.*',
        "hdfs": rf"(?P<time>\d{{6}} \d{{6}}) (?P<pid>\d+) {_LEVEL} (?P<component>[^:\s]+): (?P<message>.*)",
        "nginx_error": rf"(?P<time>{_MOMENT}) \[(?P<level>\w+)\] (?P<pid>\d+)#\d+: (?P<message>.*)",
        "python": rf"(?P<time>{_MOMENT}) +- +(?P<component>[\w.$-]+) +- +{_LEVEL} +- +(?P<message>.*)",
        "loguru": rf"(?P<time>{_MOMENT}) +\| +{_LEVEL} +\| +(?P<component>\S+) - (?P<message>.*)",
        "spring": rf"(?P<time>{_MOMENT}) +{_LEVEL} +(?P<pid>\d+) --- (?:\[[^\]]*\] )*"
        r"\[ *(?P<thread>[^\]]*)\] +(?P<component>\S+) +: (?P<message>.*)",
        "log4j": rf"\[?(?P<time>{_MOMENT})\]?"
        rf"(?: -)? +(?:\[(?P<thread>[^\]]*)\] +)?{_LEVEL} +"
        r"(?:(?:\[.*?:)?(?P<component>[\w.$]+)(?:@\d+\])?(?: - |: ))?(?P<message>.*)",
        "syslog": rf"(?P<time>\w{{3}} [ \d]\d \d{{2}}:\d{{2}}:\d{{2}}|{_MOMENT}) "
        r"(?P<host>\S+) (?P<program>[^\s:\[]+)(?:\[(?P<pid>\d+)\])?: "
        r"(?P<message>.*)",
    }.items()
}
"""The pattern of each format, by name. Its named groups are the columns. The first matching format wins."""
WHOLE: Final = ("status", "bytes", "pid")
"""The names of the integer columns."""


def format_of(lines: Sequence[str]) -> str | None:
    """Return the name of the first format that matches at least half of the lines, or None."""
    for name, pattern in FORMATS.items():
        if lines and 2 * sum(pattern.fullmatch(line) is not None for line in lines) >= len(lines):
            return name
    return None


def columns_of(format: str) -> list[str]:
    """Return the column names of a format, in order."""
    return list(FORMATS[format].groupindex)


def read(
    lines: Sequence[str | None], format: str, names: Sequence[str], times_ms: Sequence[int]
) -> list[list[str | int | datetime | None]]:
    """Parse log lines and return the requested columns.

    Args:
        lines: The log lines.
        format: A key of `FORMATS`.
        names: The columns to return.
        times_ms: The record timestamp of each line, used to infer the year if the format omits it.
    """
    match, groups = FORMATS[format].fullmatch, FORMATS[format].groupindex
    found = [None if line is None else match(line) for line in lines]
    columns: list[list[str | int | datetime | None]] = []
    for name in names:
        group = groups[name]
        texts = [None if one is None else one[group] for one in found]
        if name == "time":
            columns.append(list(_moments(texts, format, times_ms)))
        else:
            columns.append([_number(text) for text in texts] if name in WHOLE else list(texts))
    return columns


def _number(text: str | None) -> int | None:
    return int(text) if text is not None and text.isdecimal() else None


# -- timestamps ------------------------------------------------------------------------------------------

_MONTHS: Final = {
    name: f"{number:02d}"
    for number, name in enumerate(
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"], 1
    )
}


def _of_apache_error(text: str) -> str:
    """Convert a timestamp such as `Sun Dec 04 04:47:44 2005` to ISO format."""
    _, month, day, clock, year = text.split()
    return f"{year}-{_MONTHS[month]}-{day:0>2} {clock}"


_AS_ISO: Final[dict[str, Callable[[str], str]]] = {
    "apache_error": _of_apache_error,
    "apache_access": lambda text: (
        f"{text[7:11]}-{_MONTHS[text[3:6]]}-{text[:2]} {text[12:]}"
    ),  # 05/Jan/2026:10:00:01 +0200
    "hdfs": lambda text: (
        f"20{text[:2]}-{text[2:4]}-{text[4:6]} {text[7:9]}:{text[9:11]}:{text[11:]}"
    ),  # 081109 203615
}


def _moments(texts: Sequence[str | None], format: str, times_ms: Sequence[int]) -> list[datetime | None]:
    known: dict[Any, datetime | None] = {}  # Many lines share the same timestamp.
    found: list[datetime | None] = []
    for text, time_ms in zip(texts, times_ms, strict=True):
        if text is None:
            found.append(None)
            continue
        has_year = format != "syslog" or text[0].isdecimal()
        key = text if has_year else (text, time_ms // 86_400_000)
        if key not in known:
            known[key] = _moment(text, format, None if has_year else time_ms)
        found.append(known[key])
    return found


def _moment(text: str, format: str, time_ms: int | None) -> datetime | None:
    try:
        if time_ms is not None:
            return _last(text, to_timestamp(time_ms))
        iso = _AS_ISO.get(format, str)(text)
        return to_timestamp(f"20{iso}" if iso[2:3] in "/-" else iso)
    except (ValueError, KeyError):  # An invalid date such as 31 February, or a non-English month.
        return None


def _last(text: str, written: datetime) -> datetime:
    """Resolve a timestamp without a year, such as `Dec 10 06:55:46`, to its last occurrence at `written`.

    Up to one day of clock skew is tolerated.
    """
    month, day, clock = text.split()
    found = to_timestamp(f"{written.year}-{_MONTHS[month]}-{day:0>2} {clock}")
    return found.replace(year=found.year - 1) if (found - written).days >= 1 else found
