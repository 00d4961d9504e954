"""In-memory records of what a process has observed: cluster events, and which producers write to which topics.

Both are bounded and take no lock, because brokers update them inside turns.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import msgspec

from streamlog.record import TopicPartition
from streamlog.runtime.clock import Clock

EVENTS_MAX: Final = 1_000
PRODUCER_EDGES_MAX: Final = 10_000
PROCESS: Final = "process "
"""The prefix of the name under which all embedded producers of one process are counted."""


class Event(msgspec.Struct, frozen=True):
    """A change in a cluster, as returned by `Cluster.events`.

    Attributes:
        timestamp: The time of the change, in milliseconds since the epoch.
        kind: `"election"`, `"isr"`, `"broker"`, `"controller"`, `"rebalance"`, `"topic"`, `"connector"`,
            `"query"`, `"truncation"` if a replica removed its last records, or
            `"gap"` if records were deleted before a group read them.
        message: A description, such as `"broker 2 became the leader of orders-0"`.
        broker: The broker that the event is about, if any.
        group: The consumer group that rebalanced or missed records.
        partitions: The partitions whose leader or in-sync replicas changed, or whose records were missed or removed.
        name: The name of the topic, connector or query that changed.
        offsets: For a truncation, the new and the old end offset. `range(*offsets)` are the removed offsets.
    """

    timestamp: int
    kind: str
    message: str
    broker: int | None = None
    group: str | None = None
    partitions: tuple[TopicPartition, ...] = ()
    name: str | None = None
    offsets: tuple[int, int] | None = None


class EventLog:
    """The most recent events."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._events: deque[Event] = deque(maxlen=EVENTS_MAX)

    def add(self, kind: str, message: str, **details: Any) -> None:
        """Record an event that has just happened. `details` are further attributes of `Event`."""
        self._events.append(Event(self._clock.wall_ms(), kind, message, **details))

    def since(self, timestamp: int) -> list[Event]:
        """Return the events at or after a time, oldest first."""
        return [event for event in self._events.copy() if event.timestamp >= timestamp]


class ProducerCounts:
    """The number of records that each producer has written to each topic."""

    def __init__(self) -> None:
        self._totals: dict[tuple[str, str], int] = {}
        self._sources: dict[Callable[[], Mapping[str, int]], str] = {}

    def add(self, producer: str, topic: str, records: int) -> None:
        """Count records. If there are too many pairs of producer and topic, drop the least recently used."""
        totals, key = self._totals, (producer, topic)
        totals[key] = totals.pop(key, 0) + records
        if len(totals) > PRODUCER_EDGES_MAX:
            for old in list(totals)[: PRODUCER_EDGES_MAX // 10]:
                totals.pop(old, None)

    def track(self, producer: str, source: Callable[[], Mapping[str, int]]) -> None:
        """Include a producer that keeps its own counts by topic, so that sending costs nothing extra."""
        self._sources[source] = producer

    def release(self, source: Callable[[], Mapping[str, int]]) -> None:
        """Keep the final counts of a tracked producer that has closed. Idempotent."""
        producer = self._sources.pop(source, None)
        if producer is not None:
            for topic, records in source().items():
                self.add(producer, topic, records)

    def totals(self) -> Iterable[tuple[str, str, int]]:
        """Return (producer, topic, records) for each pair."""
        totals = self._totals.copy()
        for source, producer in self._sources.copy().items():
            for topic, records in source().items():
                totals[producer, topic] = totals.get((producer, topic), 0) + records
        return [(producer, topic, records) for (producer, topic), records in totals.items()]
