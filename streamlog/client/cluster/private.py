"""Clusters that the library opens for an object such as `Streams(":memory:", ...)`, and closes when they are dropped.

The registry references every open cluster, so the owner gets a handle: a second object that shares the cluster's
state (see `client.lifeline`). A thread closes the cluster when the handle is garbage-collected. The finalizer
cannot do so, because it may run while any lock is held.

A cluster that has executed SQL or started a listener may be working in the background, and stays open.
"""

import atexit
import gc
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, Self, cast
lazy from os import PathLike

from streamlog.client.cluster.cluster import Cluster
from streamlog.client.lifeline import Lifeline
from streamlog.runtime import call_in_thread
lazy from streamlog.client.admin import Listener
lazy from streamlog.client.state_store import StateStore
lazy from streamlog.runtime import Task

UNCOLLECTED_MAX: Final = 16
"""The number of clusters that can be opened between two garbage collections.

A process has address space for about 80 clusters, and the collector does not know how scarce they are.
"""


class PrivateCluster(Cluster):
    """The handle of a cluster. Its slots are the only state that the registry cannot reach."""

    __slots__ = ("_cluster", "_lifeline", "_schemas")

    def __init__(self, cluster: Cluster, on_dropped: Callable[[], None]) -> None:
        self.__dict__ = vars(cluster)
        self._cluster, self._lifeline, self._schemas = cluster, Lifeline(), None
        self._lifeline.on_dropped = on_dropped

    def listen(self, host: str = "127.0.0.1", port: int = 0, **options: Any) -> Listener:
        listener = super().listen(host, port, **options)
        self._listening_handle = self  # in the shared state, so that the registry keeps it alive
        return listener

    def state_store(self, name: str, directory: str | PathLike[str] | None = None) -> StateStore:
        return self._cluster.state_store(name, directory)  # an open store must not keep the handle alive

    def _without_handle(self) -> Self:
        return self if self._has_remote_schemas else cast("Self", self._cluster)

    def _close(self, *, exit_exception: BaseException | None = None, commit: bool = True) -> None:
        self._cluster._close(exit_exception=exit_exception, commit=commit)


class _PrivateClusters:
    """The private clusters of this process."""

    def __init__(self) -> None:
        self._clusters: dict[Cluster, Task | None] = {}
        """The open clusters, each with the thread that is closing it, if it has been dropped."""
        self._fewest = 0
        """The lowest number of them since the last garbage collection that was started here."""
        self._is_exiting = False

    def open(self, connect: Callable[[], Cluster]) -> Cluster:
        """Open a cluster with `connect`, and return its handle. First release the clusters that were dropped."""
        self._fewest = min(self._fewest, self._open_count())
        if len(self._clusters) >= self._fewest + UNCOLLECTED_MAX:
            gc.collect()
            self._fewest = self._open_count()
        cluster = connect()
        self._clusters[cluster] = None
        atexit.unregister(self._before_exit)
        atexit.register(self._before_exit)  # last, so that it runs before the hook that closes all clusters
        return PrivateCluster(cluster, partial(self._on_dropped, cluster))

    def _open_count(self) -> int:
        """Wait for the clusters that are being closed, and return the number of the others."""
        for cluster, closer in self._clusters.copy().items():
            if closer is not None and not cluster._backend.is_foreign:
                closer.join()
            if closer is not None or cluster.closed:
                self._clusters.pop(cluster, None)
        return len(self._clusters)

    def _before_exit(self) -> None:
        """Let the closing threads finish, and leave the remaining clusters to the exit hook."""
        self._is_exiting = True
        self._open_count()

    def _on_dropped(self, cluster: Cluster) -> None:
        if cluster.closed or self._is_exiting:
            self._clusters.pop(cluster, None)
            return
        with suppress(RuntimeError):  # no thread can be started: the cluster is closed at exit
            self._clusters[cluster] = call_in_thread(cluster._backend.runtime, cluster.close)


open_private: Final = _PrivateClusters().open
