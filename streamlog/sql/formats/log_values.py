"""Decoders for undeclared topics whose records can be log lines of several layouts, or JSON objects.

The first records choose the decoder. Every record is then read by its own layout; see `client/reading/log_records.py`.
A pull query runs again if it finds a column that `*` lacks, or a value that makes its column text. A persistent query
has fixed columns, and passes on such a value as it is.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from streamlog.errors import SqlError
from streamlog.errors.schemas import as_mistake
from streamlog.files.json_logs import LOG_FIELDS, log_field
from streamlog.files.log_lines import KINDS, header_of, line_of
from streamlog.sql.conversions import is_strict
from streamlog.sql.formats.column_decoders import Report, ignore_losses, json_value, strings
from streamlog.sql.formats.value_formats import (
    NOT_AN_OBJECT,
    JsonValues,
    ValueDecoder,
    match_in_any_case,
)
from streamlog.sql.functions.types import BIGINT, STRING, TIMESTAMP, SqlType
from streamlog.sql.typedefs import Column
lazy from streamlog.client.reading.latest import selected
lazy from streamlog.client.reading.log_layouts import TopicLayouts
lazy from streamlog.client.reading.log_parser import converted, day_of
lazy from streamlog.client.reading.log_records import (
    AMBIGUOUS_DATE,
    DATE_ORDER_ADVICE,
    MAIN_COLUMNS,
    LogRecords,
)
lazy from streamlog.columns import Columns
lazy from streamlog.files.container_logs import unwrapped
lazy from streamlog.sql.functions.operators import item

LOG_TYPES: Final = {
    name: {"integer": BIGINT, "timestamp": TIMESTAMP}.get(kind, STRING) for name, kind in KINDS.items()
}
"""The columns that log lines can have."""
_SCALARS: Final[dict[str, tuple[str, set[type]]]] = {
    "STRING": ("string", {str}), "BIGINT": ("integer", {int}), "DOUBLE": ("double", {int, float}),
    "BOOLEAN": ("boolean", {bool}),
}  # fmt: skip
"""The kind and the Python types of the columns in which layouts can conflict."""
_OMITTED_MAX: Final = 200


class LogReader:
    """The reader of one query's log lines, which notes what the first records of the topic did not show."""

    with_metadata: Callable[[Columns], Columns] | None = None
    """Reads the headers and timestamps of records. Most columns of JSON lines are faster without them."""

    def __init__(self) -> None:
        self.has_star = False
        """Whether to collect `omitted`."""
        self.omitted: dict[str, None] = {}
        """The columns of other layouts that `*` needs, in the order of their appearance."""
        self.conflicts: set[str] = set()
        """The columns that have values of another type."""

    def read(
        self, decoder: LineValues | JsonLogValues, part: Columns, names: Sequence[str], report: Report
    ) -> list[Column]:
        """Decode the named columns of a batch."""
        wanted = [name.lower() for name in names]
        records = LogRecords(part, wanted, decoder.layouts, decoder.format, self.with_metadata)
        fields: list[list[Any]] = [[]] * len(names)
        if records.object_rows:
            fields = list(map(list, decoder.objects.read(records.objects, names, ignore_losses)))
            if decoder.format is not None:
                match_in_any_case(records.objects.values or [], names, fields, False, decoder.columns)

        def report_date(row: int, time: str) -> None:
            if is_strict():
                problem = f"the time {time!r} in topic {part.topic!r} {AMBIGUOUS_DATE}"
                raise as_mistake(SqlError(f"{problem}. {DATE_ORDER_ADVICE}"))
            report(f"the column time (it {AMBIGUOUS_DATE}; see --date-order)", [row], [time] * len(part))

        if self.has_star:
            self._note_omitted(decoder, records)
        return [
            self._fitted(name, decoder.columns[name], records.column(name.lower(), own, report_date))
            for name, own in zip(names, fields, strict=True)
        ]

    def _fitted(self, name: str, type: SqlType, column: list[Any]) -> list[Any]:
        """Convert values to their column's type if that loses nothing, and note a conflict otherwise."""
        if type.name not in _SCALARS or type.is_from_text:
            return column
        kind, classes = _SCALARS[type.name]
        classes = {*classes, None.__class__, *[float] * type.may_have_fractions}
        if classes.issuperset(map(_type_of, column)):
            return column
        for row, value in enumerate(column):
            if _type_of(value) not in classes:
                fitted = converted(value, kind) if kind == "string" or name.lower() in KINDS else None
                if fitted is None and value != "":
                    self.conflicts.add(name)
                else:
                    column[row] = fitted
        return column

    def _note_omitted(self, decoder: LineValues | JsonLogValues, records: LogRecords) -> None:
        shown = {name.lower() for name in decoder.columns if name not in decoder.rare_columns}
        found: dict[str, None] = {}
        # A detail such as a thread is no reason to add the columns of a line that only resembles another format.
        if records.text_rows and (missing := {*MAIN_COLUMNS, "status"} - shown):
            for at in records.lines.others_with(missing):
                found |= dict.fromkeys(records.lines.columns_in(at))
        # If JSON lines come first, their new fields are found as in any other topic.
        for row in records.object_rows if isinstance(decoder, LineValues) else ():
            fields = records.fields(row)
            if not fields.keys() <= shown | found.keys():
                sources = {
                    own[0]: name for name in MAIN_COLUMNS if (own := log_field(fields, name, day_of(0)))
                }
                found |= dict.fromkeys(sources.get(field, field) for field in fields)
        for name in found:
            if name not in shown and len(self.omitted) < _OMITTED_MAX:
                self.omitted[name] = None


_type_of: Final[Callable[[object], type]] = type


class LineValues(ValueDecoder):
    """A decoder for a topic whose first records are mostly text."""

    def __init__(
        self,
        own: dict[str, SqlType],
        rare: dict[str, SqlType],
        format: str | None,
        layouts: TopicLayouts,
        reader: LogReader,
        has_cell_types: bool,
    ) -> None:
        """Create a decoder.

        Args:
            own: The columns of `*`.
            rare: The columns that only other layouts have.
            format: The format of the first lines, if they have one.
            layouts: The layouts of the topic.
            reader: The reader of the query.
            has_cell_types: Whether to apply the column types in the headers of JSON records.
        """
        super().__init__(own | rare)
        self.format = format
        self.rare_columns = rare
        self.layouts = layouts
        self._reader = reader
        self.objects = JsonValues(self.columns, has_cell_types=has_cell_types)
        """The decoder for the lines that are JSON objects."""

    def fields(self, name: str) -> set[str]:
        return {"value", "headers", "timestamp"} if name.lower() == "time" else {"value", "headers"}

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        return self._reader.read(self, part, names, report)

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        return strings(unwrapped(values))


class JsonLogValues(JsonValues):
    """A decoder for an undeclared topic whose first records are mostly JSON objects."""

    format: Final = None

    def __init__(
        self,
        own: dict[str, SqlType],
        rare: dict[str, SqlType],
        layouts: TopicLayouts,
        reader: LogReader,
        has_cell_types: bool,
        is_log: bool,
    ) -> None:
        """Create a decoder like `LineValues`. Unless it `is_log`, JSON objects keep their fields as they are."""
        super().__init__(own | rare, has_cell_types=has_cell_types)
        self.rare_columns = rare
        self.layouts = layouts
        self.is_log = is_log
        self._reader = reader
        self.objects = JsonValues(self.columns, has_cell_types=has_cell_types)
        self._expects_text = bool(rare) or any(name.lower() in (*MAIN_COLUMNS, "msg") for name in own)
        """Whether log lines may be among other objects. In other topics, text is reported as invalid."""

    def fields(self, name: str) -> set[str]:
        is_time = name.lower() == "time" and (self.is_log or name in self.rare_columns)
        return {"value", "headers", "timestamp"} if is_time else super().fields(name)

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        self.objects.topic_types = self.topic_types
        if self.is_log:
            return self._reader.read(self, part, names, report)
        rejected: set[int] = set()

        def collect(what: str, indexes: Sequence[int], given: Column) -> None:
            if what == NOT_AN_OBJECT:
                rejected.update(indexes)
            else:
                report(what, indexes, given)

        block = dict(zip(names, super().read(part, names, collect), strict=True))
        if rare := [name for name in names if name in self.rare_columns and name.lower() in LOG_FIELDS]:
            block |= zip(rare, self._reader.read(self, part, rare, ignore_losses), strict=True)
        if rows := self._line_rows(part.values or [], sorted(rejected)):
            lines = selected(part, rows)
            if lines.timestamps is None and self._reader.with_metadata is not None:
                lines = self._reader.with_metadata(lines)
            for name, column in zip(names, self._reader.read(self, lines, names, ignore_losses), strict=True):
                block[name] = _filled(block[name], rows, column)
        if invalid := sorted(rejected.difference(rows)):
            report(NOT_AN_OBJECT, invalid, part.values or [])
        return [block[name] for name in names]

    def _line_rows(self, values: Sequence[bytes | None], rows: Sequence[int]) -> list[int]:
        """Return those of some rows without valid JSON that belong to a log."""
        lines = {row: line_of(values[row] or b"") for row in rows if self._expects_text}
        has_log = self.rare_columns or any(map(header_of, lines.values()))
        return [row for row, line in lines.items() if has_log and not line.lstrip().startswith("{")]

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        if self.is_log:
            return strings(unwrapped(values))
        lines: list[int] = []

        def collect(what: str, indexes: Sequence[int], given: Column) -> None:
            lines.extend(self._line_rows(values, indexes))
            if invalid := sorted(set(indexes).difference(lines)):
                report(what, invalid, given)

        column = super().entire(values, collect)
        return _filled(column, lines, strings([values[row] for row in lines])) if lines else column


def json_lines(values: Sequence[bytes | None]) -> Column:
    """Return values as the text that was written. A value that is a JSON string loses its quotes."""
    lines = [None if value is None else value.decode("utf-8", "backslashreplace") for value in values]
    for row, text in enumerate(lines):
        if text and text[0] == '"' and isinstance(unquoted := json_value(text.encode()), str):
            lines[row] = unquoted
    return lines


def nested_json(values: list[bytes | None], field: str | None) -> Column:
    """Return one field of each JSON line, or else the entire object. A text line has neither."""
    objects = [
        json_value(value) if value and value.lstrip().startswith(b"{") else None
        for value in unwrapped(values)
    ]
    objects = [row if isinstance(row, dict) else None for row in objects]
    return objects if field is None else [item(row, field) for row in objects]


def _filled(column: Column, rows: Sequence[int], values: Column) -> Column:
    filled = list(column)
    for row, value in zip(rows, values, strict=True):
        filled[row] = value
    return filled
