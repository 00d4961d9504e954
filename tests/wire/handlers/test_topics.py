from typing import Any

import pytest

import streamlog
from tests.wire.wire_client import WireClient, batch, produce


def topic(name: str, partitions: int = 1, factor: int = 1, **fields: Any) -> dict[str, Any]:
    return {"name": name, "num_partitions": partitions, "replication_factor": factor, **fields}


def test_topics_are_created_with_configs_and_can_grow(cluster: streamlog.Cluster, client: WireClient) -> None:
    configs = [{"name": "retention.ms", "value": "1000"}]
    made = client.call("CreateTopics", 7, topics=[topic("new", 3, configs=configs)])["topics"][0]
    assert (made["error_code"], made["num_partitions"], made["replication_factor"]) == (0, 3, 1)
    assert {"retention.ms": "1000"}.items() <= {one["name"]: one["value"] for one in made["configs"]}.items()
    assert cluster.topic("new").config["retention.ms"] == "1000"
    wanted = [
        {"name": name, "count": count, "assignments": None} for name, count in (("new", 5), ("orders", 1))
    ]
    for validate_only, count in ((True, 3), (False, 5)):
        grown = client.call("CreatePartitions", 3, topics=wanted, validate_only=validate_only)
        assert [result["error_code"] for result in grown["results"]] == [0, 37]
        assert len(cluster.topic("new")) == count


@pytest.mark.parametrize(
    ("wanted", "code"),
    [
        (topic("orders"), 36),
        (topic("a b"), 17),
        (topic("new", 0), 37),
        (topic("new", 1, 3), 38),
        (topic("new", configs=[{"name": "no.such", "value": "1"}]), 40),
        (topic("new", 2, 1, assignments=[{"partition_index": 0, "broker_ids": [0]}]), 42),
    ],
)
@pytest.mark.parametrize("validate_only", [False, True])
def test_invalid_topic_is_rejected_and_others_are_accepted(
    cluster: streamlog.Cluster, client: WireClient, wanted: dict[str, Any], code: int, validate_only: bool
) -> None:
    response = client.call("CreateTopics", 7, topics=[wanted, topic("good")], validate_only=validate_only)
    rejected, good = response["topics"]
    assert (good["num_partitions"], good["replication_factor"]) == (1, 1)
    assert (rejected["error_code"], good["error_code"]) == (code, 0)
    assert rejected["error_message"]
    assert ("good" in cluster.topics) is not validate_only


def test_replicas_can_be_assigned_explicitly() -> None:
    with (
        streamlog.open(":memory:", brokers=3, sync="off") as cluster,
        cluster.listen() as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        replica_lists = [
            {"partition_index": index, "broker_ids": ids} for index, ids in enumerate([[2, 0], [1, 2]])
        ]
        made = client.call("CreateTopics", 7, topics=[topic("new", -1, -1, assignments=replica_lists)])[
            "topics"
        ][0]
        assert (made["error_code"], made["num_partitions"], made["replication_factor"]) == (0, 2, 2)
        assert [partition.replicas for partition in (cluster.topic("new")[0], cluster.topic("new")[1])] == [
            (2, 0),
            (1, 2),
        ]
        more = [{"name": "new", "count": 3, "assignments": [{"broker_ids": [0, 1]}]}]
        assert client.call("CreatePartitions", 3, topics=more)["results"][0]["error_code"] == 0
        assert cluster.topic("new")[2].replicas == (0, 1)


def test_topics_are_deleted_by_name_or_id(cluster: streamlog.Cluster, client: WireClient) -> None:
    cluster.create_topic("second")
    topic_id = client.call("Metadata", 12, topics=[{"name": "second"}])["topics"][0]["topic_id"]
    assert client.call("DeleteTopics", 5, topic_names=["orders"])["responses"][0]["error_code"] == 0
    requested = [
        {"name": None, "topic_id": topic_id},
        {"name": None, "topic_id": bytes(15) + b"x"},
        {"name": "orders"},
    ]
    deleted = client.call("DeleteTopics", 6, topics=requested)["responses"]
    assert [(one["name"], one["error_code"]) for one in deleted] == [
        ("second", 0),
        (None, 100),
        ("orders", 3),
    ]
    assert cluster.topics == []


def test_duplicate_topic_in_a_request_is_left_unchanged(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    cluster.create_topic("second")
    counts = [{"name": name, "count": 5, "assignments": None} for name in ("orders", "second", "orders")]
    grown = client.call("CreatePartitions", 3, topics=counts, timeout_ms=5_000)["results"]
    assert [(one["name"], one["error_code"]) for one in grown] == [("orders", 42), ("second", 0)]
    assert len(cluster.topic("orders")) < 5 == len(cluster.topic("second"))
    deleted = client.call("DeleteTopics", 5, topic_names=["orders", "second", "orders"])["responses"]
    assert [(one["name"], one["error_code"]) for one in deleted] == [("orders", 42), ("second", 0)]
    assert cluster.topics == ["orders"]


def test_records_are_deleted(cluster: streamlog.Cluster, client: WireClient) -> None:
    for _ in range(3):
        produce(client, "orders", batch(b"x"))
    parts = [{"partition_index": index, "offset": offset} for index, offset in ((0, 2), (1, 5), (0, 2))]
    response = client.call(
        "DeleteRecords", 2, topics=[{"name": "orders", "partitions": parts}], timeout_ms=5_000
    )
    found = response["topics"][0]["partitions"]
    assert [(one["low_watermark"], one["error_code"]) for one in found] == [(2, 0), (-1, 1), (2, 0)]
    assert cluster.topic("orders")[0].log_start_offset == 2
