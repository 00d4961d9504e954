"""Checks for code that keeps using a directory or topics: are they still those that it began with?"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from streamlog.client.cluster.internals import backend_of
from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.storage.directory import ClusterDirectory

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

__all__ = ["check_directory", "check_topics", "reject_recreated_topics", "stale_topic_error", "topic_ids"]


def check_directory(cluster: Cluster) -> None:
    """Raise StaleDirectoryError if the cluster's path no longer leads to its directory.

    A read-only cluster does this by itself. A writable one keeps using the files that it has open.
    """
    backend: Any = backend_of(cluster)
    if hasattr(type(backend), "check_current"):  # a read-only cluster also notices overwritten files
        backend.check_current()
    elif isinstance(backend.directory, ClusterDirectory):
        backend.directory.check_in_place(str(cluster.path))


def topic_ids(cluster: Cluster, names: Iterable[str] | None = None) -> dict[str, str]:
    """Return the ids of the named topics that exist, or of all topics. Kafka lists its topics without ids."""
    backend = backend_of(cluster)
    if names is None:
        return {name: image.topic_id for name, image in dict(backend.topics).items() if image.topic_id}
    ids = {}
    for name in names:
        with suppress(UnknownTopicOrPartitionError):
            ids[name] = backend.topic(name).topic_id
    return ids


def check_topics(cluster: Cluster, ids: Mapping[str, str]) -> None:
    """Raise UnknownTopicOrPartitionError if a topic no longer has the given id."""
    current = topic_ids(cluster, ids)
    for name, topic_id in ids.items():
        if current.get(name) != topic_id:
            raise stale_topic_error(name, is_recreated=name in current)


def reject_recreated_topics(consumer: Consumer) -> None:
    """Make an embedded cluster's consumer raise an error instead of continuing with a recreated topic."""
    engine_of(consumer).reads_recreated_topics = False


def stale_topic_error(name: str, *, is_recreated: bool) -> UnknownTopicOrPartitionError:
    """Build the error for a topic that was deleted while it was being read."""
    change = "deleted and recreated" if is_recreated else "deleted"
    return UnknownTopicOrPartitionError(f"topic {name!r} was {change} while it was being read", topic=name)
