"""The listener's metrics against known traffic."""

import pytest

import streamlog
from streamlog.errors import PolicyViolationError, RecordTooLargeError
from streamlog.testing import Faults
from tests.wire.wire_client import WireClient, batch, fetch, produce

SOCKETS = "kafka.server:type=socket-server-metrics"
REQUEST = "kafka.network:type=RequestMetrics,name="


def test_metrics_match_known_traffic(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener:
        with WireClient(listener.bootstrap_servers) as client, WireClient(listener.bootstrap_servers):
            for _ in range(3):
                client.call("Metadata", 12, topics=None)
            for _ in range(2):
                produce(client, "orders", batch(b"x" * 1_000))
            client.call("Metadata", 12, topics=[{"name": "a b"}])
            fetch(client, "orders", 0)
            client.call("ApiVersions", 3)  # ensures that earlier responses have been counted
            metrics = cluster.metrics()
        sockets = metrics[SOCKETS]
        assert (sockets["connection-count"], sockets["connection-creation-total"]) == (2, 2)
        assert sockets["request-total"] == 8
        assert sockets["incoming-byte-total"] > 2_000
        assert sockets["outgoing-byte-total"] > 2_000
        assert metrics.value(f"{REQUEST}RequestsPerSec", request="Metadata") == 4
        assert metrics.value(f"{REQUEST}TotalTimeMs", "Max", request="Metadata") > 0
        assert metrics.value(f"{REQUEST}ErrorsPerSec", request="Metadata", error="NONE") == 4
        assert metrics.value(f"{REQUEST}RequestsPerSec", request="Produce") == 2
        assert metrics.value(f"{REQUEST}RequestBytes", "Count", request="Produce") == 2
        assert metrics.value(f"{REQUEST}RequestBytes", "Min", request="Produce") > 1_000
    assert SOCKETS not in cluster.metrics()


def test_errors_are_counted_by_name(client: WireClient, cluster: streamlog.Cluster) -> None:
    client.call("FindCoordinator", 3, key="x", key_type=9)
    assert (
        cluster.metrics().value(f"{REQUEST}ErrorsPerSec", request="FindCoordinator", error="INVALID_REQUEST")
        == 1
    )


def test_empty_fetch_is_not_counted_as_a_read(client: WireClient, cluster: streamlog.Cluster) -> None:
    produce(client, "orders", batch(b"x"))
    fetch(client, "orders", 0)
    for _ in range(3):
        fetch(client, "orders", 1, max_wait_ms=5)
    metrics = cluster.metrics()
    assert metrics.value("kafka.server:type=BrokerTopicMetrics,name=TotalFetchRequestsPerSec") == 1
    assert metrics.value(f"{REQUEST}RequestsPerSec", request="FetchConsumer") == 1
    assert metrics.value(f"{REQUEST}RequestBytes", "Count", request="Fetch") == 4


def test_rejected_records_count_as_errors(client: WireClient, cluster: streamlog.Cluster) -> None:
    produce(client, "orders", batch(b"corrupt")[:-1] + b"?")
    Faults(cluster).fail_next("Produce", PolicyViolationError, times=2)
    produce(client, "orders", batch(b"injected"))
    with cluster.producer(max_request_size=1_000) as producer:
        with pytest.raises(PolicyViolationError):
            producer.send("orders", b"injected").result()
        with pytest.raises(RecordTooLargeError):
            producer.send("orders", b"x" * 2_000)
        with pytest.raises(RecordTooLargeError):
            producer.send_many("orders", [(None, b"x" * 2_000)])
        metrics = cluster.metrics()
    for error, count in ("CORRUPT_RECORD", 1), ("POLICY_VIOLATION", 2):
        assert metrics.value(f"{REQUEST}ErrorsPerSec", request="Produce", error=error) == count
    [totals] = [metrics[name] for name in metrics if "type=producer-metrics" in name]
    assert totals["record-error-total"] == 3
