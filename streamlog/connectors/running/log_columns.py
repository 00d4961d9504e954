"""The sink option `parse_logs`, which turns log lines into rows with the columns that SQL finds in them."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog import pitfalls
from streamlog.files import log_lines
from streamlog.files.column_types import native_headers
from streamlog.files.documents import is_json
from streamlog.record import Record

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

SAMPLE_RECORDS: Final = 1_000
_TYPES: Final = {**dict.fromkeys(log_lines.WHOLE, "integer"), "time": "timestamp"}


class LogColumns:
    """A transform that parses each line, and adds its `file` and its whole `value`. It skips JSON objects."""

    def __init__(self, cluster: Cluster, then: Callable[[Record], Record | None] | None) -> None:
        self._cluster, self._then = cluster, then
        self._layouts: dict[str, _Layout] = {}

    def __call__(self, record: Record) -> Record | None:
        if record.value is not None and not (record.value.startswith(b"{") and is_json(record.value)):
            layout = self._layouts.get(record.topic)
            if layout is None or layout.is_outdated:
                layout = self._layouts[record.topic] = _Layout(self._cluster, record.topic)
            record = layout.parse(record)
        return record if self._then is None else self._then(record)


class _Layout:
    """The log format of a topic, according to its first records."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        sample: list[Record] = []
        for partition in cluster.topic(topic):
            if len(sample) < SAMPLE_RECORDS:
                sample += partition.read(0, SAMPLE_RECORDS - len(sample))
        self._subject, self._sampled, self._parsed = f"topic {topic!r}", len(sample), 0
        self._format = log_lines.format_of([log_lines.line_of(record.value or b"") for record in sample])
        self._names = log_lines.columns_of(self._format) if self._format else []
        self._headers = native_headers({name: _TYPES.get(name) for name in self._names})

    @property
    def is_outdated(self) -> bool:
        """Whether the sample was incomplete, and the topic has grown since."""
        return self._sampled < SAMPLE_RECORDS and self._parsed >= self._sampled

    def parse(self, record: Record) -> Record:
        self._parsed += 1
        if self._format is None:
            pitfalls.warn(
                "log-not-parsed", self._subject, "its lines have no known layout, and stay unchanged"
            )
            return record
        line = log_lines.line_of(record.value or b"")
        columns = log_lines.read([line], self._format, self._names, [record.timestamp], self._warn_of_date)
        row = {name: column[0] for name, column in zip(self._names, columns, strict=True)}
        if path := dict(record.headers).get("file"):
            row["file"] = path.decode("utf-8", "backslashreplace")
        value = msgspec.json.encode({**row, "value": line})
        return msgspec.structs.replace(record, value=value, headers=(*record.headers, *self._headers))

    def _warn_of_date(self, *_: object) -> None:
        pitfalls.warn(
            "log-not-parsed", self._subject, "time is NULL where the order of day and month is unclear"
        )
