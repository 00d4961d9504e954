"""Three brokers that can fail, and the passing of time on them. `kafka.py` has the real ones."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from threading import Thread
from typing import Any
from zlib import crc32

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.testing import MovingClock, Simulation

# The IDs are not sorted, so that a test can tell the first replica from the one with the lowest ID.
BROKERS = A, B, C = 2, 0, 1
NAMES = {A: "A", B: "B", C: "C"}


class Brokers:
    """The timeouts and the clock of a cluster. A subclass provides `apply`."""

    lag_seconds = 3
    session_seconds = 7
    patience_seconds = 60
    """The longest wait for something that must happen."""
    watch_seconds = 0.5
    """The wait for something that must not happen. A busy machine can only make such a check less strict."""
    blocked_seconds = 4
    """The wait for something that happens with only some of the brokers and clients."""
    poll_seconds = 0.05

    def options(self) -> dict[str, object]:
        return {
            "replica.lag.time.max.ms": self.lag_seconds * 1000,
            "replica.fetch.wait.max.ms": 100,
            "broker.session.timeout.ms": self.session_seconds * 1000,
            "broker.heartbeat.interval.ms": 500,
            "auto.leader.rebalance.enable": "false",
            "auto.create.topics.enable": "false",
            "group.initial.rebalance.delay.ms": 0,
            # With one partition, all groups or transactions have its leader as their coordinator.
            "offsets.topic.num.partitions": 1,
            "transaction.state.log.num.partitions": 1,
        }

    def apply(self, operation: str, broker: int) -> None:
        """Call `crash`, `stop`, `start`, `pause` or `resume` on a broker, or `isolate` or `heal` it."""
        raise NotImplementedError

    def log_end_offset(self, topic: str, leader: int) -> int:
        """Return the offset after the leader's last record in partition 0, whether or not it is replicated."""
        raise NotImplementedError

    def high_watermark(self, topic: str, broker: int) -> int:
        """Return the high watermark that a leader or follower of partition 0 knows."""
        raise NotImplementedError

    def now(self) -> float:
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def skip(self, seconds: float) -> None:
        """Move the brokers' clock ahead, if possible. The caller still waits for the effect that it needs."""

    def in_background(self, call: Callable[[], Any]) -> list[Any]:
        """Start a call, and return a list that gets its result."""
        results: list[Any] = []
        Thread(target=lambda: results.append(call()), daemon=True).start()
        return results

    def within(self, seconds: float, condition: Callable[[], Any]) -> Any:
        """Return the first true result of `condition`, or its last result if the time runs out."""
        deadline = self.now() + seconds
        while not (result := condition()) and self.now() < deadline:
            self.sleep(self.poll_seconds)
        return result

    def until(self, condition: Callable[[], Any], what: str) -> Any:
        """Return the first true result of `condition`, or fail."""
        result = self.within(self.patience_seconds, condition)
        assert result, f"timed out waiting until {what}"
        return result


class EmbeddedBrokers(Brokers):
    cluster: streamlog.Cluster

    def open(self, runtime, eligible_leader_replicas: bool) -> streamlog.Cluster:
        self.cluster = streamlog.open(
            ":memory:",
            brokers=3,
            config=self.options(),
            runtime=runtime,
            eligible_leader_replicas=eligible_leader_replicas,
        )
        return self.cluster

    def apply(self, operation, broker):
        if operation == "isolate":
            self.cluster.network.partition({broker}, set(BROKERS) - {broker})
        elif operation == "heal":
            self.cluster.network.heal()
        else:
            getattr(self.cluster.brokers[broker], operation)()

    def log_end_offset(self, topic, leader):
        return self.cluster.topic(topic)[0].replica_states()[leader].log_end_offset

    def high_watermark(self, topic, broker):
        replica = brokers_of(self.cluster).peers.running(broker).partitions.get((topic, 0))
        return -1 if replica is None else replica.state.high_watermark


class ListeningBrokers(EmbeddedBrokers):
    """streamlog with real threads and a listener.

    The timeouts are so long that they expire only when a scenario skips them, however busy the machine is.
    """

    lag_seconds = 30
    session_seconds = 240
    patience_seconds = blocked_seconds = 25
    watch_seconds = 0.15
    poll_seconds = 0.01

    def __init__(self) -> None:
        self.clock = MovingClock()
        self.addresses: list[str] = []

    def skip(self, seconds):
        self.clock.advance(seconds)


class SimulatedBrokers(EmbeddedBrokers):
    """streamlog in virtual time, with the timeouts that Kafka has."""

    def __init__(self, seed: int) -> None:
        self.simulation = Simulation(seed)

    def now(self):
        return self.simulation.now_ms / 1000

    def sleep(self, seconds):
        self.simulation.sleep(seconds)

    def in_background(self, call):
        results = []
        self.simulation.spawn(lambda: results.append(call()))
        return results


@contextmanager
def listening_brokers(eligible_leader_replicas: bool) -> Iterator[ListeningBrokers]:
    brokers = ListeningBrokers()
    with brokers.open(brokers.clock.runtime(), eligible_leader_replicas) as cluster:
        brokers.addresses = cluster.listen().bootstrap_servers.split(",")
        yield brokers


@contextmanager
def simulated_brokers(eligible_leader_replicas: bool, seed: str) -> Iterator[SimulatedBrokers]:
    brokers = SimulatedBrokers(crc32(seed.encode()))
    try:
        with brokers.open(brokers.simulation, eligible_leader_replicas):
            yield brokers
    finally:
        brokers.simulation.end_actors()
