import streamlog
from tests.wire.wire_client import WireClient, batch, fetch_fields, produce_fields


def topic_id(client: WireClient, name: str) -> bytes:
    found: bytes = client.call("Metadata", 13, topics=[{"name": name}])["topics"][0]["topic_id"]
    return found


def test_old_topic_id_does_not_reach_a_recreated_topic(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    before = topic_id(client, "orders")

    def write(named: bytes) -> int:
        fields = produce_fields("", batch(b"x"))
        fields["topic_data"][0] |= {"topic_id": named}
        (response,) = client.call("Produce", 13, **fields)["responses"]
        assert response["topic_id"] == named
        code: int = response["partition_responses"][0]["error_code"]
        return code

    def read(named: bytes) -> int:
        fields = fetch_fields("", 0)
        fields["topics"][0] |= {"topic_id": named}
        (response,) = client.call("Fetch", 17, **fields)["responses"]
        assert response["topic_id"] == named
        code: int = response["partitions"][0]["error_code"]
        return code

    assert (write(before), read(before)) == (0, 0)
    cluster.delete_topic("orders")
    cluster.create_topic("orders")
    assert (write(before), read(before)) == (100, 100)
    after = topic_id(client, "orders")
    assert (write(after), read(after)) == (0, 0)


def test_offsets_are_committed_and_fetched_by_topic_id(client: WireClient) -> None:
    client.call("FindCoordinator", 4, coordinator_keys=["billing"])
    orders, unknown_id = topic_id(client, "orders"), b"x" * 16
    part = {"partition_index": 0, "committed_offset": 0, "committed_metadata": ""}
    topics = [{"topic_id": one, "partitions": [part]} for one in (orders, unknown_id)]
    response = client.call("OffsetCommit", 10, group_id="billing", topics=topics)
    codes = {topic["topic_id"]: topic["partitions"][0]["error_code"] for topic in response["topics"]}
    assert codes == {orders: 0, unknown_id: 100}
    requested = [{"topic_id": one, "partition_indexes": [0]} for one in (orders, unknown_id)]
    groups = [{"group_id": "billing", "topics": requested}, {"group_id": "billing", "topics": None}]
    named, everything = client.call("OffsetFetch", 10, groups=groups)["groups"]
    codes = {topic["topic_id"]: topic["partitions"][0]["error_code"] for topic in named["topics"]}
    assert codes == {orders: 0, unknown_id: 100}
    assert [topic["topic_id"] for topic in everything["topics"]] == [orders]
