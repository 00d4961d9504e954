"""A collector for prometheus-client, which the `metrics` extra installs."""

import os
from typing import Final

lazy from prometheus_client import Metric

from streamlog.client.services.internals import backend_of, blocking_of, is_remote
from streamlog.metrics import Metrics, full_name
from streamlog.runtime.http_server import require
lazy from streamlog.aio.cluster import Cluster as AsyncCluster
lazy from streamlog.client.cluster.cluster import Cluster

__all__ = ["Collector"]

CLIENT_DOMAINS: Final = ("kafka.producer:", "kafka.consumer:", "kafka.streams:")


class Collector:
    """Supplies a cluster's metrics to a prometheus-client registry, by reading them at each scrape.

    Every process of a shared directory reports the same figures for the brokers, consumer lag and queues, and
    adds those of its own clients. If the brokers' metrics cannot be read, the scrape fails. On `kafka://` there
    are only the clients' metrics. The names are those of `Metrics.prometheus`, with `_total` after a counter's.
    In prometheus-client's multiprocess mode, the clients' metrics also have a `pid` label.

    Args:
        cluster: A cluster of the blocking or the asyncio API.

    Raises:
        UnsupportedOperationError: The `metrics` extra is not installed.

    Example:
        ```python
        prometheus_client.REGISTRY.register(streamlog.prometheus.Collector(cluster))
        ```
    """

    def __init__(self, cluster: Cluster | AsyncCluster) -> None:
        self._parser = require("prometheus_client.parser", "the Prometheus collector", "metrics")
        self._cluster = blocking_of(cluster)

    def describe(self) -> list[Metric]:
        """Return no metrics, so that registering the collector does not read them."""
        return []

    def collect(self) -> list[Metric]:
        """Return the current metrics."""
        snapshot = self._snapshot()
        if "PROMETHEUS_MULTIPROC_DIR" in os.environ:
            # Any process may serve a scrape. As one series, their counters would appear to jump and reset.
            own = {"pid": str(os.getpid())}
            snapshot = Metrics(
                {
                    full_name(name, own if name.startswith(CLIENT_DOMAINS) else {}): values
                    for name, values in snapshot.items()
                }
            )
        return list(self._parser.text_string_to_metric_families(snapshot.prometheus()))

    def _snapshot(self) -> Metrics:
        cluster = self._cluster
        if cluster.is_owner or is_remote(cluster):
            return cluster.metrics()
        of_owner, own = cluster.owner_metrics(), backend_of(cluster).metrics.snapshot()
        return Metrics(
            {name: values for name, values in of_owner.items() if not name.startswith(CLIENT_DOMAINS)}
            | {name: values for name, values in own.items() if name.startswith(CLIENT_DOMAINS)}
        )
