"""Connection handling. A misbehaving client must not affect other connections."""

import logging
import socket
import time
from contextlib import suppress
from threading import Thread

import pytest

import streamlog
from streamlog.wire.handlers import requests
from streamlog.wire.protocol.codec import encode_request
from streamlog.wire.server import connection
from tests.support.waiting import until
from tests.wire.wire_client import WireClient, batch, fetch, fetch_fields, produce, produce_fields


@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00",  # the start of a TLS handshake
        b"\xff\xff\xff\xff",
        b"\x00\x00\x00\x02\x00\x00",
        b"\x00\x00\x00\x08\x00\x00\x00\x63\x00\x00\x00\x01",  # Produce, version 99
        b"\x00\x00\x00\x0a\x7f\xff\x00\x00\x00\x00\x00\x01\x00\x00",  # an unknown API key
        encode_request(1, 12, 1, "x", fetch_fields("orders", 0))[:30].replace(
            b"\x00\x00\x00", b"\x00\x00\x00", 1
        )
        + b"\xff" * 200,
    ],
)
def test_garbage_closes_only_its_own_connection(
    client: WireClient, garbage: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    with socket.create_connection(client.socket.getpeername()) as other, caplog.at_level(logging.ERROR):
        other.sendall(garbage)
        other.shutdown(socket.SHUT_WR)
        other.settimeout(60)
        assert other.recv(100) == b""
    assert produce(client, "orders", batch(b"x"))["error_code"] == 0
    assert not caplog.records


def test_connection_is_closed_even_if_a_log_filter_raises(client: WireClient) -> None:
    def add_request(_: logging.LogRecord) -> bool:
        raise LookupError("no request in this thread")

    logger = logging.getLogger("streamlog")
    logger.addFilter(add_request)
    try:
        client.socket.sendall(b"GET / HTTP/1.1\r\n\r\n")
        assert client.is_closed()
    finally:
        logger.removeFilter(add_request)


def test_connection_is_closed_if_request_handling_fails(
    client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    def no_descriptors_left(*_: object) -> None:
        raise OSError("too many open files")

    monkeypatch.setattr(requests, "decode_request", no_descriptors_left)
    client.send("Metadata", 12, topics=None)
    assert client.is_closed()


def test_connection_is_closed_after_earlier_responses_if_no_worker_thread_starts(
    cluster: streamlog.Cluster,
) -> None:
    def no_threads_left() -> None:
        raise RuntimeError("can't start new thread")

    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        listener.requests._workers = no_threads_left
        client.send("ApiVersions", 3)
        client.send("ListGroups", 3)
        assert client.receive()["error_code"] == 0
        assert client.is_closed()


def test_oversized_request_without_records_closes_the_connection(client: WireClient) -> None:
    client.send("DeleteTopics", 5, topic_names=["x" * 1_000] * 9_000)
    assert client.is_closed()


def test_disconnected_client_leaves_no_partition_watches(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        for _ in range(20):
            with WireClient(listener.bootstrap_servers) as other:
                other.send("Fetch", 12, **fetch_fields("orders", 0, max_wait_ms=600_000))
        partition = cluster._backend.partition("orders", 0)
        while partition.watches:
            fetch(client, "orders", 0)
        produce(client, "orders", batch(b"x"))


def test_records_sent_before_a_client_disconnects_are_written(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener:
        with WireClient(listener.bootstrap_servers) as client:
            # As Kafka's clients do. The listener cannot name the user of a socket that was closed before `accept`.
            client.call("ApiVersions", 0)
            # The Produce requests queue up after this fetch.
            client.send("Fetch", 12, **fetch_fields("orders", 0, max_wait_ms=600_000))
            for _ in range(3):
                client.send("Produce", 9, **produce_fields("orders", batch(b"x"), acks=0))
        until(lambda: cluster.topic("orders")[0].log_end_offset == 3)
        until(lambda: not listener.endpoints[0].connections)


def test_many_idle_connections_do_not_block_other_clients(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener:
        address = listener.bootstrap_servers.split(":")[0], listener.port
        idle = [socket.create_connection(address) for _ in range(300)]
        try:
            for sock in idle[::2]:
                sock.sendall(b"\x00\x00")  # half of a size prefix, never completed
            with WireClient(listener.bootstrap_servers) as client:
                assert produce(client, "orders", batch(b"x"))["error_code"] == 0
        finally:
            for sock in idle:
                sock.close()


def test_small_ready_responses_are_sent_together(client: WireClient, monkeypatch: pytest.MonkeyPatch) -> None:
    sent, send = [], connection.Connection._send

    def counted(self: connection.Connection) -> None:
        sent.append(len(self._sending))
        send(self)

    monkeypatch.setattr(connection.Connection, "_send", counted)
    client.socket.sendall(b"".join(encode_request(3, 12, number, "x", {"topics": None}) for number in (0, 1)))
    client._requested += [(3, 12)] * 2
    for _ in range(2):
        assert client.receive()["topics"][0]["name"] == "orders"
    assert sent == [2]


@pytest.mark.parametrize(
    ("request_", "logged"),
    [
        (b"\x00\x00\x00\x0a\x7f\xff\x00\x00\x00\x00\x00\x01\x00\x00", "API 32767"),
        (encode_request(0, 9, 1, "x", produce_fields("orders", b"no batch", acks=0)), "acks=0"),
    ],
)
def test_pending_responses_are_sent_before_the_connection_closes(
    client: WireClient, caplog: pytest.LogCaptureFixture, request_: bytes, logged: str
) -> None:
    with caplog.at_level(logging.DEBUG):
        client.socket.sendall(encode_request(18, 3, 0, "x", {}) + request_)
        client._requested.append((18, 3))
        assert client.receive()["error_code"] == 0
        assert client.is_closed()
    assert logged in caplog.text


def test_slow_reader_receives_all_responses(cluster: streamlog.Cluster, client: WireClient) -> None:
    value = b"x" * 900_000
    for _ in range(8):
        produce(client, "orders", batch(value))
    for _ in range(20):  # more than both socket buffers can hold
        client.send(
            "Fetch", 12, **fetch_fields("orders", 0, max_bytes=1 << 25) | {"topics": _all_of("orders")}
        )
    total = sum(len(client.receive()["responses"][0]["partitions"][0]["records"]) for _ in range(20))
    assert total > 20 * 8 * len(value)


def test_responses_are_not_built_while_the_client_is_not_reading(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        for _ in range(8):
            produce(client, "orders", batch(b"x" * 900_000))
        (slow,) = listener.endpoints[0].connections
        for _ in range(10):
            client.send(
                "Fetch", 12, **fetch_fields("orders", 0, max_bytes=1 << 25) | {"topics": _all_of("orders")}
            )
        with WireClient(listener.bootstrap_servers) as other:
            for _ in range(30):  # each call gives the listener a chance to start the next fetch
                other.call("ApiVersions", 3)
        assert slow._sending_bytes < 10_000_000
        for _ in range(10):
            client.receive()


def _all_of(topic: str) -> list[dict[str, object]]:
    return [
        {"topic": topic, "partitions": [{"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 25}]}
    ]


def test_pipelined_produce_requests_get_backpressure_from_slow_followers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "WAITING_BYTES_MAX", 500_000)
    with streamlog.open(":memory:", brokers=2, sync="off") as cluster, cluster.listen() as listener:
        leader = cluster.create_topic("orders", replication_factor=2)[0].leader
        assert leader is not None
        cluster.brokers[1 - leader].pause()
        with WireClient(listener.bootstrap_servers.split(",")[leader]) as client:
            sending = Thread(target=lambda: [client.send("Produce", 9, **fields) for _ in range(20)])
            fields = produce_fields("orders", batch(b"x" * 300_000), timeout_ms=600_000)
            sending.start()
            until(lambda: [one._events for one in list(listener.endpoints[leader].connections)] == [0])
            cluster.brokers[1 - leader].resume()
            responses = [client.receive()["responses"][0]["partition_responses"][0] for _ in range(20)]
            sending.join()
        assert [response["base_offset"] for response in responses] == list(range(20))


def test_paused_broker_responds_only_after_it_resumes(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener:
        cluster.brokers[0].pause()
        with WireClient(listener.bootstrap_servers) as client:
            client.send("Metadata", 12, topics=None)
            client.socket.settimeout(0.05)
            with pytest.raises(TimeoutError):
                client.receive()
            client.socket.settimeout(60)
            cluster.brokers[0].resume()
            assert client.receive()["topics"][0]["name"] == "orders"


def test_crashed_broker_closes_connections_and_restarts_at_the_same_address() -> None:
    with streamlog.open(":memory:", brokers=2, sync="off") as cluster, cluster.listen() as listener:
        address = listener.bootstrap_servers.split(",")[1]
        with WireClient(address) as client:
            assert client.call("ApiVersions", 3)["error_code"] == 0
            cluster.brokers[1].crash()
            client.send("ApiVersions", 3)
            assert client.is_closed()
        with suppress(ConnectionRefusedError), WireClient(address) as client:
            assert client.is_closed()
        cluster.brokers[1].start()
        with WireClient(address) as client:
            assert client.call("ApiVersions", 3)["error_code"] == 0


def test_crashed_broker_disconnects_without_responding() -> None:
    """librdkafka would treat an error response as final, but it retries after a lost connection."""
    with streamlog.open(":memory:", brokers=2, sync="off") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders", replication_factor=2)
        leader = cluster.topic("orders")[0].leader
        assert leader is not None
        with WireClient(listener.bootstrap_servers.split(",")[leader]) as client:
            assert produce(client, "orders", batch(b"one"))["error_code"] == 0
            cluster.brokers[1 - leader].pause()
            client.send("Produce", 9, **produce_fields("orders", batch(b"two")))
            until(
                lambda: cluster._backend.peers.running(leader).partition("orders", 0).view.log_end_offset == 2
            )
            cluster.brokers[leader].crash()
            assert client.is_closed()


def test_waiting_fetch_does_not_block_other_connections(client: WireClient) -> None:
    with WireClient(":".join(map(str, client.socket.getpeername()))) as other:
        client.send("Fetch", 12, **fetch_fields("orders", 0, max_wait_ms=60_000))
        begun = time.monotonic()
        assert produce(other, "orders", batch(b"x"))["error_code"] == 0
        assert len(client.receive()["responses"]) == 1
        assert time.monotonic() - begun < 30
