"""Read what only the process that runs the brokers knows: their metrics, their events and their producers."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from streamlog.client.cluster.internals import backend_of
from streamlog.errors import UnsupportedOperationError

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.metrics import Metrics
    from streamlog.runtime.activity import Event


def events(cluster: Cluster, since_ms: int) -> list[Event]:
    """Implement `Cluster.events`."""
    _check_owner(cluster, "events")
    return backend_of(cluster).metrics.events.since(since_ms)


def metrics(cluster: Cluster) -> Metrics:
    """Implement `Cluster.owner_metrics`."""
    _check_owner(cluster, "metrics")
    return cluster.metrics()


def produced(cluster: Cluster) -> Iterable[tuple[str, str, int]]:
    """Return the known number of records for each producer and topic."""
    return backend_of(cluster).metrics.produced.totals()


def _check_owner(cluster: Cluster, what: str) -> None:
    backend = backend_of(cluster)
    if backend.own_name or backend.directory.read_only:
        raise UnsupportedOperationError(f"the brokers' {what} are known only to the process that runs them")
