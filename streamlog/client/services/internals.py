"""Accessors that give other packages a cluster's private state without adding to its public API.

This module names `Cluster`, so the modules below that class import their accessors from its two bases.
"""

from collections.abc import Iterable, Mapping
from typing import Any, cast

from streamlog.client.cluster_core import (
    AsyncCore,
    backend_of,
    before_closing,
    check_open,
    component_of,
    components_of,
    is_embedded,
    is_reader,
    is_remote,
    is_shared,
    runtime_of,
)
from streamlog.client.components import Components
from streamlog.client.services.cluster_clients import (
    admin_of,
    internal_producer,
    processing_producer,
    runs_of,
)
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.events.event_store import EventStore
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.client.groups.processing import ProcessRun
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.producing.producer import Producer, detach_after_fork, survives_fork
lazy from streamlog.client.queues.share_group import ShareGroup
lazy from streamlog.client.services.topic_options import topic_overrides
lazy from streamlog.client.topics.topic import Topic
lazy from streamlog.core.cluster.cluster_image import TopicImage

__all__ = [
    "AsyncCluster",
    "abandon",
    "admin_of",
    "backend_of",
    "before_closing",
    "blocking_of",
    "check_open",
    "component_of",
    "components_of",
    "consumers_of",
    "creator_of",
    "end_faults",
    "images_of",
    "internal_producer",
    "is_embedded",
    "is_reader",
    "is_remote",
    "is_shared",
    "make_producer",
    "process_run",
    "processing_producer",
    "producers_of",
    "renew_after_fork",
    "runs_of",
    "runtime_of",
    "stop_queries",
    "topic_options",
    "unsent_records",
    "use_registry_of",
]


class AsyncCluster(AsyncCore):
    """The base class of `streamlog.aio.Cluster`, for the packages that cannot import it."""

    def __init__(self, blocking: Cluster) -> None:
        self._blocking = blocking


def blocking_of[T](cluster: AsyncCluster | T) -> Cluster | T:
    """Return the blocking cluster that an asyncio cluster wraps, and anything else unchanged."""
    return cluster._blocking if isinstance(cluster, AsyncCluster) else cluster


def producers_of(cluster: Cluster) -> list[Producer]:
    """Return the open producers of all `Cluster` objects that share this cluster."""
    return [producer for handle in list(cluster._opened.handles) for producer in list(handle._producers)]


def unsent_records(cluster: Cluster) -> int:
    """Return the number of records that are pending in the producers of this `Cluster` object."""
    return sum(producer.pending_records for producer in list(cluster._producers))


def consumers_of(cluster: Cluster) -> list[Consumer]:
    """Return the open consumers of all `Cluster` objects that share this cluster."""
    return [consumer for handle in list(cluster._opened.handles) for consumer in list(handle._consumers)]


def abandon(cluster: Cluster, producer: Producer) -> None:
    """Stop tracking a producer, so that closing the cluster does not flush it, as if its process had died."""
    for kept in cluster._producers:
        if cluster._producers.handle_of(kept) is producer:
            cluster._producers.remove(kept)


def renew_after_fork(cluster: Cluster) -> list[list[Producer]]:
    """In a forked child, make a cluster forget the parent's clients, queries and stores.

    Return the producers that can continue, each as the cluster's and the application's object.
    """
    kept: list[list[Producer]] = []
    producers = cluster._producers
    for producer in producers:
        both = [producer, *filter(None, [producers.handle_of(producer)])]
        for handle in both:
            detach_after_fork(handle)
        if survives_fork(producer):
            kept.append(both)
    producers.renew_after_fork([both[0] for both in kept])
    cluster._consumers.renew_after_fork(())
    cluster._consumers = type(cluster._consumers)(cluster._backend)
    cluster._stores = {}
    cluster._components = Components()
    cluster._sql = None
    return kept


def use_registry_of(cluster: Cluster, other: Cluster) -> None:
    """Make a cluster use the schema registry of another."""
    cluster._schemas = other.schemas


def stop_queries(cluster: Cluster) -> None:
    """Stop the SQL queries that this process runs on the cluster."""
    if cluster._sql is not None and not cluster._backend.closed and not cluster._backend.is_foreign:
        cluster._sql.close()


def images_of(cluster: Cluster, names: Iterable[str]) -> dict[str, TopicImage]:
    """Return the metadata of several topics from one lookup, omitting those that do not exist."""
    return cluster._admin.images(names)


def topic_options(options: Mapping[str, str | None]) -> Mapping[str, Any]:
    """Validate and normalize topic options, where None resets an option. Raise ConfigError if invalid."""
    return topic_overrides(options, resets=True)


def make_producer(
    cluster: Cluster, config: Mapping[str, Any] | None, options: dict[str, Any], loop: CallersLoop
) -> Producer:
    """Create a producer like `cluster.producer`, for use in an event loop that must not block."""
    return cluster._make_producer(cluster._clients.producer_config.from_options(options, config), loop)


def process_run(cluster: Cluster, *arguments: Any) -> ProcessRun:
    """Create the `ProcessRun` that `cluster.process` would execute."""
    return cluster._process_run(*arguments)


def end_faults(cluster: Cluster) -> None:
    """Heal the network, resume paused brokers and start stopped ones."""
    cluster.network.heal()
    for broker in cluster.brokers:
        if broker.state == "paused":
            broker.resume()
        elif broker.state == "down":
            broker.start()


def creator_of(handle: Topic | ConsumerGroup | ShareGroup | EventStore) -> Cluster:
    """Return the cluster that created a topic, a group or an event store, which knows it only by a base class."""
    assert handle._cluster is not None
    return cast("Cluster", handle._cluster)
