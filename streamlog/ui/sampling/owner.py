"""Sample what only the process that runs the brokers knows: events and metrics."""

from collections.abc import Callable, Hashable
from typing import Final

import msgspec

from streamlog.errors import UnsupportedOperationError
from streamlog.runtime import Runtime
from streamlog.ui.sampling.probe import Budget, Probe
lazy from streamlog import Cluster
lazy from streamlog.runtime.activity import Event

EVENTS_MAX: Final = 1_000
SERIES_MAX: Final = 1_500
WATCHED_MAX: Final = 50
PRODUCE_TIME: Final = "kafka.network:type=RequestMetrics,name=TotalTimeMs,request=Produce"
BYTES_IN: Final = "kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec"
MAIN_ATTRIBUTES: Final = ("Value", "99thPercentile", "Count")
"""The attributes whose history is kept without being requested, in order of preference."""


class EventsSample(msgspec.Struct, frozen=True):
    """The recent events, oldest first, or the reason why they are unavailable."""

    events: "list[Event]" = []
    unavailable: str | None = None


class EventsProbe(Probe[EventsSample]):
    """Collects events, and calls `on_change` when leaders or brokers have changed."""

    name = "events"
    share = 0.05
    interval_ms_min = 500

    def __init__(
        self, cluster: Cluster, runtime: Runtime, budget: Budget, on_change: Callable[[], None]
    ) -> None:
        super().__init__(cluster, runtime, budget, EventsSample())
        self._on_change = on_change

    def sample(self, now_ms: int) -> EventsSample:
        known = self.result.events
        since_ms = known[-1].timestamp if known else 0
        try:
            recent = self.cluster.events(since_ms)
        except UnsupportedOperationError as error:
            return EventsSample(unavailable=str(error))
        overlap = [event for event in known if event.timestamp == since_ms]
        new = [event for event in recent if event not in overlap]
        if any(event.kind in ("election", "isr", "broker", "controller") for event in new):
            self._on_change()
        return EventsSample((known + new)[-EVENTS_MAX:] if new else known)


class MetricsSample(msgspec.Struct, frozen=True):
    """The attributes of each MBean, or the reason why they are unavailable."""

    values: dict[str, dict[str, float]] = {}
    unavailable: str | None = None

    def get(self, mbean: str, attribute: str) -> float | None:
        return self.values.get(mbean, {}).get(attribute)


class MetricsProbe(Probe[MetricsSample]):
    """Samples the owner's metrics. History keys are (MBean, attribute).

    A large cluster has tens of thousands of MBeans. Those of single topics and partitions therefore have a
    history only from the time that they are first charted.
    """

    name = "metrics"
    share = 0.1
    interval_ms_min = 4_000

    def __init__(self, cluster: Cluster, runtime: Runtime, budget: Budget) -> None:
        super().__init__(cluster, runtime, budget, MetricsSample())
        self._watched: tuple[tuple[str, str], ...] = ()

    def watch(self, mbean: str, attribute: str) -> None:
        """Keep the history of an attribute from now on."""
        if (mbean, attribute) not in self._watched:
            self._watched = (*self._watched, (mbean, attribute))[-WATCHED_MAX:]

    def sample(self, now_ms: int) -> MetricsSample:
        self.is_remote = not self.cluster.is_owner
        try:
            metrics = self.cluster.owner_metrics()
        except UnsupportedOperationError as error:
            self.history.add(now_ms, {})
            return MetricsSample(unavailable=str(error))
        sample = MetricsSample({name: metrics[name] for name in metrics})
        values: dict[Hashable, float | None] = {key: sample.get(*key) for key in self._watched}
        for name, attributes in sample.values.items():
            if ",topic=" not in name and len(values) < SERIES_MAX:
                attribute = main_attribute(attributes)
                if attribute is not None:
                    is_empty = attribute == "99thPercentile" and not attributes["Count"]
                    values[name, attribute] = None if is_empty else attributes[attribute]
        self.history.add(now_ms, values)
        return sample


def main_attribute(attributes: dict[str, float]) -> str | None:
    """Return the attribute that best represents an MBean."""
    return next((name for name in (*MAIN_ATTRIBUTES, *attributes) if name in attributes), None)
