"""Handlers for the consumer group protocol (KIP-848): ConsumerGroupHeartbeat and ConsumerGroupDescribe."""

from collections.abc import Iterable
from typing import Final

from streamlog.broker.requests.coordinator_api import (
    JOIN_EPOCH,
    ConsumerGroupHeartbeat,
    ConsumerGroupHeartbeatReply,
    ConsumerMember,
    preferred_assignor,
)
from streamlog.cluster.remote_clients.access_control import Operation, ResourceType
from streamlog.errors import GroupIdNotFoundError, InvalidGroupIdError, StreamlogError
from streamlog.wire.handlers.authorized_operations import (
    OPERATIONS_OMITTED,
    authorized_operations,
    is_authorized,
)
from streamlog.wire.handlers.membership import submit_group_event
from streamlog.wire.handlers.patterns import matching_topics
lazy from streamlog.wire.handlers.exchange import Exchange
lazy from streamlog.wire.protocol.codec import Message

CONSUMER_MEMBER_TYPE: Final = 1
MESSAGE_CHARACTERS_MAX: Final = 1_000
"""Error messages quote ids from the request, so they are truncated to fit into a protocol string."""


def heartbeat(exchange: Exchange) -> Message | None:
    """Handle ConsumerGroupHeartbeat v0-1.

    Versions: v1 adds subscriptions by regular expression, and the client generates its member ID (KIP-1082).
    """
    request = exchange.message
    member_id, names, owned = (
        request["member_id"],
        request["subscribed_topic_names"],
        request["topic_partitions"],
    )
    if not member_id and exchange.version == 0 and request["member_epoch"] == JOIN_EPOCH:
        member_id = exchange.broker.coordinators.groups.new_member_id(exchange.client_id)
    if owned is not None:
        owned = frozenset(
            (topic["topic_id"].hex(), number) for topic in owned for number in topic["partitions"]
        )
    try:
        matched_topics = _matched_topics(exchange)
    except StreamlogError as error:
        return error_fields(error)
    event = ConsumerGroupHeartbeat(
        token=0,
        member_id=member_id,
        member_epoch=request["member_epoch"],
        client_id=exchange.client_id,
        client_host=f"/{exchange.connection.host}",
        group_instance_id=request["instance_id"],
        rack=request["rack_id"],
        rebalance_timeout_ms=None if request["rebalance_timeout_ms"] < 0 else request["rebalance_timeout_ms"],
        assignor=request["server_assignor"],
        topic_names=None if names is None else tuple(names),
        pattern=request["subscribed_topic_regex"],
        matched_topics=matched_topics,
        owned=owned,
    )

    def done(reply: ConsumerGroupHeartbeatReply) -> Message:
        return {
            "member_id": member_id,
            "member_epoch": reply.member_epoch,
            "heartbeat_interval_ms": reply.heartbeat_interval_ms,
            "assignment": None if reply.assignment is None else assignment_of(reply.assignment),
        }

    submit_group_event(exchange, request["group_id"], event, done, error_fields, allow_empty_id=True)
    return None


def _matched_topics(exchange: Exchange) -> tuple[str, ...] | None:
    """Return the topics that match the member's pattern and that it may describe, or None if it is unknown.

    The coordinator does not do this, because it knows no principals and a slow match would delay all writes.
    """
    request = exchange.message
    pattern = request["subscribed_topic_regex"]
    if pattern is None:
        try:
            group = exchange.broker.coordinators.groups.group(request["group_id"])
        except StreamlogError:
            return None  # the heartbeat itself gets the error
        member = None if group is None else group.machine.group.consumers.get(request["member_id"])
        if member is None:
            return None
        pattern = member.pattern
    return tuple(
        name
        for name in matching_topics(pattern, exchange.cluster)
        if is_authorized(exchange, Operation.DESCRIBE, ResourceType.TOPIC, name)
    )


def describe(exchange: Exchange) -> Message:
    """Handle ConsumerGroupDescribe v0-1.

    A classic group gets GROUP_ID_NOT_FOUND, after which clients send DescribeGroups. v1 adds the member type.
    """
    exchange.cluster.ensure_offsets_topic()
    groups = []
    for group_id in exchange.message["group_ids"]:
        try:
            groups.append(_described(exchange, group_id))
        except StreamlogError as error:
            groups.append({"group_id": group_id, **error_fields(error)})
    return {"groups": groups}


def _described(exchange: Exchange, group_id: str) -> Message:
    if not group_id:
        raise InvalidGroupIdError("the group id must not be empty")
    hosted = exchange.broker.coordinators.groups.group(group_id)
    group = None if hosted is None else hosted.machine.group
    if group is None or group.target is None:
        raise GroupIdNotFoundError(f"no group named {group_id} uses the consumer protocol")
    operations = OPERATIONS_OMITTED
    if exchange.message["include_authorized_operations"]:
        operations = authorized_operations(exchange, ResourceType.GROUP, group_id)
    return {
        "group_id": group_id,
        "group_state": group.state.value,
        "group_epoch": group.generation,
        "assignment_epoch": group.target.epoch,
        "assignor_name": preferred_assignor(group.consumers.values()),
        "members": [_member(member) for member in group.consumers.values()],
        "authorized_operations": operations,
    }


def _member(member: ConsumerMember) -> Message:
    return {
        "member_id": member.member_id,
        "instance_id": member.group_instance_id,
        "rack_id": member.rack,
        "member_epoch": member.epoch,
        "client_id": member.client_id,
        "client_host": member.client_host,
        "subscribed_topic_names": list(member.topic_names),
        "subscribed_topic_regex": member.pattern,
        "assignment": assignment_of(sorted(member.held), with_names=True),
        "target_assignment": assignment_of(member.target, with_names=True),
        "member_type": CONSUMER_MEMBER_TYPE,
    }


def assignment_of(partitions: Iterable[tuple[str, int, str]], *, with_names: bool = False) -> Message:
    topics: dict[str, Message] = {}
    for name, number, topic_id in partitions:
        topic = topics.setdefault(topic_id, {"topic_id": bytes.fromhex(topic_id), "partitions": []})
        topic["partitions"].append(number)
        if with_names:
            topic["topic_name"] = name
    return {"topic_partitions": list(topics.values())}


def error_fields(error: StreamlogError) -> Message:
    return {"error_code": error.code, "error_message": str(error)[:MESSAGE_CHARACTERS_MAX]}
