"""The faults of `streamlog_path`, which exist before its clusters are opened and outlast their closing."""

from typing import Any, cast

from streamlog.client.services.internals import is_embedded
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import IllegalStateError
from streamlog.testing.request_faults import Fault, Faults
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.testing.directories import DirectoryRuntime


class DirectoryFaults(Faults):
    """One set of rules for the clusters in a test's directory, and for any `others` that the test has."""

    def __init__(self, runtime: DirectoryRuntime, others: list[Cluster]) -> None:
        self._runtime, self._others = runtime, others
        super().__init__(cast(Any, runtime))

    def _attach(self, cluster: object) -> None:
        target = self._runtime
        target.on_start, target.on_open = self._install_in_brokers, self._install
        for opened in [*self._others, *target.clusters]:
            self._install(opened)

    def judge(self, api: str, topics: frozenset[str]) -> tuple[Fault | None, int]:
        """Exempt descriptions. An application declares its topics as it starts, which would use the faults up."""
        return (None, 0) if topics == {FLOW_TOPIC} else super().judge(api, topics)

    def _cluster_of(self, group: str) -> Cluster:
        clusters = list(filter(is_embedded, [*self._others, *self._runtime.clusters]))
        if not clusters:
            raise IllegalStateError(f"cannot reach group {group!r}; open streamlog_path for writing first")
        return next((cluster for cluster in clusters if group in cluster.groups), clusters[0])
