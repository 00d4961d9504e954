"""Handlers for CreateTopics, DeleteTopics, CreatePartitions and DeleteRecords.

Each topic in a request succeeds or fails separately.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Any

from streamlog.broker.partitions.min_isr import check_min_isr
from streamlog.broker.requests.api import CreatePartitions, CreateTopic, DeleteRecords
from streamlog.cluster.remote_clients.serving_clients import check_new_partitions, check_new_topic
from streamlog.config import TopicConfig
from streamlog.config.cluster_config import FROM_KAFKA_CLIENT
from streamlog.errors import (
    InvalidRequestError,
    StreamlogError,
)
from streamlog.wire.handlers import error_messages
from streamlog.wire.handlers.configs import topic_entries
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.topic_ids import NO_ID
from streamlog.wire.protocol.codec import Message
lazy from streamlog.broker.turns.pending import Pending


def create_topics(exchange: Exchange) -> Message:
    """Handle CreateTopics v2-7.

    A partition count or replication factor of -1 selects the cluster's default. Replicas can also be assigned
    explicitly. `validate_only` creates nothing. A topic that is listed twice is not created and gets a single
    error.

    Versions: v4 allows defaults (KIP-464), v5 is flexible and returns the counts and options (KIP-525), and
    v7 returns topic IDs.
    """
    request = exchange.message
    return {
        "topics": [
            _created(exchange, topic, times, request["validate_only"])
            for topic, times in _by_name(request["topics"])
        ]
    }


def _by_name(topics: list[Message]) -> Iterator[tuple[Message, int]]:
    """Yield each topic of a request once, with the number of times that it is listed."""
    times = Counter(topic["name"] for topic in topics)
    for name, topic in {topic["name"]: topic for topic in topics}.items():
        yield topic, times[name]


def _check_once(name: str, times: int) -> None:
    if times > 1:
        raise InvalidRequestError(error_messages.DUPLICATE_TOPIC, topic=name)


def _created(exchange: Exchange, topic: Message, times: int, validate_only: bool) -> Message:
    name = topic["name"]
    try:
        _check_once(name, times)
        assignments = {
            assignment["partition_index"]: assignment["broker_ids"] for assignment in topic["assignments"]
        } or None
        options = {entry["name"]: entry["value"] for entry in topic["configs"]}
        create = CreateTopic(
            name,
            topic["num_partitions"],
            topic["replication_factor"],
            {**TopicConfig.stored(options), FROM_KAFKA_CLIENT: "true"},
            assignments,
        )
        if validate_only:
            count, factor = check_new_topic(exchange.cluster.metadata, create)
            return {
                "name": name,
                "error_message": None,
                "num_partitions": count,
                "replication_factor": factor,
                "configs": [],
            }
        exchange.cluster.ask_controller(create)
        check_min_isr(exchange.cluster, name, {})
        image = exchange.cluster.topic(name)
    except StreamlogError as error:
        message = error_messages.for_create_topic(error, topic, exchange.cluster)
        return _failed(error, message, name=name, configs=[])
    return {
        "name": name,
        "error_message": None,
        "topic_id": bytes.fromhex(image.topic_id),
        "num_partitions": len(image.partitions),
        "replication_factor": len(image.partitions[0].replicas),
        "configs": [
            {field: entry[field] for field in ("name", "value", "read_only", "config_source", "is_sensitive")}
            for entry in topic_entries(exchange.cluster, name)
        ],
    }


def _failed(error: StreamlogError, message: str | None, **fields: Any) -> Message:
    """Build the response entry for a failure."""
    return {**fields, "error_code": error.code, "error_message": message}


def delete_topics(exchange: Exchange) -> Message:
    """Handle DeleteTopics v1-6.

    A topic that is listed twice is not deleted and gets a single error.

    Versions: v4 is flexible, v5 adds error messages, and v6 accepts topic IDs.
    """
    request = exchange.message
    if exchange.version >= 6:
        requested = [(topic["name"], topic["topic_id"]) for topic in request["topics"]]
    else:
        requested = [(name, NO_ID) for name in request["topic_names"]]
    responses = []
    for (name, topic_id), times in Counter(requested).items():
        try:
            _check_once(name or topic_id.hex(), times)
            if name is not None and topic_id != NO_ID:
                raise InvalidRequestError(
                    f"topic {name!r} must be specified by name or by id, not both", topic=name
                )
            found = (
                exchange.listener.topic_ids.find(topic_id) if name is None else exchange.cluster.topic(name)
            )
            exchange.cluster.delete_topic(found.name)
        except StreamlogError as error:
            responses.append(_failed(error, error_messages.for_topic(error), name=name, topic_id=topic_id))
        else:
            responses.append({"name": found.name, "topic_id": bytes.fromhex(found.topic_id)})
    return {"responses": responses}


def create_partitions(exchange: Exchange) -> Message:
    """Handle CreatePartitions v0-3.

    `count` is the new total. Adding partitions changes which partition a key maps to. A topic that is listed
    twice is not changed and gets a single error.

    Versions: v2 is flexible.
    """
    results = []
    for topic, times in _by_name(exchange.message["topics"]):
        name = topic["name"]
        assignments = topic["assignments"]
        replica_lists = (
            None if assignments is None else [assignment["broker_ids"] for assignment in assignments]
        )
        create = CreatePartitions(name, topic["count"], replica_lists)
        try:
            _check_once(name, times)
            if exchange.message["validate_only"]:
                check_new_partitions(exchange.cluster.metadata, create)
            else:
                exchange.cluster.create_partitions(name, create.total, assignments=replica_lists)
        except StreamlogError as error:
            message = error_messages.for_create_partitions(error, topic, exchange.cluster)
            results.append(_failed(error, message, name=name))
        else:
            results.append({"name": name})
    return {"results": results}


def delete_records(exchange: Exchange) -> None:
    """Handle DeleteRecords v0-2.

    Once every live replica has deleted the records, the response reports the lowest log start offset (Kafka's
    DelayedDeleteRecords).

    Versions: v2 is flexible.
    """
    request = exchange.message
    topics = [(topic["name"], topic["partitions"]) for topic in request["topics"]]
    results: dict[tuple[str, int], Message] = {}
    offsets = {
        (name, partition["partition_index"]): partition["offset"]
        for name, partitions in topics
        for partition in partitions
    }

    def record_result(name: str, index: int, low_watermark: int, error_code: int) -> None:
        results[name, index] = {
            "partition_index": index,
            "low_watermark": low_watermark,
            "error_code": error_code,
        }
        if len(results) == len(offsets):
            exchange.answer(
                {
                    "topics": [
                        {
                            "name": name,
                            "partitions": [
                                results[name, partition["partition_index"]] for partition in partitions
                            ],
                        }
                        for name, partitions in topics
                    ]
                }
            )

    if not offsets:
        exchange.answer({"topics": []})
    for (name, index), offset in offsets.items():

        def answered(pending: Pending, name: str = name, index: int = index) -> None:
            error = pending.error
            code = 0 if error is None else getattr(error, "code", -1)
            record_result(name, index, pending.reply if error is None else -1, code)

        exchange.put(DeleteRecords(name, index, offset, request["timeout_ms"]), answered)
