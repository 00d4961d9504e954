"""Raw requests must get the same responses from a listener and from a real Kafka.

They cover cases that client libraries reject or never send. Each exchange receives a connection and a unique
name, and returns the responses.
"""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

import streamlog
from streamlog.wire.protocol.codec import Message
from tests.wire.wire_client import WireClient, batch, fetch_fields, produce

TOPIC, BROKER = 2, 4
EXCHANGES: dict[str, Callable[[WireClient, str], Any]] = {}


def exchange(function: Callable[[WireClient, str], Any]) -> Callable[[WireClient, str], Any]:
    EXCHANGES[function.__name__] = function
    return function


def told(answers: list[Message]) -> list[tuple[str, int]]:
    """Return the error code of each topic, sorted, because brokers respond in any order."""
    return sorted((topic["name"], topic["error_code"]) for topic in answers)


def create(client: WireClient, *names: str) -> list[tuple[str, int]]:
    topics = [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in names]
    answer = told(client.call("CreateTopics", 7, topics=topics, timeout_ms=30_000)["topics"])
    for name, code in answer:
        while code == 0 and not is_served(client, name):
            pass  # a broker reports a topic shortly before it opens its logs
    return answer


def is_served(client: WireClient, name: str) -> bool:
    asked = {"name": name, "partitions": [{"partition_index": 0, "timestamp": -1}]}
    [found] = client.call("ListOffsets", 7, replica_id=-1, topics=[asked])["topics"]
    return found["partitions"][0]["error_code"] == 0


@exchange
def topics_named_twice(client: WireClient, name: str) -> Any:
    other = f"{name}-other"
    made = [create(client, name, other, name), create(client, name)]
    counts = [
        {"name": topic, "count": count, "assignments": None}
        for topic, count in ((name, 3), (other, 3), (name, 4))
    ]
    grown = client.call("CreatePartitions", 3, topics=counts, timeout_ms=30_000)["results"]
    asked = [{"name": topic} for topic in (name, other, name)]
    described = client.call("Metadata", 12, topics=asked)["topics"]
    deleted = [
        told(client.call("DeleteTopics", 5, topic_names=names, timeout_ms=30_000)["responses"])
        for names in ([name, other, name], [name])
    ]
    return made, told(grown), told(described), deleted


@exchange
def options_named_twice(client: WireClient, name: str) -> Any:
    create(client, name)
    entry = {"name": "retention.ms", "config_operation": 0, "value": "5"}
    resource = {"resource_type": TOPIC, "resource_name": name, "configs": [entry]}
    answer = client.call("IncrementalAlterConfigs", 1, resources=[resource, resource])
    return [response["error_code"] for response in answer["responses"]]


@exchange
def options_without_a_value(client: WireClient, name: str) -> Any:
    entry = {"name": "retention.ms", "value": None}
    topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "configs": [entry]}
    made = [
        told(client.call("CreateTopics", 7, topics=[topic], timeout_ms=30_000)["topics"]),
        create(client, name),
    ]
    codes = []
    for operation, value in ((0, "5"), (0, None), (2, None), (3, None), (1, None)):
        changed = {**entry, "config_operation": operation, "value": value}
        resource = {"resource_type": TOPIC, "resource_name": name, "configs": [changed]}
        answer = client.call("IncrementalAlterConfigs", 1, resources=[resource])["responses"]
        codes.append(answer[0]["error_code"])
    return made, codes


@exchange
def options_of_topics(client: WireClient, name: str) -> Any:
    create(client, name)
    answers = []
    for topic, options in (
        (name, ["retention.ms"]),
        (name, ["none"]),
        (name, []),
        (f"{name}-not", []),
        ("a/b", []),
    ):
        resource = {"resource_type": TOPIC, "resource_name": topic, "configuration_keys": options}
        [found] = client.call("DescribeConfigs", 4, resources=[resource])["results"]
        answers.append((found["error_code"], min(len(found["configs"]), 2)))
    return answers


@exchange
def ends_of_epochs(client: WireClient, name: str) -> Any:
    create(client, name)
    produce(client, name, batch(b"one"))
    answers = []
    for epoch in (-1, 0, 1):
        partition = {"partition": 0, "leader_epoch": epoch}
        asked = {"topic": name, "partitions": [partition]}
        [found] = client.call("OffsetForLeaderEpoch", 4, replica_id=-1, topics=[asked])["topics"]
        answers.append(found["partitions"])
    return answers


@exchange
def options_of_brokers(client: WireClient, name: str) -> Any:
    [own] = client.call("Metadata", 12, topics=[])["brokers"]
    answers = []
    for broker in (str(own["node_id"]), "", "77", "one"):
        resource = {
            "resource_type": BROKER,
            "resource_name": broker,
            "configuration_keys": ["log.retention.bytes"],
        }
        [found] = client.call("DescribeConfigs", 4, resources=[resource])["results"]
        answers.append(found["error_code"])
    return answers


@exchange
def options_changed_in_vain(client: WireClient, name: str) -> Any:
    create(client, name)
    [broker] = client.call("Metadata", 12, topics=[])["brokers"]
    codes = []
    for kind, of, option, operation in (
        *((TOPIC, name, "none", operation) for operation in range(4)),
        *((TOPIC, name, "retention.ms", operation) for operation in (1, 2, 3)),
        *((TOPIC, name, "cleanup.policy", operation) for operation in (2, 3, 1)),
        (
            BROKER,
            str(broker["node_id"]),
            "none",
            1,
        ),  # for operations 2 and 3, Kafka only returns "unknown server error"
        *((BROKER, str(broker["node_id"]), "log.retention.ms", operation) for operation in (1, 2, 3)),
    ):
        entry = {
            "name": option,
            "config_operation": operation,
            "value": None if operation == 1 else "compact",
        }
        resource = {"resource_type": kind, "resource_name": of, "configs": [entry]}
        answer = client.call("IncrementalAlterConfigs", 1, resources=[resource])["responses"]
        codes.append((kind, option, operation, answer[0]["error_code"]))
    return codes


@exchange
def fetch_sessions_never_given(client: WireClient, name: str) -> Any:
    create(client, name)
    produce(client, name, batch(b"one"))
    answers = []
    for session_id, epoch in ((0, -1), (77, -1), (77, 0), (77, 1), (0, 1), (77, -2)):
        answer = client.call("Fetch", 12, **fetch_fields(name, 0, session_id=session_id, session_epoch=epoch))
        answers.append((answer["error_code"], len(answer["responses"])))
    return answers


@exchange
def a_group_without_a_name(client: WireClient, name: str) -> Any:
    create(client, name)
    while client.call("FindCoordinator", 3, key="", key_type=0)["error_code"]:
        pass  # the first request creates the offsets topic
    part = {"partition_index": 0, "committed_offset": 7, "committed_metadata": ""}
    topics = [{"name": name, "partitions": [part]}]
    found = {"error_code": 14}
    while found["error_code"] in (14, 16):
        [answer] = client.call("OffsetCommit", 8, group_id="", topics=topics)["topics"]
        [found] = answer["partitions"]
    asked = [{"name": name, "partition_indexes": [0]}]
    [kept] = client.call("OffsetFetch", 7, group_id="", topics=asked)["topics"]
    return (
        found["error_code"],
        kept["partitions"][0]["committed_offset"],
        client.call("OffsetDelete", 0, group_id="", topics=[])["error_code"],
        client.call("DescribeGroups", 4, groups=[""])["groups"][0]["group_state"],
        client.call("JoinGroup", 5, group_id="", session_timeout_ms=10_000)["error_code"],
        client.call("DeleteGroups", 1, groups_names=[""])["results"],
    )


@exchange
def transactions(client: WireClient, name: str) -> Any:
    def described() -> list[Message]:
        answers = client.call("DescribeTransactions", 0, transactional_ids=[name, "", f"{name}-not", name])
        for state in answers["transaction_states"]:
            started_ms = state.pop("transaction_start_time_ms")
            # Kafka also reports a start time without a transaction if InitProducerId was sent twice.
            assert started_ms > 0 or state["transaction_state"] != "Ongoing"
            state.pop("producer_id")
            if not state["error_code"]:  # each InitProducerId request bumps the epoch
                state["producer_epoch"] -= stamp["producer_epoch"]
        return sorted(answers["transaction_states"], key=lambda state: str(state["transactional_id"]))

    def listed(version: int, **filters: Any) -> tuple[int, list[str], list[str]]:
        answer = client.call("ListTransactions", version, **filters)
        states = [one for one in answer["transaction_states"] if one["transactional_id"] == name]
        return (
            answer["error_code"],
            answer["unknown_state_filters"],
            [one["transaction_state"] for one in states],
        )

    create(client, name)
    while client.call("FindCoordinator", 3, key=name, key_type=1)["error_code"]:
        pass  # the first request creates the transaction state topic
    found = {"error_code": 14}
    while found["error_code"] in (14, 16):
        found = client.call("InitProducerId", 4, transactional_id=name, transaction_timeout_ms=60_000)
    stamp = {field: found[field] for field in ("producer_id", "producer_epoch")}
    answers = [described(), listed(0), listed(1, duration_filter=0)]
    added = client.call(
        "AddPartitionsToTxn",
        3,
        v3_and_below_transactional_id=name,
        v3_and_below_topics=[{"name": name, "partitions": [0]}],
        **{f"v3_and_below_{field}": value for field, value in stamp.items()},
    )
    answers += [added["results_by_topic_v3_and_below"], described()]
    answers += [
        listed(1, **filters)
        for filters in (
            {"state_filters": ["Ongoing"]},
            {"state_filters": ["ongoing"]},
            {"state_filters": ["Empty", "None"]},
            {"producer_id_filters": [stamp["producer_id"]]},
            {"producer_id_filters": [stamp["producer_id"] + 1_000_000]},
            {"duration_filter": 60_000},
        )
    ]
    return answers


@exchange
def topics_by_id(client: WireClient, name: str) -> Any:
    create(client, name)
    [found] = client.call("Metadata", 12, topics=[{"name": name}])["topics"]
    answers = []
    for topic_id in (found["topic_id"], b"x" * 16):
        for beside in (None, "", "other"):  # the Java client sends ""
            asked = [{"name": beside, "topic_id": topic_id}]
            answers += [
                (one["error_code"], one["name"])
                for one in client.call("Metadata", 12, topics=asked)["topics"]
            ]
    return answers


@exchange
def options_without_effect(client: WireClient, name: str) -> Any:
    given = {"segment.bytes": "10485760", "file.delete.delay.ms": "12345"}
    configs = [{"name": option, "value": value} for option, value in given.items()]
    topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "configs": configs}
    made = told(client.call("CreateTopics", 7, topics=[topic], timeout_ms=30_000)["topics"])
    asked = [
        *given,
        "segment.ms",
        "preallocate",
        "index.interval.bytes",
        "leader.replication.throttled.replicas",
    ]
    resource = {"resource_type": TOPIC, "resource_name": name, "configuration_keys": asked}
    fields = ("name", "value", "config_source", "read_only", "is_sensitive")
    while True:  # a broker learns the options shortly after the topic
        [found] = client.call("DescribeConfigs", 4, resources=[resource])["results"]
        options = sorted(tuple(option[field] for field in fields) for option in found["configs"])
        if sum(option[2] == 1 for option in options) == len(given):
            return made, options


@exchange
def options_of_a_broker_that_runs(client: WireClient, name: str) -> Any:
    [broker] = client.call("Metadata", 12, topics=[])["brokers"]
    codes = []
    for option, value in (
        ("log.cleaner.backoff.ms", "100"),
        ("log.cleaner.threads", "2"),
        ("log.segment.bytes", "1048576"),
        ("producer.id.expiration.ms", "1000"),
        ("leader.replication.throttled.rate", "1000"),
        ("follower.replication.throttled.rate", "1000"),
        ("replica.alter.log.dirs.io.max.bytes.per.second", "1000"),
        ("max.connections", "500"),
    ):
        entry = {"name": option, "config_operation": 0, "value": value}
        resource = {"resource_type": BROKER, "resource_name": str(broker["node_id"]), "configs": [entry]}
        answer = client.call("IncrementalAlterConfigs", 1, resources=[resource], validate_only=True)
        codes.append((option, answer["responses"][0]["error_code"]))
    return codes


@exchange
def directories(client: WireClient, name: str) -> Any:
    create(client, name)
    [found] = client.call("DescribeLogDirs", 4, topics=None)["results"]
    codes = []
    for path in (found["log_dir"], "/nowhere"):
        asked = [{"path": path, "topics": [{"name": name, "partitions": [0]}]}]
        [topic] = client.call("AlterReplicaLogDirs", 2, dirs=asked)["results"]
        codes += [part["error_code"] for part in topic["partitions"]]
    return codes


@exchange
def the_quorum(client: WireClient, name: str) -> Any:
    answers = []
    for topic, partition in (("__cluster_metadata", 0), ("__cluster_metadata", 1), (name, 0)):
        asked = [{"topic_name": topic, "partitions": [{"partition_index": partition}]}]
        answer = client.call("DescribeQuorum", 2, topics=asked)
        [found] = answer["topics"][0]["partitions"]
        leader = found["leader_id"]
        voters = [voter["replica_id"] for voter in found["current_voters"]]
        answers.append(
            (answer["error_code"], found["error_code"], [leader] == voters, len(found["observers"]))
        )
    return answers


@exchange
def brokers_and_members_that_are_not_there(client: WireClient, name: str) -> Any:
    while client.call("FindCoordinator", 3, key=name, key_type=0)["error_code"]:
        pass
    return (
        client.call("UnregisterBroker", 0, broker_id=77)["error_code"],
        client.call("FindCoordinator", 6, key_type=0, coordinator_keys=[name])["coordinators"][0][
            "error_code"
        ],
    )


@exchange
def the_end_of_a_transaction(client: WireClient, name: str) -> Any:
    create(client, name)
    while client.call("FindCoordinator", 3, key=name, key_type=1)["error_code"]:
        pass
    found = {"error_code": 14}
    while found["error_code"] in (14, 16):
        found = client.call("InitProducerId", 4, transactional_id=name, transaction_timeout_ms=60_000)
    stamp = {field: found[field] for field in ("producer_id", "producer_epoch")}
    client.call(
        "AddPartitionsToTxn",
        3,
        v3_and_below_transactional_id=name,
        v3_and_below_topics=[{"name": name, "partitions": [0]}],
        **{f"v3_and_below_{field}": value for field, value in stamp.items()},
    )
    records = batch(b"x", base_sequence=0, transactional=True, **stamp)
    written = produce(client, name, records, transactional_id=name)["error_code"]

    def last_written() -> int:
        asked = [{"name": name, "partition_indexes": [0]}]
        [part] = client.call("DescribeProducers", 0, topics=asked)["topics"][0]["partitions"]
        timestamp: int = part["active_producers"][0]["last_timestamp"]
        return timestamp

    of_record = last_written()
    ended = client.call("EndTxn", 3, transactional_id=name, committed=True, **stamp)["error_code"]
    while last_written() == of_record:
        pass  # Kafka writes the marker after it responds
    return written, ended, of_record, last_written() > of_record


@pytest.fixture(scope="module")
def ours() -> Iterator[str]:
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        yield listener.bootstrap_servers


@pytest.mark.parametrize("tested", EXCHANGES)
def test_listener_and_kafka_send_the_same_responses(
    tested: str, ours: str, kafka: list[str], name: str
) -> None:
    answers = []
    for address in (ours, kafka[0]):
        with WireClient(address, timeout=60) as client:
            answers.append(EXCHANGES[tested](client, name))
    assert answers[0] == answers[1]
