"""Recognize the format of a log line, and choose the format that gives a topic its columns.

A line has one of the `FORMATS`, or else the generic format, whose fields are found by their form
(`generic_logs.py`). In a multiline record, the first line has the header and the others are part of the message.
`client/reading/log_parser.py` turns lines into columns.

A topic's format is the one that most of its first lines have. It determines the columns of `SELECT *`. Its name is
stored with persistent queries, so its columns must never change. The name can have suffixes:

    generic+time+level    syslog+level    the optional columns
    log4j+dmy             generic+mdy     the order of dates that are all digits
    generic+time+level+loose              headers can read like a sentence (see `generic_logs.py`)
    generic+time+level+4                  the index of the level among the fields, if its form does not show
"""

import re
from collections import Counter
from collections.abc import Sequence
from typing import Final

from streamlog.files.generic_logs import (
    LEVEL_WORDS,
    SENTENCE,
    Fields,
    fields_of,
    is_loose,
    level_field,
    level_indexes,
)
lazy from streamlog.files.log_times import date_orders, needs_order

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
_REQUIRED: Final = {
    "apache_error": "] [", "apache_access": '] "', "nginx_error": "#", "python": " - ", "loguru": " | ",
    "spring": " --- ", "syslog": ": ",
}  # fmt: skip
"""A string that every line of a format contains. Searching for it is much faster than a match that fails."""
_CANDIDATES: Final = [(name, _REQUIRED.get(name, ""), pattern.fullmatch) for name, pattern in FORMATS.items()]
GENERIC: Final = "generic"
KINDS: Final = {
    **{name: "string" for pattern in FORMATS.values() for name in pattern.groupindex},
    **dict.fromkeys(("status", "bytes", "pid"), "integer"),
    "time": "timestamp",
}
"""The columns of all formats, with their kinds."""
FORMAT: Final = "(format)"
"""The key in `Fields` for the name of the line's format, unless that is generic."""
LEVEL_SHARE_MIN: Final = 0.1
"""The share of lines that must have a level for a format without that column to get it."""
LOOSE: Final = "loose"
_NO_BREAK_SPACE: Final = "\u00a0"
_CONTINUATION: Final = re.compile(
    r"\s|\Z|Traceback |Caused by: |During handling |The above exception |[\w.$]*(?:Error|Exception)(?::|\Z)"
)
"""Matches the lines of a stack trace."""
_COLORS: Final = re.compile(r"\x1b\[[\d;]*m")
"""ANSI color escape sequences."""


def line_of(value: bytes) -> str:
    """Decode one value as a line of text."""
    text = value.decode("utf-8", "backslashreplace").rstrip("\r\n")
    return _COLORS.sub("", text) if "\x1b" in text else text


def is_continuation(line: str) -> bool:
    """Return whether a line is blank or looks like part of a stack trace."""
    return _CONTINUATION.match(line) is not None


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
    headers = [(line, fields) for line in lines if (fields := header_of(line, loose=True))]
    sentences = sum(SENTENCE in fields for _, fields in headers)
    without_level = sum(fields.get("level") is None for _, fields in headers)
    loose = LOOSE if is_loose(len(headers), sentences, without_level) else ""
    readings = (header_of(line) if SENTENCE in fields and not loose else fields for line, fields in headers)
    parsed = list(filter(None, readings))
    times = [time for fields in parsed if (time := fields.get("time"))]
    levels = sum(fields.get("level") is not None for fields in parsed)
    named = [found["time"] for line in lines if (found := FORMATS[name].fullmatch(line))] if name else []
    orders = date_orders(list(filter(needs_order, named)) or times)
    order = orders[0] if len(orders) == 1 else ""
    if name is not None and (order or "ymd" in orders):
        has_levels = "level" not in FORMATS[name].groupindex and levels >= LEVEL_SHARE_MIN * len(lines)
        parts = [name, "level" if has_levels else "", "" if order == "ymd" else order, loose]
    elif 2 * len(parsed) >= len(lines):
        index = None
        if times and levels < len(parsed):
            index = level_field(Counter(at for line in lines for at in level_indexes(line)), len(lines))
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


def columns_of(format: str) -> list[str]:
    """Return the column names of a format, in order."""
    name, *suffixes = format.split("+")
    optional = [suffix for suffix in suffixes if suffix in ("time", "level")]
    if name != GENERIC:
        return [*FORMATS[name].groupindex, *optional]
    return [*optional, *(["component"] if "level" in optional else []), "message"]


def header_of(line: str, loose: bool = False) -> Fields | None:
    """Return the fields of a line in the first format that it matches, or None if it has no header."""
    if not line or line[0] in " \t":
        return None
    if _NO_BREAK_SPACE in line:
        return _with_no_break_spaces(line, loose)
    for name, required, match in _CANDIDATES:
        if required in line and (found := match(line)):
            fields: Fields = found.groupdict()
            fields[FORMAT] = name
            if name == "syslog":
                fields["level"] = (fields_of(found["message"]) or {}).get("level")
            return fields
    return fields_of(line, loose)


def _with_no_break_spaces(line: str, loose: bool) -> Fields | None:
    """Parse a line whose no-break spaces may separate fields. Those in the message stay."""
    plain = line.replace(_NO_BREAK_SPACE, " ")
    fields = header_of(plain, loose)
    if fields and (message := fields.get("message")) and (start := plain.rfind(message)) >= 0:
        fields["message"] = line[start : start + len(message)]
    return fields
