"""The clients of a listener see that a broker is down, paused or isolated."""

import socket
import sys

import pytest

import streamlog
from streamlog.testing import MovingClock
from tests.wire.wire_client import WireClient

FAULTS = {
    "stop": lambda cluster: cluster.brokers[2].stop(),
    "crash": lambda cluster: cluster.brokers[2].crash(),
    "pause": lambda cluster: cluster.brokers[2].pause(),
    "isolate": lambda cluster: cluster.network.partition({0, 1}, {2}),
}
SESSION_SECONDS = 600


@pytest.fixture
def clock():
    return MovingClock()


@pytest.fixture
def cluster(clock):
    options = {"broker_session_timeout_ms": SESSION_SECONDS * 1000, "group_initial_rebalance_delay_ms": 0}
    with streamlog.open(":memory:", brokers=3, runtime=clock.runtime(), **options) as opened:
        opened.create_topic("orders", partitions=2, replication_factor=3)
        yield opened


def is_listed_and_offline(servers):
    with WireClient(servers) as client:
        response = client.call("Metadata", 12, topics=[{"name": "orders"}])
    is_listed = 2 in [broker["node_id"] for broker in response["brokers"]]
    return is_listed, response["topics"][0]["partitions"][0]["offline_replicas"] == [2]


@pytest.mark.parametrize("fault", ["stop", "crash"])
def test_idle_connection_is_closed_when_its_broker_goes_down(cluster, fault):
    listener = cluster.listen()
    addresses = listener.bootstrap_servers.split(",")
    with WireClient(addresses[2]) as idle, WireClient(addresses[0]) as other:
        for client in idle, other:
            client.call("Metadata", 12, topics=None)
        FAULTS[fault](cluster)
        assert not listener.endpoints[2].connections
        assert idle.is_closed()
        assert other.call("Metadata", 12, topics=None)["brokers"]


@pytest.mark.skipif(sys.platform != "linux", reason="Linux only")
@pytest.mark.parametrize("fault", ["stop", "crash"])
def test_broker_refuses_connections_while_it_is_down_and_keeps_its_port(cluster, fault):
    endpoint = cluster.listen().endpoints[2]
    for _ in range(2):
        FAULTS[fault](cluster)
        with pytest.raises(ConnectionRefusedError):
            WireClient(endpoint.address)
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind((endpoint.host, endpoint.port))
        cluster.brokers[2].start()
        with WireClient(endpoint.address) as client:
            assert client.call("Metadata", 12, topics=None)["brokers"]


@pytest.mark.parametrize(
    ("fault", "at_first"),
    [("stop", (False, True)), ("crash", (True, False)), ("pause", (True, False)), ("isolate", (True, False))],
)
def test_broker_leaves_the_metadata_when_it_stops_or_its_session_expires(cluster, clock, fault, at_first):
    servers = cluster.listen().bootstrap_servers
    FAULTS[fault](cluster)
    assert is_listed_and_offline(servers) == at_first
    clock.advance(SESSION_SECONDS + 1)
    assert is_listed_and_offline(servers) == (False, True)
    assert [broker.id for broker in cluster.brokers] == [0, 1, 2]


@pytest.mark.parametrize("fault", ["stop", "isolate"])
def test_librdkafka_commits_offsets_in_a_transaction_after_losing_its_coordinator(cluster, clock, fault):
    """It can hang in `send_offsets_to_transaction` once the coordinator has left the list of brokers."""
    confluent_kafka = pytest.importorskip("confluent_kafka")
    servers = cluster.listen().bootstrap_servers
    options = {"bootstrap.servers": servers, "log_level": 0, "reconnect.backoff.max.ms": 200}
    consumer = confluent_kafka.Consumer({**options, "group.id": "billing"})
    producer = confluent_kafka.Producer({**options, "transactional.id": "billing"})
    producer.init_transactions(60)

    def commit(offset):
        producer.begin_transaction()
        offsets = [confluent_kafka.TopicPartition("orders", 0, offset)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 60)
        producer.commit_transaction(60)

    commit(1)
    with WireClient(servers) as client:
        coordinator = client.call("FindCoordinator", 3, key="billing", key_type=0)["node_id"]
    others = {0, 1, 2} - {coordinator}
    if fault == "stop":
        cluster.brokers[coordinator].stop()
    else:
        cluster.network.partition(others, {coordinator})
        clock.advance(SESSION_SECONDS + 1)
    with WireClient(servers.split(",")[min(others)]) as client:
        assert len(client.call("Metadata", 12, topics=None)["brokers"]) == 3  # otherwise this test could hang
    cluster.network.heal()
    commit(2)
    assert cluster.consumer_group("billing").offsets()["orders", 0] == 2
    consumer.close()
