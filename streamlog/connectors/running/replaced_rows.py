"""Warn when a sink that keeps one row or document per key is given events, which then replace each other.

The check covers the first records that a connector writes from each topic, and the last ones of its earlier runs.
It costs nothing afterwards.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import description_of, descriptions_of
from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.flow_registry import components
from streamlog.connectors.running.committed_records import read_records
from streamlog.errors import StreamlogError
from streamlog.record import TopicPartition
from streamlog.values.descriptions import TABLE

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.connectors.running.sink import Sink
    from streamlog.record import Record

RECORDS_MAX: Final = 100_000
EARLIER_OFFSETS_MAX: Final = 10_000
"""The number of offsets before a run's first record that are checked in each partition."""


class ReplacedRows:
    """The keys that one connector has written."""

    def __init__(self, cluster: Cluster, topics: list[str], sink: Sink, is_passthrough: bool) -> None:
        """Create the check. `is_passthrough` says that no predicate or transform precedes the sink."""
        self._cluster = cluster
        self._sink = sink
        self._is_passthrough = is_passthrough
        self._started: set[tuple[str, int]] = set()
        self._first_places: dict[str, dict[bytes, tuple[int, int]]] = {topic: {} for topic in topics}
        """For each topic that is still being checked, the partition and offset of each key's first record."""
        self._counts: Counter[str] = Counter()

    def on_written(self, records: list[Record]) -> None:
        """Check a batch that the sink has stored. It may have been stored before."""
        for topic, first_places in list(self._first_places.items()) if self._sink.may_replace_events else ():
            own = [record for record in records if record.topic == topic]
            earlier = list(self._earlier(own))
            first_places.update({record.key: (record.partition, record.offset) for record in earlier})
            replacing = []
            for record in own:
                place = record.partition, record.offset
                if record.key is not None and first_places.setdefault(record.key, place) != place:
                    replacing.append(record)
            self._counts[topic] += len(own)
            is_table = any(map(_is_row_change, (*earlier, *own)))
            if replacing or is_table or self._counts[topic] >= RECORDS_MAX:
                del self._first_places[topic]
            remedy = self._sink.remedy_for_replacing(replacing[0]) if replacing and not is_table else None
            if remedy is not None and not _holds_updates(self._cluster, topic):
                message = (
                    f"the sink keeps only the latest record of each key, so {len(replacing):,} of the first "
                    f"{self._counts[topic]:,} records replaced an earlier one"
                )
                pitfalls.warn("sink-replaces-rows", f"topic {topic!r}", message, count=0, remedy=remedy)

    def _earlier(self, records: list[Record]) -> Iterator[Record]:
        """Yield the records before the first one of each partition. A short run may not repeat a key itself."""
        for record in records if self._is_passthrough else ():
            if (record.topic, record.partition) in self._started:
                continue
            self._started.add((record.topic, record.partition))
            if record.offset > 0 and self._may_replace_event(record):
                tp = TopicPartition(record.topic, record.partition)
                with (
                    suppress(StreamlogError),
                    closing(read_records(self._cluster, tp, record.offset - EARLIER_OFFSETS_MAX)) as earlier,
                ):
                    for previous in earlier:
                        if previous.offset >= record.offset:
                            break
                        yield previous

    def _may_replace_event(self, record: Record) -> bool:
        if record.key is None or _is_row_change(record) or self._sink.remedy_for_replacing(record) is None:
            return False
        return not _holds_updates(self._cluster, record.topic)


def row_id(record: Record, fields: list[str]) -> bytes | None:
    """Return a value that is equal for records of one row, given `Sink.row_fields`, or `None` if it is unknown."""
    if not fields:
        key: bytes | None = record.key
        return key
    with suppress(msgspec.DecodeError, ValueError, KeyError):
        row = msgspec.json.decode(record.value or b"", type=dict[str, msgspec.Raw])
        values = [bytes(row[name]) for name in fields]
        if b"null" not in values:
            return b",".join([dict(record.headers).get("__table") or b"", *values])
    return None


def has_row_keys(cluster: Cluster, topic: str) -> bool:
    """Return whether an import has found that a topic's keys identify rows."""
    return any(source.has_row_keys for source in descriptions_of(cluster, topic))


def _is_row_change(record: Record) -> bool:
    """Return whether a record is a tombstone or comes from change data capture."""
    return record.value is None or (bool(record.headers) and "__op" in dict(record.headers))


def _holds_updates(cluster: Cluster, topic: str) -> bool:
    """Return whether a topic is a table, is compacted, or is written by something whose keys may identify rows."""
    with suppress(StreamlogError):  # if that cannot be determined, do not warn
        if (description := description_of(cluster, topic)) and description.kind:
            return description.kind == TABLE
        if has_row_keys(cluster, topic):
            return True
        writers = [writer for writer in components(cluster).values() if topic in writer.outputs]
        return any(
            "compact" in readable_config(cluster, name).get("cleanup.policy", "")
            for name in (topic, *(name for writer in writers for name in writer.inputs))
        ) or any(
            writer.detail in ("SQL query", "HTTP") or any(step.store for step in writer.steps)
            for writer in writers
        )
    return True
