"""Warn before a queue runs the finished jobs of a topic that has moved to it from another queue.

A group keeps every topic that it has read, and the two queues usually run in different processes. The topics
that a queue's latest declaration omits are therefore stored in the flow topic. Most queues never have such a record.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.client.services.internals import admin_of, backend_of, is_remote
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import StreamlogError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.queues.backend import QueueProgress

KEY_PREFIX: Final = "omitted-topics:"
"""It is followed by the queue's name. The value has the topics, separated by spaces."""


def note_declaration(cluster: Cluster, queue: str, topics: Iterable[str]) -> None:
    """Store which of its earlier topics a queue is now declared without."""
    with suppress(StreamlogError):  # a queue also works for a user who may not write the flow topic
        if is_remote(cluster) and FLOW_TOPIC not in backend_of(cluster).topics:
            return
        known = {*admin_of(cluster).share_groups().topics(queue), *topics}
        if len(known) > 1:
            _store(cluster, queue, sorted(known.difference(topics)))


def note_deletion(cluster: Cluster, queue: str) -> None:
    with suppress(StreamlogError):
        _store(cluster, queue, [])


def warn_of_history(cluster: Cluster, queue: str, topics: tuple[str, ...]) -> None:
    """Warn of each topic that a queue has yet to start, and in which its former queue has finished jobs."""
    with suppress(StreamlogError):
        _check(cluster, queue, topics)


def _check(cluster: Cluster, queue: str, topics: tuple[str, ...]) -> None:
    for former, omitted in _omitted_topics(cluster).items():
        for topic in omitted:
            if former != queue and topic in topics and _repeats(cluster, topic, former, queue):
                message = (
                    f"it starts at the beginning, and so repeats the jobs that were finished by queue {former!r}, "
                    "which is now declared without this topic"
                )
                pitfalls.warn(
                    "queue-repeats-jobs", f"share group {queue!r}, topic {topic!r}", message, count=0
                )


def _repeats(cluster: Cluster, topic: str, former: str, queue: str) -> bool:
    if admin_of(cluster).share_groups().config(queue).auto_offset_reset != "earliest":
        return False
    if any(_started_partitions(cluster, queue, topic)):
        return False
    return any(
        progress.end - first > sum(map(len, progress.unfinished))
        for first, progress in _started_partitions(cluster, former, topic)
    )


def _started_partitions(cluster: Cluster, queue: str, topic: str) -> Iterator[tuple[int, QueueProgress]]:
    """Yield the offset of each partition's first record, with the progress of a queue that is past it."""
    for tp, progress in admin_of(cluster).share_groups().progress(queue).items():
        if tp.topic == topic:
            partition = cluster.topic(topic)[tp.partition]
            for first in partition.read(partition.log_start_offset, 1):
                if first.offset < progress.end:
                    yield first.offset, progress


def _store(cluster: Cluster, queue: str, omitted: list[str]) -> None:
    if _omitted_topics(cluster).get(queue, []) != omitted:
        write_values(cluster, {(KEY_PREFIX + queue).encode(): " ".join(omitted).encode() or None})


def _omitted_topics(cluster: Cluster) -> dict[str, list[str]]:
    if FLOW_TOPIC not in backend_of(cluster).topics or cluster.topic(FLOW_TOPIC)[0].leader is None:
        return {}  # a read would wait for a leader
    prefix = KEY_PREFIX.encode()
    return {
        key.removeprefix(prefix).decode(errors="replace"): value.decode(errors="replace").split()
        for key, value in latest_values(cluster).items()
        if key and value and key.startswith(prefix)
    }
