"""Choose the one process that moves a schedule's jobs.

This only prevents movers from fencing each other repeatedly. The transactional id provides the safety.
"""

from typing import Final

from streamlog.client.cluster_core import is_remote
from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.client.services.locks import NamedLock, named_lock
lazy from streamlog.client.services.cluster_clients import ClusterClients

SESSION_MS: Final = 6_000
"""The lowest session timeout that Kafka allows by default."""
HEARTBEAT_MS: Final = 500


class Election:
    """A candidacy for a named lock or, on Kafka, for the schedule's partition in a consumer group."""

    def __init__(self, cluster: ClusterClients, name: str) -> None:
        self._cluster, self._name = cluster, name
        self._lock: NamedLock | None = None
        self._member: Consumer | None = None

    def is_won(self) -> bool:
        """Take part without blocking, and return whether this candidate is elected."""
        if not is_remote(self._cluster):
            self._lock = self._lock or named_lock(self._cluster, self._name)
            return self._lock.is_held or self._lock.acquire()
        if self._member is None:
            member = self._cluster.consumer(
                group_id=self._name,
                enable_auto_commit=False,
                auto_offset_reset="latest",
                partition_assignment_strategy="cooperative-sticky",
                session_timeout_ms=SESSION_MS,
                heartbeat_interval_ms=HEARTBEAT_MS,
            )
            engine_of(member).is_internal = True
            member.subscribe([self._name])
            self._member = member
        if self._member.poll(0):
            self._member.pause(*self._member.assignment)
        return bool(self._member.assignment)

    def withdraw(self) -> None:
        """Let another candidate win. Idempotent."""
        member, self._member = self._member, None
        if self._lock is not None:
            self._lock.release()
        if member is not None:
            member.close()
