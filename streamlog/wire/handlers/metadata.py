"""The Metadata handler, which reports brokers, topics and partition leaders."""

from collections.abc import Iterable
from typing import Final

from streamlog.cluster.remote_clients.access_control import ResourceType
from streamlog.cluster.remote_clients.serving_clients import check_name
from streamlog.config.cluster_config import FROM_KAFKA_CLIENT
from streamlog.errors import (
    FencedLeaderEpochError,
    InvalidRequestError,
    NotLeaderOrFollowerError,
    StreamlogError,
    TopicAlreadyExistsError,
)
from streamlog.wire.handlers.authorized_operations import OPERATIONS_OMITTED, authorized_operations
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.topic_ids import NO_ID, TopicIds
from streamlog.wire.protocol.codec import Message
lazy from streamlog.broker.requests.coordinator_api import TopicImage

LEADER_NOT_AVAILABLE: Final = 5


def metadata(exchange: Exchange) -> Message:
    """Handle Metadata v0-13.

    Returns the registered brokers with their addresses, and the requested topics. An empty list (v0) or null
    (later versions) requests all topics. A missing topic is created if both the listener and the client allow
    it.

    Versions: v4 adds `allow_auto_topic_creation`, v7 leader epochs and v8 authorized operations (KIP-430). v9
    is flexible, v10 returns topic IDs, v11 removes the cluster's authorized operations, v12 looks topics up
    by ID, and v13 adds a top-level error code.
    """
    known, request = exchange.broker.image, exchange.message
    exchange.listener.open_missing_endpoints()
    requested = request["topics"]
    is_listing = requested is None or (not requested and exchange.version == 0)
    if is_listing:
        topics = [_described(exchange, image) for _, image in sorted(known.topics.copy().items())]
    else:
        may_create = exchange.listener.options.auto_create_topics and (
            exchange.version < 4 or request["allow_auto_topic_creation"]
        )
        uses_ids = exchange.version >= 12  # an ID overrides the name, which the Java client sets to ""
        named = dict.fromkeys(
            (None if uses_ids and topic["topic_id"] != NO_ID else topic["name"], topic["topic_id"])
            for topic in requested
        )
        topics = [_requested_topic(exchange, name, topic_id, may_create) for name, topic_id in named]
    exchange.listener.readers.on_metadata(exchange, topics, is_listing)
    return {
        "brokers": brokers_of(exchange),
        "cluster_id": exchange.listener.cluster_id,
        "controller_id": known.controller_id,
        "topics": topics,
        "cluster_authorized_operations": cluster_operations(exchange),
    }


def brokers_of(exchange: Exchange, with_fenced: bool = False) -> list[Message]:
    """List the brokers and their addresses. `with_fenced` adds those that have stopped or lost their session."""
    return [
        {
            "node_id": endpoint.broker_id,
            "host": endpoint.host_for(exchange.connection),
            "port": endpoint.port,
            "rack": exchange.cluster.config_of(endpoint.broker_id).broker_rack or None,
        }
        for endpoint in exchange.listener.endpoints.values()
        if with_fenced or endpoint.is_listed(exchange.broker.image)
    ]


def _requested_topic(exchange: Exchange, name: str | None, topic_id: bytes, may_create: bool) -> Message:
    cluster, known = exchange.cluster, exchange.broker.image
    try:
        if name is None:
            if exchange.version < 12:
                raise InvalidRequestError(f"Metadata version {exchange.version} requires topic names")
            topic_ids = TopicIds(known.topics) if exchange.broker.is_isolated else exchange.listener.topic_ids
            return _described(exchange, topic_ids.find(topic_id))
        image = known.topics.get(name)
        if image is None:
            check_name(name)
        if image is None and may_create and not exchange.broker.is_isolated:
            try:
                image = cluster.create_topic(name, -1, -1, {FROM_KAFKA_CLIENT: "true"})
            except TopicAlreadyExistsError:
                pass  # another client created it first
        return _described(exchange, image or known.topic(name))
    except StreamlogError as error:
        return {
            "error_code": error.code,
            "name": "" if name is None and exchange.version < 12 else name,
            "topic_id": topic_id,
            "partitions": [],
            "topic_authorized_operations": OPERATIONS_OMITTED,
        }


def _described(exchange: Exchange, image: TopicImage) -> Message:
    return described(exchange, image, exchange.message["include_topic_authorized_operations"])


def cluster_operations(exchange: Exchange) -> int:
    """Return the client's authorized operations on the cluster, if the request asks for them."""
    if not exchange.message["include_cluster_authorized_operations"]:
        return OPERATIONS_OMITTED
    return authorized_operations(exchange, ResourceType.CLUSTER)


def leader_hint(exchange: Exchange, topic: str, index: int, error: StreamlogError) -> Message:
    """Return the current leader for a misdirected request, which saves a Metadata request (KIP-951)."""
    if not isinstance(error, (NotLeaderOrFollowerError, FencedLeaderEpochError)):
        return {}
    try:
        image = exchange.broker.image.partition(topic, index)
    except StreamlogError:
        return {}
    return {"current_leader": {"leader_id": image.leader, "leader_epoch": image.leader_epoch}}


def hinted_leaders(exchange: Exchange, partitions: Iterable[Message]) -> list[Message]:
    """Return the addresses of the leaders that these responses name, since the client may not know them yet."""
    leader_ids = {part["current_leader"]["leader_id"] for part in partitions if "current_leader" in part}
    if not leader_ids:
        return []
    return [broker for broker in brokers_of(exchange) if broker["node_id"] in leader_ids]


def described(exchange: Exchange, image: TopicImage, with_operations: bool = True) -> Message:
    """Describe a topic and its partitions, optionally with the client's authorized operations."""
    operations = (
        authorized_operations(exchange, ResourceType.TOPIC, image.name)
        if with_operations
        else OPERATIONS_OMITTED
    )
    known = exchange.broker.image
    online = {
        endpoint.broker_id for endpoint in exchange.listener.endpoints.values() if endpoint.is_online(known)
    }
    return {
        "name": image.name,
        "topic_id": bytes.fromhex(image.topic_id),
        "is_internal": image.is_hidden,
        "partitions": [
            {
                "error_code": 0 if partition.leader >= 0 else LEADER_NOT_AVAILABLE,
                "partition_index": number,
                "leader_id": partition.leader,
                "leader_epoch": partition.leader_epoch,
                "replica_nodes": list(partition.replicas),
                "isr_nodes": list(partition.isr),
                "offline_replicas": [broker for broker in partition.replicas if broker not in online],
            }
            for number, partition in enumerate(image.partitions)
        ],
        "topic_authorized_operations": operations,
    }
