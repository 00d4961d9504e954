"""The record of which dead letters have been resent or skipped.

    group resend-TOPIC            its offsets: every earlier letter has been resent or skipped
    topic connect-resent-TOPIC    a mark for each later letter that was resent individually, and a copy of each
                                  offset, because the group's offsets can expire

A deleted letter needs no mark. A mark is removed only if an offset covers it or its letter is deleted, so a reader
that misses the tombstone is still right.
"""

from collections.abc import Mapping, Set
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.client.cluster_core import component_of
from streamlog.client.consuming.consumer import keep_resent_copies
from streamlog.client.groups.resent_copies import MARKS_PREFIX, record_for
from streamlog.client.services.derived_topics import COMPACTED, DerivedTopics
from streamlog.client.services.internals import backend_of, internal_producer
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.record import Record

ALL_BEFORE: Final = -1
"""The offset in the key whose value is a copy of a partition's committed offset."""

type Position = tuple[int, int]
"""The partition and offset of a dead letter."""


def offsets_group(topic: str) -> str:
    return f"resend-{topic}"


def marks_topic(topic: str) -> str:
    return MARKS_PREFIX + topic


def create_marks_topic(cluster: Cluster, topic: str) -> None:
    """Create the topic with the marks for a dead-letter topic, or check its options."""
    topics = DerivedTopics(cluster, [topic])
    if marks_topic(topic) not in cluster.topics:
        topics.create(marks_topic(topic), 1, {**COMPACTED, "delete.retention.ms": "0"})
    topics.check(marks_topic(topic), COMPACTED)


def reader_of(
    cluster: Cluster, topic: str, isolation_level: str = "read_committed", **options: Any
) -> Consumer:
    """Create a consumer of the records that a topic has now."""
    partitions = [partition.topic_partition for partition in cluster.topic(topic)]
    consumer = cluster.consumer(
        stop_at_end=True,
        isolation_level=isolation_level,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        **options,
    )
    keep_resent_copies(consumer).assign(partitions)
    return consumer


class _Marks(NamedTuple):
    """The contents of a topic of marks before an offset."""

    version: object = None
    """The IDs of both topics, and the leader epoch. With others, the offsets may belong to different records."""
    end_offset: int = 0
    marked: Set[Position] = frozenset()
    committed: Mapping[int, int] = {}


class _KnownMarks:
    """The marks of each dead-letter topic, so that a health check does not read all of them each time."""

    def __init__(self, cluster: Cluster) -> None:
        self.topics: dict[str, _Marks] = {}

    def close(self) -> None:
        self.topics.clear()


def _current_marks(cluster: Cluster, topic: str, topic_id: str) -> _Marks:
    if marks_topic(topic) not in cluster.topics:
        return _Marks()
    image = backend_of(cluster).topic(marks_topic(topic))
    version = topic_id, image.topic_id, image.partitions[0].leader_epoch
    known = component_of(cluster, _KnownMarks).topics
    marks = known.get(topic, _Marks())
    if marks.version != version:
        marks = _Marks(version)
    with reader_of(cluster, image.name) as consumer:
        if marks.end_offset:
            consumer.seek((image.name, 0), marks.end_offset)
        records = list(consumer)
    if records:
        marked, committed = set(marks.marked), dict(marks.committed)
        for record in records:
            own_id, partition, offset = msgspec.json.decode(record.key or b"")
            if own_id == topic_id and offset == ALL_BEFORE:
                committed[partition] = int(record.value or 0)
            elif own_id == topic_id:
                (marked.add if record.value else marked.discard)((partition, offset))
        marks = known[topic] = _Marks(version, records[-1].offset + 1, marked, committed)
    return marks


class ResendProgress:
    """A snapshot of the letters of a topic that have been resent, skipped or deleted."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._topic_id = cluster.topic(topic).topic_id
        # Read the marks first: one is removed only after the offset that covers it has moved.
        marks = _current_marks(cluster, topic, self._topic_id)
        self.marked = marks.marked
        offsets = cluster.consumer_group(offsets_group(topic)).offsets()
        self._committed = {**marks.committed} | {
            tp.partition: offset for tp, offset in offsets.items() if tp.topic == topic
        }
        self._starts = (
            {part.number: part.log_start_offset for part in cluster.topic(topic)} if marks.version else {}
        )

    def is_resent(self, partition: int, offset: int) -> bool:
        first = max(self._committed.get(partition, 0), self._starts.get(partition, 0))
        return offset < first or (partition, offset) in self.marked

    def is_pending(self, letter: Record) -> bool:
        """A copy that was resent to a group which reads the letters is not another letter."""
        is_copy = record_for(offsets_group(letter.topic), letter) is None
        return not is_copy and not self.is_resent(letter.partition, letter.offset)

    def key(self, partition: int, offset: int) -> bytes:
        return msgspec.json.encode([self._topic_id, partition, offset])

    def offset_marks(self, letters: list[Record]) -> list[tuple[bytes, bytes | None]]:
        """Note that all letters up to these are resent, and return the records that store the offsets."""
        self._committed |= {letter.partition: letter.offset + 1 for letter in letters}
        return [(self.key(number, ALL_BEFORE), b"%d" % offset) for number, offset in self._committed.items()]

    def seek(self, consumer: Consumer, starts: Mapping[int, int]) -> None:
        """Position a consumer of the topic after the committed offsets, and not before `starts`."""
        for tp, first in consumer.beginning_offsets(list(consumer.assignment)).items():
            consumer.seek(tp, max(first, self._committed.get(tp.partition, 0), starts.get(tp.partition, 0)))

    def unneeded_marks(self) -> list[bytes]:
        """Return the keys of the marks whose letters have been deleted."""
        return [self.key(number, offset) for number, offset in self.marked if offset < self._starts[number]]


def remove_unneeded_marks(cluster: Cluster, topic: str) -> None:
    """Write tombstones for the marks of deleted letters."""
    if keys := ResendProgress(cluster, topic).unneeded_marks():
        with internal_producer(cluster) as producer:
            producer.send_many(marks_topic(topic), [(key, None) for key in keys])
