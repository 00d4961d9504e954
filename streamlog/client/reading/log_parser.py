"""Parse each text line of a topic by its own layout, for `log_records.py`.

A line without a header, such as part of a stack trace, is NULL in every column. Without a known order, the named
formats read `17/06/09` year first, as Spark writes it. In any other line, an ambiguous date is NULL and is reported.
"""

import re
from collections.abc import Callable, Collection, Sequence
from datetime import timedelta
from functools import cache, cached_property
from typing import Any, Final

import msgspec

from streamlog.client.reading.log_layouts import (
    File,
    Layout,
    Rules,
    TopicLayouts,
    is_header_without_time,
    layout_of,
    may_be_sentence,
)
from streamlog.dates import date, datetime
from streamlog.files.generic_logs import SENTENCE, Fields, level_at, level_indexes
from streamlog.files.log_lines import FORMAT, FORMATS, KINDS, header_of, is_continuation, line_of
from streamlog.files.log_times import ORDERS, has_zone, needs_order, parse_timestamp
from streamlog.files.log_zones import ORDER_HEADER, ZONE_HEADER, header_values, local_to_utc
from streamlog.values.inference import INTEGERS
lazy from streamlog.columns import Columns

_SHORT_YEAR: Final = re.compile(r"\d\d[-/]\d\d[-/]\d\d[ T]")
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,17}")
_OF_SYSLOG: Final = ("host", "program", "pid")
_GENERIC_COLUMNS: Final = ("time", "level", "component", "message")
_DAY_MS: Final = 86_400_000
_DAYS_MAX: Final = (date(9000, 1, 1) - date(1970, 1, 1)).days


class ParsedLines:
    """The log lines of a batch, parsed as far as some columns need it."""

    def __init__(
        self, part: Columns, names: Collection[str], layouts: TopicLayouts, format: str | None
    ) -> None:
        """Parse the values of a batch.

        Args:
            part: The records, with their headers, and with their timestamps if `names` includes `time`.
            names: The columns that will be requested.
            layouts: The layouts of the topic.
            format: The topic's format. It is tried first, which only saves time.
        """
        self.lines = _lines(part.values or [])
        self._part = part
        self._layouts = layouts
        self._rules_by_layout: dict[tuple[Layout, File], Rules] = {}
        self._needs_syslog_fields = any(name in names for name in _OF_SYSLOG)
        self._common = common = (format or "").partition("+")[0]
        self._rows: list[Any]
        """For each line its `Fields`, its match of the topic's format, or None if it has no header."""
        if common not in FORMATS or (common == "syslog" and "level" in names):
            self._rows = [None] * len(self.lines)
        elif common == "log4j":  # Its pattern also matches the lines of Spring Boot.
            match = FORMATS[common].fullmatch
            self._rows = [match(line) if " --- " not in line else None for line in self.lines]
        else:
            self._rows = list(map(FORMATS[common].fullmatch, self.lines))
        self._others = [] if all(self._rows) else [at for at, row in enumerate(self._rows) if row is None]
        """The indexes of the lines that are not matches."""
        for at in self._others:
            self._rows[at] = self._fields(at)

    def columns_in(self, at: int) -> Collection[str]:
        """Return the columns that the layout of one line has."""
        row = self._rows[at]
        if not isinstance(row, dict):
            return () if row is None else row.re.groupindex.keys()
        if FORMAT in row:
            return [*FORMATS[row[FORMAT]].groupindex, *["level"] * bool(row.get("level"))]
        return [name for name in _GENERIC_COLUMNS if row.get("level" if name == "component" else name)]

    def others_with(self, names: Collection[str]) -> list[int]:
        """Return the indexes of the lines that do not match the topic's format, and have any of these columns."""
        rows = self._rows
        found = {
            at
            for name in names
            for at in self._others
            if rows[at] and rows[at].get(name) and not (name == "level" and self._has_occasional_level(at))
        }
        return sorted(found)

    def _has_occasional_level(self, at: int) -> bool:
        """Return whether a line has a level although its format, syslog, has none in most lines."""
        row = self._rows[at]
        if not isinstance(row, dict) or row.get(FORMAT) != "syslog" or not row["level"]:
            return False
        return not self._rules(at, row).has_levels

    def column(self, name: str, report_ambiguous: Callable[[list[int], list[Any]], None]) -> list[Any]:
        """Return one of the columns in `KINDS`.

        Args:
            name: The name of the column.
            report_ambiguous: Called with the indexes of the times that are NULL because the order of day, month
                and year is unknown, and with all times as written.
        """
        is_common = self._common in FORMATS and name in FORMATS[self._common].groupindex
        if is_common and not self._others:
            strings = [row[name] for row in self._rows]
        else:
            strings = [
                row.get(name) if type(row) is dict else row[name] if row and is_common else None
                for row in self._rows
            ]
        if KINDS[name] == "integer":
            return [int(text) if text and text.isdecimal() and len(text) < 19 else None for text in strings]
        if name != "time":
            return strings
        times = self._times(strings)
        if None in times:
            ambiguous = [
                at
                for at, text in enumerate(strings)
                if text and not times[at] and not self._orders[at] and is_ambiguous(text)
            ]
            if ambiguous:
                report_ambiguous(ambiguous, strings)
        if any(zones := header_values(self._part.headers, ZONE_HEADER, len(times))):
            is_zoned = cache(has_zone)
            lines = zip(times, strings, zones, self._part.timestamps or [0] * len(times), strict=True)
            return [
                local_to_utc(time, zone, time_ms) if time and zone and not is_zoned(text) else time
                for time, text, zone, time_ms in lines
            ]
        return times

    @cached_property
    def _orders(self) -> list[bytes | None]:
        return header_values(self._part.headers, ORDER_HEADER, len(self.lines))

    @cached_property
    def _files(self) -> list[File]:
        return header_values(self._part.headers, "file", len(self.lines))

    def _rules(self, at: int, fields: Fields) -> Rules:
        key = layout_of(self.lines[at], fields), self._files[at]
        if key not in self._rules_by_layout:
            self._rules_by_layout[key] = self._layouts.rules(*key, self._part)
        return self._rules_by_layout[key]

    def _fields(self, at: int) -> Fields | None:
        line = self.lines[at]
        fields = loose = header_of(line, loose=True)
        if loose is not None and SENTENCE in loose and not self._rules(at, loose).is_loose:
            fields = header_of(line)
        if fields is None or loose is None:
            return None
        if "time" not in fields:
            format = self._layouts.file_format(self._files[at], self._part)
            if is_header_without_time(line, fields.get("level") or "", format):
                return fields
            # In a file with times, `Error: timeout` ends a stack trace. That saves a survey of the topic.
            if self._files[at] is not None and is_continuation(line):
                return None
            return fields if self._rules(at, loose).has_routine_levels else None
        if FORMAT in fields:
            if self._needs_syslog_fields and may_be_sentence(fields) and not self._rules(at, loose).is_syslog:
                return {name: fields.get(name) for name in _GENERIC_COLUMNS}
        elif fields.get("level") is None and level_indexes(line):
            index = self._rules(at, loose).level_index
            if index is not None:
                fields.update(level_at(line, index))
        return fields

    def _times(self, strings: list[str | None]) -> list[datetime | None]:
        times: list[datetime | None] = []
        known: dict[Any, datetime | None] = {}  # Many lines have the same time.
        day = None
        today = date.min
        for at, (text, time_ms) in enumerate(
            zip(strings, self._part.timestamps or [0] * len(strings), strict=True)
        ):
            if time_ms // _DAY_MS != day:
                day = time_ms // _DAY_MS
                today = day_of(time_ms)
                known = {None: None}
            if text in known:
                times.append(known[text])
            elif text and needs_order(text):
                # Equal times can be in different layouts, unless both lines have the topic's format.
                row = self._rows[at]
                layout = layout_of(self.lines[at], row) if type(row) is dict else None
                key = text, self._files[at], layout, self._orders[at]
                if key not in known:
                    known[key] = parse_timestamp(*self._with_order(at, text), today)
                times.append(known[key])
            else:
                known[text] = parse_timestamp(text or "", "", today)
                times.append(known[text])
        return times

    def _with_order(self, at: int, text: str) -> tuple[str, str]:
        """Return a time whose date is all digits, completed if it has a default century, and its order."""
        if stated := self._orders[at]:
            return text, stated.decode()
        row = self._rows[at]
        fields = row if type(row) is dict else {"time": text, FORMAT: self._common}
        rules = self._rules(at, fields)
        is_year_first = rules.order == "ymd" or rules.is_year_first_by_default
        if is_year_first and FORMAT in fields and _SHORT_YEAR.match(text):
            return f"20{text}", ""
        return text, rules.order


def _lines(values: list[bytes | None]) -> Sequence[str]:
    """Decode values as lines of text, without line endings or color codes."""
    try:
        text = b"\n".join(values).decode()  # type: ignore[arg-type]
        lines = text.split("\n")
        if len(lines) == len(values) and "\r" not in text and "\x1b" not in text:
            return lines
    except TypeError, UnicodeDecodeError:  # A value is null or is not UTF-8.
        pass
    return [line_of(value or b"") for value in values]


def day_of(time_ms: int) -> date:
    """Return the date of a record's timestamp, which supplies the year of a time that has none."""
    return date(1970, 1, 1) + timedelta(days=min(max(time_ms // _DAY_MS, 0), _DAYS_MAX))


def is_ambiguous(time: str) -> bool:
    """Return whether a time that could not be parsed only lacks the order of day, month and year."""
    return needs_order(time) and any(parse_timestamp(time, order, date.min) for order in ORDERS)


def converted(value: Any, kind: str) -> Any:
    """Convert a value for a column that has its kind from another layout.

    Args:
        value: A JSON value or a column of a log line, other than None.
        kind: One of the kinds of `values.inference`.

    Returns:
        The converted value, or None if the column cannot hold it without loss.
    """
    if kind == "string":
        if isinstance(value, datetime):
            return value.isoformat()
        return value if isinstance(value, str) else msgspec.json.encode(value).decode()
    if isinstance(value, str) and _INTEGER.fullmatch(value):
        value = int(value)
    if kind == "integer" and type(value) is float and value.is_integer():
        value = int(value)
    if type(value) is int and value in INTEGERS and kind in ("integer", "decimal", "double"):
        return float(value) if kind == "double" else value
    return value if type(value) is float and kind in ("decimal", "double") else None
