"""Handlers for the members and the administration of share groups (KIP-932).

Every broker forwards to a group's share coordinator, so it does not matter which one FindCoordinator names.
Every member is assigned all partitions of its topics.
"""

from collections.abc import Callable, Iterable
from typing import Any

from msgspec.structs import replace

from streamlog.broker.partitions.reading import settled_view_of
from streamlog.broker.requests.api import ShareRequest
from streamlog.broker.requests.coordinator_api import (
    JOIN_EPOCH,
    SHARE_STATE_TOPIC,
    ShareMember,
    ShareSettings,
    share_events,
)
from streamlog.cluster.cluster import REQUEST_WAIT_MS
from streamlog.cluster.coordinator_client import ensure_topic, find_coordinator
from streamlog.cluster.remote_clients.access_control import Operation, ResourceType
from streamlog.cluster.remote_clients.share_reading import machine_of
from streamlog.cluster.share_groups import log_range
from streamlog.errors import (
    ClosedError,
    CoordinatorNotAvailableError,
    GroupIdNotFoundError,
    InvalidGroupIdError,
    InvalidRequestError,
    StreamlogError,
    TopicAuthorizationError,
)
from streamlog.record import TopicPartition
from streamlog.wire.handlers.authorized_operations import authorized_operations, is_authorized
from streamlog.wire.handlers.consumer_groups import assignment_of, error_fields
from streamlog.wire.handlers.share_sessions import member_key
from streamlog.wire.handlers.topic_ids import NO_ID
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.wire.handlers.exchange import Exchange
lazy from streamlog.wire.protocol.codec import Message


def _for_clients(error: StreamlogError) -> StreamlogError:
    """Replace the errors of a failover with the one after which all clients retry a group request."""
    is_temporary = error.retriable or isinstance(error, ClosedError)
    return CoordinatorNotAvailableError(str(error)) if is_temporary else error


def submit_share_event(exchange: Exchange, event: object, then: Callable[[Any], None]) -> None:
    """Send an event to the coordinator of the request's group, and pass its reply or error to `then`."""

    def done(pending: Pending) -> None:
        if pending.error is None:
            then(pending.reply)
        elif isinstance(pending.error, StreamlogError):
            then(_for_clients(pending.error))
        else:
            exchange.drop(f"the broker failed to process a request: {pending.error!r}")

    request = ShareRequest(exchange.message["group_id"], event)
    try:
        exchange.put(request, done, broker=find_coordinator(exchange.cluster, ShareRequest, request.name))
    except StreamlogError as error:
        then(_for_clients(error))


def call_share_group(cluster: BrokerCluster, group_id: str, event: object) -> Any:
    """Send an event to a group's coordinator from a worker thread, and return the reply."""
    try:
        return cluster.call_share(ShareRequest(group_id, event), REQUEST_WAIT_MS)
    except StreamlogError as error:
        raise _for_clients(error) from None


def share_group_view(cluster: BrokerCluster, group_id: str) -> share_events.ShareGroupView:
    """Describe a group, which need not exist."""
    if not group_id:
        raise InvalidGroupIdError("the group id must not be empty")
    view = share_events.ShareGroupView(ShareSettings(), 0, {}, {})
    if SHARE_STATE_TOPIC in cluster.topics:
        view = call_share_group(cluster, group_id, share_events.DescribeShareGroup())
    return view


def heartbeat(exchange: Exchange) -> Message | None:
    """Handle ShareGroupHeartbeat v1. Every response has the assignment, which follows the current topics."""
    request = exchange.message
    epoch, names = request["member_epoch"], request["subscribed_topic_names"]
    try:
        group_id, member_id = member_key(request)
        if epoch < -1 or (epoch == JOIN_EPOCH and not names):
            raise InvalidRequestError(
                "the member epoch must be at least -1, and a new member must name topics"
            )
        ensure_topic(exchange.cluster, ShareRequest)
        interval_ms = machine_of(exchange.cluster, group_id).config.heartbeat_interval_ms
    except StreamlogError as error:
        return error_fields(_for_clients(error))

    def done(member: ShareMember | StreamlogError) -> None:
        if isinstance(member, StreamlogError):
            return exchange.answer(error_fields(member))
        response = {
            "member_id": member_id,
            "member_epoch": member.epoch,
            "heartbeat_interval_ms": interval_ms,
        }
        assignment = None if epoch < 0 else _assignment(exchange, member.topics, with_names=False)
        return exchange.answer({**response, "assignment": assignment})

    topics, host = None if names is None else tuple(sorted(set(names))), f"/{exchange.connection.host}"
    event = share_events.ShareGroupHeartbeat(
        member_id, epoch, topics, exchange.client_id, host, request["rack_id"]
    )
    submit_share_event(exchange, event, done)
    return None


def _assignment(exchange: Exchange, topics: Iterable[str], *, with_names: bool) -> Message:
    partitions = [
        (image.name, number, image.topic_id)
        for image in filter(None, map(exchange.cluster.topics.get, topics))
        for number in range(len(image.partitions))
    ]
    return assignment_of(partitions, with_names=with_names)


def _state(members: dict[str, ShareMember]) -> str:
    return "Stable" if members else "Empty"


def listed_share_groups(exchange: Exchange) -> list[Message]:
    """Return the ListGroups entries of the share groups that this broker coordinates."""
    if SHARE_STATE_TOPIC not in exchange.cluster.topics:
        return []
    coordinator = exchange.broker.coordinators.of(ShareRequest)
    coordinator.load_all()
    states = {hosted.name: hosted.machine.state for hosted in coordinator.all()}
    return [
        {
            "group_id": name,
            "protocol_type": "share",
            "group_state": _state(state.members),
            "group_type": "share",
        }
        for name, state in states.items()
        if state.members or state.settings.topics
    ]


def describe(exchange: Exchange) -> Message:
    """Handle ShareGroupDescribe v1."""
    groups = []
    for group_id in exchange.message["group_ids"]:
        try:
            groups.append({"group_id": group_id, **_described(exchange, group_id)})
        except StreamlogError as error:
            groups.append({"group_id": group_id, **error_fields(error)})
    return {"groups": groups}


def _described(exchange: Exchange, group_id: str) -> Message:
    view = share_group_view(exchange.cluster, group_id)
    if not view.exists:
        raise GroupIdNotFoundError(f"share group {group_id!r} does not exist")
    described = {
        "group_state": _state(view.members),
        "group_epoch": view.epoch,
        "assignment_epoch": view.epoch,
        "assignor_name": "simple",
        "members": [
            {
                "member_id": member_id,
                "rack_id": member.rack,
                "member_epoch": member.epoch,
                "client_id": member.client_id,
                "client_host": member.client_host,
                "subscribed_topic_names": list(member.topics),
                "assignment": _assignment(exchange, member.topics, with_names=True),
            }
            for member_id, member in view.members.items()
        ],
    }
    if exchange.message["include_authorized_operations"]:
        described["authorized_operations"] = authorized_operations(exchange, ResourceType.GROUP, group_id)
    return described


def describe_offsets(exchange: Exchange) -> Message:
    """Handle DescribeShareGroupOffsets v0-1. v1 adds the lag, which counts unfinished offsets (KIP-1226)."""
    groups = []
    for group in exchange.message["groups"]:
        try:
            groups.append({"group_id": group["group_id"], "topics": _offsets(exchange, group)})
        except StreamlogError as error:
            groups.append({"group_id": group["group_id"], **error_fields(_for_clients(error))})
    return {"groups": groups}


def _offsets(exchange: Exchange, group: Message) -> list[Message]:
    """Describe the requested topics, or else all of the group's topics that the client may describe."""
    cluster, topics, found = exchange.cluster, group["topics"], []
    view = share_group_view(cluster, group["group_id"])
    if topics is None:
        images = filter(None, map(cluster.topics.get, view.settings.topics))
        topics = [{"topic_name": image.name, "partitions": range(len(image.partitions))} for image in images]
    for topic in topics:
        name, topic_id = topic["topic_name"], NO_ID
        parts = [{"partition_index": number, "start_offset": -1} for number in topic["partitions"]]
        if is_authorized(exchange, Operation.DESCRIBE, ResourceType.TOPIC, name):
            topic_id = exchange.listener.topic_ids.of(name)
            for part in parts:
                part |= _progress(cluster, view, TopicPartition(name, part["partition_index"]))
        elif group["topics"] is None:
            continue
        else:
            parts = [{**part, "error_code": TopicAuthorizationError.code} for part in parts]
        found.append({"topic_name": name, "topic_id": topic_id, "partitions": parts})
    return found


def _progress(cluster: BrokerCluster, view: share_events.ShareGroupView, tp: TopicPartition) -> Message:
    image = cluster.topics.get(tp.topic)
    if image is None or tp.topic not in view.settings.topics or not 0 <= tp.partition < len(image.partitions):
        return {}
    log, progress = settled_view_of(cluster.partition(*tp)), view.partitions.get(tp)
    if progress is None or progress.topic_id != image.topic_id:
        progress = share_events.SharePartitionView(image.topic_id, 0, 0, 0, 0, 0, 0)
    start = max(progress.start_offset, log.log_start_offset)
    lag = log.high_watermark - progress.next_offset + progress.released + progress.running + progress.delayed
    lag = max(0, min(lag, log.high_watermark - start))
    return {"start_offset": start, "leader_epoch": log.leader_epoch, "lag": lag}


def alter_offsets(exchange: Exchange) -> Message:
    """Handle AlterShareGroupOffsets v0. As in Kafka, it creates a missing group."""
    group_id, responses, ranges = exchange.message["group_id"], [], []
    if not group_id:
        return error_fields(InvalidGroupIdError("the group id must not be empty"))
    for topic in exchange.message["topics"]:
        name, parts = topic["topic_name"], []
        is_allowed = is_authorized(exchange, Operation.READ, ResourceType.TOPIC, name)
        for part in topic["partitions"]:
            parts.append({"partition_index": part["partition_index"]})
            try:
                if not is_allowed:
                    raise TopicAuthorizationError(f"not authorized to read topic {name!r}")
                partition = exchange.cluster.partition(name, part["partition_index"])
                log = log_range(partition, settled_view_of(partition), "read_uncommitted")
                ranges.append(replace(log, end=min(log.end, part["start_offset"])))
            except StreamlogError as error:
                parts[-1] |= error_fields(error)
        topic_id = exchange.listener.topic_ids.of(name) if is_allowed else NO_ID
        responses.append({"topic_name": name, "topic_id": topic_id, "partitions": parts})
    try:
        call_share_group(
            exchange.cluster, group_id, share_events.ReplaceProgress([(log, ()) for log in ranges])
        )
    except StreamlogError as error:
        return error_fields(error)
    return {"responses": responses}
