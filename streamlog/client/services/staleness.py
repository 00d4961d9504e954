"""Checks for code that keeps using a directory or topics: are they still those that it began with?"""

from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, cast

from streamlog.client.cluster_core import backend_of, is_reader, is_remote
from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.errors import StreamlogError, UnknownTopicOrPartitionError
from streamlog.record import TopicPartition
from streamlog.runtime.clock import SystemClock
from streamlog.storage.directory import ClusterDirectory
lazy from streamlog.client.backend import ReaderBackend
lazy from streamlog.client.services.cluster_clients import ClusterClients

__all__ = [
    "CHECK_SECONDS",
    "AddedPartitions",
    "CheckSchedule",
    "check_directory",
    "check_topics",
    "expect_deleted_records",
    "reject_recreated_topics",
    "stale_topic_error",
    "topic_ids",
]

CHECK_SECONDS: Final = 1
"""The longest wait for records between two checks, and the shortest time between two requests to Kafka."""


class CheckSchedule:
    """Limit the requests to Kafka. Without new records it may be unreachable, and a request would block."""

    def __init__(self, cluster: ClusterClients) -> None:
        self._clock = SystemClock()
        self._is_kafka = is_remote(cluster)
        self._has_unchecked_records = False
        self._next_check_ms = self._clock.monotonic_ms() + CHECK_SECONDS * 1000

    def is_due(self, has_records: bool) -> bool:
        """Return whether to check after a poll."""
        if not self._is_kafka:
            return True
        self._has_unchecked_records |= has_records
        now_ms = self._clock.monotonic_ms()
        if not self._has_unchecked_records or now_ms < self._next_check_ms:
            return False
        self._has_unchecked_records, self._next_check_ms = False, now_ms + CHECK_SECONDS * 1000
        return True


class AddedPartitions:
    """The partitions that topics gain after a consumer was assigned all that they had."""

    def __init__(self, cluster: ClusterClients, consumer: Consumer) -> None:
        self._cluster, self._consumer, self._schedule = cluster, consumer, CheckSchedule(cluster)
        self._counts = Counter(tp.topic for tp in consumer.assignment)
        self._ids = {} if engine_of(consumer).reads_recreated_topics else topic_ids(cluster, self._counts)

    def find(self, has_records: bool) -> list[TopicPartition]:
        """Return the partitions that the consumer lacks. Call it after each poll.

        Raises:
            UnknownTopicOrPartitionError: They belong to a recreated topic, which the consumer rejects.
        """
        if not self._schedule.is_due(has_records):
            return []
        try:
            added = [
                TopicPartition(name, number)
                for name, count in self._counts.items()
                for number in range(count, len(self._cluster.topic(name)))
            ]
        except StreamlogError:  # the next poll reports a deleted topic, or waits for the cluster
            return []
        if added:
            check_topics(self._cluster, self._ids)
        return added

    def assign(self, has_records: bool) -> None:
        """Make the consumer read the result of `find` from its beginning."""
        if added := self.find(has_records):
            self._consumer.assign([*self._consumer.assignment, *added])
            self._consumer.seek_to_beginning(added)
            self._counts.update(tp.topic for tp in added)


def check_directory(cluster: ClusterClients) -> None:
    """Raise StaleDirectoryError if the cluster's path no longer leads to its directory.

    A read-only cluster does this by itself. A writable one keeps using the files that it has open.
    """
    backend = backend_of(cluster)
    if is_reader(cluster):  # a read-only cluster also notices overwritten files
        cast("ReaderBackend", backend).check_current()
    elif isinstance(backend.directory, ClusterDirectory):
        backend.directory.check_in_place(str(cluster.path))


def topic_ids(cluster: ClusterClients, names: Iterable[str] | None = None) -> dict[str, str]:
    """Return the ids of the named topics that exist, or of all topics. Kafka lists its topics without ids."""
    backend = backend_of(cluster)
    if names is None:
        return {name: image.topic_id for name, image in dict(backend.topics).items() if image.topic_id}
    ids = {}
    for name in names:
        with suppress(UnknownTopicOrPartitionError):
            ids[name] = backend.topic(name).topic_id
    return ids


def check_topics(cluster: ClusterClients, ids: Mapping[str, str]) -> None:
    """Raise UnknownTopicOrPartitionError if a topic no longer has the given id."""
    current = topic_ids(cluster, ids)
    for name, topic_id in ids.items():
        if current.get(name) != topic_id:
            raise stale_topic_error(name, is_recreated=name in current)


def reject_recreated_topics(consumer: Consumer) -> None:
    """Make an embedded cluster's consumer raise an error instead of continuing with a recreated topic."""
    engine_of(consumer).reads_recreated_topics = False


def expect_deleted_records(consumer: Consumer) -> None:
    """Make a consumer that only browses a topic skip deleted records without a warning."""
    engine_of(consumer).gaps.are_expected = True


def stale_topic_error(name: str, *, is_recreated: bool) -> UnknownTopicOrPartitionError:
    """Build the error for a topic that was deleted while it was being read."""
    change = "deleted and recreated" if is_recreated else "deleted"
    return UnknownTopicOrPartitionError(f"topic {name!r} was {change} while it was being read", topic=name)
