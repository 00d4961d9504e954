"""Throttling of clients that exceed their quotas, on real sockets: responses, delays and metrics."""

import time
from typing import Any

import pytest

import streamlog
from streamlog.wire.protocol.codec import encode_request
from tests.wire.handlers.authenticating import USERS, authenticate
from tests.wire.wire_client import KEYS, WireClient, batch, fetch_fields, produce, produce_fields

QUOTA = 100_000
OVER_QUOTA = b"x" * (10 * QUOTA + 20_000)
"""A value that exceeds ten seconds of quota by 0.2 seconds' worth."""
EXPECTED_THROTTLE_MS = range(200, 205)
"""The expected throttle time in milliseconds. The request overhead also counts towards the quota."""


def test_throttled_producer_gets_an_immediate_response_and_is_then_muted(cluster: streamlog.Cluster) -> None:
    cluster.alter_client_quotas({"producer_byte_rate": QUOTA / 2}, client_id="test")
    with (
        cluster.listen() as listener,
        WireClient(listener.bootstrap_servers) as client,
        WireClient(listener.bootstrap_servers) as other,
    ):
        response = client.call("Produce", 9, **produce_fields("orders", batch(OVER_QUOTA)))
        assert response["throttle_time_ms"] in range(10_400, 10_410)
        assert response["responses"][0]["partition_responses"][0]["error_code"] == 0
        client.send("Metadata", 12, topics=None)
        other.call("Metadata", 12, topics=None)
        client.socket.settimeout(0.05)
        with pytest.raises(TimeoutError):
            client.receive()


def test_produce_with_acks_0_is_throttled(cluster: streamlog.Cluster) -> None:
    cluster.alter_client_quotas({"producer_byte_rate": QUOTA}, user="")
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        begun = time.monotonic()
        client.send("Produce", 9, **produce_fields("orders", batch(OVER_QUOTA), acks=0))
        client.call("Metadata", 12, topics=None)
        assert time.monotonic() - begun >= 0.2


def test_pipelined_requests_wait_for_the_throttle_time(cluster: streamlog.Cluster) -> None:
    cluster.alter_client_quotas({"producer_byte_rate": QUOTA}, user="ANONYMOUS")
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        begun = time.monotonic()
        client.send("Produce", 9, **produce_fields("orders", batch(OVER_QUOTA)))
        client.send("Metadata", 12, topics=None)
        assert client.receive()["throttle_time_ms"] in EXPECTED_THROTTLE_MS
        client.receive()
        assert time.monotonic() - begun >= 0.2


def test_fetch_size_is_limited_to_the_remaining_quota(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        for _ in range(4):
            produce(client, "orders", batch(b"x" * 420_000))
        whole = {"topics": [{"topic": "orders", "partitions": [
            {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 24}]}]}  # fmt: skip

        def fetched() -> tuple[int, int]:
            response = client.call("Fetch", 12, **{**fetch_fields("orders", 0), **whole})
            size = len(response["responses"][0]["partitions"][0]["records"])
            return size // 420_000, response["throttle_time_ms"]

        assert fetched() == (4, 0)
        cluster.alter_client_quotas({"consumer_byte_rate": QUOTA}, user="", client_id="")
        assert fetched() == (2, 0)  # ten seconds of quota is a million bytes
        batches, wait_ms = fetched()  # this fetch exceeds the quota
        assert batches == 1
        assert 1_600 < wait_ms < 2_610
        rate = cluster.metrics().value("kafka.server:type=Fetch,user=ANONYMOUS,client-id=test", "byte-rate")
        assert rate == pytest.approx(126_000, rel=0.1)


def test_request_quota_applies_to_all_request_types(cluster: streamlog.Cluster) -> None:
    cluster.alter_client_quotas({"request_percentage": 1e-6}, user="alice")
    with cluster.listen(users={**USERS, "bob": "secret"}) as listener:
        for user, wait_ms in (("bob", 0), ("alice", 1_000)):
            with WireClient(listener.bootstrap_servers) as client:
                assert client.call("ApiVersions", 3)["throttle_time_ms"] == 0  # not authenticated yet
                assert authenticate(client, user) == 0
                assert client.call("Metadata", 12, topics=None)["throttle_time_ms"] == wait_ms
        of_alice = cluster.metrics()["kafka.server:type=Request,user=alice"]
        assert of_alice["throttle-time"] == 1_000
        assert 0 < of_alice["request-time"] < 100


def test_quota_metrics_match_known_traffic(cluster: streamlog.Cluster) -> None:
    name = "kafka.server:type=Produce,client-id=test"
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        produce(client, "orders", batch(b"x"))
        assert name not in cluster.metrics()
        cluster.alter_client_quotas({"producer_byte_rate": QUOTA}, client_id="")
        produce(client, "orders", batch(b"x" * 100_000))
        assert cluster.metrics()[name] == {"byte-rate": pytest.approx(10_000, rel=0.1), "throttle-time": 0}
        response = client.call("Produce", 9, **produce_fields("orders", batch(OVER_QUOTA)))
        metrics = cluster.metrics()[name]
        assert metrics["byte-rate"] == pytest.approx(112_000, rel=0.1)
        assert metrics["throttle-time"] == response["throttle_time_ms"] > 0
        cluster.alter_client_quotas({"producer_byte_rate": None}, client_id="")
        assert (
            client.call("Produce", 9, **produce_fields("orders", batch(OVER_QUOTA)))["throttle_time_ms"] == 0
        )
        assert name not in cluster.metrics()


def test_listeners_share_quota_usage(cluster: streamlog.Cluster) -> None:
    cluster.alter_client_quotas({"producer_byte_rate": QUOTA / 10}, user="ANONYMOUS")
    half = produce_fields("orders", batch(b"x" * 60_000))
    with cluster.listen() as second:
        with cluster.listen() as first, WireClient(first.bootstrap_servers) as client:
            assert client.call("Produce", 9, **half)["throttle_time_ms"] == 0
        with WireClient(second.bootstrap_servers) as client:
            assert client.call("Produce", 9, **half)["throttle_time_ms"] > 0
        assert "kafka.server:type=Produce,user=ANONYMOUS" in cluster.metrics()


def test_throttled_connection_is_closed_after_idle_timeout(cluster: streamlog.Cluster) -> None:
    cluster.alter_client_quotas({"producer_byte_rate": 1}, user="ANONYMOUS")
    with (
        cluster.listen(connections_max_idle_ms=500) as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        fields = produce_fields("orders", batch(b"x" * 100))
        requests = ((KEYS["Produce"], 9, fields), (KEYS["Metadata"], 12, {"topics": None}))
        client.socket.sendall(
            b"".join(
                encode_request(key, version, 0, "test", requested) for key, version, requested in requests
            )
        )
        while client.socket.recv(1 << 16):  # the first response; the second is delayed for minutes
            pass


def test_quota_usage_is_tracked_per_broker() -> None:
    with streamlog.open(":memory:", brokers=2, sync="off") as cluster:
        cluster.create_topic("orders", partitions=2)
        cluster.alter_client_quotas({"producer_byte_rate": 10_000}, user="ANONYMOUS")
        with cluster.listen() as listener:
            for address, size in zip(listener.bootstrap_servers.split(","), (90_000, 80_000), strict=True):
                with WireClient(address) as client:
                    leader = listener.bootstrap_servers.split(",").index(address)
                    number = next(part.number for part in cluster.topic("orders") if part.leader == leader)
                    response = client.call(
                        "Produce", 9, **produce_fields("orders", batch(b"x" * size), number)
                    )
                    assert response["responses"][0]["partition_responses"][0]["error_code"] == 0
                    assert response["throttle_time_ms"] == 0
            name = "kafka.server:type=Produce,user=ANONYMOUS"
            rates = [cluster.metrics()[f"{name}{tag}"]["byte-rate"] for tag in ("", ",broker=0", ",broker=1")]
            assert rates == [pytest.approx(rate, rel=0.1) for rate in (17_000, 9_000, 8_000)]


def test_confluent_kafka_is_throttled(cluster: streamlog.Cluster) -> None:
    kafka = pytest.importorskip("confluent_kafka")
    cluster.alter_client_quotas({"producer_byte_rate": QUOTA}, user="", client_id="rdkafka")
    events: list[Any] = []
    with cluster.listen() as listener:
        options = {"bootstrap.servers": listener.bootstrap_servers, "throttle_cb": events.append}
        producer = kafka.Producer({**options, "message.max.bytes": 2 * len(OVER_QUOTA)})
        begun = time.monotonic()
        for value in (OVER_QUOTA, b"waits"):
            producer.produce("orders", value, partition=0)
            assert producer.flush(30) == 0
        assert time.monotonic() - begun >= 0.2
        assert round(events[0].throttle_time * 1_000) in EXPECTED_THROTTLE_MS
        assert events[0].broker_name.startswith(listener.bootstrap_servers)
    assert cluster.topic("orders")[0].high_watermark == 2
