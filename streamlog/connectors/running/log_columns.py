"""The sink option `parse_logs`, which turns log lines into rows with the columns that SQL finds in them.

A line gets the columns of the topic's format, those that its own layout adds, its `file` and its whole `value`.
A JSON line also keeps its fields. A value that does not fit the type of its column is passed on as it is, so that
the sink makes the column text.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import groupby
from operator import attrgetter
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.client.reading.latest import selected
from streamlog.client.reading.log_layouts import SAMPLE_LINES, TopicLayouts
from streamlog.client.reading.log_parser import converted
from streamlog.client.reading.log_records import AMBIGUOUS_DATE, DATE_ORDER_ADVICE, MAIN_COLUMNS, LogRecords
from streamlog.columns import Columns
from streamlog.connectors.running.missing_columns import FILE, LINE
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.connectors.running.sink import Sink
from streamlog.dates import datetime
from streamlog.errors import SerializationError
from streamlog.files.column_types import native_headers, types_of
from streamlog.files.container_logs import unwrapped
from streamlog.files.json_logs import LOG_FIELDS
from streamlog.files.json_numbers import quote_non_finite
from streamlog.files.log_lines import KINDS, columns_of, format_of, line_of
from streamlog.record import Headers, Record, TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.deployment.survey import read_committed

_CONVERTED_KINDS: Final = ("string", "timestamp", "integer", "double", "decimal")
_CLASSES: Final = {"string": str, "timestamp": datetime, "integer": int}
_BEGINNING_BYTES: Final = 24
_BEGINNINGS_MAX: Final = 10_000
_DIGITS_AS_ZERO: Final = bytes.maketrans(b"123456789", b"000000000")
_parts_of: Final = attrgetter("offset", "timestamp", "value", "headers")
_decode_fields: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class LogColumns:
    """A transform that parses each line, and then applies the user's transform."""

    def __init__(
        self, cluster: Cluster, sink: object, then: Callable[[Record], Record | None] | None
    ) -> None:
        self._cluster = cluster
        self._sink = sink if isinstance(sink, Sink) else Sink()
        self._sink.omits_unknown_fields = True
        self._then = then
        self._topics: dict[str, _TopicRows] = {}

    def start_batch(self, records: list[Record]) -> None:
        """Prepare for the records that follow. Lines are parsed much faster together than one by one."""
        by_topic: dict[str, list[Record]] = {}
        for topic, run in groupby(records, attrgetter("topic")):
            by_topic.setdefault(topic, []).extend(run)
        for topic, batch in by_topic.items():
            if topic in self._topics and self._topics[topic].is_outdated_by(batch):
                del self._topics[topic]
            # The columns that a user's transform fills say nothing about its input.
            target = self._sink.column_kinds(batch[0]) if self._then is None else {}
            self._rows_of(topic).start_batch(batch, target, self._sink.is_taken_over(topic))

    def __call__(self, record: Record) -> Record | None:
        if record.value is not None:
            record = self._rows_of(record.topic).row_of(record)
        return record if self._then is None else self._then(record)

    def _rows_of(self, topic: str) -> _TopicRows:
        if topic not in self._topics:
            self._topics[topic] = _TopicRows(self._cluster, topic, self._sink)
        return self._topics[topic]


class _Run:
    """Consecutive lines of one partition. Each column is computed when the first line needs it."""

    def __init__(self, part: Columns, layouts: TopicLayouts, format: str | None) -> None:
        self.part = part
        self.records = LogRecords(part, KINDS, layouts, format)
        self._text_indexes = {row: at for at, row in enumerate(self.records.text_rows)}
        self.ambiguous: dict[int, str] = {}
        """The times that are NULL because the order of their date is unknown, by the index of their line."""
        self._columns: dict[str, list[Any]] = {}

    def is_object(self, index: int) -> bool:
        return index not in self._text_indexes

    def log_columns(self, index: int) -> dict[str, Any]:
        """Return the columns that the layout of a line has."""
        if self.is_object(index):
            row = {name: value for name in LOG_FIELDS if (value := self._column(name)[index]) is not None}
        else:
            names = self.records.lines.columns_in(self._text_indexes[index])
            row = {name: self._column(name)[index] for name in names}
        if index in self.records.containers:
            row |= {name: self._column(name)[index] for name in ("time", "message", "stream")}
        return row

    def _column(self, name: str) -> list[Any]:
        if name not in self._columns:
            own = [self.records.fields(row).get(name) for row in self.records.object_rows]
            self._columns[name] = self.records.column(name, own, self.ambiguous.__setitem__)
        return self._columns[name]


class _TopicRows:
    """The conversion of one topic's lines, according to its first records and the columns of its target."""

    def __init__(self, cluster: Cluster, topic: str, sink: Sink) -> None:
        sample: list[Record] = []
        for partition in cluster.topic(topic):
            if len(sample) < SAMPLE_LINES:
                sample += partition.read(0, SAMPLE_LINES - len(sample))
        lines = [line_of(value or b"") for value in unwrapped([record.value for record in sample])]
        self._cluster = cluster
        self._topic = topic
        self._is_typed = sink.reads == "columns"
        self._has_columns = self._is_typed or sink.has_header
        self._sampled = len(sample)
        self._parsed = 0
        self._format = None if all(line.startswith("{") for line in lines) else format_of(lines)
        self._names = columns_of(self._format) if self._format else []
        self._layouts = TopicLayouts(self._read, self._format)
        self._target: Mapping[str, str] = {}
        self._keeps_fields = False
        """Whether the fields of JSON lines stay as written, because the earlier rows of a text file have them so."""
        self._kinds: dict[str, str] = {}
        """The kinds to which the values of log columns are converted."""
        self._batch: dict[tuple[int, int], tuple[_Run, int]] = {}
        """The run of each line in the current batch and its index there, by partition and offset."""
        self._headers: dict[tuple[str, ...], Headers] = {}

    def is_outdated_by(self, batch: list[Record]) -> bool:
        """Return whether the sample was incomplete, and the topic has grown since."""
        return self._sampled < SAMPLE_LINES and self._parsed + len(batch) > self._sampled

    def start_batch(self, batch: list[Record], target: Mapping[str, str], is_taken_over: bool) -> None:
        """Parse the lines of a batch. The columns of the target override the sample, whose records can expire."""
        if self._has_columns and not (target or self._parsed):
            self._names = list(dict.fromkeys((*self._names, *self._columns_of_all_layouts())))
        self._parsed += len(batch)
        self._target = target
        self._keeps_fields = is_taken_over and not self._is_typed
        if self._is_typed:
            known = {name: KINDS[name] for name in self._names} | {
                name: target[name] for name in KINDS.keys() & target
            }
            self._kinds = {name: kind for name, kind in known.items() if kind in _CONVERTED_KINDS}
        self._batch = {}
        lines = [record for record in batch if record.value is not None]
        for partition, records in groupby(lines, attrgetter("partition")):
            run = self._run(list(records))
            self._batch |= {(partition, offset): (run, at) for at, offset in enumerate(run.part.offsets)}

    def _columns_of_all_layouts(self) -> Iterator[str]:
        """Yield the columns of lines that begin differently, since a new target may be unable to add any later."""
        seen: set[bytes] = set()
        for part in self._read({}):
            rows = []
            for row, value in enumerate(unwrapped(part.values or [])):
                beginning = (value or b"{")[:_BEGINNING_BYTES].translate(_DIGITS_AS_ZERO)
                if beginning not in seen and len(seen) < _BEGINNINGS_MAX:
                    seen.add(beginning)
                    rows.append(row)
            if rows:
                run = _Run(selected(part, rows), self._layouts, self._format)
                yield from (name for at in range(len(rows)) for name in run.log_columns(at) if name in KINDS)

    def _run(self, records: list[Record]) -> _Run:
        offsets, times, values, headers = map(list, zip(*map(_parts_of, records), strict=True))
        part = Columns(records[0].topic, records[0].partition, offsets, times, None, values, headers)
        return _Run(part, self._layouts, self._format)

    def _read(self, starts: Mapping[TopicPartition, int]) -> Iterable[Columns]:
        return read_committed(self._cluster, self._topic, starts, ("value", "headers"))

    def row_of(self, record: Record) -> Record:
        """Return the row for a line.

        Raises:
            SerializationError: The order of its date is unknown.
        """
        run, index = self._batch.get((record.partition, record.offset), (None, 0))
        if run is None or (run.part.values or [])[index] is not record.value:
            run, index = self._run([record]), 0
        line = run.records.values[index] or b""
        fields = _fields_of(line) if run.is_object(index) else None
        if fields is not None and types_of(record.headers):  # a row of a table, or the result of a pattern
            return _with_file(record)
        columns = run.log_columns(index)
        if index in run.ambiguous:
            raise SerializationError(
                f"the time {run.ambiguous[index]!r} {AMBIGUOUS_DATE}. {DATE_ORDER_ADVICE}"
            )
        # A target without the whole line stops at a column that it lacks, so JSON lines bring it no new ones.
        has_line = fields is None or not self._target or LINE in self._target
        if fields is not None and not (columns or self._names or self._target):
            return _with_file(replace(record, value=line))
        row: dict[str, Any] = dict.fromkeys(() if fields is not None and self._target else self._names)
        row |= {
            name: value
            for name, value in columns.items()
            if fields is None
            or name in self._target
            or (has_line and name in (*MAIN_COLUMNS, "stream", *self._names))
        }
        for field, raw in (fields or {}).items():
            name = field.lower()
            if self._keeps_fields:
                row.pop(name, None)
                row[field] = raw
            elif name in MAIN_COLUMNS and self._kinds.get(name, KINDS[name]) == KINDS[name]:
                row[name] = columns.get(name)
            elif name in self._kinds or name in row:
                row[name] = _decoded(raw)
            else:
                row[field] = raw
        typed = []
        for name in (name for name in row if name in KINDS):
            value, kind = row[name], self._kinds.get(name, KINDS[name])
            if value is not None and type(value) is not _CLASSES.get(kind) and name in self._kinds:
                fitted = converted(value, kind)
                row[name] = value = value if fitted is None and value != "" else fitted
            is_own = fields is None or name in self._kinds or name in MAIN_COLUMNS
            if is_own and kind == KINDS[name] and (value is None or type(value) is _CLASSES[kind]):
                typed.append(name)
        taken = set(map(str.lower, fields or ()))
        if (path := file_of(record)) and FILE not in taken:
            row[FILE] = path.decode("utf-8", "backslashreplace")
        if has_line and LINE not in taken:
            row[LINE] = line_of(line)
        if (names := tuple(typed)) not in self._headers:
            self._headers[names] = native_headers({name: KINDS[name] for name in names})
        return replace(
            record, value=msgspec.json.encode(row), headers=(*record.headers, *self._headers[names])
        )


def _fields_of(value: bytes) -> dict[str, msgspec.Raw] | None:
    """Split a JSON object, which may contain NaN. Return None if it is invalid, or its names are not UTF-8."""
    try:
        return _decode_fields(quote_non_finite(value))
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None


def _decoded(raw: msgspec.Raw) -> Any:
    """Decode a field. One that Python cannot represent, such as 1e999, is returned as text."""
    try:
        return msgspec.json.decode(raw)
    except msgspec.DecodeError, UnicodeDecodeError:
        return bytes(raw).decode("utf-8", "backslashreplace")


def _with_file(record: Record) -> Record:
    """Add the field `file` to a JSON object that has none. The rest keeps its bytes."""
    path = file_of(record)
    value = record.value or b""
    if not path or (b'"file"' in value.lower() and "file" in map(str.lower, _fields_of(value) or ())):
        return record
    fields = value.rstrip()[:-1]
    separator = b"" if fields.rstrip() == b"{" else b","
    return replace(record, value=fields + separator + _file_field(path))


@lru_cache(256)
def _file_field(path: bytes) -> bytes:
    return b'"file":%b}' % msgspec.json.encode(path.decode("utf-8", "backslashreplace"))
