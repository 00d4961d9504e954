import pytest

import streamlog
from tests.wire.wire_client import WireClient

METADATA_TOPICS = [{"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}]


@pytest.mark.parametrize("brokers", [1, 3])
def test_every_broker_is_a_voter_and_one_leads(brokers: int) -> None:
    with (
        streamlog.open(":memory:", brokers=brokers, sync="off") as cluster,
        cluster.listen() as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        response = client.call("DescribeQuorum", 2, topics=METADATA_TOPICS)
        (found,) = response["topics"][0]["partitions"]
        assert (response["error_code"], found["error_code"]) == (0, 0)
        assert found["leader_id"] == client.call("DescribeCluster", 1)["controller_id"]
        assert [voter["replica_id"] for voter in found["current_voters"]] == [*range(brokers)]
        assert {voter["log_end_offset"] for voter in found["current_voters"]} == {found["high_watermark"]}
        assert [str(node["listeners"][0]["port"]) for node in response["nodes"]] == [
            address.rpartition(":")[2] for address in listener.bootstrap_servers.split(",")
        ]
        cluster.create_topic("new")
        (later,) = client.call("DescribeQuorum", 0, topics=METADATA_TOPICS)["topics"][0]["partitions"]
        assert later["high_watermark"] > found["high_watermark"]


def test_only_the_metadata_topic_has_a_quorum(client: WireClient) -> None:
    requested = [{"topic_name": "orders", "partitions": [{"partition_index": 0}]}]
    (found,) = client.call("DescribeQuorum", 2, topics=requested)["topics"][0]["partitions"]
    assert (found["error_code"], found["leader_id"], found["current_voters"]) == (3, -1, [])


def test_unregister_broker_is_rejected_with_an_explanation(client: WireClient) -> None:
    mine, unknown = (client.call("UnregisterBroker", 0, broker_id=broker_id) for broker_id in (0, 7))
    assert (mine["error_code"], unknown["error_code"]) == (35, 102)
    assert "cannot be unregistered" in mine["error_message"]
