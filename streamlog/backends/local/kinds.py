"""The classes of local backends, found by their kind, so that a process without brokers need not import them."""

from typing import TypeIs, cast

from streamlog.client.services.internals import backend_of, is_shared
lazy from streamlog.backends.local.shared import SharedDirectory
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.cluster.cluster import BrokerCluster


def is_broker_cluster(backend: Backend | None) -> TypeIs[BrokerCluster]:
    """Return whether a backend runs brokers."""
    return backend is not None and backend.kind == "exclusive"


def shared_directory_of(cluster: Cluster) -> SharedDirectory | None:
    """Return the backend of a cluster that was opened with `shared=True`, and None for any other."""
    return cast("SharedDirectory", backend_of(cluster)) if is_shared(cluster) else None
