"""Stop a sink before one event replaces another.

A database sink finds the earlier records in its table. For a search index, they are read from the topic.
"""

from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter

import msgspec

from streamlog.client.declarations.descriptions import description_of, descriptions_of
from streamlog.client.declarations.tables import is_table
from streamlog.client.services.derived_topics import is_compacted
from streamlog.client.services.flow_registry import components
from streamlog.connectors.running.key_index import KeyIndex, entry_for
from streamlog.connectors.running.schema_headers import key_spellings
from streamlog.errors import AuthorizationError, ConnectorError
from streamlog.files.change_headers import is_change
from streamlog.record import TopicPartition
from streamlog.values.descriptions import merged
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.running.sink import Sink
lazy from streamlog.connectors.running.sink_history import SinkHistory
lazy from streamlog.record import Record


class ReplacedRows:
    """The check of one connector."""

    def __init__(self, cluster: Cluster, sink: Sink, history: SinkHistory) -> None:
        self._cluster = cluster
        self._sink = sink
        self._history = history
        self._is_table: dict[str, bool] = {}
        self._index: KeyIndex | None = None
        self._ends: dict[TopicPartition, int] = {}
        """The offsets up to which the index has the records."""

    def check(self, records: list[Record], originals: list[Record]) -> None:
        """Raise `ConnectorError` if a record would replace another, and nothing says that its topic is a table."""
        if not self._sink.may_replace_events or not has_keys(records):
            return
        topics = {original.topic for original in originals}
        for topic in topics - self._is_table.keys():
            self._is_table[topic] = _holds_updates(self._cluster, topic)
        pairs = zip(records, originals, strict=True)
        doubtful = {
            id(record): (record, original)
            for record, original in pairs
            if record.key is not None and not self._is_table.get(original.topic)
        }
        keyed = [record for record, original in doubtful.values() if not _is_row_change(original)]
        for record, remedy in self._sink.replacing(keyed, self._repeated) if keyed else ():
            topic = doubtful[id(record)][1].topic
            if not (
                self._is_table.get(topic) or _holds_updates(self._cluster, topic) or self._has_changes(topic)
            ):
                raise ConnectorError(
                    f"{topic}-{record.partition}@{record.offset} would replace an earlier record with the key "
                    f"{key_spellings(record)[0]!r:.60}, but topic {topic!r} is neither declared as a table nor "
                    f"compacted. {remedy}"
                )
            self._is_table[topic] = True

    def _has_changes(self, topic: str) -> bool:
        """Return whether a topic has a tombstone or a change record anywhere, so that batches do not matter."""
        return any(
            any(map(_is_row_change, records))
            for partition in self._cluster.topic(topic)
            for records in self._history.stored(partition.topic_partition)
        )

    def _repeated(self, records: list[Record], scope: Callable[[Record], str]) -> list[Record]:
        """Return the records whose key an earlier record of their scope has."""
        index = self._index = self._index or KeyIndex()

        def add(batch: list[Record]) -> list[Record]:
            keyed = [record for record in batch if record.key is not None]
            entries = [
                entry_for(scope(record), key_spellings(record)[0].encode(), record) for record in keyed
            ]
            return [keyed[at] for at, _, _ in index.add(entries)]

        firsts = {(record.topic, record.partition): record.offset for record in reversed(records)}
        for place, first in firsts.items():
            tp = TopicPartition(*place)
            if self._ends.get(tp, 0) < first and tp.topic in self._history.topics:
                for earlier in self._history.stored(tp, self._ends.get(tp, 0), first):
                    add(self._history.prepare(earlier))
        self._ends |= {
            TopicPartition(record.topic, record.partition): record.offset + 1 for record in records
        }
        return add(records)

    def close(self) -> None:
        """Delete the keys. The check may be used again."""
        if self._index is not None:
            self._index.close()
        self._index = None
        self._ends = {}
        self._is_table = {}


def has_keys(records: list[Record]) -> bool:
    """Return whether any record has a key. This is faster than a generator."""
    return list(map(attrgetter("key"), records)).count(None) < len(records)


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


def _is_row_change(record: Record) -> bool:
    """Return whether a record is a tombstone or comes from a database table."""
    return (record.value is None and record.key is not None) or is_change(record.headers)


def has_row_keys(cluster: Cluster, topic: str) -> bool:
    """Return whether a topic is a table, or has no known kind and an import has found that its keys identify rows."""
    writers = descriptions_of(cluster, topic)
    is_imported_by_key = merged(writers).kind is None and any(writer.has_row_keys for writer in writers)
    return is_imported_by_key or is_table(cluster, topic)


def _holds_updates(cluster: Cluster, topic: str) -> bool:
    """Return whether a topic is a table, or is written by something whose keys may identify rows."""
    if has_row_keys(cluster, topic):
        return True
    if (description := description_of(cluster, topic)) and description.kind:
        return False
    with suppress(AuthorizationError):
        return any(
            writer.detail in ("SQL query", "HTTP")
            or any(step.store for step in writer.steps)
            or any(is_compacted(cluster, name) for name in writer.inputs if name in cluster.topics)
            for writer in components(cluster).values()
            if topic in writer.outputs
        )
    return False
