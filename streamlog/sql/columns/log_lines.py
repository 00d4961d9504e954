"""Detect the format of log lines and parse them into columns.

A topic has one of the `FORMATS`, or else the generic format, whose fields are found by their shape
(`log_shapes.py`). A line in another format than its topic's still fills the columns that both have. A line
without a header, such as part of a stack trace, is NULL in every parsed column; `value` contains it. In a
multiline record, the first line has the header and the others are part of the message.

The name of a format is stored with persistent queries, so its columns must never change. It can have suffixes:

    generic+time+level    syslog+level    the optional columns
    log4j+dmy             generic+mdy     the order of dates that are all digits
    generic+time+level+4                  the index of the level among the fields, if its shape does not show
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import date, datetime, timedelta
from typing import Final

from streamlog.files.log_times import date_order, needs_order, parse_timestamp
from streamlog.sql.columns.log_shapes import LEVEL_WORDS, Fields, fields_of, level_at, level_field

_LEVEL: Final = r"(?P<level>TRACE|DEBUG|INFO|SUCCESS|NOTICE|WARN|WARNING|ERROR|FATAL|CRITICAL|SEVERE)"
_TIME: Final = r"\d{2,4}[-/]\d{2}[-/]\d{2}[ T]\d{2}:\d{2}:\d{2}(?:[.,]\d+)?(?:Z| ?[+-]\d{2}:?\d{2})?"
_MESSAGE: Final = r"(?P<message>(?s:.*))"
_QUOTED: Final = r'[^"\\]*(?:\\.[^"\\]*)*'
_NO_LEVEL: Final = rf"(?!(?:{LEVEL_WORDS}|LOG)[ :\[])"

FORMATS: Final[dict[str, re.Pattern[str]]] = {
    name: re.compile(pattern)
    for name, pattern in {
        "apache_error": r"\[(?P<time>\w{3} \w{3} [ \d]\d [\d:.]+ \d{4})\] \[(?:[\w-]*:)?(?P<level>\w+)\] "
        rf"(?:\[pid (?P<pid>\d+)[^\]]*\] )?(?:\[client (?P<client>[^\]]+)\] )?{_MESSAGE}",
        "apache_access": r"(?P<host>\S+) (?P<ident>\S+) (?P<user>\S+) \[(?P<time>[^\]]+)\] "
        rf'"(?:(?P<method>[A-Z]+) (?P<path>\S+)(?: (?P<protocol>[^"]*))?|{_QUOTED})" (?P<status>\d{{3}}) '
        rf'(?P<bytes>\d+|-)(?: "(?P<referer>{_QUOTED})" "(?P<agent>{_QUOTED})")?(?s:.*)',
        "hdfs": rf"(?P<time>\d{{6}} \d{{6}}) (?P<pid>\d+) {_LEVEL} (?P<component>[^:\s]+): {_MESSAGE}",
        "nginx_error": rf"(?P<time>{_TIME}) \[(?P<level>\w+)\] (?P<pid>\d+)#\d+: {_MESSAGE}",
        "python": rf"(?P<time>{_TIME}) +- +(?P<component>[\w.$-]+) +- +{_LEVEL} +- +{_MESSAGE}",
        "loguru": rf"(?P<time>{_TIME}) +\| +{_LEVEL} +\| +(?P<component>\S+) - {_MESSAGE}",
        "spring": rf"(?P<time>{_TIME}) +{_LEVEL} +(?P<pid>\d+) --- (?:\[[^\]]*\] )*"
        rf"\[ *(?P<thread>[^\]]*)\] +(?P<component>\S+) +: {_MESSAGE}",
        "log4j": rf"\[?(?P<time>{_TIME})\]?(?: -)? +(?:\[(?P<thread>[^\]]*)\] +)?{_LEVEL} +(?:- +)?"
        rf"(?:(?:\[.*?:(?=[\w.$]+@\d+\]))?(?P<component>[\w.$]+)(?:@\d+\])?(?: - |: ))?{_MESSAGE}",
        # The lookaheads reject a level, or the start of a sentence, in place of the host and program.
        "syslog": rf"(?P<time>\w{{3}} [ \d]\d \d{{2}}:\d{{2}}:\d{{2}}|{_TIME}(?! [A-Z][a-z]+ [a-z]+: )) "
        rf"{_NO_LEVEL}(?P<host>(?:\w|::)\S*(?<![:\]])) {_NO_LEVEL}(?P<program>[^\s:\[]+)(?:\[(?P<pid>\d+)\])?: "
        rf"{_MESSAGE}",
    }.items()
}
"""The pattern of each format, by name. Its named groups are the columns. The first matching format wins."""
GENERIC: Final = "generic"
WHOLE: Final = ("status", "bytes", "pid")
"""The names of the integer columns."""
LEVEL_SHARE_MIN: Final = 0.1
"""The share of lines that must have a level for a format without that column to get it."""
_ORDERS: Final = ("dmy", "mdy")
_CONTINUATION: Final = re.compile(
    r"\s|\Z|Traceback |Caused by: |During handling |The above exception |[\w.$]*(?:Error|Exception)(?::|\Z)"
)
"""Matches the lines of a stack trace."""
_DAY_MS: Final = 86_400_000
_DAYS_MAX: Final = (date(9000, 1, 1) - date(1970, 1, 1)).days


def format_of(lines: Sequence[str]) -> str | None:
    """Return the name of the format that at least half of the lines have, ignoring stack traces, or None."""
    lines = [line for line in lines if not _CONTINUATION.match(line)]
    if not lines:
        return None
    name = next(
        (
            name
            for name, pattern in FORMATS.items()
            if 2 * sum(pattern.fullmatch(line) is not None for line in lines) >= len(lines)
        ),
        None,
    )
    parsed = [fields for line in lines if (fields := _any_format(line)) is not None]
    times = [time for fields in parsed if (time := fields.get("time"))]
    levels = sum(fields.get("level") is not None for fields in parsed)
    order = date_order(times)
    if order is None and (name is not None or 2 * sum(map(needs_order, times)) < len(times)):
        order = ""  # the few ambiguous dates are NULL
    index = level_field(lines) if name is None and times and levels < len(parsed) else None
    if name is not None and order is not None:
        has_levels = "level" not in FORMATS[name].groupindex and levels >= LEVEL_SHARE_MIN * len(lines)
        parts = [name, "level" if has_levels else "", order]
    elif 2 * len(parsed) >= len(lines) and (levels or index is not None or order is not None):
        # If day and month cannot be told apart, a query for `time` fails instead of returning wrong dates.
        parts = [
            GENERIC,
            "time" if times and order is not None else "",
            "level" if levels or index is not None else "",
            order or "",
            "" if index is None else str(index),
        ]
    else:
        return None
    return "+".join(filter(None, parts))


def columns_of(format: str) -> list[str]:
    """Return the column names of a format, in order."""
    name, *suffixes = format.split("+")
    optional = [suffix for suffix in suffixes if suffix in ("time", "level")]
    if name != GENERIC:
        return [*FORMATS[name].groupindex, *optional]
    return [*optional, *(["component"] if "level" in optional else []), "message"]


def read(
    lines: Sequence[str | None], format: str, names: Sequence[str], times_ms: Sequence[int]
) -> list[list[str | int | datetime | None]]:
    """Parse log lines and return the requested columns.

    Args:
        lines: The log lines.
        format: A result of `format_of`.
        names: The columns to return.
        times_ms: The record timestamp of each line, used to infer the year if the format omits it.
    """
    base, *suffixes = format.split("+")
    needs_time = base != GENERIC or "time" in suffixes
    found: Sequence[re.Match[str] | Mapping[str, str | None] | None]
    if base == GENERIC or ("level" in suffixes and "level" in names):
        found = [_other_format(line, needs_time, base == GENERIC) if line else None for line in lines]
    else:
        match = FORMATS[base].fullmatch
        found = [match(line) or _other_format(line, needs_time, False) if line else None for line in lines]
    if suffixes and suffixes[-1].isdecimal():
        for line, row in zip(lines, found, strict=True):
            if line and isinstance(row, _Row) and row["level"] is None:
                row.update(level_at(line, int(suffixes[-1])))
    order = next((suffix for suffix in suffixes if suffix in _ORDERS), "")
    columns: list[list[str | int | datetime | None]] = []
    for name in names:
        strings = [None if one is None else one[name] for one in found]
        if name == "time":
            columns.append(list(_timestamps(strings, order, times_ms)))
        else:
            columns.append([_number(one) for one in strings] if name in WHOLE else list(strings))
    return columns


class _Row(dict[str, str | None]):
    """The fields of a line, in which any other column is None."""

    def __missing__(self, name: str) -> None:
        return None


def _other_format(line: str, needs_time: bool, is_generic: bool) -> _Row | None:
    """Parse a line in any format.

    Among lines with a time, one without is usually a continuation, such as `Error: timeout`. The exception is
    an upper-case level in the generic format.
    """
    fields = _any_format(line)
    if fields is None:
        return None
    if needs_time and "time" not in fields and not (is_generic and (fields.get("level") or "").isupper()):
        return None
    return _Row(fields)


def _any_format(line: str) -> Fields | None:
    if line[0] in " \t":
        return None
    for name, pattern in FORMATS.items():
        if found := pattern.fullmatch(line):
            fields: Fields = found.groupdict()
            if name == "syslog":
                message = found["message"]
                fields["level"] = (fields_of(message) or {}).get("level")
            return fields
    return fields_of(line)


def _number(digits: str | None) -> int | None:
    return int(digits) if digits is not None and digits.isdecimal() and len(digits) < 19 else None


def _timestamps(strings: Sequence[str | None], order: str, times_ms: Sequence[int]) -> list[datetime | None]:
    known: dict[str | None, datetime | None] = {}  # many lines share the same timestamp
    found: list[datetime | None] = []
    day, today = None, date.min
    for string, time_ms in zip(strings, times_ms, strict=True):
        if time_ms // _DAY_MS != day:
            day, known = time_ms // _DAY_MS, {None: None}
            today = date(1970, 1, 1) + timedelta(days=min(max(day, 0), _DAYS_MAX))
        if string not in known:
            known[string] = parse_timestamp(string or "", order, today)
        found.append(known[string])
    return found
