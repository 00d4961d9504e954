"""Read what only the process that runs the brokers knows: their metrics, their events and their producers.

Other processes send a request to the owner of a shared directory, which calls `answer`. The relay for such
requests is in a higher layer, so its import is lazy.
"""

from collections.abc import Iterable
from typing import Any, Final

import msgspec

from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.errors import StorageError, StreamlogTimeoutError, UnsupportedOperationError
from streamlog.metrics import Metrics
from streamlog.runtime.activity import Event
lazy from streamlog.backends.local import relay
lazy from streamlog.client.cluster.cluster import Cluster

TIMEOUT_MS: Final = 5_000


def events(cluster: Cluster, since_ms: int) -> list[Event]:
    """Implement `Cluster.events`. A guest adds the events of its own connectors and queries."""
    own = backend_of(cluster).metrics.events.since(since_ms)
    if cluster.is_owner:
        return own
    of_owner = msgspec.convert(_ask_owner(cluster, "events", since_ms=since_ms), list[Event])
    known = set(of_owner)
    return sorted(
        [*of_owner, *(event for event in own if event not in known)], key=lambda event: event.timestamp
    )


def metrics(cluster: Cluster) -> Metrics:
    """Implement `Cluster.owner_metrics`."""
    return cluster.metrics() if cluster.is_owner else Metrics(_ask_owner(cluster, "metrics"))


def produced(cluster: Cluster) -> Iterable[tuple[str, str, int]]:
    """Return the records by producer and topic: all that the owner has seen, or else those of this process."""
    if not cluster.is_owner:
        try:
            return msgspec.convert(_ask_owner(cluster, "producers"), list[tuple[str, str, int]])
        except UnsupportedOperationError, StreamlogTimeoutError:
            pass
    return backend_of(cluster).metrics.produced.totals()


def answer(cluster: Cluster, request: dict[str, Any]) -> Any:
    """Answer a request from another process."""
    registry = backend_of(cluster).metrics
    if request.get("subject") == "events":
        return registry.events.since(int(request["since_ms"]))
    if request.get("subject") == "metrics":
        return dict(cluster.metrics())
    return list(registry.produced.totals())


def _ask_owner(cluster: Cluster, subject: str, **arguments: object) -> Any:
    directory = backend_of(cluster).directory
    reason = "a Kafka broker does not report them to clients"
    if not is_remote(cluster):
        reason = "no process has the directory open with shared=True"
        try:
            for found in relay.ask(
                directory.location, {"subject": subject, **arguments}, TIMEOUT_MS, plugin=__name__
            ):
                return found
        except relay.NoListenerError:
            pass
        except (StorageError, RuntimeError) as error:
            reason = str(error)
    raise UnsupportedOperationError(f"the brokers' {subject} are unknown: {reason}")
