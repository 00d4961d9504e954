"""Group membership over the wire: joining, rebalancing and sharing a group with in-process members."""

import streamlog
from streamlog.core.group.consumer_protocol import Subscription, decode_assignment, encode_subscription
from tests.wire.wire_client import WireClient

GROUP = "billing"


def join(client: WireClient, member_id: str = "", **fields: object) -> None:
    protocols = [{"name": "range", "metadata": encode_subscription(Subscription(("orders",)))}]
    client.send(
        "JoinGroup",
        9,
        group_id=GROUP,
        session_timeout_ms=10_000,
        rebalance_timeout_ms=10_000,
        member_id=member_id,
        protocol_type="consumer",
        protocols=protocols,
        **fields,
    )


def joined(client: WireClient) -> dict[str, object]:
    """Join twice: first to get a member ID, then to enter the group (KIP-394)."""
    join(client)
    first = client.receive()
    assert first["error_code"] == 79
    join(client, first["member_id"])
    return first


def test_first_join_only_assigns_a_member_id(client: WireClient) -> None:
    client.call("FindCoordinator", 3, key=GROUP)
    member_id = joined(client)["member_id"]
    response = client.receive()
    assert (response["error_code"], response["leader"], response["generation_id"]) == (0, member_id, 1)
    assert [member["member_id"] for member in response["members"]] == [member_id]
    synced = client.call(
        "SyncGroup",
        5,
        group_id=GROUP,
        generation_id=1,
        member_id=member_id,
        protocol_type="consumer",
        protocol_name="range",
        assignments=[{"member_id": member_id, "assignment": b"mine"}],
    )
    assert (synced["error_code"], bytes(synced["assignment"])) == (0, b"mine")
    alive = {"group_id": GROUP, "member_id": member_id}
    assert client.call("Heartbeat", 4, generation_id=1, **alive)["error_code"] == 0
    assert client.call("Heartbeat", 4, generation_id=9, **alive)["error_code"] == 22
    left = client.call(
        "LeaveGroup", 5, group_id=GROUP, members=[{"member_id": member_id}, {"member_id": "nobody"}]
    )
    assert [member["error_code"] for member in left["members"]] == [0, 25]


def test_group_instance_id_is_accepted_up_to_the_maximum_length(client: WireClient) -> None:
    client.call("FindCoordinator", 3, key=GROUP)
    join(client, group_instance_id="x" * 32_767)
    response = client.receive()
    assert response["error_code"] == 0 and len(response["member_id"]) < 2_000
    join(client, group_instance_id="x" * 32_768)
    assert client.is_closed()


def test_version_0_client_joins_in_one_request_and_leaves(client: WireClient) -> None:
    client.call("FindCoordinator", 0, key=GROUP)
    protocols = [{"name": "range", "metadata": b""}]
    response = client.call(
        "JoinGroup",
        0,
        group_id=GROUP,
        session_timeout_ms=10_000,
        protocol_type="consumer",
        protocols=protocols,
    )
    assert (response["error_code"], response["protocol_name"]) == (0, "range")
    assert client.call("LeaveGroup", 0, group_id=GROUP, member_id=response["member_id"])["error_code"] == 0


def test_invalid_join_returns_an_error(client: WireClient) -> None:
    client.call("FindCoordinator", 3, key=GROUP)
    client.send("JoinGroup", 4, group_id=GROUP, session_timeout_ms=1, protocol_type="consumer", protocols=[])
    assert client.receive()["error_code"] in (23, 26)
    client.send(
        "JoinGroup", 4, group_id="", session_timeout_ms=10_000, protocol_type="consumer", protocols=[]
    )
    assert client.receive()["error_code"] == 24


def test_wire_and_in_process_members_share_a_group(cluster: streamlog.Cluster, client: WireClient) -> None:
    client.call("FindCoordinator", 3, key=GROUP)
    with cluster.consumer_group(GROUP, ["orders"]).consumer(partition_assignment_strategy="range") as local:
        local.poll(1)
        assert len(local.assignment) == 2
        member_id = joined(client)["member_id"]
        while len(local.assignment) == 2:  # a heartbeat response makes it rejoin
            local.poll(0.01)
        response = client.receive()
        assert (response["error_code"], response["generation_id"]) == (0, 2)
        assert response["leader"] != member_id  # the first member is the leader
        client.send("SyncGroup", 4, group_id=GROUP, generation_id=2, member_id=member_id)
        while not local.assignment:
            local.poll(0.01)
        remote = decode_assignment(bytes(client.receive()["assignment"])).partitions
        assert sorted([*local.assignment, *remote]) == [("orders", 0), ("orders", 1)]
