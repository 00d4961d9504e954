"""Decoders for topics whose records can be log lines of several layouts, or JSON objects.

The first records choose the decoder, and with it the columns of `*` and their types. Every record is then read by its
own layout, and its values are converted to those types.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from streamlog.client.reading.latest import selected
from streamlog.client.reading.log_parser import ParsedLines, converted, day_of
from streamlog.files.json_logs import LOG_FIELDS, log_field
from streamlog.files.log_lines import KINDS, columns_of, header_of, line_of
from streamlog.sql.formats.column_decoders import Report, ignore_losses, json_value, strings
from streamlog.sql.formats.value_formats import (
    NOT_AN_OBJECT,
    JsonValues,
    ValueDecoder,
    match_in_any_case,
)
from streamlog.sql.functions.operators import item
from streamlog.sql.functions.types import BIGINT, STRING, TIMESTAMP, UNKNOWN, SqlType
from streamlog.sql.typedefs import Column

if TYPE_CHECKING:
    from streamlog.client.reading.log_layouts import TopicLayouts
    from streamlog.columns import Columns
    from streamlog.sql.formats.log_checks import LogChecks

LOG_TYPES: Final = {
    name: {"integer": BIGINT, "timestamp": TIMESTAMP}.get(kind, STRING) for name, kind in KINDS.items()
}
"""The columns that log lines can have."""
_KINDS: Final = {
    "STRING": "string", "BIGINT": "integer", "DOUBLE": "double", "DECIMAL": "decimal", "TIMESTAMP": "timestamp",
}  # fmt: skip
_JSON_CLASSES: Final = {"STRUCT": dict, "MAP": dict, "ARRAY": list, "BOOLEAN": bool}
"""The types that only JSON lines give to a column."""
MAIN_COLUMNS: Final = ("time", "level", "message", "status")
"""A line loses more than a detail, such as its thread, if `*` lacks one of these."""
_AMBIGUOUS_DATE: Final = (
    "the column time (the order of day, month and year is unclear; use PARSE_TIMESTAMP, or load the file "
    "with --pattern and --date-order)"
)


class LineValues(ValueDecoder):
    """A decoder for a topic whose first records are mostly text."""

    checks: LogChecks | None = None

    def __init__(
        self, format: str | None, layouts: TopicLayouts, rare: dict[str, SqlType], has_cell_types: bool
    ) -> None:
        """Create a decoder.

        Args:
            format: The format of the first lines, if they have one.
            layouts: The layouts of the topic.
            rare: The columns that only other layouts have.
            has_cell_types: Whether to apply the column types in the headers of JSON records.
        """
        own = {name: LOG_TYPES[name] for name in (columns_of(format) if format else ())}
        super().__init__(own | rare)
        self.format = format
        self.rare_columns = rare
        self._layouts = layouts
        self.objects = JsonValues(self.columns, has_cell_types=has_cell_types)
        """The decoder for the lines that are JSON objects."""

    def fields(self, name: str) -> set[str]:
        return {"value", "headers", "timestamp"} if name.lower() == "time" else {"value", "headers"}

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        lines = ParsedLines(part, [name.lower() for name in names], self._layouts, self.format)
        columns = [_line_column(lines, part, name, self.columns[name], report) for name in names]
        rows = [row for row in lines.unparsed if lines.lines[row].lstrip().startswith("{")]
        if rows:
            objects = selected(part, rows)
            fields = list(map(list, self.objects.read(objects, names, ignore_losses)))
            match_in_any_case(objects.values or [], names, fields, False, self.columns)
            for name, column, given in zip(names, columns, fields, strict=True):
                if name.lower() in KINDS:
                    given = _with_other_names(name, given, objects)
                    given = _converted(name, self.columns[name], given, objects, _at(rows, len(part), report))
                _fill(column, rows, given)
        if self.checks is not None and self.checks.has_star and (star := _star(self, names, columns)):
            omitted = _omitted_from_lines(lines, star)
            for row in rows:
                if others := _omitted_from_object((part.values or [])[row], star):
                    omitted[row] = others
            self.checks.note_omitted(star, omitted)
        return list(columns)


class JsonLogValues(JsonValues):
    """A decoder for an undeclared topic whose first records are mostly JSON objects."""

    with_metadata: Callable[[Columns], Columns]
    """Reads the headers and timestamps of records. Only text lines need them, and they would slow down JSON."""
    checks: LogChecks | None = None

    def __init__(
        self,
        fields: dict[str, SqlType],
        layouts: TopicLayouts,
        rare: dict[str, SqlType],
        has_cell_types: bool,
        has_lines: bool,
    ) -> None:
        """Create a decoder like `LineValues`. `has_lines` is whether the first records include log lines."""
        super().__init__(fields | rare, has_cell_types=has_cell_types)
        self.rare_columns = rare
        self._layouts = layouts
        self._has_lines = has_lines or bool(rare)
        self._is_log = bool(rare) or any(
            name.lower() in ("time", "level", "message", "msg") for name in fields
        )
        """Whether text is expected among the records. In other topics, it is reported as invalid."""

    def fields(self, name: str) -> set[str]:
        fields = super().fields(name)
        if name.lower() not in KINDS or not self._has_lines:
            return fields
        return fields | ({"headers", "timestamp"} if name.lower() == "time" else {"headers"})

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        rejected: set[int] = set()

        def collect(what: str, indexes: Sequence[int], given: Column) -> None:
            if what == NOT_AN_OBJECT:
                rejected.update(indexes)
            else:
                report(what, indexes, given)

        columns = [
            _converted(name, self.columns[name], _with_other_names(name, column, part), part, report)
            if name in self.rare_columns
            else column
            for name, column in zip(names, super().read(part, names, collect), strict=True)
        ]
        if not rejected:
            self._check(part, names, columns, [])
            return columns
        rows = sorted(rejected)
        others = selected(part, rows)
        wanted = [name.lower() for name in names]
        lacks_headers = others.headers is None and not KINDS.keys().isdisjoint(wanted)
        if lacks_headers or (others.timestamps is None and "time" in wanted):
            others = self.with_metadata(others)
        lines = ParsedLines(others, wanted, self._layouts, None)
        report_line = _at(rows, len(part), report)
        filled = list(map(list, columns))
        for name, column in zip(names, filled, strict=True):
            _fill(column, rows, _line_column(lines, others, name, self.columns[name], report_line))
        has_lines = self._has_lines or len(lines.unparsed) < len(rows)
        invalid = [
            row
            for at, row in enumerate(rows)
            if not (self._is_log and has_lines and not lines.lines[at].lstrip().startswith("{"))
            and not set(wanted) <= set(lines.columns_in(at))
        ]
        if invalid:
            report(NOT_AN_OBJECT, invalid, part.values or [])
        self._check(part, names, filled, rows)
        if self.checks is not None and self.checks.has_star and (star := _star(self, names, filled)):
            omitted = _omitted_from_lines(lines, star)
            self.checks.note_omitted(star, {rows[at]: omitted[at] for at in omitted})
        return list(filled)

    def _check(
        self, part: Columns, names: Sequence[str], columns: Sequence[Column], lines: list[int]
    ) -> None:
        """Check the columns that the first JSON records have defined. `lines` are the rows that are text."""
        if self.checks is None:
            return
        block = {
            name: column for name, column in zip(names, columns, strict=True) if name not in self.rare_columns
        }
        rows: Sequence[int] = range(len(part))
        if lines:
            rows = sorted(set(rows).difference(lines))
        if "level" in self.columns and not self.checks.has_star:
            if lines:
                part = selected(part, rows)
                block = {name: [column[row] for row in rows] for name, column in block.items()}
            self.checks.check_field_names(part, block)

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        lines: list[int] = []

        def collect(what: str, indexes: Sequence[int], given: Column) -> None:
            line_by_row = {row: line_of(values[row] or b"") for row in indexes}
            if self._is_log and (self._has_lines or any(map(header_of, line_by_row.values()))):
                lines.extend(row for row, text in line_by_row.items() if not text.lstrip().startswith("{"))
            if invalid := sorted(set(indexes).difference(lines)):
                report(what, invalid, given)

        column = super().entire(values, collect)
        if lines:
            column = list(column)
            _fill(column, lines, strings([values[row] for row in lines]))
        return column


def json_lines(values: Sequence[bytes | None]) -> Column:
    """Return values as the text that was written. A value that is a JSON string loses its quotes."""
    lines = [None if value is None else value.decode("utf-8", "backslashreplace") for value in values]
    for row, text in enumerate(lines):
        if text and text[0] == '"' and isinstance(unquoted := json_value(text.encode()), str):
            lines[row] = unquoted
    return lines


def nested_json(values: Sequence[bytes | None], field: str | None) -> Column:
    """Return one field of each JSON line, or else the entire object. A text line has neither."""
    objects = [json_value(value) if value and value.lstrip().startswith(b"{") else None for value in values]
    objects = [row if isinstance(row, dict) else None for row in objects]
    return objects if field is None else [item(row, field) for row in objects]


def _with_other_names(name: str, column: Column, objects: Columns) -> list[Any]:
    """Complete a log column of JSON lines from the fields that have another name for it, such as `ts`."""
    if name.lower() not in LOG_FIELDS or None not in column:
        return list(column)
    completed = list(column)
    for row, value in enumerate(objects.values or ()):
        if completed[row] is None and value and value.lstrip().startswith(b"{"):
            today = day_of(objects.timestamps[row] if objects.timestamps else 0)
            if found := log_field(_lowercase_fields(value), name.lower(), today):
                completed[row] = found[1]
    return completed


def _lowercase_fields(value: bytes | None) -> dict[str, Any]:
    fields = json_value(value or b"")
    return {name.lower(): field for name, field in fields.items()} if isinstance(fields, dict) else {}


def _star(decoder: ValueDecoder, names: Sequence[str], columns: Sequence[Column]) -> dict[str, Column]:
    """Return the columns of `*`, or none if only some of them have been read."""
    block = dict(zip(names, columns, strict=True))
    shown = [name for name in decoder.columns if name not in decoder.rare_columns]
    return {name: block[name] for name in shown} if all(name in block for name in shown) else {}


def _omitted_from_lines(lines: ParsedLines, star: Collection[str]) -> dict[int, frozenset[str]]:
    """Return the columns that `*` omits from each line that loses one of its `MAIN_COLUMNS`."""
    shown = set(map(str.lower, star))
    missing = {name for name in MAIN_COLUMNS if name not in shown}
    return {row: frozenset(lines.columns_in(row)) - shown for row in lines.others_with(missing)}


def _omitted_from_object(value: bytes | None, star: Collection[str]) -> frozenset[str]:
    """Return the fields that `*` omits from a JSON line."""
    fields = _lowercase_fields(value)
    sources = (
        log_field(fields, name, day_of(0)) for name in star if name in LOG_FIELDS and name not in fields
    )
    return frozenset(fields).difference(star, (found[0] for found in sources if found))


def _line_column(lines: ParsedLines, part: Columns, name: str, type: SqlType, report: Report) -> list[Any]:
    """Return a column of log lines, in the type that the topic has for it."""
    if name.lower() not in KINDS:
        return [None] * len(part)
    column = lines.column(name.lower(), partial(report, _AMBIGUOUS_DATE))
    is_same = type.name == LOG_TYPES[name.lower()].name
    return column if is_same else _converted(name, type, column, part, report)


def _converted(name: str, type: SqlType, given: Column, part: Columns, report: Report) -> list[Any]:
    """Convert the values of one layout to a type that comes from another, and report those that become NULL."""
    if type == UNKNOWN:
        return list(given)
    kind = _KINDS.get(type.name, "")
    pairs = zip(given, part.timestamps or [0] * len(given), strict=True)
    own = _JSON_CLASSES.get(type.name, ())
    column = [
        value if value is None or isinstance(value, own) else converted(value, kind, time_ms)
        for value, time_ms in pairs
    ]
    lost = [row for row, value in enumerate(column) if value is None and given[row] not in (None, "")]
    if lost:
        report(f"column {name} {type}", lost, given)
    return column


def _fill(column: list[Any], rows: Sequence[int], values: Column) -> None:
    for row, value in zip(rows, values, strict=True):
        column[row] = value


def _at(rows: Sequence[int], count: int, report: Report) -> Report:
    """Adapt the report of a batch of `count` records to a selection of its rows."""

    def report_selected(what: str, indexes: Sequence[int], given: Column) -> None:
        column: list[Any] = [None] * count
        _fill(column, rows, given)
        report(what, [rows[index] for index in indexes], column)

    return report_selected
