"""Admin requests whose `error_message` fields are compared between the listener and Apache Kafka.

`REQUESTS` maps a description to an API, a version and the fields of a request. They expect a cluster of one
broker with a topic named `TOPIC` that has two partitions. No request changes that topic's partitions.
"""

from collections.abc import Iterator
from typing import Any

from streamlog.wire.protocol.codec import Message

TOPIC, MISSING = "message.test", "message-missing"
Request = tuple[str, int, Message]


def messages_in(response: Any) -> Iterator[tuple[int, str | None]]:
    """Yield the error code and message of each part of a response that has a message field."""
    if isinstance(response, dict):
        if "error_message" in response:
            yield response["error_code"], response["error_message"]
        response = list(response.values())
    if isinstance(response, list):
        for part in response:
            yield from messages_in(part)


def create(name=MISSING, partitions=1, factor=1, config=None, replicas=None, times=1, **fields) -> Request:
    topic = {
        "name": name,
        "num_partitions": partitions,
        "replication_factor": factor,
        "configs": [{"name": option, "value": value} for option, value in (config or {}).items()],
        "assignments": [
            {"partition_index": index, "broker_ids": ids} for index, ids in (replicas or {}).items()
        ],
    }
    return "CreateTopics", 7, {"topics": [topic] * times, **fields}


def grow(name=TOPIC, count=3, replicas=None, times=1, **fields) -> Request:
    assignments = replicas and [{"broker_ids": ids} for ids in replicas]
    topic = {"name": name, "count": count, "assignments": assignments}
    return "CreatePartitions", 3, {"topics": [topic] * times, "timeout_ms": 30_000, **fields}


def delete(*names) -> Request:
    return "DeleteTopics", 5, {"topic_names": list(names), "timeout_ms": 30_000}


def describe(name=TOPIC, kind=2) -> Request:
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": ["retention.ms"]}
    return "DescribeConfigs", 4, {"resources": [resource]}


def alter(option="retention.ms", value="5000", operation=0, name=TOPIC, times=1, entries=1) -> Request:
    entry = {"name": option, "config_operation": operation, "value": value}
    resource = {"resource_type": 2, "resource_name": name, "configs": [entry] * entries}
    return "IncrementalAlterConfigs", 1, {"resources": [resource] * times}


def replace(option="retention.ms", value="5000", name=TOPIC) -> Request:
    resource = {"resource_type": 2, "resource_name": name, "configs": [{"name": option, "value": value}]}
    return "AlterConfigs", 2, {"resources": [resource]}


def elect(name=TOPIC, partition=0) -> Request:
    return "ElectLeaders", 2, {"topic_partitions": [{"topic": name, "partitions": [partition]}]}


def reassign(name=TOPIC, partition=0, replicas=None) -> Request:
    topic = {"name": name, "partitions": [{"partition_index": partition, "replicas": replicas}]}
    return "AlterPartitionReassignments", 0, {"topics": [topic]}


def producers(name=TOPIC) -> Request:
    return "DescribeProducers", 0, {"topics": [{"name": name, "partition_indexes": [0]}]}


QUOTA = {
    "entity": [{"entity_type": "client-id", "entity_name": "message-test"}],
    "ops": [{"key": "producer_byte_rate", "value": 1e9, "remove": False}],
}
QUORUM = {"topic_name": "__cluster_metadata", "partitions": [{"partition_index": 0}]}

REQUESTS: dict[str, Request] = {
    "create": create("message-new"),
    "create, validate only": create(validate_only=True),
    "create existing topic": create(TOPIC),
    "create twice": create(times=2),
    "create with empty name": create(""),
    "create with dot as name": create("."),
    "create with two dots as name": create(".."),
    "create with illegal name": create("a/b"),
    "create with long name": create("x" * 250),
    "create with colliding name": create("message_test"),
    "create without partitions": create(partitions=0),
    "create without replicas": create(factor=0),
    "create with too many replicas": create(factor=3),
    "create with unknown config": create(config={"bad_option": "x"}),
    "create with config that is no number": create(config={"retention.ms": "soon"}),
    "create with config that is no int": create(config={"max.message.bytes": "big"}),
    "create with config below minimum": create(config={"min.insync.replicas": "0"}),
    "create with unknown cleanup policy": create(config={"cleanup.policy": "burn"}),
    "create with unknown compression": create(config={"compression.type": "rar"}),
    "create with config that is no boolean": create(config={"unclean.leader.election.enable": "maybe"}),
    "create with ratio above maximum": create(config={"min.cleanable.dirty.ratio": "2.0"}),
    "create with ratio that is no number": create(config={"min.cleanable.dirty.ratio": "half"}),
    "create with unknown timestamp type": create(config={"message.timestamp.type": "x"}),
    "create without assigned replicas": create(partitions=-1, factor=-1, replicas={0: []}),
    "create with null config": create(config={"retention.ms": None}),
    "create with assignment and factor": create(partitions=-1, replicas={0: [77]}),
    "create with assignment and partitions": create(factor=-1, replicas={0: [77]}),
    "create on unknown broker": create(partitions=-1, factor=-1, replicas={0: [77]}),
    "grow, validate only": grow(validate_only=True),
    "grow missing topic": grow(MISSING),
    "grow to same count": grow(count=2),
    "grow to lower count": grow(count=1),
    "grow twice": grow(times=2),
    "grow on unknown broker": grow(replicas=[[77]]),
    "delete": delete("message-new"),
    "delete missing topic": delete(MISSING),
    "delete twice": delete(TOPIC, TOPIC),
    "describe configs": describe(),
    "describe configs of missing topic": describe(MISSING),
    "describe configs of illegal name": describe("a/b"),
    "alter config": alter(),
    "alter config of missing topic": alter(name=MISSING),
    "alter unknown config": alter("bad_option"),
    "alter config to invalid value": alter(value="soon"),
    "alter config to null": alter(value=None),
    "alter twice": alter(times=2),
    "append to config that is no list": alter(operation=2),
    "subtract from config that is no list": alter(operation=3),
    "alter one config twice": alter(entries=2),
    "replace configs": replace(),
    "replace configs of missing topic": replace(name=MISSING),
    "replace with unknown config": replace("bad_option"),
    "elect current leader": elect(),
    "elect in missing topic": elect(MISSING),
    "elect in missing partition": elect(partition=9),
    "cancel no reassignment": reassign(),
    "reassign missing topic": reassign(MISSING),
    "reassign missing partition": reassign(partition=9),
    "reassign to unknown broker": reassign(replicas=[77]),
    "list reassignments": ("ListPartitionReassignments", 0, {}),
    "describe cluster": ("DescribeCluster", 1, {}),
    "describe quorum": ("DescribeQuorum", 2, {"topics": [QUORUM]}),
    "describe producers": producers(),
    "describe producers of missing topic": producers(MISSING),
    "describe quotas": ("DescribeClientQuotas", 1, {}),
    "alter quotas": ("AlterClientQuotas", 1, {"entries": [QUOTA], "validate_only": True}),
    "describe credentials": ("DescribeUserScramCredentials", 0, {"users": None}),
    "describe credentials of missing user": ("DescribeUserScramCredentials", 0, {"users": [{"name": "x"}]}),
    "find coordinator": ("FindCoordinator", 3, {"key": "message-test"}),
    "find coordinators": ("FindCoordinator", 4, {"coordinator_keys": ["message-test"]}),
}
