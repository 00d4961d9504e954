"""Handlers that describe the cluster, log directories and producers, and that move leaders and replicas."""

from typing import Final
lazy from collections.abc import Callable, Mapping, Sequence

from streamlog.broker.controller.controller import ElectLeaders, Reassign
from streamlog.broker.partitions.reading import view_of
from streamlog.cluster.cluster import BrokerCluster
from streamlog.errors import (
    InvalidReplicationFactorError,
    InvalidRequestError,
    ReplicaNotAvailableError,
    StreamlogError,
    UnknownTopicOrPartitionError,
)
from streamlog.wire.handlers import error_messages
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.metadata import brokers_of, cluster_operations, described
from streamlog.wire.protocol.codec import Message
lazy from streamlog.broker.requests.coordinator_api import TopicImage

LOG_DIR_NOT_FOUND: Final = 57
ELECTIONS: Final = ("preferred", "unclean")
BROKERS: Final = 1


def describe_cluster(exchange: Exchange) -> Message:
    """Handle DescribeCluster v0-2 (KIP-700).

    Versions: v1 adds the endpoint type (controllers have no separate endpoints here), and v2 can include
    fenced brokers (KIP-1073).
    """
    if exchange.version >= 1 and exchange.message["endpoint_type"] != BROKERS:
        return {
            "error_code": 115,
            "error_message": "the controller is one of the brokers; request the broker endpoints instead",
            "cluster_id": "",
        }
    exchange.listener.open_missing_endpoints()
    present = {broker["node_id"] for broker in brokers_of(exchange)}
    brokers = brokers_of(exchange, with_fenced=exchange.message["include_fenced_brokers"])
    return {
        "cluster_id": exchange.listener.cluster_id,
        "controller_id": exchange.broker.image.controller_id,
        "brokers": [
            {
                "broker_id": broker["node_id"],
                **{field: broker[field] for field in ("host", "port", "rack")},
                "is_fenced": broker["node_id"] not in present,
            }
            for broker in brokers
        ],
        "cluster_authorized_operations": cluster_operations(exchange),
    }


def _eligible_leaders(topic: TopicImage, number: int) -> Message:
    partition = topic.partitions[number]
    # KIP-966 also allows null for an empty list, but the Java client (4.2) fails on it. As in Kafka, the last
    # known leader is reported as the only member of the last known ELR.
    return {
        "eligible_leader_replicas": list(partition.elr),
        "last_known_elr": [] if partition.isr else [partition.last_known_leader],
    }


def describe_topic_partitions(exchange: Exchange) -> Message:
    """Handle DescribeTopicPartitions v0 (KIP-966).

    Topics are sorted by name and paginated by partition. The cursor marks the start of the next page.
    """
    request = exchange.message
    cursor = request["cursor"]
    known = exchange.broker.image.topics
    names = sorted({topic["name"] for topic in request["topics"]}) or sorted(known.copy())
    left = max(1, request["response_partition_limit"])
    topics: list[Message] = []
    for name in names:
        if cursor is not None and name < cursor["topic_name"]:
            continue
        image = known.get(name)
        if image is None:
            topics.append(
                {
                    "error_code": UnknownTopicOrPartitionError.code,
                    "name": name,
                    "topic_id": bytes(16),
                    "partitions": [],
                }
            )
            continue
        found = described(exchange, image)
        first = cursor["partition_index"] if cursor is not None and name == cursor["topic_name"] else 0
        rest = found["partitions"][first:]
        found["partitions"] = [
            part | _eligible_leaders(image, part["partition_index"]) for part in rest[:left]
        ]
        topics.append(found)
        left -= len(found["partitions"])
        if len(rest) > len(found["partitions"]) or (not left and name != names[-1]):
            at = first + len(found["partitions"])
            following = (
                (name, at) if len(rest) > len(found["partitions"]) else (names[names.index(name) + 1], 0)
            )
            return {
                "topics": topics,
                "next_cursor": {"topic_name": following[0], "partition_index": following[1]},
            }
    return {"topics": topics, "next_cursor": None}


def describe_log_dirs(exchange: Exchange) -> Message:
    """Handle DescribeLogDirs v1-5.

    Reports one directory, the broker's store, with the size of each partition.

    Versions: v2 is flexible, v4 adds disk capacity, and v5 reports whether the directory accepts new
    partitions (it always does).
    """
    broker, requested = exchange.broker, exchange.message["topics"]
    wanted = (
        None
        if requested is None
        else {(topic["topic"], index) for topic in requested for index in topic["partitions"]}
    )
    topics: dict[str, list[Message]] = {}
    for topic, number, image in broker.metadata.image.partitions():
        if broker.id not in image.replicas or not (wanted is None or (topic.name, number) in wanted):
            continue
        state = broker.partition(topic.name, number).state
        leader = exchange.cluster.partition(topic.name, number).state if image.leader >= 0 else state
        topics.setdefault(topic.name, []).append(
            {
                "partition_index": number,
                "partition_size": state.size_bytes,
                "offset_lag": max(0, leader.high_watermark - state.log_end_offset),
                "is_future_key": False,
            }
        )
    return {
        "results": [
            {
                "log_dir": broker.environment.location,
                "topics": [
                    {"name": name, "partitions": partitions} for name, partitions in sorted(topics.items())
                ],
            }
        ]
    }


def alter_replica_log_dirs(exchange: Exchange) -> Message:
    """Handle AlterReplicaLogDirs v1-2 (KIP-113).

    A broker has only one directory, so moving a replica there succeeds without any effect.

    Versions: v2 is flexible.
    """
    broker = exchange.broker

    def code_of(directory: str, topic: str, index: int) -> int:
        if directory != broker.environment.location:
            return LOG_DIR_NOT_FOUND
        image = exchange.cluster.topics.get(topic)
        if image is None or not 0 <= index < len(image.partitions):
            return UnknownTopicOrPartitionError.code
        return 0 if broker.id in image.partitions[index].replicas else ReplicaNotAvailableError.code

    return alter_log_dirs_response(exchange.message, code_of)


def alter_log_dirs_response(request: Message, code_of: Callable[[str, str, int], int]) -> Message:
    """Build an AlterReplicaLogDirs response with the codes from `code_of(directory, topic, partition)`."""
    topics: dict[str, list[Message]] = {}
    for directory in request["dirs"]:
        for topic in directory["topics"]:
            topics.setdefault(topic["name"], []).extend(
                {"partition_index": index, "error_code": code_of(directory["path"], topic["name"], index)}
                for index in topic["partitions"]
            )
    return {"results": [{"topic_name": name, "partitions": found} for name, found in topics.items()]}


def describe_producers(exchange: Exchange) -> Message:
    """Handle DescribeProducers v0 (KIP-664).

    Reports a partition's producers and their open transactions as this replica knows them. Followers respond
    too, because `kafka-transactions.sh find-hanging --broker-id` queries them.
    """
    topics = []
    for topic in exchange.message["topics"]:
        partitions = [_producers(exchange, topic["name"], index) for index in topic["partition_indexes"]]
        topics.append({"name": topic["name"], "partitions": partitions})
    return {"topics": topics}


def _producers(exchange: Exchange, topic: str, index: int) -> Message:
    try:
        broker = exchange.broker
        partition = broker.partition(topic, index)
        if partition.view is None or broker.id not in broker.metadata.image.partition(topic, index).replicas:
            view_of(partition)  # raises the appropriate error
    except StreamlogError as error:
        return {
            "partition_index": index,
            "error_code": error.code,
            "error_message": error_messages.for_topic(error),
            "active_producers": [],
        }
    table = partition.producers
    return {
        "partition_index": index,
        "active_producers": [
            {
                "producer_id": producer_id,
                "producer_epoch": state.producer_epoch,
                "last_sequence": state.last_sequence,
                "last_timestamp": state.last_timestamp,
                "coordinator_epoch": state.coordinator_epoch,
                "current_txn_start_offset": state.open_offset,
            }
            for producer_id, state in sorted(table.states.copy().items())
        ]
        if table is not None
        else [],
    }


def elect_leaders(exchange: Exchange) -> Message:
    """Handle ElectLeaders v0-2 (KIP-460). v1 adds unclean elections, and v2 is flexible."""
    request = exchange.message
    requested = request["topic_partitions"]
    wanted = (
        None
        if requested is None
        else [(topic["topic"], index) for topic in requested for index in topic["partitions"]]
    )
    kind = request["election_type"]
    try:
        if kind not in (0, 1):
            raise InvalidRequestError(f"invalid election type {kind}: expected 0 (preferred) or 1 (unclean)")
        exchange.cluster.peers.open()
        errors = exchange.cluster.ask_controller(ElectLeaders(wanted, ELECTIONS[kind]))
    except StreamlogError as error:
        return {"error_code": error.code, "replica_election_results": []}
    by_topic: dict[str, list[Message]] = {}
    for topic, index in errors if wanted is None else wanted:
        outcome = _outcome(exchange, errors, topic, index, error_messages.for_election)
        by_topic.setdefault(topic, []).append({"partition_id": index, **outcome})
    return {
        "replica_election_results": [
            {"topic": name, "partition_result": found} for name, found in by_topic.items()
        ]
    }


def alter_partition_reassignments(exchange: Exchange) -> Message:
    """Handle AlterPartitionReassignments v0-1 (KIP-455).

    A null replica list cancels a reassignment.

    Versions: v1 can forbid a change of the replication factor (KIP-860).
    """
    responses = []
    may_change = exchange.message["allow_replication_factor_change"]
    exchange.cluster.peers.open()
    for topic in exchange.message["topics"]:
        name = topic["name"]
        targets = {partition["partition_index"]: partition["replicas"] for partition in topic["partitions"]}
        errors = {} if may_change else _replication_factor_errors(exchange, name, targets)
        allowed = {index: replicas for index, replicas in targets.items() if (name, index) not in errors}
        try:
            errors |= exchange.cluster.ask_controller(Reassign(name, allowed)) if allowed else {}
        except StreamlogError as error:
            errors |= {(name, index): error for index in allowed}
        responses.append(
            {
                "name": name,
                "partitions": [
                    {
                        "partition_index": index,
                        **_outcome(exchange, errors, name, index, error_messages.for_reassignment),
                    }
                    for index in targets
                ],
            }
        )
    return {"allow_replication_factor_change": may_change, "error_message": None, "responses": responses}


def _replication_factor_errors(
    exchange: Exchange, topic: str, targets: Mapping[int, Sequence[int] | None]
) -> dict[tuple[str, int], StreamlogError]:
    """Return an error for each partition whose target replication factor would change."""
    errors: dict[tuple[str, int], StreamlogError] = {}
    image = exchange.cluster.topics.get(topic)
    for index, replicas in targets.items():
        if image is None or replicas is None or not 0 <= index < len(image.partitions):
            continue
        partition = image.partitions[index]
        count = len(set(partition.replicas) - set(partition.removing))
        if len(replicas) != count:
            errors[topic, index] = InvalidReplicationFactorError(
                f"cannot change the replication factor of {topic}-{index} from {count} to {len(replicas)}: "
                "the request does not allow it",
                topic=topic,
                partition=index,
            )
    return errors


def _outcome(
    exchange: Exchange,
    errors: Mapping[tuple[str, int], StreamlogError | None],
    topic: str,
    index: int,
    message_for: Callable[[StreamlogError, str, int, BrokerCluster], str | None],
) -> Message:
    error = errors.get((topic, index))
    if error is None:
        return {"error_message": None}
    message = message_for(error, topic, index, exchange.cluster)
    return {"error_code": error.code, "error_message": message}


def list_partition_reassignments(exchange: Exchange) -> Message:
    """Handle ListPartitionReassignments v0 (KIP-455)."""
    requested = exchange.message["topics"]
    wanted = (
        None
        if requested is None
        else {(topic["name"], index) for topic in requested for index in topic["partition_indexes"]}
    )
    topics: dict[str, list[Message]] = {}
    for topic, number, image in exchange.cluster.metadata.image.partitions():
        if image.is_reassigning and (wanted is None or (topic.name, number) in wanted):
            topics.setdefault(topic.name, []).append(
                {
                    "partition_index": number,
                    "replicas": list(image.replicas),
                    "adding_replicas": list(image.adding),
                    "removing_replicas": list(image.removing),
                }
            )
    return {
        "error_message": None,
        "topics": [{"name": name, "partitions": partitions} for name, partitions in topics.items()],
    }
