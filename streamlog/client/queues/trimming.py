"""The group option `delete_finished`: delete the records at the start of each partition that no group needs.

Every process with an open consumer of the group does this. Deleting is idempotent, so there is no election.
"""

import os
from contextlib import suppress
from functools import partial
from typing import Final
lazy from collections.abc import Callable, Iterator

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of, component_of, runtime_of
from streamlog.client.queues.failed_jobs import failed_names, forget_deleted, handled_ends, resending_group
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.derived_topics import is_compacted
from streamlog.client.services.flow_registry import components
from streamlog.client.services.letters import is_letter
from streamlog.errors import StreamlogError, UnknownTopicOrPartitionError
from streamlog.record import TopicPartition
from streamlog.runtime import INFO, WARNING, Logger, Service
lazy from streamlog.client.services.cluster_clients import ClusterClients

INTERVAL_MS: Final = 5_000
CHECK_MS: Final = 500
"""The interval is checked this often, so that it follows a clock that a test advances."""


def delete_finished(cluster: ClusterClients, group_id: str) -> None:
    """Delete a group's finished jobs, up to the first record that any group has yet to read or to retry."""
    groups = admin_of(cluster).share_groups()
    delete_handled_letters(cluster, group_id)
    topic_ids = {name: _topic_id(cluster, name) for name in groups.topics(group_id)}
    bounds = {
        tp: offset
        for tp, offset in groups.offsets(group_id).items()
        if offset > cluster.topic(tp.topic)[tp.partition].log_start_offset
    }
    if not bounds:
        return
    for topics, offsets in _other_readers(cluster, group_id):
        bounds |= {tp: min(bound, offsets.get(tp, 0)) for tp, bound in bounds.items() if tp.topic in topics}
    _delete_before(cluster, bounds | _before_letters(cluster, group_id, bounds), topic_ids)


def delete_handled_letters(cluster: ClusterClients, group_id: str) -> None:
    """With `delete_finished`, delete the retried and purged jobs at the start of a group's dead-letter topic."""
    config = admin_of(cluster).share_groups().config(group_id)
    topic = config.dead_letters
    if not config.delete_finished or topic is None or not (topic_id := _topic_id(cluster, topic)):
        return
    if is_compacted(cluster, topic) or not (bounds := handled_ends(cluster, group_id, topic)):
        return
    for topics, offsets in _other_readers(cluster, "", resending_group(topic)):
        if topic in topics:
            bounds = {tp: min(bound, offsets.get(tp, 0)) for tp, bound in bounds.items()}
    _delete_before(cluster, bounds, {topic: topic_id})
    forget_deleted(cluster, topic)


def _delete_before(
    cluster: ClusterClients, bounds: dict[TopicPartition, int], topic_ids: dict[str, str]
) -> None:
    for tp, bound in bounds.items():
        partition = cluster.topic(tp.topic)[tp.partition]
        if bound > partition.log_start_offset and _topic_id(cluster, tp.topic) == topic_ids.get(tp.topic):
            partition.delete_records(bound)


def _before_letters(
    cluster: ClusterClients, group_id: str, bounds: dict[TopicPartition, int]
) -> dict[TopicPartition, int]:
    """Return the lower bounds that keep the dead letters which have been neither resent nor discarded."""
    queues = admin_of(cluster).share_groups()
    named = {queues.config(name).dead_letters for name in queues.names()}
    named |= {component.dead_letters for component in components(cluster).values()}
    lowered: dict[TopicPartition, int] = {}
    for topic in {tp.topic for tp in bounds}:
        # The letters that an `on_error` function writes are not registered anywhere.
        firsts = (first for partition in cluster.topic(topic) for first in partition.read(0, 1))
        if topic not in named and not any(map(is_letter, firsts)):
            continue
        for number, offset in failed_names(cluster, None, topic):
            tp = TopicPartition(topic, number)
            if offset < lowered.get(tp, bounds.get(tp, 0)):
                lowered[tp] = offset
    for topic in {tp.topic for tp in lowered}:
        message = (
            "delete_finished keeps the dead letters that have not been resent, and all records after them"
        )
        pitfalls.warn("failed-jobs-kept", f"share group {group_id!r}, topic {topic!r}", message, count=0)
    return lowered


def _topic_id(cluster: ClusterClients, topic: str) -> str:
    with suppress(UnknownTopicOrPartitionError):
        return backend_of(cluster).topic(topic).topic_id
    return ""


def _other_readers(
    cluster: ClusterClients, queue: str, consumer_group: str = ""
) -> Iterator[tuple[set[str], dict[TopicPartition, int]]]:
    """Yield the topics of each group but the named ones, and the first offsets that it still needs."""
    queues = admin_of(cluster).share_groups()
    for name in queues.names():
        if name != queue:
            yield set(queues.topics(name)), queues.offsets(name)
    for name in set(cluster.groups) - {consumer_group}:
        group = cluster.consumer_group(name)
        topics, offsets = group.topics, group.offsets()
        yield {*topics, *(tp.topic for tp in offsets)}, offsets


def start_trimming(cluster: ClusterClients, group_id: str) -> Callable[[], None]:
    """Delete finished jobs periodically, and once more when every caller has called the function that it got."""
    return component_of(cluster, _Trimmer, group_id).start()


class _Trimmer:
    """The thread that deletes one group's finished jobs."""

    def __init__(self, cluster: ClusterClients, group_id: str) -> None:
        self._cluster, self._group_id, self._runtime = cluster, group_id, runtime_of(cluster)
        self._process, self._lock = os.getpid(), self._runtime.lock()
        self._users: set[object] = set()
        self._service: Service | None = None
        self._due_ms = 0
        self._reported = ""

    def start(self) -> Callable[[], None]:
        user = object()
        with self._lock:
            self._service = self._service or Service(self._runtime, "streamlog-trim", self._step)
            self._service.wake()
            self._users.add(user)
        return partial(self._stop, user)

    def close(self) -> None:
        self._users.clear()
        self._stop(None)

    def _stop(self, user: object) -> None:
        if os.getpid() != self._process:
            return
        with self._lock:
            self._users.discard(user)
            if not self._users and self._service is not None:
                service, self._service = self._service, None
                service.stop()
                self._trim()

    def _step(self, now_ms: int) -> int:
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + INTERVAL_MS
            self._trim()
        return now_ms + CHECK_MS

    def _trim(self) -> None:
        cluster = self._cluster
        try:
            if not cluster.closed and admin_of(cluster).share_groups().config(self._group_id).delete_finished:
                delete_finished(cluster, self._group_id)
        except StreamlogError as error:
            is_notable = not (error.retriable or cluster.closed or self._reported == str(error))
            self._reported = str(error)
            message = "share group %r cannot delete its finished jobs: %s"
            Logger("streamlog.consumer").log(WARNING if is_notable else INFO, message, self._group_id, error)
