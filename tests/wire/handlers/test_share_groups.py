from streamlog import Cluster
from tests.wire.consumer_group import WireGroup
from tests.wire.share_member import Member, configure, offsets
from tests.wire.wire_client import WireClient, batch, produce


def deleted(client: WireClient, name: str = "jobs") -> int:
    return client.call("DeleteGroups", 2, groups_names=[name])["results"][0]["error_code"]


def test_heartbeats_are_validated_and_assign_new_partitions(client: WireClient) -> None:
    member = Member(client)
    epoch = member.joined["member_epoch"]
    client.call("CreatePartitions", 3, topics=[{"name": "orders", "count": 3, "assignments": None}])
    assert member.heartbeat(epoch)["assignment"]["topic_partitions"][0]["partitions"] == [0, 1, 2]
    assert [member.heartbeat(n)["error_code"] for n in (0, -2, epoch + 1, -1, epoch)] == [42, 42, 110, 0, 25]


def test_group_is_listed_described_and_deleted(client: WireClient) -> None:
    def listed(*types: str) -> list[str]:
        return [group["group_id"] for group in client.call("ListGroups", 5, types_filter=[*types])["groups"]]

    WireGroup(client).join("a")
    member = Member(client)
    produce(client, "orders", batch(b"0", b"1", b"2", b"3"))
    member.fetch()
    member.acknowledge(0, 0, 2, [1, 2, 1])
    produce(client, "orders", batch(b"0"), 1)
    assert offsets(client) == [(1, 2), (0, 1)]
    assert (listed("Share"), listed("consumer"), listed()) == (["jobs"], ["billing"], ["billing", "jobs"])
    group, other = client.call("ShareGroupDescribe", 1, group_ids=["jobs", "billing"])["groups"]
    assert (group["group_state"], group["members"][0]["member_id"], other["error_code"]) == (
        "Stable",
        "a",
        69,
    )
    assert deleted(client) == 68
    member.heartbeat(-1)
    assert (deleted(client), deleted(client), listed("share")) == (0, 69, [])


def test_name_of_two_kinds_of_group_is_not_deleted(cluster: Cluster, client: WireClient) -> None:
    WireGroup(client).join("a")
    cluster.share_group("billing", ["orders"])
    assert deleted(client, "billing") == 42


def test_options_are_validated_stored_and_reset(client: WireClient) -> None:
    name = "share.delivery.count.limit"

    def described() -> tuple[str, int]:
        resource = {"resource_type": 32, "resource_name": "jobs", "configuration_keys": [name]}
        [entry] = client.call("DescribeConfigs", 4, resources=[resource])["results"][0]["configs"]
        return entry["value"], entry["config_source"]

    assert configure(client, name, "0") == configure(client, name, "0", validate_only=True) == 40
    assert (configure(client, name, "3", validate_only=True), described()) == (0, ("5", 5))
    assert (configure(client, name, "3"), described()) == (0, ("3", 8))
    assert (configure(client, name, None), described()) == (0, ("5", 5))
