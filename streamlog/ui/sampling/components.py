"""Sample the data flow, and the states of connectors, persistent queries and schema subjects."""

from collections.abc import Callable, Hashable
from typing import Final

import msgspec

from streamlog.errors import StreamlogError
from streamlog.runtime import Runtime
from streamlog.ui.sampling.probe import Budget, Probe
lazy from streamlog import Cluster
lazy from streamlog.client.cluster.flow import FlowEdge, FlowNode
lazy from streamlog.connectors import ConnectorInfo

TIMEOUT_SECONDS: Final = 2


class QuerySample(msgspec.Struct, frozen=True):
    """A persistent query."""

    name: str
    state: str
    text: str
    error: str | None


class ComponentsSample(msgspec.Struct, frozen=True):
    """The flow graph and the components in it. `problems` has the reason for each part that is missing."""

    nodes: "dict[str, FlowNode]" = {}
    edges: "tuple[FlowEdge, ...]" = ()
    readers: "dict[str, FlowNode]" = {}
    """The node that uses each consumer group."""
    connectors: "list[ConnectorInfo]" = []
    queries: dict[str, QuerySample] = {}
    subjects: list[str] = []
    problems: dict[str, str] = {}

    def is_internal(self, topic: str) -> bool:
        node = self.nodes.get(f"topic:{topic}")
        return node is not None and node.is_internal

    def connector(self, name: str) -> ConnectorInfo | None:
        """Return a connector's status. If several workers have it, prefer one that has an error."""
        found = [connector for connector in self.connectors if connector.name == name]
        return min(
            found, key=lambda component: (component.error is None, component.state != "RUNNING"), default=None
        )


class ComponentsProbe(Probe[ComponentsSample]):
    """Samples components. History keys are (source id, target id), with the totals of producers."""

    name = "components"
    share = 0.1
    interval_ms_min = 2_000

    def __init__(self, cluster: Cluster, runtime: Runtime, budget: Budget) -> None:
        super().__init__(cluster, runtime, budget, ComponentsSample())

    def sample(self, now_ms: int) -> ComponentsSample:
        cluster, problems = self.cluster, {}

        def attempt[T](part: str, read: Callable[[], T], default: T) -> T:
            try:
                return read()
            except StreamlogError as error:
                problems[part] = str(error)
                return default

        # The flow is read second, so that it includes a connector that has just started.
        connectors: list[ConnectorInfo] = attempt(
            "connectors", lambda: cluster.connectors.status(timeout=TIMEOUT_SECONDS), []
        )
        flow = cluster.flow()
        totals: dict[Hashable, float | None] = {
            (edge.source, edge.target): edge.records for edge in flow.edges if edge.records is not None
        }
        self.history.add(now_ms, totals)
        has_queries = any(node.kind == "query" for node in flow.nodes)
        return ComponentsSample(
            {node.id: node for node in flow.nodes},
            flow.edges,
            {node.group: node for node in flow.nodes if node.group is not None},
            connectors,
            attempt("queries", self._queries, {}) if has_queries else {},
            attempt("subjects", cluster.schemas.subjects, []),
            problems,
        )

    def _queries(self) -> dict[str, QuerySample]:
        rows = self.cluster.sql("SHOW QUERIES EXTENDED", read_only=True)
        return {row.name: QuerySample(row.name, row.state, row.query, row.error) for row in rows}
