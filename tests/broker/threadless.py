"""A runtime with no threads and a manual clock, for tests that run the due ticks themselves."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

from streamlog.broker.requests import api
from streamlog.broker.turns.turn import Tick
from streamlog.cluster.cluster import BrokerCluster
from streamlog.runtime import Task, ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from tests.broker.builders import opened, produce

START_MS = 1_700_000_000_000


class NeverRun:
    """A task that was spawned but never runs."""

    def join(self, timeout_ms: int | None = None) -> bool:
        return True


class ThreadlessRuntime(ThreadedRuntime):
    """A runtime with real locks and waiters, a manual clock and no background threads.

    `spawned` lists the names of the threads that were requested.
    """

    def __init__(self, now_ms: int = START_MS, seed: int = 1) -> None:
        super().__init__(ManualClock(now_ms), seed)
        self.spawned: list[str] = []

    def spawn(self, name: str, run: Callable[[], None]) -> Task:
        self.spawned.append(name)
        return NeverRun()


def opened_still(path: Path, runtime: ThreadlessRuntime | None = None, **options: Any) -> BrokerCluster:
    """Open a broker cluster that does no background work."""
    return opened(path, runtime or ThreadlessRuntime(), **options)


def tick_after(cluster: BrokerCluster, ms: int) -> None:
    """Advance the clock and run the work that is due."""
    clock = cluster.runtime.clock
    assert isinstance(clock, ManualClock)
    clock.advance(ms)
    cluster.broker.call(Tick())


def produce_now(cluster: BrokerCluster, topic: str, number: int, *values: bytes) -> api.Produced:
    """Write one batch to one partition, with a timestamp from the cluster's clock."""
    return produce(cluster, topic, number, *values, timestamp=cluster.runtime.clock.wall_ms())
