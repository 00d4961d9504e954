"""Warn when a sink loses the keys of a described topic, or stores binary keys as text.

Only the first records of each topic in a batch are checked, except for the NULL group of a view.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import description_of
from streamlog.client.services.flow_registry import components
from streamlog.connectors.running.schema_headers import key_spellings
from streamlog.files.change_headers import is_change
from streamlog.values.described_values import UNDECODABLE
from streamlog.values.descriptions import TABLE, Description
from streamlog.values.keys import NULL_KEY
from streamlog.values.numbers import DECODER

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.connectors.running.sink import Sink
    from streamlog.record import Record

SAMPLE_RECORDS: Final = 20
_NULL_GROUPS: Final = (NULL_KEY, NULL_KEY + b"@")
_BINARY: Final = re.compile("[\x00-\x08\x0e-\x1a\udc80-\udcff]")
"""Matches invalid UTF-8, and the control characters that are neither whitespace nor separators."""


class WrittenKeys:
    """The checks of one connector."""

    def __init__(
        self,
        cluster: Cluster,
        sink: Sink,
        topics: Iterable[str],
        may_omit: Container[str],
        view_keys: Mapping[str, str | None],
    ) -> None:
        """Create the checks. `may_omit` has the topics whose missing keys are intended, or are reported by SQL.

        `view_keys` is the result of `SqlExport.key_only_columns`.
        """
        self._view_keys = view_keys
        self._cluster = cluster
        self._sink = sink
        self._unreported = {topic for topic in topics if topic not in may_omit}

    def on_written(self, records: list[Record], originals: list[Record]) -> None:
        """Check a batch that the sink has stored. `originals` has the same records as they were read."""
        for topic in {record.topic for record in records}:
            pairs = (pair for pair in zip(records, originals, strict=True) if pair[0].topic == topic)
            for record, original in islice(pairs, SAMPLE_RECORDS):
                if isinstance(record.key, bytes) and record.value is not None:
                    self._check(record, is_decoded=record.key != original.key)
        if any(self._view_keys.values()):
            for record in filter(self._is_null_group, records):
                self._check_null_group(record)

    def _is_null_group(self, record: Record) -> bool:
        # A window may follow the key.
        return (
            isinstance(record.key, bytes)
            and record.key[:2] in _NULL_GROUPS
            and record.topic in self._view_keys
        )

    def _check_null_group(self, record: Record) -> None:
        """Warn if only its key identifies the group. The sink keeps that key, since a primary key cannot be NULL."""
        column = self._view_keys[record.topic]
        if column and record.value is not None and self._sink.has_key_as_text(record):
            message = f"the sink stores the group in which {column} is NULL under the key \\xff"
            remedy = (
                f"For a column {column} that has the NULL, drop the view with DELETE TOPIC and create it "
                "WITH (key_in_value=true). Then write to a new target with a new connector"
            )
            pitfalls.warn("sink-has-binary-keys", f"topic {record.topic!r}", message, count=0, remedy=remedy)

    def _check(self, record: Record, is_decoded: bool) -> None:
        subject = f"topic {record.topic!r}"
        is_binary = not is_decoded and _BINARY.search(record.key.decode(errors="surrogateescape"))
        if is_binary and not self._is_null_group(record) and self._sink.has_key_as_text(record):
            message = f"its keys are binary, such as {record.key[:20]!r}, and the sink stores them as text"
            pitfalls.warn("sink-has-binary-keys", subject, message, count=0)
        if (
            record.topic in self._unreported
            and self._sink.loses_key(record)
            and not _has_key_in_value(record)
        ):
            self._unreported.remove(record.topic)
            description = description_of(self._cluster, record.topic)
            if description and self._needs_keys(record.topic, description):
                message = f"the file lacks the record keys, such as {key_spellings(record)[0]!r:.60}"
                remedy = (
                    "Export to a new file with --include-keys (include_keys=True), or confirm with "
                    "--no-include-keys (include_keys=False)"
                )
                pitfalls.warn("export-omits-key", subject, message, count=0, remedy=remedy)

    def _needs_keys(self, topic: str, description: Description) -> bool:
        """Return False if the user has asked for JSON Lines of events, which are complete objects of their class."""
        if not description.key or description.key_columns:
            return False
        has_class = description.is_declared and description.value and description.value.shape.fields
        if not has_class or description.kind == TABLE or not self._sink.has_named_format:
            return True
        return any(topic in writer.tables for writer in components(self._cluster).values())


def _has_key_in_value(record: Record) -> bool:
    """Return whether a record's value repeats its key, or each part of a composite key."""
    if is_change(record.headers):  # an imported row has its key columns, or only a number as its key
        return True
    with suppress(*UNDECODABLE):
        cells = set(_scalars(DECODER.decode(record.value)))
        return key_spellings(record)[0] in cells or cells.issuperset(_scalars(DECODER.decode(record.key)))
    return False


def _scalars(value: Any) -> Iterator[str]:
    if isinstance(value, (dict, list)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _scalars(item)
    else:
        yield str(value)
