"""Warn a consumer group or queue that returns to a table after its hold has lost records.

The cleaner notes when it removes versions that a group holds, and records the tombstones that it removes. A group
has no record of when it began, so its pause and its hold must also allow that it has missed one.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, cast

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of, is_remote, runtime_of
from streamlog.client.declarations.holds import end_of_hold
from streamlog.client.declarations.tables import is_described_as_table
from streamlog.client.reading.compacted_offsets import is_compacted_after
from streamlog.client.reading.missed_tombstones import (
    Missed,
    expired_ms,
    has_record_since,
    holds_tombstones,
    missed_by,
)
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.flow_registry import components
from streamlog.errors import StreamlogError
from streamlog.pitfalls.missed_changes import warn_of_missed_changes
from streamlog.record import TopicPartition
from streamlog.storage.checkpoints import load_compacted_end
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.services.cluster_clients import ClusterClients

_REMEDY: Final = (
    "The group continues. If it keeps a copy of the table, remove the keys that the table's `items()` lacks"
)


def check_deletions(
    cluster: ClusterClients, group_id: str, topic: str, offsets: Mapping[TopicPartition, int]
) -> None:
    """Check one topic of a group that is about to resume from its committed offsets."""
    with suppress(StreamlogError):  # the consumer itself waits for leaders, and reports lasting errors
        check_changes(cluster, "group", group_id, topic, lambda: offsets)
        if _may_have_missed_deletions(cluster, group_id, topic, offsets):
            message = (
                "compaction has removed records that the group had not read, which may include deletions: "
                + end_of_hold("group")
            )
            subject = f"group {group_id!r} on table {topic!r}"
            pitfalls.warn("records-missed", subject, message, count=0, remedy=_REMEDY)


def check_changes(
    cluster: ClusterClients,
    kind: str,
    name: str,
    topic: str,
    committed: Callable[[], Mapping[TopicPartition, int]],
) -> None:
    """Warn if the cleaner has removed unread versions of a directory's table that a group or queue has held."""
    with suppress(StreamlogError):
        if _has_missed_changes(cluster, f"{kind}:{name}", topic, committed):
            warn_of_missed_changes(kind, name, topic)


def _has_missed_changes(
    cluster: ClusterClients, reader: str, topic: str, committed: Callable[[], Mapping[TopicPartition, int]]
) -> bool:
    backend = cast("LogBackend", backend_of(cluster))
    if not backend.topic_config(topic).compacts:
        return False
    numbers = range(len(backend.topic(topic).partitions))
    offsets = committed()
    places = [TopicPartition(topic, number) for number in numbers]
    if not any(_compacted_end(backend, tp) > offsets.get(tp, 0) for tp in places):
        return False  # finding holds takes longer
    holds = admin_of(cluster).holds([topic]).get(topic, [])
    return any(hold.has_missed and hold.reader.key == reader for hold in holds)


def _compacted_end(backend: LogBackend, tp: TopicPartition) -> int:
    partition = backend.partition(*tp)
    with backend.leader_of(partition).reader.open(partition)[1] as snapshot:
        return load_compacted_end(snapshot, partition.log_id)


def _may_have_missed_deletions(
    cluster: ClusterClients, group_id: str, topic: str, offsets: Mapping[TopicPartition, int]
) -> bool:
    if not any(offsets.values()):
        return False  # it has read no row that a deletion could have removed
    partitions = cluster.topic(topic).partitions
    if any(partition.leader is None for partition in partitions):
        return False  # waiting for a leader would delay the partitions that have one
    has_read_since = partial(_has_read_since, cluster, offsets)
    if missed_by(cluster, group_id, topic, offsets, has_read_since) is Missed.NOTHING:
        return False
    if not is_described_as_table(cluster, topic) or has_read_since(expired_ms(cluster, topic)):
        return False
    component = components(cluster).get(f"group:{group_id}")
    if component is not None and component.kind != "group":
        return False  # applications, queries and sinks compare their own rows with the table
    if cluster.consumer_group(group_id).members():
        return False  # the group is not returning, and its first member has made this check
    if holds_tombstones(cluster, group_id, topic):
        lag_ms = int(readable_config(cluster, topic)["max.compaction.lag.ms"])  # it overrides the hold
        overdue_ms = runtime_of(cluster).clock.wall_ms() - lag_ms
        if overdue_ms < 0 or has_read_since(overdue_ms):
            return False
    places = [partition.topic_partition for partition in partitions]
    return not is_remote(cluster) or any(is_compacted_after(cluster, tp, offsets.get(tp, 0)) for tp in places)


def _has_read_since(cluster: ClusterClients, offsets: Mapping[TopicPartition, int], time_ms: int) -> bool:
    with cluster.consumer(isolation_level="read_uncommitted") as consumer:
        return has_record_since(consumer, offsets, time_ms)
