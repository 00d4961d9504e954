"""The sink option `parse_logs`, which turns log lines into rows with the columns that SQL finds in them.

A text line gets the columns of the topic's format, those that its own layout adds, its `file` and its whole `value`.
A JSON line keeps its fields and gets a `file`. Among text lines, it also gets the log columns that it has under other
names. If the target has typed columns, a value is converted to the type that another layout has given its column.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.reading.log_layouts import SAMPLE_LINES, TopicLayouts
from streamlog.client.reading.log_parser import ParsedLines, converted, day_of
from streamlog.columns import Columns
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.connectors.running.sink import Sink
from streamlog.files.column_types import native_headers, types_of
from streamlog.files.documents import is_json
from streamlog.files.json_logs import LOG_FIELDS, log_field
from streamlog.files.json_numbers import quote_non_finite
from streamlog.files.log_lines import KINDS, columns_of, format_of, header_of, line_of
from streamlog.record import Headers, Record, TopicPartition
from streamlog.values.inference import common_kind, kinds_of

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

_CONVERTED_KINDS: Final = ("string", "timestamp", "integer", "double", "decimal")
_USUAL_COLUMNS: Final = ("time", "level", "message")
"""The columns that a topic of several logs is expected to have, even if its first log lacks them."""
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
            self._rows_of(topic).start_batch(batch, target)

    def __call__(self, record: Record) -> Record | None:
        if record.value is not None:
            rows = self._rows_of(record.topic)
            record = _with_file(rows.of_object(record)) if _is_object(record.value) else rows.of_line(record)
        return record if self._then is None else self._then(record)

    def _rows_of(self, topic: str) -> _TopicRows:
        if topic not in self._topics:
            self._topics[topic] = _TopicRows(self._cluster, topic, self._sink.reads == "columns")
        return self._topics[topic]


class _Run:
    """Consecutive lines of one partition. Each column is computed when the first line needs it."""

    def __init__(self, records: list[Record], layouts: TopicLayouts, format: str | None) -> None:
        offsets, times, values, headers = map(list, zip(*map(_parts_of, records), strict=True))
        self.part = Columns(records[0].topic, records[0].partition, offsets, times, None, values, headers)
        self.lines = ParsedLines(self.part, KINDS, layouts, format)
        self.ambiguous: set[int] = set()
        """The indexes of the lines whose time is NULL because the order of their date is unknown."""
        self._columns: dict[str, list[Any]] = {}

    def fill(self, row: dict[str, Any], index: int) -> None:
        """Add the values of one line to its row."""
        columns = self._columns
        for name in self.lines.columns_in(index):
            if name not in columns:
                columns[name] = self.lines.column(name, lambda indexes, _: self.ambiguous.update(indexes))
            if (value := columns[name][index]) is not None:
                row[name] = value


class _TopicRows:
    """The conversion of one topic's lines, according to its first records and the columns of its target."""

    def __init__(self, cluster: Cluster, topic: str, is_typed: bool) -> None:
        sample: list[Record] = []
        for partition in cluster.topic(topic):
            if len(sample) < SAMPLE_LINES:
                sample += partition.read(0, SAMPLE_LINES - len(sample))
        values = [record.value or b"" for record in sample]
        objects = list(filter(_is_object, values))
        lines = list(map(line_of, values)) if len(objects) < len(values) else []
        self._cluster = cluster
        self._topic = topic
        self._subject = f"topic {topic!r}"
        self._is_typed = is_typed
        self._sampled = len(sample)
        self._parsed = 0
        self._format = format_of(lines)
        self._names = columns_of(self._format) if self._format else []
        self._is_json_log = 2 * len(objects) >= len(values) and any(map(header_of, lines))
        self._layouts = TopicLayouts(self._read, self._format)
        self._sampled_kinds = {name: KINDS[name] for name in self._names} or _kinds_in(objects)
        self._target: Mapping[str, str] = {}
        self._kinds = self._sampled_kinds if is_typed else {}
        """The kinds to which the values of log columns are converted."""
        self._has_lines = is_typed and self._format is not None
        """Whether text lines have given the log columns their types."""
        self._is_mixed = self._format is not None or self._is_json_log
        """Whether the topic is known to have text lines. Until then, JSON lines get no log columns."""
        self._other_names = _other_names(objects[0]) if objects else {}
        """The fields in which the first JSON line has log columns, by column."""
        self._has_incomplete_rows = False
        self._batch: dict[tuple[int, int], tuple[_Run, int]] = {}
        """The run of each line in the current batch and its index there, by partition and offset."""
        self._conversions: dict[tuple[str, ...], tuple[list[str], Headers]] = {}

    def is_outdated_by(self, batch: list[Record]) -> bool:
        """Return whether the sample was incomplete, and the topic has grown since."""
        return self._sampled < SAMPLE_LINES and self._parsed + len(batch) > self._sampled

    def start_batch(self, batch: list[Record], target: Mapping[str, str]) -> None:
        """Parse the lines of a batch. The columns of the target override the sample, whose records can expire."""
        self._parsed += len(batch)
        self._target = target
        if self._is_typed:
            known = self._sampled_kinds | {name: kind for name, kind in target.items() if name in KINDS}
            self._kinds = {name: kind for name, kind in known.items() if kind in _CONVERTED_KINDS}
            self._conversions = {}
            self._has_lines |= (target.get("time"), target.get("value")) == ("timestamp", "string")
            self._is_mixed |= self._has_lines
        self._batch = {}
        lines = [record for record in batch if record.value is not None and record.value[:1] != b"{"]
        for partition, records in groupby(lines, attrgetter("partition")):
            run = _Run(list(records), self._layouts, self._format)
            self._batch |= {(partition, offset): (run, at) for at, offset in enumerate(run.part.offsets)}
        if self._is_mixed or any(run.lines.columns_in(at) for run, at in self._batch.values()):
            self._is_mixed = True
            self._check_earlier_rows()

    def _check_earlier_rows(self) -> None:
        """Warn if text lines bring log columns that the JSON lines before them were copied without."""
        missing = {
            name: field
            for name, field in self._other_names.items()
            if self._has_incomplete_rows or (field in self._target and name not in self._target)
        }
        self._other_names = {}
        if missing:
            message = (
                f"the JSON lines that were copied before its first text line lack {' and '.join(missing)}, "
                "which they call differently"
            )
            expressions = " and ".join(f'COALESCE({name}, "{field}")' for name, field in missing.items())
            pitfalls.warn("log-not-parsed", self._subject, message, count=0, remedy=f"Select {expressions}")

    def _read(self, starts: Mapping[TopicPartition, int]) -> Iterable[Columns]:
        from streamlog.streams.deployment.survey import read_committed  # Most layouts never need it.

        return read_committed(self._cluster, self._topic, starts, ("value", "headers"))

    def of_line(self, record: Record) -> Record:
        """Return the row for a line of text."""
        run, index = self._batch.get((record.partition, record.offset), (None, 0))
        if run is None or (run.part.values or [])[index] is not record.value:
            run, index = _Run([record], self._layouts, self._format), 0
        path = file_of(record)
        is_known = self._format or self._is_json_log or run.lines.columns_in(index)
        if not (is_known or self._layouts.file_format(path, run.part)):
            message = "its lines have no known layout, and stay unchanged"
            pitfalls.warn("log-not-parsed", self._subject, message)
            return record
        row: dict[str, Any] = dict.fromkeys(self._names)
        run.fill(row, index)
        if index in run.ambiguous:
            message = "time is NULL where the order of day and month is unclear"
            pitfalls.warn("log-not-parsed", self._subject, message)
        is_level_expected = "level" in self._names or "level" in self._target
        if not is_level_expected and run.lines.has_occasional_level(index):
            del row["level"]
        other_types, headers = self._conversion(tuple(row))
        for name in other_types:
            row[name] = self._converted(name, row[name], record)
        if path:
            row["file"] = path.decode("utf-8", "backslashreplace")
        row["value"] = run.lines.lines[index]
        return replace(record, value=msgspec.json.encode(row), headers=(*record.headers, *headers))

    def _conversion(self, names: tuple[str, ...]) -> tuple[list[str], Headers]:
        """Return the columns that have their types from JSON lines, and the type header for the others."""
        if names not in self._conversions:
            other_types = [name for name in names if self._kinds.get(name, KINDS[name]) != KINDS[name]]
            headers = native_headers({name: KINDS[name] for name in names if name not in other_types})
            self._conversions[names] = other_types, headers
        return self._conversions[names]

    def of_object(self, record: Record) -> Record:
        """Give a JSON line the log columns of text lines, and convert the fields that those lines have typed."""
        if not self._is_mixed:
            self._has_incomplete_rows = True
            return record
        if types_of(record.headers):
            return record
        fields = _fields_of(record.value or b"")
        added = self._from_other_names(fields, record)
        typed = self._kinds if self._has_lines else {}
        if not fields or not (added or typed):
            return record
        row: dict[str, Any] = {}
        for field, raw in fields.items():
            name = field.lower()
            if name in typed and (name == field or name not in fields):
                row[name] = self._converted(name, _decoded(raw), record)
            else:
                row[field] = raw
        _, headers = self._conversion((*(name for name in typed if name in row), *added))
        row |= added
        return replace(record, value=msgspec.json.encode(row), headers=(*record.headers, *headers))

    def _from_other_names(self, fields: Mapping[str, msgspec.Raw], record: Record) -> dict[str, Any]:
        """Return the log columns that a JSON line has under other names, such as `ts` for `time`."""
        lowercase = {field.lower(): raw for field, raw in fields.items()}
        row = {}
        for name, others in LOG_FIELDS.items():
            if name not in lowercase and (
                name in self._kinds or name in self._names or name in _USUAL_COLUMNS
            ):
                values = {other: _decoded(lowercase[other]) for other in others if other in lowercase}
                if found := log_field(values, name, day_of(record.timestamp)):
                    row[name] = self._converted(name, found[1], record)
        return row

    def _converted(self, name: str, value: Any, record: Record) -> Any:
        kind = self._kinds.get(name, KINDS[name])
        result = None if value is None else converted(value, kind, record.timestamp)
        if result is None and value not in (None, ""):
            message = (
                f"it has the type {kind} from another layout, so it is NULL for values such as {value!r:.60}"
            )
            remedy = "Copy each log to its own topic, or rename the field in the log"
            pitfalls.warn("log-not-parsed", f"column {name!r} of {self._subject}", message, remedy=remedy)
        return result


def _is_object(value: bytes) -> bool:
    return value.startswith(b"{") and is_json(value)


def _fields_of(value: bytes) -> dict[str, msgspec.Raw]:
    """Split a JSON object, which may contain NaN. It has no fields if their names are not UTF-8."""
    try:
        return _decode_fields(quote_non_finite(value))
    except (msgspec.DecodeError, UnicodeDecodeError):
        return {}


def _decoded(raw: msgspec.Raw) -> Any:
    """Decode a field. One that Python cannot represent, such as 1e999, is returned as text."""
    try:
        return msgspec.json.decode(raw)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return bytes(raw).decode("utf-8", "backslashreplace")


def _kinds_in(objects: list[bytes]) -> dict[str, str]:
    """Return the kind of each JSON field that has the name of a log column."""
    values: dict[str, list[Any]] = {}
    for value in objects:
        for field, raw in _fields_of(value).items():
            if field.lower() in KINDS:
                values.setdefault(field.lower(), []).append(_decoded(raw))
    kinds = {name: common_kind(found) for name, column in values.items() if (found := kinds_of(column))}
    return {name: kind for name, kind in kinds.items() if kind in _CONVERTED_KINDS}


def _other_names(value: bytes) -> dict[str, str]:
    """Return the fields in which a JSON line has the usual log columns, if their names differ."""
    fields = {field.lower(): _decoded(raw) for field, raw in _fields_of(value).items()}
    found = {name: log_field(fields, name, day_of(0)) for name in _USUAL_COLUMNS if name not in fields}
    return {name: field[0] for name, field in found.items() if field is not None}


def _with_file(record: Record) -> Record:
    """Add the field `file` to a JSON object that has none. The rest keeps its bytes."""
    path = file_of(record)
    value = record.value or b""
    if not path or (b'"file"' in value.lower() and "file" in map(str.lower, _fields_of(value))):
        return record
    fields = value.rstrip()[:-1]
    separator = b"" if fields.rstrip() == b"{" else b","
    return replace(record, value=fields + separator + _file_field(path))


@lru_cache(256)
def _file_field(path: bytes) -> bytes:
    return b'"file":%b}' % msgspec.json.encode(path.decode("utf-8", "backslashreplace"))
