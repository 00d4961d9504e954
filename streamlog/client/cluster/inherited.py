"""Continue a cluster and its producers in a forked child, for the backends that can reconnect."""

import weakref
from typing import Any, cast

from streamlog.client.cluster.registry import OpenCluster, registry
from streamlog.client.cluster.worker_exit import worker_exit
from streamlog.client.cluster_core import check_open
from streamlog.client.services.internals import renew_after_fork
from streamlog.errors import ClosedError
from streamlog.runtime import new_process_lock
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.producing.backend import ProducerBackend
lazy from streamlog.client.producing.producer import Producer, replace_backend


def continue_in_child(opened: OpenCluster) -> None:
    """Make an inherited cluster this process's own. Its backend must have dropped the parent's state."""
    if not opened.backend.closed:
        registry.clusters[opened.key] = opened
    for cluster in list(opened.handles):
        for producers in renew_after_fork(cluster):
            InheritedProducer(cluster, producers)
    worker_exit.register()


class InheritedProducer:
    """A producer's backend in a forked child. It replaces itself with a new, empty one at first use.

    The records that were batched at the fork are the parent's to send.
    """

    is_foreign = True  # so closing it does nothing
    is_closed = False
    is_in_loop = False
    pending_records = records_failed = 0
    transactions = None

    def __init__(self, cluster: Cluster, producers: list[Producer]) -> None:
        """Install the backend in the cluster's and the application's object for one producer."""
        self.given_config = producers[0]._backend.given_config
        self.config = self.given_config
        self.topics: dict[str, Any] = {}
        self._cluster = cluster
        self._producers = [weakref.ref(producer) for producer in producers]
        self._lock = new_process_lock()
        self._successor: ProducerBackend | None = None
        self._install(cast("ProducerBackend", self))

    def __repr__(self) -> str:
        return f"<Producer {'closed' if self.is_closed else 'inherited through fork'}>"

    def __getattr__(self, name: str) -> Any:
        with self._lock:
            if self.is_closed:
                raise ClosedError("this producer is closed; create a new one with cluster.producer(...)")
            if self._successor is None:
                check_open(self._cluster)
                self._successor = self._cluster._clients.producer(self.config, None)
                self._install(self._successor)
        return getattr(self._successor, name)

    def after_own_step(self, call: object) -> bool:
        return False

    def _install(self, backend: ProducerBackend) -> None:
        for producer in filter(None, (reference() for reference in self._producers)):
            replace_backend(producer, backend)
