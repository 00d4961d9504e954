import pytest

import streamlog
from streamlog import TopicPartition
from streamlog.errors import NotCoordinatorError
from tests.wire.wire_client import WireClient, batch, produce


def commit(
    client: WireClient,
    offset: int,
    topic: str = "orders",
    partition: int = 0,
    version: int = 8,
    group_id: str = "billing",
) -> int:
    part = {"partition_index": partition, "committed_offset": offset, "committed_metadata": "note"}
    response = client.call(
        "OffsetCommit", version, group_id=group_id, topics=[{"name": topic, "partitions": [part]}]
    )
    code: int = response["topics"][0]["partitions"][0]["error_code"]
    return code


def test_wire_and_in_process_clients_share_committed_offsets(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    produce(client, "orders", batch(*[b"x"] * 9))
    client.call("FindCoordinator", 3, key="billing")
    assert commit(client, 5) == 0
    group = cluster.consumer_group("billing", ["orders"])
    assert group.offsets() == {TopicPartition("orders", 0): 5}
    group.reset_offsets("earliest")
    wanted = [{"name": "orders", "partition_indexes": [0, 1]}]
    old = client.call("OffsetFetch", 5, group_id="billing", topics=wanted)
    assert [partition["committed_offset"] for partition in old["topics"][0]["partitions"]] == [0, 0]
    new = client.call(
        "OffsetFetch",
        8,
        groups=[{"group_id": "billing", "topics": None}, {"group_id": "other", "topics": wanted}],
    )
    assert [(group["group_id"], len(group["topics"])) for group in new["groups"]] == [
        ("billing", 1),
        ("other", 1),
    ]
    assert [part["committed_offset"] for part in new["groups"][1]["topics"][0]["partitions"]] == [-1, -1]


def test_old_clients_can_commit_with_an_empty_group_id(client: WireClient) -> None:
    client.call("FindCoordinator", 3, key="")
    assert commit(client, 5, group_id="") == 0
    wanted = [{"name": "orders", "partition_indexes": [0]}]
    found = client.call("OffsetFetch", 5, group_id="", topics=wanted)
    assert found["topics"][0]["partitions"][0]["committed_offset"] == 5


def test_invalid_commit_returns_an_error(client: WireClient) -> None:
    client.call("FindCoordinator", 3, key="billing")
    assert commit(client, 5, topic="nowhere") == 3
    assert commit(client, 5, partition=9) == 3
    part = {"partition_index": 0, "committed_offset": 1, "committed_metadata": "x" * 5_000}
    response = client.call(
        "OffsetCommit", 8, group_id="billing", topics=[{"name": "orders", "partitions": [part]}]
    )
    assert response["topics"][0]["partitions"][0]["error_code"] == 12


def test_require_stable_returns_committed_offsets_when_none_are_pending(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    client.call("FindCoordinator", 3, key="billing")
    assert commit(client, 0) == 0
    response = client.call("OffsetFetch", 7, group_id="billing", topics=None, require_stable=True)
    assert (response["error_code"], response["topics"][0]["partitions"][0]["metadata"]) == (0, "note")


@pytest.mark.parametrize("version", [1, 2])
def test_offset_fetch_from_another_broker_returns_not_coordinator(version: int) -> None:
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders", partitions=1)
        with WireClient(listener.bootstrap_servers) as client:
            coordinator = client.call("FindCoordinator", 0, key="billing")["node_id"]
        other = listener.bootstrap_servers.split(",")[coordinator - 1]
        with WireClient(other) as client:
            wanted = [{"name": "orders", "partition_indexes": [0]}]
            response = client.call("OffsetFetch", version, group_id="billing", topics=wanted)
    # Without the error, the client would assume that the group has no commits and reset its position.
    entry = response if version == 2 else response["topics"][0]["partitions"][0]
    assert entry["error_code"] == NotCoordinatorError.code
