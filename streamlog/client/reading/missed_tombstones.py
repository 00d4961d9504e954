"""Decide whether a sink or an application has missed a deletion, because compaction has removed its tombstone.

A directory records those removals (see `stale_copies.Removals`). A reader's harmless ends are kept in the topic of
`flow_registry`. Apache Kafka records nothing, so there the time of a reader's pause gives a suspicion.
"""

from contextlib import suppress
from enum import IntEnum, auto
lazy from collections.abc import Callable, Mapping

from streamlog.client.cluster_core import is_remote, runtime_of
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.derived_topics import is_compacted, readable_config
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.errors import StreamlogError
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.record import TopicPartition


class Missed(IntEnum):
    """The evidence that a reader has rows whose deletion it can no longer read."""

    NOTHING = auto()
    SUSPECTED = auto()
    """The reader must stop only if a comparison with the topic finds such rows."""
    TOMBSTONE = auto()
    """The reader must stop unless a comparison with the topic shows that it has no such rows."""


def note_harmless_ends(cluster: ClusterClients, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
    """Store the harmless ends of a reader that is about to read from some offsets, which are 0 if it has no rows."""
    if is_remote(cluster):
        return
    with suppress(StreamlogError):  # they only spare a reader that stops during its first load
        stored = latest_values(cluster)
        changed: dict[bytes, bytes | None] = {}
        for tp, offset in offsets.items():
            key = _key(cluster, group_id, tp)
            earlier = int(stored.get(key) or 0)
            if offset == 0 or offset < earlier:
                end = LogFollower(cluster, tp.topic).removals(tp.partition).harmless_end(offset, earlier)
                if end != earlier:
                    changed[key] = b"%d" % end
        if changed:
            write_values(cluster, changed)


def _key(cluster: ClusterClients, group_id: str, tp: TopicPartition) -> bytes:
    return f"harmless:{group_id}:{cluster.topic(tp.topic).topic_id}:{tp.partition}".encode()


def missed_by(
    cluster: ClusterClients,
    group_id: str,
    topic: str,
    offsets: Mapping[TopicPartition, int],
    has_read_since: Callable[[int], bool],
) -> Missed:
    """Return what a reader has missed in a topic.

    Args:
        cluster: The topic's cluster.
        group_id: The reader's group.
        topic: The topic's name.
        offsets: The reader's next offsets.
        has_read_since: A function that returns whether the reader was active after a wall-clock time.
    """
    if is_remote(cluster):
        return suspected(cluster, topic, offsets, has_read_since)
    follower = LogFollower(cluster, topic)
    is_estimated = False
    for tp, offset in offsets.items():
        if tp.topic == topic and offset and (removals := follower.removals(tp.partition)).is_missed(offset):
            harmless_end = int(latest_values(cluster).get(_key(cluster, group_id, tp)) or 0)
            if removals.end_offset > max(offset, harmless_end):
                return Missed.TOMBSTONE
            is_estimated |= removals.is_missed(offset, harmless_end)
    # An estimate also counts replaced rows, which compaction removes long before tombstones, and despite holds.
    if not is_estimated or has_read_since(expired_ms(cluster, topic)):
        return Missed.NOTHING
    if holds_tombstones(cluster, group_id, topic):
        return suspected(cluster, topic, offsets, has_read_since)
    return Missed.TOMBSTONE


def suspected(
    cluster: ClusterClients,
    topic: str,
    offsets: Mapping[TopicPartition, int],
    has_read_since: Callable[[int], bool],
) -> Missed:
    """Like `missed_by`, for a topic without a record of its removals."""
    partitions = cluster.topic(topic)
    is_clear = (
        not is_compacted(cluster, topic)
        or any(partition.log_start_offset for partition in partitions)  # retention removes keys too
        or all(offsets.get(part.topic_partition, 0) >= part.high_watermark for part in partitions)
        or has_read_since(expired_ms(cluster, topic))
    )
    return Missed.NOTHING if is_clear else Missed.SUSPECTED


def expired_ms(cluster: ClusterClients, topic: str) -> int:
    """Return the wall-clock time after which the tombstones were written that must still exist."""
    retention_ms = int(readable_config(cluster, topic).get("delete.retention.ms", 0))
    return runtime_of(cluster).clock.wall_ms() - retention_ms


def holds_tombstones(cluster: ClusterClients, group_id: str, topic: str) -> bool:
    """Return whether a group's hold keeps the unread tombstones of a table."""
    holds = admin_of(cluster).holds([topic]).get(topic, [])
    return any(hold.keeps_tombstones and hold.reader.key == f"group:{group_id}" for hold in holds)


def has_record_since(consumer: Consumer, offsets: Mapping[TopicPartition, int], time_ms: int) -> bool:
    """Return whether a record before a reader's next offsets has this time or a later one."""
    firsts = consumer.offsets_for_times(dict.fromkeys(offsets, max(time_ms, 0)))
    return any(first is not None and first.offset < offsets[tp] for tp, first in firsts.items())
