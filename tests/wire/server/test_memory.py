"""The memory limit shared by all clients (`streamlog.wire.server.memory`), which must not starve any client."""

import threading
from typing import Any
from unittest.mock import Mock

import pytest

import streamlog
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.wire.protocol.codec import encode_request
from streamlog.wire.server import memory
from streamlog.wire.server.listener import Listener
from streamlog.wire.server.memory import HELD_BYTES_SMALL, RECEIVE_BYTES, ClientMemory
from tests.support.waiting import until
from tests.wire.wire_client import KEYS, WireClient, batch, fetch, fetch_fields, produce_fields

CLIENTS = 8
BYTES_MAX = 1_000_000
VALUE = b"x" * 900_000
REQUEST = encode_request(KEYS["Produce"], 9, 0, "test", produce_fields("orders", batch(VALUE)))


@pytest.fixture
def peak_bytes(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """A one-element list that tracks the peak memory use."""
    peak, hold = [0], ClientMemory.hold

    def watched(self: ClientMemory, connection: Any, held_bytes: int) -> None:
        hold(self, connection, held_bytes)
        peak[0] = max(peak[0], self.used_bytes)

    monkeypatch.setattr(ClientMemory, "hold", watched)
    return peak


def unfinished(listener: Listener) -> list[int]:
    return sorted(one.unfinished_bytes for one in list(listener.endpoints[0].connections))


def test_partial_requests_of_many_clients_use_bounded_memory_and_all_complete(
    cluster: streamlog.Cluster, peak_bytes: list[int]
) -> None:
    may_send_rest = threading.Event()
    offsets: list[int] = []

    def send(address: str) -> None:
        with WireClient(address, timeout=60) as client:
            client.socket.sendall(REQUEST[:-10])  # blocks while the listener is not reading
            may_send_rest.wait()
            client.socket.sendall(REQUEST[-10:])
            client._requested.append((KEYS["Produce"], 9))
            offsets.append(client.receive()["responses"][0]["partition_responses"][0]["base_offset"])

    with cluster.listen(clients_bytes_max=BYTES_MAX) as listener:
        senders = [threading.Thread(target=send, args=[listener.bootstrap_servers]) for _ in range(CLIENTS)]
        for sender in senders:
            sender.start()
        until(lambda: len(unfinished(listener)) == CLIENTS and unfinished(listener)[-1] == len(REQUEST) - 10)
        with WireClient(listener.bootstrap_servers) as other:  # small requests are served meanwhile
            assert other.call("Metadata", 12, topics=None)["topics"][0]["name"] == "orders"
        may_send_rest.set()
        for sender in senders:
            sender.join()
        assert sorted(offsets) == list(range(CLIENTS))
        until(lambda: listener.memory.used_bytes == 0)
    assert peak_bytes[0] <= BYTES_MAX + len(REQUEST) + RECEIVE_BYTES + (CLIENTS + 1) * 2 * HELD_BYTES_SMALL


def test_client_stalled_in_a_large_request_does_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "STALL_TIMEOUT_MS", 50)
    clock = ManualClock(1_700_000_000_000)  # the timestamp of the record
    with (
        streamlog.open(":memory:", sync="off", runtime=ThreadedRuntime(clock)) as cluster,
        cluster.listen(clients_bytes_max=BYTES_MAX) as listener,
    ):
        cluster.create_topic("orders")
        address = listener.bootstrap_servers
        silent = [WireClient(address) for _ in range(2)]
        for client in silent:
            client.socket.sendall(REQUEST[: BYTES_MAX // 2 + 1])
        until(lambda: listener.memory.used_bytes > BYTES_MAX)
        silent[0].socket.sendall(b"x")  # this becomes the only large request that the listener reads
        until(lambda: listener.memory._favoured)
        with WireClient(address) as other:
            other.socket.sendall(REQUEST[: 2 * HELD_BYTES_SMALL])
            until(lambda: listener.memory._waiting)
            clock.advance(51)
            other.socket.sendall(REQUEST[2 * HELD_BYTES_SMALL :])
            other._requested.append((KEYS["Produce"], 9))
            assert other.receive()["responses"][0]["partition_responses"][0]["base_offset"] == 0
        for client in silent:
            client.socket.close()


def test_unread_responses_use_bounded_memory_and_do_not_block_others(
    cluster: streamlog.Cluster, peak_bytes: list[int]
) -> None:
    with cluster.producer(batch_size=10_000) as producer:
        for _ in range(1_000):
            producer.send("orders", b"x" * 10_000)
    everything = fetch_fields("orders", 0, max_bytes=1 << 25)
    everything["topics"][0]["partitions"][0]["partition_max_bytes"] = 1 << 25
    bytes_max = 4_000_000  # without the limit, each client would get 10 MB
    with cluster.listen(clients_bytes_max=bytes_max) as listener:
        slow = [WireClient(listener.bootstrap_servers) for _ in range(CLIENTS)]
        for client in slow:
            client.send("Fetch", 12, **everything)
        with WireClient(listener.bootstrap_servers) as other:
            assert fetch(other, "orders", 0)["records"]
        for client in slow:
            assert client.receive()["responses"][0]["partitions"][0]["records"]
            client.socket.close()
    assert peak_bytes[0] <= bytes_max + CLIENTS * memory.RESPONSE_BYTES_MIN


def test_waiting_connection_resumes_once_it_holds_little_memory() -> None:
    """Once its requests complete, the connection resumes even if others still hold all the memory."""
    connection = Mock(held_bytes=0, unfinished_bytes=0, closed=False)
    held = ClientMemory(BYTES_MAX, Mock(), list)
    held.used_bytes = BYTES_MAX  # used by other connections
    held.hold(connection, 2 * HELD_BYTES_SMALL)
    assert held.may_receive(connection) == 0 and held.is_waiting(connection)
    held.hold(connection, 100)
    assert not held.is_waiting(connection) and held.may_receive(connection) == HELD_BYTES_SMALL
