"""The sampler, which runs all probes within one CPU budget."""

from typing import Any, Final

from streamlog.runtime import Runtime
from streamlog.ui.sampling.components import ComponentsProbe
from streamlog.ui.sampling.contents import ContentsProbe
from streamlog.ui.sampling.groups import GroupsProbe
from streamlog.ui.sampling.owner import EventsProbe, MetricsProbe
from streamlog.ui.sampling.partitions import PartitionsProbe
from streamlog.ui.sampling.probe import Budget, Probe
from streamlog.ui.sampling.queues import QueuesProbe
lazy from streamlog import Cluster

FIRST_SAMPLE_MS: Final = 5_000
CHEAP_MS: Final = 8
FRESH_MS: Final = 60
OVERDUE_MS: Final = 3_000
STOP_MS: Final = 3_000


class Sampler:
    """The probes of one cluster."""

    def __init__(self, cluster: Cluster, runtime: Runtime, is_kafka: bool) -> None:
        self._clock = runtime.clock
        self.started_ms = runtime.clock.wall_ms()
        shared = cluster, runtime, Budget()
        self.partitions = PartitionsProbe(*shared, is_kafka)
        self.groups = GroupsProbe(*shared)
        self.queues = QueuesProbe(*shared, [])
        self.events = EventsProbe(*shared, self.partitions.wake)
        self.metrics = MetricsProbe(*shared)
        self.components = ComponentsProbe(*shared)
        self.contents = ContentsProbe(*shared, self.partitions, self.components, self.queues)
        self._sources: list[Probe[Any]] = [
            self.partitions,
            self.groups,
            self.queues,
            self.events,
            self.components,
        ]
        self.probes: list[Probe[Any]] = [*self._sources, self.metrics, self.contents]

    def start(self) -> None:
        """Start the probes, and wait a few seconds for their first samples."""
        self.refresh(*self.probes, timeout_ms=FIRST_SAMPLE_MS)

    def refresh(self, *probes: Probe[Any], timeout_ms: int = 2_000) -> None:
        """Sample now, and wait until that is done or the timeout expires."""
        deadline_ms = self._clock.monotonic_ms() + timeout_ms
        independent = [probe for probe in probes if probe is not self.contents]
        for stage in (independent, [probe for probe in probes if probe is self.contents]):
            for waiter in [probe.request() for probe in stage]:
                waiter.wait(max(0, deadline_ms - self._clock.monotonic_ms()))

    def freshen(self) -> None:
        """Repeat the cheap samples, so that a newly opened page shows what has just changed."""
        probes = [*self._sources, self.contents]
        cheap = [probe for probe in probes if max(probe.cost_ms, probe.running_ms) < CHEAP_MS]
        self.refresh(*cheap, timeout_ms=FRESH_MS)

    def outdated(self) -> dict[str, int]:
        """Return the age, in milliseconds, of each sample that the CPU budget or a slow cluster has left overdue."""
        now_ms = self._clock.wall_ms()
        ages = {probe: now_ms - (probe.sampled_ms or now_ms) for probe in self.probes}
        return {probe.name: age for probe, age in ages.items() if age > probe.interval_ms_min + OVERDUE_MS}

    def stop(self) -> None:
        for probe in self.probes:
            probe.stop(0)
        deadline_ms = self._clock.monotonic_ms() + STOP_MS
        for probe in self.probes:
            probe.stop(max(0, deadline_ms - self._clock.monotonic_ms()))
