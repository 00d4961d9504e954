"""The lower of the two bases of `Cluster`, and the functions that read its private state.

A module that needs only a cluster's backend, runtime, components or schemas names this class. One that also
creates clients or topics names `services.cluster_clients.ClusterClients`.
"""

from collections.abc import Callable, Container
from functools import partial
from typing import Any, Final, NamedTuple, Self, cast

from streamlog.client.components import Component, Components
from streamlog.runtime import new_process_lock
from streamlog.runtime.nonblocking import check_may_block
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.schema_registry import SchemaRegistry
lazy from streamlog.runtime import Runtime
lazy from streamlog.schemas.opening import embedded_registry

_first_use: Final = new_process_lock()


class ClusterCore:
    """A cluster's backend, components and schema registry."""

    _schemas: SchemaRegistry | None = None
    _has_remote_schemas = False

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._own_check: Callable[[], None] | None = None
        """Replaces the backend's `check_usable`. That is looked up at each call, because a fork can change it."""
        self._components = Components()
        self._closed = False

    @property
    def closed(self) -> bool:
        """Whether this object, or the underlying cluster that it shares with others, has been closed."""
        return self._closed or self._backend.closed

    @property
    def is_owner(self) -> bool:
        """Whether this process runs the cluster's brokers, which fault injection requires.

        In a shared directory, this is true in one process, and becomes true in another when that one exits
        or hands the directory over.
        It is false with `mode="r"` and for Apache Kafka.
        """
        check_open(self)
        return self._backend.is_owner

    @property
    def topics(self) -> list[str]:
        """The sorted names of all topics, excluding internal topics."""
        check_open(self)
        return sorted(topic.name for topic in list(self._backend.topics.values()) if not topic.is_hidden)

    @property
    def schemas(self) -> SchemaRegistry:
        """The schema registry: the one given as `schema_registry_url`, or else the embedded one.

        Example:
            ```python
            registered = cluster.schemas.register("names-value", '"string"')
            print(registered.id, registered.version)
            ```
        """
        if self._schemas is None:
            registry = embedded_registry(cast(Any, self))
            with _first_use:  # threads must share one registry, or their changes would fence each other
                self._schemas = self._schemas or registry
        return self._schemas

    def _without_handle(self) -> Self:
        return self


class AsyncCore:
    """The base class of an asyncio cluster, for the modules below `Cluster` that accept one."""


def backend_of(cluster: ClusterCore) -> Backend:
    """Return the cluster's backend."""
    return cluster._backend


def check_open(cluster: ClusterCore) -> None:
    """Raise ClosedError if the cluster is closed, or StoreForkedError in a forked child."""
    (cluster._own_check or cluster._backend.check_usable)()
    if cluster._closed:
        cluster._backend.raise_closed()


def runtime_of(cluster: ClusterCore) -> Runtime:
    """Return the runtime that provides the cluster's clock, random numbers and threads."""
    return cluster._backend.runtime


def is_embedded(cluster: ClusterCore) -> bool:
    """Return whether the cluster is a directory that is open for writing, shared or not."""
    return cluster._backend.kind in ("exclusive", "shared")


def is_shared(cluster: ClusterCore) -> bool:
    """Return whether the cluster is a directory that other processes may have open for writing too."""
    return cluster._backend.kind == "shared"


def is_reader(cluster: ClusterCore) -> bool:
    """Return whether the cluster is a directory that was opened with `mode="r"`."""
    return cluster._backend.kind == "reader"


def is_remote(cluster: ClusterCore) -> bool:
    """Return whether the cluster is a `kafka://` connection."""
    return cluster._backend.kind == "kafka"


def without_handle[ClusterT: ClusterCore, ComponentT: Component](cluster: ClusterT) -> ClusterT:
    """Return an object that does not keep a private cluster's handle alive, unless that holds the schema registry."""
    return cluster._without_handle()


def components_of(cluster: ClusterCore) -> Components:
    """Return the objects that the cluster closes at the start of `close`, while it still accepts records."""
    return cluster._components


def component_of[ClusterT: ClusterCore, ComponentT: Component, *Arguments](
    cluster: ClusterT,
    kind: Callable[[ClusterT, *Arguments], ComponentT],
    *arguments: *Arguments,
) -> ComponentT:
    """Return the cluster's only `kind(cluster, *arguments)`, which is closed with the cluster.

    It is created on first use, and again in a forked child. Creating it must have no side effects, because
    concurrent callers may each do so.
    """
    components = cluster._components
    component: ComponentT | None = components.find((kind, arguments))
    if component is None:
        component = components.keep(kind, arguments, kind(without_handle(cluster), *arguments))
    return component


def topic_component_of[ClusterT: ClusterCore, ComponentT: Component](
    cluster: ClusterT, kind: Callable[[ClusterT, str], ComponentT], topic: str
) -> ComponentT:
    """Like `component_of`, for a cache that is dropped some time after its topic has been deleted."""
    components = cluster._components
    component: ComponentT | None = components.find((kind, (topic,)))
    if component is None:
        created = kind(without_handle(cluster), topic)
        component = components.keep_for_topic(kind, topic, created, partial(_topic_names, cluster))
    return component


def _topic_names(cluster: ClusterCore) -> Container[str]:
    check_may_block()
    return cluster._backend.topics


class _Callback(NamedTuple):
    close: Callable[[], object]


def before_closing(cluster: ClusterCore, call: Callable[[], object]) -> Callable[[], None]:
    """Register a function to be called when the components are closed. Return a function that unregisters it."""
    return cluster._components.add(_Callback(call))
