"""Tests for the names and lifetime of client metrics. tests/spec/test_metrics.py checks their values."""

import pytest

import streamlog
from streamlog.errors import ClosedError

FETCHING = "kafka.consumer:type=consumer-fetch-manager-metrics"


def client_ids(cluster: streamlog.Cluster) -> set[str]:
    return {
        part[10:] for name in cluster.metrics() for part in name.split(",") if part.startswith("client-id=")
    }


def test_default_client_ids_follow_kafkas_naming() -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders")
        with (
            cluster.producer(),
            cluster.producer(),
            cluster.consumer(),
            cluster.consumer_group("g", ["orders"]).consumer(),
            cluster.consumer_group("g", ["orders"]).consumer(),
        ):
            assert client_ids(cluster) == {
                *("producer-1", "producer-2", "consumer-null-1", "consumer-g-1", "consumer-g-2"),
            }
        assert client_ids(cluster) == set()


def test_metrics_are_removed_even_if_close_fails() -> None:
    with streamlog.open(":memory:c") as cluster, streamlog.open(":memory:c") as other:
        cluster.create_topic("orders")
        consumer = cluster.consumer_group("g", ["orders"]).consumer(on_revoked=lambda tps: 1 / 0)
        consumer.poll(0)
        with pytest.raises(ZeroDivisionError):
            cluster.close()
        assert client_ids(other) == set()
        with pytest.raises(ClosedError):
            consumer.poll(0)


def test_consumer_metrics_can_be_read_after_its_topic_is_deleted() -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders", partitions=1)
        with cluster.producer() as producer:
            producer.send("orders", b"x")
        consumer = cluster.consumer()
        consumer.assign([("orders", 0)])
        assert len(consumer.poll()) == 1
        cluster.delete_topic("orders")
        assert cluster.metrics().value(FETCHING, "records-lag-max", **{"client-id": "consumer-null-1"}) == 0
