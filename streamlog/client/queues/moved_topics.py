"""Warn before a queue runs the finished jobs of a topic that has moved to it from another queue."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.queue_topics import omitted_topics
from streamlog.errors import StreamlogError

if TYPE_CHECKING:
    from collections.abc import Iterator

    from streamlog.client.queues.backend import QueueProgress
    from streamlog.client.services.cluster_clients import ClusterClients


def warn_of_history(cluster: ClusterClients, queue: str, topics: tuple[str, ...]) -> None:
    """Warn of each topic that a queue has yet to start, and in which its former queue has finished jobs."""
    with suppress(StreamlogError):
        _check(cluster, queue, topics)


def _check(cluster: ClusterClients, queue: str, topics: tuple[str, ...]) -> None:
    for former, omitted in omitted_topics(cluster).items():
        for topic in omitted:
            if former != queue and topic in topics and _repeats(cluster, topic, former, queue):
                message = (
                    f"it starts at the beginning, and so repeats the jobs that were finished by queue {former!r}, "
                    "which is now declared without this topic"
                )
                pitfalls.warn(
                    "queue-repeats-jobs", f"share group {queue!r}, topic {topic!r}", message, count=0
                )


def _repeats(cluster: ClusterClients, topic: str, former: str, queue: str) -> bool:
    if admin_of(cluster).share_groups().config(queue).auto_offset_reset != "earliest":
        return False
    if any(_started_partitions(cluster, queue, topic)):
        return False
    return any(
        progress.end - first > sum(map(len, progress.unfinished))
        for first, progress in _started_partitions(cluster, former, topic)
    )


def _started_partitions(
    cluster: ClusterClients, queue: str, topic: str
) -> Iterator[tuple[int, QueueProgress]]:
    """Yield the offset of each partition's first record, with the progress of a queue that is past it."""
    for tp, progress in admin_of(cluster).share_groups().progress(queue).items():
        if tp.topic == topic:
            partition = cluster.topic(topic)[tp.partition]
            for first in partition.read(partition.log_start_offset, 1):
                if first.offset < progress.end:
                    yield first.offset, progress
