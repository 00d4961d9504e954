"""Decide whether compaction may have removed tombstones that a reader has not seen."""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog.client.cluster_core import runtime_of
from streamlog.client.services.derived_topics import readable_config

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.record import TopicPartition


def may_have_missed_tombstones(
    cluster: ClusterClients,
    topic: str,
    offsets: Mapping[TopicPartition, int],
    has_read_since: Callable[[int], bool],
) -> bool:
    """Return whether a reader should look for rows whose keys the topic no longer has.

    Args:
        cluster: The topic's cluster.
        topic: The topic's name.
        offsets: The reader's next offsets.
        has_read_since: A function that returns whether the reader was active after a wall-clock time.
    """
    config, partitions = readable_config(cluster, topic), cluster.topic(topic)
    return not (
        "compact" not in config.get("cleanup.policy", "")
        or any(partition.log_start_offset for partition in partitions)  # retention removes keys too
        or all(offsets.get(part.topic_partition, 0) >= part.high_watermark for part in partitions)
        or has_read_since(runtime_of(cluster).clock.wall_ms() - int(config.get("delete.retention.ms", 0)))
    )


def has_record_since(consumer: Consumer, offsets: Mapping[TopicPartition, int], time_ms: int) -> bool:
    """Return whether a record before a reader's next offsets has this time or a later one."""
    firsts = consumer.offsets_for_times(dict.fromkeys(offsets, max(time_ms, 0)))
    return any(first is not None and first.offset < offsets[tp] for tp, first in firsts.items())
