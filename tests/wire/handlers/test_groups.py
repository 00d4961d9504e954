import streamlog
from tests.wire.wire_client import WireClient


def test_admin_requests_manage_in_process_groups(cluster: streamlog.Cluster, client: WireClient) -> None:
    group = cluster.consumer_group("billing", ["orders"])
    with group.consumer() as consumer:
        consumer.poll(1)
        listed = client.call("ListGroups", 5)["groups"]
        assert [(one["group_id"], one["group_state"], one["group_type"]) for one in listed] == [
            ("billing", "Stable", "classic")
        ]
        assert client.call("ListGroups", 4, states_filter=["Empty"])["groups"] == []
        found, missing = client.call("DescribeGroups", 5, groups=["billing", "nobody"])["groups"]
        assert (found["group_state"], found["protocol_type"], len(found["members"])) == (
            "Stable",
            "consumer",
            1,
        )
        assert missing["group_state"] == "Dead"
        found, missing = client.call("DescribeGroups", 6, groups=["billing", "nobody"])["groups"]
        assert (found["error_code"], missing["error_code"], missing["group_state"]) == (0, 69, "Dead")
        assert "nobody" in missing["error_message"]
        assert client.call("DeleteGroups", 2, groups_names=["billing"])["results"][0]["error_code"] == 68
    group.reset_offsets("earliest")
    topics = [{"name": "orders", "partitions": [{"partition_index": 0}]}]
    deleted = client.call("OffsetDelete", 0, group_id="billing", topics=topics)
    assert deleted["topics"][0]["partitions"] == [{"partition_index": 0, "error_code": 0}]
    results = client.call("DeleteGroups", 2, groups_names=["billing", "nobody"])["results"]
    assert [(result["group_id"], result["error_code"]) for result in results] == [
        ("billing", 0),
        ("nobody", 69),
    ]
    assert cluster.groups == []
