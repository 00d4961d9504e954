import socket
import threading
from contextlib import ExitStack, suppress
from typing import Any

import pytest

import streamlog
from streamlog.cluster import lifecycle
from streamlog.errors import ClosedError, ConfigError, ListenerError
from tests.wire.wire_client import WireClient


def test_closing_the_cluster_closes_the_listener() -> None:
    before = threading.active_count()
    with streamlog.open(":memory:", sync="off") as cluster:
        listener = cluster.listen()
        with WireClient(listener.bootstrap_servers) as client:
            client.call("Metadata", 12, topics=None)
            cluster.close()
            assert client.is_closed()
        assert "closed" in repr(listener)
        listener.close()  # idempotent
    assert threading.active_count() <= before + 1  # a worker thread may still be exiting
    with pytest.raises(ClosedError):
        cluster.listen()


def test_listener_error_names_the_address_in_use(cluster: streamlog.Cluster) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ListenerError, match=f"127.0.0.1:{port}") as caught:
            cluster.listen(port=port)
        assert caught.value.port == port
    with pytest.raises(ListenerError):
        cluster.listen("no.such.host.invalid")


@pytest.mark.parametrize("port", [-1, 65_536, "9092"])
def test_invalid_port_is_rejected(cluster: streamlog.Cluster, port: Any) -> None:
    with pytest.raises(ConfigError, match="65535"):
        cluster.listen(port=port)


def test_ports_for_several_brokers_cannot_exceed_65535() -> None:
    with (
        streamlog.open(":memory:", brokers=2, sync="off") as cluster,
        pytest.raises(ListenerError, match="use another port"),
    ):
        cluster.listen(port=65_535)


def test_added_broker_gets_another_port_if_the_next_is_in_use(cluster: streamlog.Cluster) -> None:
    with ExitStack() as opened:
        listener = None
        while listener is None:
            taken = opened.enter_context(socket.create_server(("127.0.0.1", 0)))
            port = taken.getsockname()[1] - 1
            with suppress(ListenerError):  # if that port is in use, try another pair
                listener = opened.enter_context(cluster.listen(port=port))
        client = opened.enter_context(WireClient(listener.bootstrap_servers))
        cluster.add_broker()
        first, second = client.call("Metadata", 12, topics=None)["brokers"]
        assert (first["port"], second["port"] == port + 1) == (port, False)


def test_only_broker_keeps_its_connections_while_a_second_is_added(cluster, monkeypatch) -> None:
    open_peers = lifecycle.open_peers
    listed = []

    def request_metadata_first(*arguments):
        listed.extend(client.call("Metadata", 12, topics=None)["brokers"])
        open_peers(*arguments)

    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        monkeypatch.setattr("streamlog.cluster.peers.open_peers", request_metadata_first)
        cluster.add_broker()
        assert [broker["node_id"] for broker in listed] == [0]
        assert len(client.call("Metadata", 12, topics=None)["brokers"]) == 2


def test_broker_can_be_added_while_endpoints_are_being_iterated(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        endpoints = iter(listener.endpoints.values())
        cluster.add_broker()
        assert len(client.call("Metadata", 12, topics=None)["brokers"]) == 2
        assert [endpoint.broker_id for endpoint in endpoints] == [0]


def test_listener_options_are_validated_and_applied(cluster: streamlog.Cluster) -> None:
    with pytest.raises(ConfigError, match=r"connections_max"):
        cluster.listen(connection_max=5)
    with pytest.raises(ConfigError, match=r"connections_max"):
        cluster.listen(connections_max="many")
    with cluster.listen(connections_max=1) as listener, WireClient(listener.bootstrap_servers) as client:
        client.call("ApiVersions", 3)
        with WireClient(listener.bootstrap_servers) as other:
            assert other.is_closed()


def test_connections_are_rejected_when_file_descriptors_run_low(
    cluster: streamlog.Cluster, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        client.call("ApiVersions", 3)
        monkeypatch.setattr(listener, "_descriptors_max", 0)  # regardless of which are free now
        for _ in range(2):
            with WireClient(listener.bootstrap_servers) as other:
                assert other.is_closed()
        client.call("ApiVersions", 3)
    assert [record.message.count("ulimit -n") for record in caplog.records] == [1]


def test_directory_owner_records_the_listener_address(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener:
        assert cluster._backend.directory.owner().listener == listener.bootstrap_servers
    assert cluster._backend.directory.owner().listener == ""
