"""Detect the format of log lines and parse them into columns.

A topic has one of the `FORMATS`, or else the generic format, whose fields are found by their form
(`generic_logs.py`). A line in another format than its topic's still fills the columns that both have. A line
without a header, such as part of a stack trace, is NULL in every parsed column; `value` contains it. In a
multiline record, the first line has the header and the others are part of the message.

The name of a format is stored with persistent queries, so its columns must never change. It can have suffixes:

    generic+time+level    syslog+level    the optional columns
    log4j+dmy             generic+mdy     the order of dates that are all digits
    generic+time+level+loose              headers can read like a sentence (see `generic_logs.py`)
    generic+time+level+4                  the index of the level among the fields, if its form does not show

Without an order, the named formats read `17/06/09` year first, as Spark writes it. In any other line, an
ambiguous date is NULL and is reported.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, timedelta
from typing import Final

from streamlog.files.generic_logs import LEVEL_WORDS, Fields, fields_of, level_at, level_field
from streamlog.files.log_times import ORDERS, date_orders, needs_order, parse_timestamp

_LEVEL: Final = r"(?P<level>TRACE|DEBUG|INFO|SUCCESS|NOTICE|WARN|WARNING|ERROR|FATAL|CRITICAL|SEVERE)"
_TIME: Final = r"\d{2,4}[-/]\d{2}[-/]\d{2}[ T]\d{2}:\d{2}:\d{2}(?:[.,]\d+)?(?:Z| ?[+-]\d{2}:?\d{2})?"
_MESSAGE: Final = r"(?P<message>(?s:.*))"
_QUOTED: Final = r'[^"\\]*(?:\\.[^"\\]*)*'
_THREAD: Final = r"[^\[\]]*(?:\[[^\]]*\][^\[\]]*)?"
_LATE_THREAD: Final = rf"\w+ +\[{_THREAD}\] +(?(1)\w+\.)[\w.$]+(?: - |: )"
"""A level, a thread and a component. Kafka has other text in brackets there, after a time in brackets (group 1)."""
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
        # The thread precedes the level, or follows it (group 3). A lookahead captures it in both cases.
        "log4j": rf"(\[)?(?P<time>{_TIME})\]?(?: -)? +(?:(?={_LATE_THREAD})())?"
        rf"(?=(?:(?(3)\w+ +)\[(?P<thread>(?(3){_THREAD}|[^\]]*))\] )?)"
        rf"(?:\[[^\]]*\] +)?{_LEVEL} +(?(3)\[{_THREAD}\] +)(?:- +)?"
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
LOOSE: Final = "loose"
_SHORT_YEAR: Final = re.compile(r"\d\d[-/]\d\d[-/]\d\d[ T]")
_NO_BREAK_SPACE: Final = "\u00a0"
_CONTINUATION: Final = re.compile(
    r"\s|\Z|Traceback |Caused by: |During handling |The above exception |[\w.$]*(?:Error|Exception)(?::|\Z)"
)
"""Matches the lines of a stack trace."""
_COLORS: Final = re.compile(r"\x1b\[[\d;]*m")
"""ANSI color escape sequences."""
_DAY_MS: Final = 86_400_000
_DAYS_MAX: Final = (date(9000, 1, 1) - date(1970, 1, 1)).days


def line_of(value: bytes) -> str:
    """Decode one value as a line of text."""
    text = value.decode("utf-8", "backslashreplace").rstrip("\r\n")
    return _COLORS.sub("", text) if "\x1b" in text else text


def format_of(lines: Sequence[str]) -> str | None:
    """Return the name of the format that at least half of the lines have, ignoring stack traces, or None."""
    lines = [line.replace(_NO_BREAK_SPACE, " ") for line in lines if not _CONTINUATION.match(line)]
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
    strict = [_any_format(line, loose=False) for line in lines]
    relaxed = [_any_format(line, loose=True) for line in lines]
    loose = LOOSE if _is_loose(strict, relaxed) else ""
    parsed = [fields for fields in (relaxed if loose else strict) if fields is not None]
    times = [time for fields in parsed if (time := fields.get("time"))]
    levels = sum(fields.get("level") is not None for fields in parsed)
    named = [found["time"] for line in lines if (found := FORMATS[name].fullmatch(line))] if name else []
    orders = date_orders(list(filter(needs_order, named)) or times)
    order = orders[0] if len(orders) == 1 else ""
    if name is not None and (order or "ymd" in orders):
        has_levels = "level" not in FORMATS[name].groupindex and levels >= LEVEL_SHARE_MIN * len(lines)
        parts = [name, "level" if has_levels else "", "" if order == "ymd" else order, loose]
    elif 2 * len(parsed) >= len(lines):
        index = level_field(lines) if times and levels < len(parsed) else None
        parts = [
            GENERIC,
            "time" if times else "",
            "level" if levels or index is not None else "",
            order,
            loose,
            "" if index is None else str(index),
        ]
    else:
        return None
    return "+".join(filter(None, parts))


def _is_loose(strict: Sequence[Fields | None], relaxed: Sequence[Fields | None]) -> bool:
    """Return whether headers that read like a sentence are a layout, and not the odd message.

    They are if most lines have one. In a mix of layouts, a good share is enough if few lines lack a level.
    """
    pairs = [(first, other) for first, other in zip(strict, relaxed, strict=True) if other is not None]
    count = sum(first != other for first, other in pairs)
    without_level = sum(other.get("level") is None for _, other in pairs)
    return count > max(1, 0.75 * len(pairs)) or count >= max(5, 0.2 * len(pairs), 9 * without_level)


def columns_of(format: str) -> list[str]:
    """Return the column names of a format, in order."""
    name, *suffixes = format.split("+")
    optional = [suffix for suffix in suffixes if suffix in ("time", "level")]
    if name != GENERIC:
        return [*FORMATS[name].groupindex, *optional]
    return [*optional, *(["component"] if "level" in optional else []), "message"]


def read(
    lines: Sequence[str | None],
    format: str,
    names: Sequence[str],
    times_ms: Sequence[int],
    report_ambiguous: Callable[[Sequence[int], Sequence[str | None]], None] | None = None,
) -> list[list[str | int | datetime | None]]:
    """Parse log lines and return the requested columns.

    Args:
        lines: The log lines.
        format: A result of `format_of`.
        names: The columns to return.
        times_ms: The record timestamp of each line, used to infer the year if the format omits it.
        report_ambiguous: Called with the indexes of the times that are NULL because the order of day, month
            and year is unknown, and with all times as written.
    """
    base, *suffixes = format.split("+")
    needs_time = base != GENERIC or "time" in suffixes
    loose = LOOSE in suffixes
    found: Sequence[re.Match[str] | Mapping[str, str | None] | None]
    if base == GENERIC or ("level" in suffixes and "level" in names):
        found = [_other_format(line, needs_time, base == GENERIC, loose) if line else None for line in lines]
    else:
        match = FORMATS[base].fullmatch
        found = [
            match(line) or _other_format(line, needs_time, False, loose) if line else None for line in lines
        ]
    if suffixes and suffixes[-1].isdecimal():
        for line, row in zip(lines, found, strict=True):
            if line and isinstance(row, _Row) and row["level"] is None:
                row.update(level_at(line, int(suffixes[-1])))
    order = next((suffix for suffix in suffixes if suffix in ORDERS), "")
    columns: list[list[str | int | datetime | None]] = []
    for name in names:
        strings = [None if match is None else match[name] for match in found]
        if name == "time":
            if not order and base in FORMATS and _TIME in FORMATS[base].pattern:
                strings = _with_centuries(strings, lines, FORMATS[base])
            times = _timestamps(strings, order, times_ms)
            if report_ambiguous and None in times:
                indexes = [
                    at for at, text in enumerate(strings) if text and not times[at] and needs_order(text)
                ]
                if indexes:
                    report_ambiguous(indexes, strings)
            columns.append(list(times))
        else:
            columns.append([_number(text) for text in strings] if name in WHOLE else list(strings))
    return columns


def _with_centuries(
    times: Sequence[str | None], lines: Sequence[str | None], pattern: re.Pattern[str]
) -> list[str | None]:
    """Turn `17/06/09` into `2017/06/09` in the lines that match a named format."""
    return [
        f"20{time}"
        if time and time[2:3] in "/-" and _SHORT_YEAR.match(time) and pattern.fullmatch(line or "")
        else time
        for time, line in zip(times, lines, strict=True)
    ]


class _Row(dict[str, str | None]):
    """The fields of a line, in which any other column is None."""

    def __missing__(self, name: str) -> None:
        return None


def _other_format(line: str, needs_time: bool, is_generic: bool, loose: bool) -> _Row | None:
    """Parse a line in any format.

    Among lines with a time, one without is usually a continuation, such as `Error: timeout`. The exception is
    an upper-case level in the generic format.
    """
    plain = line.replace(_NO_BREAK_SPACE, " ")
    fields = _any_format(plain, loose)
    if fields is None:
        return None
    if plain != line and (message := fields.get("message")) and (start := plain.rfind(message)) >= 0:
        fields["message"] = line[start : start + len(message)]
    if needs_time and "time" not in fields and not (is_generic and (fields.get("level") or "").isupper()):
        return None
    return _Row(fields)


def _any_format(line: str, loose: bool) -> Fields | None:
    if line[0] in " \t":
        return None
    for name, pattern in FORMATS.items():
        if found := pattern.fullmatch(line):
            fields: Fields = found.groupdict()
            if name == "syslog":
                message = found["message"]
                fields["level"] = (fields_of(message) or {}).get("level")
            return fields
    return fields_of(line, loose)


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
