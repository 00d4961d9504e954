"""The methods of `Cluster` that describe it for monitoring: its data flow, its events and its metrics."""

from typing import cast

from streamlog.client.cluster_core import check_open
from streamlog.client.services.cluster_clients import ClusterClients
from streamlog.dates import datetime
from streamlog.errors.wording import invalid_argument
from streamlog.metrics import Metrics
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.cluster.flow import Flow, flow_of
lazy from streamlog.client.cluster.owner_view import events, metrics, produced
lazy from streamlog.client.cluster.queue_reports import queue_readings
lazy from streamlog.client.notebook_tables import cluster_html
lazy from streamlog.runtime.activity import Event


class MonitoringMixin(ClusterClients):
    """The monitoring methods of `Cluster`."""

    def metrics(self) -> Metrics:
        """Take a snapshot of all metrics.

        Returns:
            The metrics, keyed by Kafka's MBean names. `Metrics.prometheus` formats them for Prometheus.
        """
        check_open(self)
        with self._backend.together():  # batches the requests for consumer lag
            snapshot = self._backend.metrics.snapshot()
        queues = dict(queue_readings(cast("Cluster", self)))
        return snapshot | Metrics(queues) if queues else snapshot

    def flow(self) -> Flow:
        """Describe the data flow: which producers, connectors, applications and groups use which topics.

        Applications, queries and connectors appear once they have been started, also in other processes.
        Producers appear if this process or a reachable owner (see `events`) has seen them write.

        Returns:
            The nodes and edges of the graph.

        Example:
            ```python
            for edge in cluster.flow().edges:
                print(edge.source, "->", edge.target)
            ```
        """
        check_open(self)
        cluster = cast("Cluster", self)
        return flow_of(cluster, produced(cluster))

    def events(self, since: int | datetime | None = None) -> list[Event]:
        """Return the last 1,000 leader elections, ISR changes, truncations, rebalances and state changes.

        The process that runs the brokers keeps the events in memory. Other processes can read them if it
        opened the directory with `shared=True`.

        Args:
            since: Omit the events before this time, given as milliseconds since the epoch or a `datetime`.

        Returns:
            The events, oldest first.

        Raises:
            UnsupportedOperationError: The process that runs the brokers cannot be reached.
        """
        check_open(self)
        return events(cast("Cluster", self), _milliseconds(since))

    def owner_metrics(self) -> Metrics:
        """Take a snapshot of the metrics of the process that runs the brokers.

        In that process, this is the same as `metrics`. Other processes can read its metrics if it opened the
        directory with `shared=True`.

        Returns:
            The metrics, keyed by Kafka's MBean names.

        Raises:
            UnsupportedOperationError: The process that runs the brokers cannot be reached.
        """
        check_open(self)
        return metrics(cast("Cluster", self))

    def _repr_html_(self) -> str | None:
        """Return a table of the topics for notebooks."""
        return cluster_html(self)


def _milliseconds(since: object) -> int:
    if isinstance(since, datetime):
        return round(since.timestamp() * 1000)
    if since is None or (isinstance(since, int) and not isinstance(since, bool)):
        return since or 0
    allowed = "milliseconds since the epoch as an integer, or a datetime"
    raise invalid_argument("since", since, allowed)
