import pytest

import streamlog
from streamlog.wire.handlers.requests import INLINE_PARTITIONS_MAX
from tests.wire.wire_client import WireClient


def test_metadata_lists_all_topics_and_partitions(cluster: streamlog.Cluster, client: WireClient) -> None:
    response = client.call("Metadata", 12, topics=None)
    (topic,) = response["topics"]
    assert (topic["name"], len(topic["partitions"]), topic["is_internal"]) == ("orders", 2, False)
    assert [partition["leader_id"] for partition in topic["partitions"]] == [0, 0]
    assert [(broker["node_id"], broker["host"]) for broker in response["brokers"]] == [(0, "127.0.0.1")]
    assert len(response["cluster_id"]) == 22
    by_id = client.call("Metadata", 12, topics=[{"topic_id": topic["topic_id"], "name": None}])
    assert by_id["topics"][0]["name"] == "orders"


@pytest.mark.parametrize("name", [None, "", "other"])
def test_topic_id_takes_precedence_over_the_name(
    cluster: streamlog.Cluster, client: WireClient, name: str | None
) -> None:
    """The Java client sends "" as the name; other clients send null."""
    topic_id = bytes.fromhex(cluster._backend.topic("orders").topic_id)
    for version in (12, 13):
        requested = [{"name": name, "topic_id": topic_id}]
        (described,) = client.call("Metadata", version, topics=requested)["topics"]
        assert (described["error_code"], described["name"], len(described["partitions"])) == (0, "orders", 2)
        requested = [{"name": name, "topic_id": b"x" * 16}]
        assert client.call("Metadata", version, topics=requested)["topics"][0]["error_code"] == 100
    assert cluster.topics == ["orders"]


def test_empty_topic_list_means_all_topics_only_in_version_0(client: WireClient) -> None:
    assert len(client.call("Metadata", 0, topics=[])["topics"]) == 1
    assert client.call("Metadata", 1, topics=[])["topics"] == []


def test_topic_is_auto_created_only_if_client_and_listener_allow_it(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    wanted = [{"name": "new"}]
    rejected = client.call("Metadata", 12, topics=wanted, allow_auto_topic_creation=False)["topics"][0]
    assert (rejected["error_code"], rejected["name"]) == (3, "new")
    misnamed = client.call("Metadata", 12, topics=[{"name": "a b"}], allow_auto_topic_creation=False)
    assert misnamed["topics"][0]["error_code"] == 17
    assert client.call("Metadata", 12, topics=wanted)["topics"][0]["error_code"] == 0
    assert cluster.topics == ["new", "orders"]
    with (
        cluster.listen(auto_create_topics=False) as listener,
        WireClient(listener.bootstrap_servers) as other,
    ):
        assert other.call("Metadata", 12, topics=[{"name": "newer"}])["topics"][0]["error_code"] == 3
    assert client.call("Metadata", 12, topics=[{"name": "a b"}])["topics"][0]["error_code"] == 17


def test_each_broker_has_its_own_address() -> None:
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders", partitions=3, replication_factor=3)
        with WireClient(listener.bootstrap_servers) as client:
            response = client.call("Metadata", 12, topics=None)
            assert len({broker["port"] for broker in response["brokers"]}) == 3
            assert {partition["leader_id"] for partition in response["topics"][0]["partitions"]} == {0, 1, 2}
            cluster.brokers[2].stop()
            after = client.call("Metadata", 12, topics=None)
            assert [broker["node_id"] for broker in after["brokers"]] == [0, 1]
            assert all(partition["offline_replicas"] == [2] for partition in after["topics"][0]["partitions"])
            cluster.add_broker()
            after = client.call("Metadata", 12, topics=None)
            assert [broker["node_id"] for broker in after["brokers"]] == [0, 1, 3]


def test_large_metadata_response_is_built_in_a_worker_thread(cluster: streamlog.Cluster) -> None:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        assert len(client.call("Metadata", 12, topics=None)["topics"]) == 1
        assert listener._pool is None
        cluster.create_topic("wide", partitions=INLINE_PARTITIONS_MAX)
        wide = client.call("Metadata", 12, topics=[{"name": "wide"}])["topics"][0]
        assert len(wide["partitions"]) == INLINE_PARTITIONS_MAX
        assert listener._pool is not None


@pytest.mark.parametrize("version", [10, 11])
def test_topic_ids_are_rejected_before_version_12(
    cluster: streamlog.Cluster, client: WireClient, version: int
) -> None:
    topic_id = bytes.fromhex(cluster._backend.topic("orders").topic_id)
    for one in (topic_id, b"x" * 16):
        (described,) = client.call("Metadata", version, topics=[{"name": None, "topic_id": one}])["topics"]
        assert (described["name"], described["error_code"]) == ("", 42)
