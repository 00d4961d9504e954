"""Topics that have moved from one queue to another.

The user chooses whether the new queue runs the finished jobs. The failed jobs stay with the former queue, and must not
be enqueued again: their copies would be for that queue only.
"""

import shlex
from contextlib import suppress
lazy from collections.abc import Iterator

from streamlog import pitfalls
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.queue_topics import omitted_topics
from streamlog.errors import AuthorizationError, ConfigError, UnknownTopicOrPartitionError
from streamlog.errors.wording import plural
lazy from streamlog.client.queues.backend import QueueProgress
lazy from streamlog.client.services.cluster_clients import ClusterClients

type MovedTopics = set[tuple[str, str]]
"""Pairs of a queue and a topic that it no longer reads."""


def moved_topics(cluster: ClusterClients, letter_topic: str) -> MovedTopics:
    """Return the topics that have left the queues with a dead-letter topic.

    A topic has left if the queue's latest declaration omits it, and none of the queue's consumers reads it.
    """
    moved: MovedTopics = set()
    with suppress(AuthorizationError):
        moved.update(_moves(cluster, letter_topic))
    return moved


def _moves(cluster: ClusterClients, letter_topic: str) -> Iterator[tuple[str, str]]:
    for queue, omitted in omitted_topics(cluster).items():
        groups = admin_of(cluster).share_groups()
        if groups.config(queue).dead_letters == letter_topic:
            yield from ((queue, topic) for topic in set(omitted) - groups.subscriptions(queue))


def warn_of_failed_jobs(queue: str, topic: str, count: int) -> None:
    """Warn that failed jobs were not enqueued again, because their topic has moved."""
    message = (
        f"left {plural(count, 'job')} among the failed ones, because the queue no longer reads this topic"
    )
    remedy = (
        "If the topic has not moved, declare the queue with all its topics and retry. "
        "To run the jobs in the topic's new queue, write their values to the topic again. Then discard them with "
        f"`streamlog queues purge {shlex.quote(queue)} --jobs JOB...`"
    )
    subject = f"share group {queue!r}, topic {topic!r}"
    pitfalls.warn("obsolete-dead-letter", subject, message, count=count, remedy=remedy)


def reject_finished_jobs(cluster: ClusterClients, queue: str, topics: tuple[str, ...]) -> None:
    """Raise ConfigError if a queue has yet to start a topic in which its former queue has finished jobs."""
    for topic, former in _former_queues(cluster, queue, topics).items():
        raise ConfigError(
            f"queue {queue!r} would repeat the jobs of topic {topic!r} that were finished by queue {former!r}, which is "
            'now declared without that topic; pass auto_offset_reset="latest" to share_group() to skip them, or '
            '"earliest" to run them again',
            option="auto_offset_reset",
        )


def skip_finished_jobs(cluster: ClusterClients, queue: str, topics: tuple[str, ...]) -> None:
    """Give a queue the progress of the former queues of those topics for which `reject_finished_jobs` would raise.

    The queue's first declaration has fixed its start in them, so `auto_offset_reset` itself has no effect any more.
    """
    groups = admin_of(cluster).share_groups()
    started = tuple(set(topics).intersection(groups.topics(queue)))
    for topic, former in _former_queues(cluster, queue, started).items():
        groups.replace_progress(
            queue, {tp: own for tp, own in groups.progress(former).items() if tp.topic == topic}
        )


def _former_queues(cluster: ClusterClients, queue: str, topics: tuple[str, ...]) -> dict[str, str]:
    """Return the former queue of each topic whose finished jobs a queue would repeat."""
    with suppress(AuthorizationError, UnknownTopicOrPartitionError):
        return _repeated_topics(cluster, queue, topics)
    return {}


def _repeated_topics(cluster: ClusterClients, queue: str, topics: tuple[str, ...]) -> dict[str, str]:
    return {
        topic: former
        for former, omitted in omitted_topics(cluster).items()
        for topic in omitted
        if former != queue and topic in topics and _repeats(cluster, topic, former, queue)
    }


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
