"""Turn log lines into columns, for pull queries, persistent queries and sinks.

A record is a line of text (`log_parser.py`) or a JSON object, and a container runtime may have wrapped either.
`time` is a timestamp in UTC. `level`, `component` and `message` are strings, which a JSON line can have under other
names. No column depends on the other logs in the topic.
"""

from collections.abc import Callable, Collection, Sequence
from functools import cached_property
from typing import Any, Final

import msgspec

from streamlog.client.reading.latest import selected
from streamlog.client.reading.log_parser import ParsedLines, converted, day_of, is_ambiguous
from streamlog.dates import datetime
from streamlog.files.container_logs import container_lines, unwrapped
from streamlog.files.json_logs import LOG_FIELDS, log_field
from streamlog.files.json_numbers import quote_non_finite
from streamlog.files.log_lines import KINDS, is_continuation
from streamlog.files.log_times import has_zone, needs_order, parse_timestamp
from streamlog.files.log_zones import ORDER_HEADER, header_values, local_to_utc, zones_of
lazy from streamlog.client.reading.log_layouts import TopicLayouts
lazy from streamlog.columns import Columns

MAIN_COLUMNS: Final = ("time", "level", "message")
"""The columns that every topic of log lines has, always with the same types."""
CONTAINER_COLUMNS: Final = ("stream", "log")
"""The columns of a container's line, named as in Docker's files."""
AMBIGUOUS_DATE: Final = "has no clear order of day, month and year"
DATE_ORDER_ADVICE: Final = "Import the log into a new topic with --date-order dmy, mdy or ymd (date_order=)"
type ReportAmbiguous = Callable[[int, str], None]
"""Takes the index of a record whose time is NULL because of an `AMBIGUOUS_DATE`, and that time."""
_decode_object: Final = msgspec.json.Decoder(dict[str, Any]).decode


class LogRecords:
    """The log lines of a batch.

    Attributes:
        values: The lines without the wrapping of a container runtime.
        containers: The lines that had such a wrapping, by their indexes.
        object_rows: The indexes of the JSON lines.
        objects: Those records.
        text_rows: The indexes of the others.
    """

    def __init__(
        self,
        part: Columns,
        names: Collection[str],
        layouts: TopicLayouts,
        format: str | None,
        with_headers: Callable[[Columns], Columns] | None = None,
    ) -> None:
        """Take the arguments of `ParsedLines`. `with_headers` reads the headers if text lines turn out to need them."""
        self.containers = container_lines(part.values or [])
        self.values = values = unwrapped(part.values or [], self.containers)
        part = msgspec.structs.replace(part, values=values)
        self.object_rows = [at for at, value in enumerate(values) if value and value.lstrip()[:1] == b"{"]
        self.text_rows: Sequence[int] = range(len(values))
        if self.object_rows:
            is_mixed = len(self.object_rows) < len(values)
            self.text_rows = sorted(set(self.text_rows).difference(self.object_rows)) if is_mixed else ()
        self.objects = selected(part, self.object_rows) if self.text_rows else part
        self._text = selected(part, self.text_rows) if self.object_rows else part
        if with_headers and self.text_rows and part.headers is None and not KINDS.keys().isdisjoint(names):
            self._text = with_headers(self._text)
        self._arguments = names, layouts, format
        self._fields: dict[int, dict[str, Any]] = {}

    @cached_property
    def lines(self) -> ParsedLines:
        """The lines of text, in the order of `text_rows`."""
        return ParsedLines(self._text, *self._arguments)

    @cached_property
    def _without_header(self) -> set[int]:
        return {row for at, row in enumerate(self.text_rows) if not self.lines.columns_in(at)}

    def fields(self, row: int) -> dict[str, Any]:
        """Return the fields of a JSON line by their names in lower case. An invalid line has none."""
        if row not in self._fields:
            try:
                fields = _decode_object(quote_non_finite(self.values[row] or b""))
            except msgspec.DecodeError, UnicodeError, RecursionError:
                fields = {}
            self._fields[row] = {name.lower(): field for name, field in fields.items()}
        return self._fields[row]

    def column(self, name: str, own: Sequence[Any], report: ReportAmbiguous) -> list[Any]:
        """Return a column, given its name in lower case and the field of that name in each JSON line."""
        column: list[Any] = [None] * len(self.values)
        if self.text_rows and name in KINDS:

            def report_lines(indexes: list[int], times: list[Any]) -> None:
                for at in indexes:
                    report(self.text_rows[at], times[at])

            column = self._spread(column, self.text_rows, self.lines.column(name, report_lines))
        if self.object_rows:
            if name == "time":
                own = self._object_times(own, report)
            elif name in LOG_FIELDS and set(map(type, own)) != {str}:
                own = [
                    self._string(row, name, value) for row, value in zip(self.object_rows, own, strict=True)
                ]
            column = self._spread(column, self.object_rows, own)
        if self.containers and name in ("time", "message", *CONTAINER_COLUMNS):
            for row in self.containers:
                column[row] = self._of_runtime(row, name) if column[row] is None else column[row]
        return column

    @staticmethod
    def _spread(column: list[Any], rows: Sequence[int], values: Sequence[Any]) -> list[Any]:
        if len(rows) == len(column):
            return list(values)
        for row, value in zip(rows, values, strict=True):
            column[row] = value
        return column

    def _of_runtime(self, row: int, name: str) -> Any:
        line = self.containers[row]
        if name == "time":
            return parse_timestamp(line.time, "", day_of(0))
        text = line.text.decode("utf-8", "backslashreplace")
        if name == "message":
            return text if row in self._without_header and not is_continuation(text) else None
        return line.stream if name == "stream" else f"{text}\n"

    def _string(self, row: int, name: str, value: Any) -> str | None:
        if value is None:
            found = log_field(self.fields(row), name, day_of(0))
            return None if found is None else found[1]
        return str(converted(value, "string"))

    def _object_times(self, own: Sequence[Any], report: ReportAmbiguous) -> list[datetime | None]:
        objects = self.objects
        zones = zones_of(objects.topic, objects.values or [], objects.headers)
        orders = header_values(objects.headers, ORDER_HEADER, len(own))
        record_times = objects.timestamps or [0] * len(own)
        days = {day: day_of(day * 86_400_000) for day in {time_ms // 86_400_000 for time_ms in record_times}}
        times: list[datetime | None] = []
        for row, value, zone, order, time_ms in zip(
            self.object_rows, own, zones, orders, record_times, strict=True
        ):
            if isinstance(value, datetime):  # a typed cell
                times.append(value)
                continue
            today = days[time_ms // 86_400_000]
            text = str(value)
            time = None if value is None else parse_timestamp(text, order.decode() if order else "", today)
            if (
                time is None
                and not needs_order(text)
                and (found := log_field(self.fields(row), "time", today))
            ):
                text = found[1]
                time = parse_timestamp(text, order.decode() if order else "", today)
            if time is None and not order and is_ambiguous(text):
                report(row, text)
            times.append(local_to_utc(time, zone, time_ms) if time and zone and not has_zone(text) else time)
        return times
