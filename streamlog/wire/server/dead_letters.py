"""Write the dead letters of share groups on behalf of Kafka clients, which leave that to the broker."""

from functools import partial
from typing import Final
lazy from collections.abc import Callable
lazy from concurrent.futures import Executor

from streamlog.errors import StreamlogError
from streamlog.runtime.limited_log import LimitedLog
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.remote_clients.share_reading import machine_of
lazy from streamlog.wire.server.reactor import Reactor

CHECK_MS: Final = 100
RETRY_MS: Final = 1_000


class DeadLetters:
    """Checks a group for as long as it has locked records, since they can die after their client has left."""

    def __init__(self, cluster: BrokerCluster, reactor: Reactor, workers: Callable[[], Executor]) -> None:
        self.write: Callable[[str], None] = lambda group_id: None
        """Writes a group's letters. `Cluster.listen` sets it, because that takes a producer."""
        self._cluster, self._reactor, self._workers = cluster, reactor, workers
        self._log = LimitedLog("streamlog.consumer", "listener", cluster.runtime.clock)
        self._groups: set[str] = set()
        self._is_writing = False
        """Only one worker thread writes, so that an unavailable topic cannot occupy them all."""

    def watch(self, group_id: str) -> None:
        """Start checking a group. Must be called in the reactor thread."""
        if group_id not in self._groups:
            self._groups.add(group_id)
            self._reactor.later(CHECK_MS, partial(self._check, group_id))

    def _check(self, group_id: str) -> None:
        self._groups.discard(group_id)
        try:
            partitions = machine_of(self._cluster, group_id).state.partitions.values()
        except StreamlogError:
            return self.watch(group_id)
        if not self._is_writing and any(partition.dying for partition in partitions):
            self._workers().submit(self._write, group_id)
            self._is_writing = True
            self._groups.add(group_id)
        elif any(partition.held or partition.dying for partition in partitions):
            self.watch(group_id)

    def _write(self, group_id: str) -> None:
        delay_ms = CHECK_MS
        try:
            self.write(group_id)
        except Exception as error:
            delay_ms = RETRY_MS
            if not self._cluster.closed:
                message = "cannot write the dead letters of share group %r, and will retry: %s"
                self._log.warn("failed writes of dead letters", message, group_id, error)
        self._reactor.soon(partial(self._on_written, group_id, delay_ms))

    def _on_written(self, group_id: str, delay_ms: int) -> None:
        self._is_writing = False
        self._reactor.later(delay_ms, partial(self._check, group_id))
