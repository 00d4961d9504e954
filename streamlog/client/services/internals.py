"""Accessors that give the rest of the package a cluster's private state without adding to its public API."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, TypeVar

from streamlog.client.services.topic_options import topic_overrides

if TYPE_CHECKING:
    from streamlog.client.active_runs import ActiveRuns
    from streamlog.client.admin import Admin
    from streamlog.client.backend import Backend
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.groups.processing import ProcessRun
    from streamlog.client.producing.awaiting import CallersLoop
    from streamlog.client.producing.producer import Producer
    from streamlog.core.cluster.cluster_image import TopicImage
    from streamlog.runtime import Runtime

ComponentT = TypeVar("ComponentT")


class AsyncCluster:
    """The base class of `streamlog.aio.Cluster`, for the packages that cannot import it."""

    def __init__(self, blocking: Cluster) -> None:
        self._blocking = blocking


def blocking_of(cluster: AsyncCluster) -> Cluster:
    """Return the blocking cluster that an asyncio cluster wraps."""
    return cluster._blocking


def backend_of(cluster: Cluster) -> Backend:
    """Return the cluster's backend."""
    return cluster._backend


def check_open(cluster: Cluster) -> None:
    """Raise ClosedError if the cluster is closed, or StoreForkedError in a forked child."""
    cluster._check_open()


def admin_of(cluster: Cluster) -> Admin:
    """Return the operations on the cluster as a whole."""
    return cluster._admin


def runtime_of(cluster: Cluster) -> Runtime:
    """Return the runtime that provides the cluster's clock, random numbers and threads."""
    return cluster._backend.runtime


def is_embedded(cluster: Cluster) -> bool:
    """Return whether the cluster was opened for writing with `open`, as opposed to `connect`."""
    return hasattr(cluster, "_opened")


def is_remote(cluster: Cluster) -> bool:
    """Return whether the cluster is a `kafka://` connection."""
    return cluster._backend.directory.location.startswith("kafka://")


def is_shared(cluster: Cluster) -> bool:
    """Return whether the cluster is a directory that other processes may have open for writing too."""
    return is_embedded(cluster) and cluster._opened.is_shared


def producers_of(cluster: Cluster) -> list[Producer]:
    """Return the open producers of all `Cluster` objects that share this cluster."""
    return [producer for handle in list(cluster._opened.handles) for producer in list(handle._producers)]


def consumers_of(cluster: Cluster) -> list[Consumer]:
    """Return the open consumers of all `Cluster` objects that share this cluster."""
    return [consumer for handle in list(cluster._opened.handles) for consumer in list(handle._consumers)]


def runs_of(cluster: Cluster) -> ActiveRuns:
    """Return the runs that closing the cluster stops."""
    return cluster._consumers.runs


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
        from streamlog.client.producing.producer import detach_after_fork, survives_fork

        both = [producer, *filter(None, [producers.handle_of(producer)])]
        for handle in both:
            detach_after_fork(handle)
        if survives_fork(producer):
            kept.append(both)
    producers.renew_after_fork([both[0] for both in kept])
    cluster._consumers.renew_after_fork(())
    cluster._consumers = type(cluster._consumers)(cluster._backend)
    cluster._stores, cluster._called_before_closing, cluster._sql = {}, {}, None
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


def before_closing(cluster: Cluster, call: Callable[[], None]) -> Callable[[], None]:
    """Register a callback that runs at the start of `close`, while the cluster still accepts records.

    Return a function that unregisters it.
    """
    key = object()
    cluster._called_before_closing[key] = call
    return lambda: cluster._called_before_closing.pop(key, None) and None


def closed_with(cluster: Cluster) -> list[object]:
    """Return the objects that have registered a method with `before_closing`."""
    calls = cluster._called_before_closing.copy().values()
    return [call.__self__ for call in calls if hasattr(call, "__self__")]


def without_handle(cluster: Cluster) -> Cluster:
    """Return an object that does not keep a private cluster's handle alive, unless that holds the schema registry."""
    return cluster if cluster._has_remote_schemas else getattr(cluster, "_cluster", cluster)


def component_of(cluster: Cluster, key: object, create: Callable[[Cluster], ComponentT]) -> ComponentT:
    """Return the cluster's object for `key`, whose `close` method runs like a `before_closing` callback.

    It is created on first use, and again in a forked child. `create` must have no side effects, because
    concurrent callers may each run it.
    """
    close: Any = cluster._called_before_closing.get(key)
    if close is None:
        created: Any = create(without_handle(cluster))
        close = cluster._called_before_closing.setdefault(key, created.close)
    component: ComponentT = close.__self__
    return component


def internal_producer(cluster: Cluster, *config: Any, **options: Any) -> Producer:
    """Create a producer like `cluster.producer`, for the records that streamlog itself sends."""
    from streamlog.client.producing.producer import mark_internal

    return mark_internal(cluster.producer(*config, **options))


def make_producer(
    cluster: Cluster, config: Mapping[str, Any] | None, options: dict[str, Any], loop: CallersLoop
) -> Producer:
    """Create a producer like `cluster.producer`, for use in an event loop that must not block."""
    return cluster._make_producer(cluster._clients.producer_config.from_options(options, config), loop)


def processing_producer(
    cluster: Cluster, config: Mapping[str, Any] | None = None, **options: Any
) -> Producer:
    """Create a producer for a worker that runs handlers.

    If other processes may run the same program, add a per-process suffix to the transactional id so that they
    do not fence each other.
    """
    name, own_name = options.get("transactional_id"), cluster._backend.own_name
    if name is not None and own_name:
        options["transactional_id"] = f"{name}-{own_name}"
    return internal_producer(cluster, config, **options)


def process_run(cluster: Cluster, *arguments: Any) -> ProcessRun:
    """Create the `ProcessRun` that `cluster.process` would execute."""
    return cluster._process_run(*arguments)
