"""ACL enforcement: first for every version of every API, then the detailed rules."""

from typing import Any

import pytest

import streamlog
from streamlog.cluster.remote_clients.access_control import Acl, create_acls
from streamlog.testing import NotSettledError, settle
from streamlog.wire.handlers.authorization import RULES
from streamlog.wire.handlers.requests import SERVED
from streamlog.wire.protocol.codec import APIS, Message
from tests.wire.consumer_group import WireGroup
from tests.wire.handlers.authenticating import authenticate
from tests.wire.handlers.authorizing import (
    CREATE,
    DELETE,
    DESCRIBE,
    GROUP,
    READ,
    TOPIC,
    TRANSACTION,
    WRITE,
    allow,
)
from tests.wire.handlers.authorizing import admin as admin
from tests.wire.handlers.authorizing import alice as alice
from tests.wire.handlers.authorizing import listener as listener
from tests.wire.share_member import Member, configure, offsets
from tests.wire.wire_client import KEYS, WireClient, batch, fetch, fetch_fields, produce, produce_fields


def codes(response: Any) -> set[int]:
    """Return all nonzero error codes in a response."""
    if isinstance(response, dict):
        found = {value for name, value in response.items() if name.endswith("error_code") and value}
        return found.union(*map(codes, response.values()))
    return set().union(*map(codes, response)) if isinstance(response, list) else set()


ONE = [{"partition_index": 0}]
NAMED = [{"name": "orders", "partitions": ONE}]
IN_TRANSACTION = {"transactional_id": "t", "producer_id": 1, "producer_epoch": 0}
REFUSED: dict[str, tuple[dict[str, Any], int]] = {
    "Produce": (produce_fields("orders", batch(b"x")), 29),
    "Fetch": (fetch_fields("orders", 0), 29),
    "ListOffsets": ({"topics": NAMED}, 29),
    "Metadata": ({"topics": [{"name": "orders"}]}, 29),
    "OffsetCommit": (
        {
            "group_id": "g",
            "topics": [
                {"name": "orders", "partitions": [{"partition_index": 0, "committed_metadata": None}]}
            ],
        },
        30,
    ),
    "OffsetFetch": (
        {
            "group_id": "g",
            "topics": [{"name": "orders", "partition_indexes": [0]}],
            "groups": [{"group_id": "g", "topics": [{"name": "orders", "partition_indexes": [0]}]}],
        },
        30,
    ),
    "FindCoordinator": ({"key": "g", "coordinator_keys": ["g"]}, 30),
    "JoinGroup": ({"group_id": "g"}, 30),
    "Heartbeat": ({"group_id": "g"}, 30),
    "LeaveGroup": ({"group_id": "g"}, 30),
    "SyncGroup": ({"group_id": "g"}, 30),
    "DescribeGroups": ({"groups": ["g"]}, 30),
    "CreateTopics": ({"topics": [{"name": "new", "num_partitions": -1, "replication_factor": -1}]}, 29),
    "DeleteTopics": ({"topics": [{"name": "orders"}], "topic_names": ["orders"]}, 29),
    "DeleteRecords": ({"topics": NAMED}, 29),
    "InitProducerId": ({"transactional_id": "t"}, 53),
    "OffsetForLeaderEpoch": ({"topics": [{"topic": "orders", "partitions": [{"partition": 0}]}]}, 29),
    "AddPartitionsToTxn": (
        {
            "v3_and_below_transactional_id": "t",
            "v3_and_below_topics": [{"name": "orders", "partitions": [0]}],
        },
        53,
    ),
    "AddOffsetsToTxn": ({**IN_TRANSACTION, "group_id": "g"}, 53),
    "EndTxn": (IN_TRANSACTION, 53),
    "TxnOffsetCommit": (
        {
            **IN_TRANSACTION,
            "group_id": "g",
            "topics": [
                {"name": "orders", "partitions": [{"partition_index": 0, "committed_metadata": None}]}
            ],
        },
        53,
    ),
    "DescribeAcls": ({"resource_type_filter": 1, "operation": 1, "permission_type": 1}, 31),
    "CreateAcls": ({"creations": [{"resource_name": "x"}]}, 31),
    "DeleteAcls": ({"filters": [{}]}, 31),
    "DescribeConfigs": ({"resources": [{"resource_type": 2, "resource_name": "orders"}]}, 29),
    "AlterConfigs": ({"resources": [{"resource_type": 2, "resource_name": "orders"}]}, 29),
    "IncrementalAlterConfigs": ({"resources": [{"resource_type": 4, "resource_name": "0"}]}, 31),
    "DescribeClientQuotas": ({"components": []}, 31),
    "AlterClientQuotas": ({"entries": [{"entity": [{"entity_type": "user"}]}]}, 31),
    "DescribeUserScramCredentials": ({"users": None}, 31),
    "AlterUserScramCredentials": ({"deletions": [{"name": "alice", "mechanism": 1}]}, 31),
    "DescribeLogDirs": ({"topics": None}, 31),
    "CreatePartitions": ({"topics": [{"name": "orders", "count": 9}]}, 29),
    "DeleteGroups": ({"groups_names": ["g"]}, 30),
    "ElectLeaders": ({"topic_partitions": None}, 31),
    "AlterPartitionReassignments": ({"topics": []}, 31),
    "ListPartitionReassignments": ({"topics": None}, 31),
    "OffsetDelete": ({"group_id": "g", "topics": NAMED}, 30),
    "DescribeProducers": ({"topics": [{"name": "orders", "partition_indexes": [0]}]}, 29),
    "DescribeTransactions": ({"transactional_ids": ["t"]}, 53),
    "DescribeTopicPartitions": ({"topics": [{"name": "orders"}]}, 29),
    "ConsumerGroupHeartbeat": ({"group_id": "g"}, 30),
    "ShareFetch": ({"group_id": "g"}, 30),
    "ShareAcknowledge": ({"group_id": None}, 30),
    "ShareGroupDescribe": ({"group_ids": ["g"]}, 30),
    "AlterShareGroupOffsets": ({"group_id": "g", "topics": []}, 30),
    "DescribeShareGroupOffsets": ({"groups": [{"group_id": "g", "topics": None}]}, 30),
    "ShareGroupHeartbeat": ({"group_id": "g"}, 30),
    "AlterReplicaLogDirs": (
        {"dirs": [{"path": "/", "topics": [{"name": "orders", "partitions": [0]}]}]},
        31,
    ),
    "DescribeQuorum": ({"topics": []}, 31),
    "UnregisterBroker": ({"broker_id": 0}, 31),
    "ListConfigResources": ({}, 31),
    "ConsumerGroupDescribe": ({"group_ids": ["g"]}, 30),
}
OPEN = {"ApiVersions", "SaslHandshake", "SaslAuthenticate", "DescribeCluster", "ListGroups", "ListTransactions",
        "GetTelemetrySubscriptions", "PushTelemetry"}  # fmt: skip


def test_every_api_has_an_authorization_rule_and_a_test_case() -> None:
    assert set(SERVED) <= set(RULES)
    assert {APIS[key].name for key in RULES} == REFUSED.keys() | OPEN


@pytest.mark.parametrize("name", [name for name in REFUSED if KEYS[name] in SERVED])
def test_user_without_permissions_is_denied_in_every_version(
    cluster: streamlog.Cluster, alice: WireClient, name: str
) -> None:
    fields, code = REFUSED[name]
    served = SERVED[KEYS[name]]
    for version in range(served.versions_min, served.versions_max + 1):
        if name == "FindCoordinator" and version == 0:
            continue  # like version 1, but without the key type field
        wanted = _by_id(cluster, name, version, fields)
        response = alice.call(name, version, **wanted)
        has_field = (name, version) not in {
            ("DescribeLogDirs", 1),
            ("DescribeLogDirs", 2),
            ("ElectLeaders", 0),
        }
        assert codes(response) == ({code} if has_field else set()), (version, response)
    assert "new" not in cluster.topics
    assert len(cluster._backend.topic("orders").partitions) == 2


def _by_id(cluster: streamlog.Cluster, name: str, version: int, fields: dict[str, Any]) -> dict[str, Any]:
    """Add topic IDs to the request versions that identify topics by ID."""
    place = {"Produce": "topic_data", "Fetch": "topics"}.get(name)
    if place is None or version < 13:
        return fields
    topic_id = bytes.fromhex(cluster._backend.topic("orders").topic_id)
    return {**fields, place: [{**topic, "topic_id": topic_id} for topic in fields[place]]}


def test_permission_on_a_topic_name_does_not_authorize_another_topic_id(
    cluster: streamlog.Cluster, alice: WireClient
) -> None:
    cluster.create_topic("secrets")
    allow(cluster, TOPIC, "orders", DELETE)
    both = {"name": "orders", "topic_id": bytes.fromhex(cluster._backend.topic("secrets").topic_id)}
    assert alice.call("Metadata", 12, topics=[both])["topics"][0]["error_code"] == 29
    assert alice.call("DeleteTopics", 6, topics=[both])["responses"][0]["error_code"] == 29
    allow(cluster, TOPIC, "secrets", DELETE)
    assert alice.call("DeleteTopics", 6, topics=[both])["responses"][0]["error_code"] == 42
    assert cluster.topics == ["orders", "secrets"]


def test_produce_writes_authorized_topics_and_rejects_the_others(
    cluster: streamlog.Cluster, alice: WireClient, admin: WireClient
) -> None:
    cluster.create_topic("secrets")
    allow(cluster, TOPIC, "orders", WRITE)
    both = [
        {"name": name, "partition_data": [{"index": 0, "records": batch(b"x")}]}
        for name in ("secrets", "orders")
    ]
    response = alice.call("Produce", 9, acks=-1, timeout_ms=1_000, topic_data=both)
    found = {one["name"]: one["partition_responses"][0]["error_code"] for one in response["responses"]}
    assert found == {"orders": 0, "secrets": 29}
    assert fetch(alice, "orders", 0)["error_code"] == 29  # WRITE implies DESCRIBE, but not READ
    assert len(fetch(admin, "orders", 0)["records"]) > 0
    assert len(fetch(admin, "secrets", 0)["records"]) == 0


def test_unauthorized_produce_with_acks_0_closes_the_connection(
    cluster: streamlog.Cluster, alice: WireClient
) -> None:
    alice.send("Produce", 9, **produce_fields("orders", batch(b"x"), acks=0))
    assert alice.is_closed()


def test_topics_are_hidden_without_describe_permission(cluster: streamlog.Cluster, alice: WireClient) -> None:
    def topics(names: list[str] | None) -> dict[str, int]:
        requested = None if names is None else [{"name": name} for name in names]
        response = alice.call("Metadata", 12, topics=requested, allow_auto_topic_creation=True)
        assert response["brokers"]
        return {topic["name"]: topic["error_code"] for topic in response["topics"]}

    cluster.create_topic("secrets")
    allow(cluster, TOPIC, "orders", READ)
    assert topics(None) == {"orders": 0}
    assert topics(["orders", "secrets", "nowhere"]) == {"orders": 0, "secrets": 29, "nowhere": 29}
    allow(cluster, TOPIC, "nowhere", DESCRIBE)
    assert topics(["nowhere"]) == {"nowhere": 29}
    assert "nowhere" not in cluster.topics
    allow(cluster, TOPIC, "nowhere", CREATE)
    assert topics(["nowhere"]) == {"nowhere": 0}
    described = alice.call("DescribeTopicPartitions", 0, topics=[])["topics"]
    assert [topic["name"] for topic in described] == ["nowhere", "orders"]
    page = alice.call("DescribeTopicPartitions", 0, topics=[], response_partition_limit=3)
    assert ([topic["name"] for topic in page["topics"]], page["next_cursor"]) == (["nowhere", "orders"], None)
    topic_id = bytes.fromhex(cluster._backend.topic("secrets").topic_id)
    (by_id,) = alice.call("Metadata", 12, topics=[{"name": None, "topic_id": topic_id}])["topics"]
    assert (by_id["name"], by_id["error_code"]) == (None, 29)
    for version in (0, 1):  # in version 0, an empty list means all topics
        (rejected,) = alice.call("Metadata", version, topics=[{"name": "secrets"}])["topics"]
        assert (rejected["name"], rejected["error_code"]) == ("secrets", 29)


def test_group_requests_are_filtered_by_acls(
    cluster: streamlog.Cluster, alice: WireClient, admin: WireClient
) -> None:
    cluster.create_topic("secrets")
    for name in ("mine", "theirs"):
        admin.call("FindCoordinator", 3, key=name)
        parts = [{"partition_index": 0, "committed_offset": 0, "committed_metadata": None}]
        committed = admin.call(
            "OffsetCommit", 8, group_id=name,
            topics=[{"name": topic, "partitions": parts} for topic in ("orders", "secrets")],
        )  # fmt: skip
        assert codes(committed) == set()
    allow(cluster, GROUP, "mine", READ)
    allow(cluster, TOPIC, "orders", READ)
    assert [one["group_id"] for one in alice.call("ListGroups", 4)["groups"]] == ["mine"]
    assert len(admin.call("ListGroups", 4)["groups"]) == 2
    wanted = [{"name": name, "partition_indexes": [0]} for name in ("secrets", "orders")]
    groups = [{"group_id": "theirs", "topics": wanted}, {"group_id": "mine", "topics": wanted}]
    found = {group["group_id"]: group for group in alice.call("OffsetFetch", 8, groups=groups)["groups"]}
    assert found["theirs"]["error_code"] == 30
    assert _offsets(found["mine"]) == {"orders": (0, 0), "secrets": (-1, 29)}
    assert _offsets(alice.call("OffsetFetch", 5, group_id="mine", topics=wanted)) == _offsets(found["mine"])
    assert _offsets(alice.call("OffsetFetch", 5, group_id="mine", topics=None)) == {"orders": (0, 0)}
    response = alice.call("FindCoordinator", 4, coordinator_keys=["mine", "theirs"])
    assert [(one["key"], one["error_code"]) for one in response["coordinators"]] == [
        ("mine", 0),
        ("theirs", 30),
    ]


def _offsets(response: Message) -> dict[str, tuple[int, int]]:
    return {
        topic["name"]: (part["committed_offset"], part["error_code"])
        for topic in response["topics"]
        for part in topic["partitions"]
    }


def test_no_partition_is_added_to_a_transaction_if_one_is_unauthorized(
    cluster: streamlog.Cluster, alice: WireClient
) -> None:
    cluster.create_topic("secrets")
    allow(cluster, TRANSACTION, "t", WRITE)
    allow(cluster, TOPIC, "orders", WRITE)
    topics = [{"name": name, "partitions": [0]} for name in ("orders", "secrets")]
    response = alice.call(
        "AddPartitionsToTxn", 3, v3_and_below_transactional_id="t", v3_and_below_topics=topics
    )["results_by_topic_v3_and_below"]  # fmt: skip
    found = {one["name"]: one["results_by_partition"][0]["partition_error_code"] for one in response}
    assert found == {"orders": 55, "secrets": 29}


def test_transaction_descriptions_omit_unauthorized_resources(
    cluster: streamlog.Cluster, alice: WireClient
) -> None:
    cluster.create_topic("secrets")
    allow(cluster, TRANSACTION, "mine", DESCRIBE)
    allow(cluster, TOPIC, "orders", DESCRIBE)
    producers = [cluster.producer(transactional_id=name) for name in ("mine", "theirs")]
    with producers[0].transaction(), producers[1].transaction():
        for producer in producers:
            for topic in ("orders", "secrets"):
                producer.send(topic, b"x").result(10)
        found = alice.call("DescribeTransactions", 0, transactional_ids=["theirs", "mine"])
        states = {one["transactional_id"]: one for one in found["transaction_states"]}
        assert [topic["topic"] for topic in states["mine"]["topics"]] == ["orders"]
        assert (states["theirs"]["error_code"], states["theirs"]["topics"]) == (53, [])
        listed = alice.call("ListTransactions", 0)["transaction_states"]
        assert [one["transactional_id"] for one in listed] == ["mine"]


def test_write_permission_on_any_topic_allows_idempotent_writes(
    cluster: streamlog.Cluster, alice: WireClient
) -> None:
    assert alice.call("InitProducerId", 4, transactional_id=None)["error_code"] == 31
    allow(cluster, TOPIC, "orders", WRITE)
    assert alice.call("InitProducerId", 4, transactional_id=None)["error_code"] == 0


def test_by_default_only_resources_with_acls_are_restricted(cluster: streamlog.Cluster) -> None:
    with (
        cluster.listen(users={"alice": "secret"}) as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        assert authenticate(client) == 0
        assert produce(client, "orders", batch(b"x"))["error_code"] == 0
        allow(cluster, TOPIC, "orders", READ, "User:bob")
        assert produce(client, "orders", batch(b"x"))["error_code"] == 29


def test_consumer_protocol_reveals_only_topics_that_the_user_may_describe(
    cluster: streamlog.Cluster, alice: WireClient, admin: WireClient
) -> None:
    allow(cluster, GROUP, "billing", READ)
    allow(cluster, TOPIC, "orders", READ)
    limited, unlimited = WireGroup(alice), WireGroup(admin)
    assert limited.join("a", subscribed_topic_names=["orders", "secrets"]) == 29
    assert limited.join("a", subscribed_topic_regex="s.*") == (2, [0, 1])
    assert unlimited.join("b", subscribed_topic_names=[], subscribed_topic_regex="s.*") == (3, [])
    assert limited.describe()[0] == "Reconciling"
    cluster.create_topic("secrets", partitions=6)
    unlimited.heartbeat("b", 3)
    assert limited.join("a", 2, [0, 1]) == (5, [0, 1])
    assert unlimited.heartbeat("b", 4) == (5, [0, 1, 2, 3, 4, 5])
    assert limited.describe() == 29


def test_settle_awaits_only_the_matching_topics_that_the_user_may_describe(
    cluster: streamlog.Cluster, alice: WireClient
) -> None:
    allow(cluster, GROUP, "billing", READ)
    for topic in "orders", "sales":
        allow(cluster, TOPIC, topic, READ)
    WireGroup(alice).join("a", subscribed_topic_regex="s.*")
    for topic in "sales", "salaries":
        cluster.create_topic(topic, partitions=2)
    with pytest.raises(NotSettledError, match="sales-1: unassigned") as raised:
        settle(cluster, 0)
    assert "salaries" not in str(raised.value)


def test_share_session_needs_read_on_its_topics_in_every_request(
    cluster: streamlog.Cluster, alice: WireClient, admin: WireClient
) -> None:
    produce(admin, "orders", batch(b"x"))
    allow(cluster, GROUP, "jobs", READ)
    Member(admin, "other").fetch()
    joining = {"group_id": "jobs", "member_id": "a", "subscribed_topic_names": ["orders"]}
    assert codes(alice.call("ShareGroupHeartbeat", 1, **joining)) == {29}
    assert codes(alice.call("ShareGroupDescribe", 1, group_ids=["jobs"])) == {29}
    assert offsets(alice) == []
    allow(cluster, TOPIC, "orders", READ)
    member = Member(alice)
    produce(admin, "orders", batch(b"y"))
    assert member.fetch() == {0: [(1, 1, 1)]}
    create_acls(cluster._backend, [Acl(TOPIC, "orders", 3, "User:alice", "*", READ, 2)])
    produce(admin, "orders", batch(b"z"))
    assert member.fetch() == {0: 29, 1: 29}
    assert member.acknowledge(0, 1, 1, [1]) == 29


def test_group_options_need_a_group_acl_and_write_on_the_dead_letter_topic(
    cluster: streamlog.Cluster, alice: WireClient
) -> None:
    assert configure(alice, "share.delivery.count.limit", "3") == 30
    allow(cluster, GROUP, "jobs", 11)
    assert configure(alice, "share.delivery.count.limit", "3") == 0
    for name in ("errors.deadletterqueue.topic.name", "dead_letters"):
        assert configure(alice, name, "dead") == 29
    allow(cluster, TOPIC, "dead", WRITE)
    assert configure(alice, "errors.deadletterqueue.topic.name", "dead") == 0
