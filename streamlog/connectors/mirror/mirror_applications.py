"""Keep an application or query from starting on the target unless it was at rest while it was copied.

A mirror copies changelogs, outputs and offsets at different moments. They agree if the application has neither
committed nor written state from some moment until its offsets were read, and the copy has reached the end offsets of
that moment.

Otherwise the stores topic of the copy has the entry `MIRRORING`. That entry is also written before any state is copied,
so that a mirror which is killed leaves it behind.
"""

from contextlib import suppress
from typing import NamedTuple
lazy from collections.abc import Callable, Collection, Mapping

from streamlog.client.groups.consumer_group import committed_with_metadata
from streamlog.client.services.flow_registry import components
from streamlog.errors import AuthorizationError
from streamlog.streams.deployment.manifest import MIRRORING, write_recorded
from streamlog.streams.deployment.moving import STORES, applications
from streamlog.streams.tasks.store_signatures import stored_entries
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import TopicPartition

type Offsets = Mapping[TopicPartition, int]


def program_groups(cluster: Cluster) -> set[str]:
    """Return the groups of all applications and queries."""
    names = set(applications(cluster.topics))
    with suppress(AuthorizationError):
        parts = components(cluster).values()
        names |= {part.group for part in parts if part.group and part.kind in ("application", "query")}
    return names


class _Observation(NamedTuple):
    """The progress of an application at one moment."""

    commits: Offsets
    state_ends: Offsets
    ends: Offsets
    """The ends of all mirrored partitions just afterwards."""


class Applications:
    """The applications and queries whose offsets one run of a mirror copies."""

    def __init__(self, source: Cluster, target: Cluster) -> None:
        self._source, self._target = source, target
        self._observed: dict[str, _Observation] = {}
        self._owners: dict[str, str] = {}
        """The application of each changelog and repartition topic."""
        self._has_begun = False
        self._is_marked: dict[str, bool] = {}
        self.running: set[str] = set()
        """Those that have advanced during the run, and have not been copied at rest since."""

    def observe(self, groups: Collection[str], partitions: Collection[TopicPartition]) -> None:
        """Note the progress of each application, and mark those that have advanced since the last call."""
        state = applications(self._source.topics)
        topics = {tp.topic for tp in partitions}
        progress = {}
        for name in sorted(program_groups(self._source).intersection(groups)):
            commits = committed_with_metadata(self._source.consumer_group(name), None)
            own = state.get(name, [])
            needed = {*own, *(tp.topic for tp in commits), *[name + STORES] * (name in state)}
            if needed and needed <= topics:  # the copy of a part is left to the application's own checks
                self._owners |= dict.fromkeys(own, name)
                ends = self._ends([tp for tp in partitions if tp.topic in own], "read_uncommitted")
                progress[name] = {tp: commit.offset for tp, commit in commits.items()}, ends
        changed = [name for name in progress if self._observed.get(name, ())[:2] != progress[name]]
        self._observed = {name: known for name, known in self._observed.items() if name in progress}
        ends = self._ends(partitions if changed else (), "read_committed")
        for name in changed:
            if self._has_begun:
                self.running.add(name)
                self._mark(name, True)
            self._observed[name] = _Observation(*progress[name], ends)
        self._has_begun = True

    def before_writing(self, topics: Collection[str]) -> None:
        """Mark the applications whose state is about to get ahead of their copied offsets."""
        for name in {self._owners[topic] for topic in topics if topic in self._owners}:
            self._mark(name, True)

    def settle(
        self,
        groups: Collection[str],
        partitions: Collection[TopicPartition],
        has_reached: Callable[[Offsets], bool],
    ) -> None:
        """Let the applications start that were copied at rest. Call this after their offsets were copied."""
        before = dict(self._observed)
        self.observe(groups, partitions)
        for name, observation in before.items():
            if self._observed.get(name) is observation and has_reached(observation.ends):
                self.running.discard(name)
                # The source may itself be such a copy.
                self._mark(name, MIRRORING in stored_entries(self._source, name))

    def _mark(self, name: str, is_marked: bool) -> None:
        if name not in self._is_marked:
            self._is_marked[name] = MIRRORING in stored_entries(self._target, name)
        if self._is_marked[name] != is_marked:
            write_recorded(self._target, name, {MIRRORING: "true" if is_marked else None})
            self._is_marked[name] = is_marked

    def _ends(self, partitions: Collection[TopicPartition], isolation_level: str) -> Offsets:
        if not partitions:
            return {}
        with self._source.consumer(isolation_level=isolation_level) as consumer:
            return consumer.end_offsets(partitions)
