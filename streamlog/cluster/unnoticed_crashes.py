"""Delay the failover after a crash by one session, as Kafka's controller does.

Only a cluster with a listener uses this, because the timeouts of its Kafka clients must meet the same outage as on
Kafka. The leases alone would not do: brokers check them, and there may be none left to fence the crashed ones.
"""

from contextlib import suppress

from streamlog.broker.controller.controller import BrokerLost
from streamlog.broker.turns.pending import INTERNAL_WAIT_MS
from streamlog.broker.turns.retries import RETRY_MS
from streamlog.errors import StreamlogError
from streamlog.runtime import Service
lazy from streamlog.broker.controller.metadata import MetadataLog


class UnnoticedCrashes:
    """The crashed brokers that have not been reported to the controller. They are reported in the order of crashing."""

    def __init__(self, metadata: MetadataLog) -> None:
        self._metadata = metadata
        self._due_ms: dict[int, int] = {}
        self._lock = metadata.runtime.turn_lock()  # a late report would fence a broker that has restarted
        self._service = Service(metadata.runtime, "streamlog-crashes", self.report_due)

    def add(self, broker_id: int, due_ms: int) -> None:
        self._due_ms.setdefault(broker_id, due_ms)
        self.wake()

    def report(self, broker_id: int) -> None:
        """Report a broker now if it is waiting, after those that crashed earlier."""
        with self._lock:
            while broker_id in self._due_ms:
                first = next(iter(self._due_ms.copy()))
                self._metadata.call(BrokerLost(first), INTERNAL_WAIT_MS)
                self._due_ms.pop(first, None)

    def report_all(self) -> None:
        """Report every crash now, so that closing does not wait for a dead leader or coordinator."""
        with suppress(StreamlogError):
            for broker_id in self._due_ms.copy():
                self.report(broker_id)

    def report_due(self, now_ms: int) -> int | None:
        """Report the brokers whose sessions have expired, and return the time at which the next one expires."""
        with self._lock:
            for broker_id, due_ms in self._due_ms.copy().items():
                if due_ms > now_ms:
                    return due_ms
                try:
                    self.report(broker_id)
                except StreamlogError:  # the disk is full, or the cluster is closing
                    return now_ms + RETRY_MS
        return None

    def wake(self) -> None:
        if self._due_ms:
            self._service.wake()

    def stop(self) -> None:
        self._service.stop()
