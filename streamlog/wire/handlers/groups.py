"""Handlers for the group admin APIs: ListGroups, DescribeGroups, DeleteGroups and OffsetDelete."""

from streamlog.broker.coordinators.read_history import history_of
from streamlog.broker.requests.api import GroupRequest
from streamlog.broker.requests.coordinator_api import (
    DeleteGroup,
    OffsetDelete,
    OffsetDeleteReply,
    schedule_name,
    share_events,
)
from streamlog.cluster.cluster import REQUEST_WAIT_MS
from streamlog.cluster.remote_clients.access_control import ResourceType
from streamlog.errors import GroupIdNotFoundError, InvalidRequestError, StreamlogError
from streamlog.record import TopicPartition
from streamlog.wire.handlers.authorized_operations import OPERATIONS_OMITTED, authorized_operations
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.group_offsets import partition_codes
from streamlog.wire.handlers.membership import submit_group_event
from streamlog.wire.handlers.share_groups import call_share_group, listed_share_groups, share_group_view
from streamlog.wire.protocol.codec import Message
lazy from streamlog.broker.coordinators.hosted_group import HostedGroup


def list_groups(exchange: Exchange) -> Message:
    """Handle ListGroups v0-5.

    Lists only the groups that this broker coordinates. Clients query every broker.

    Versions: v3 is flexible, v4 adds states and a state filter (KIP-518), and v5 adds group types.
    """
    request = exchange.message
    states = {state.lower() for state in request["states_filter"]}
    types = {kind.lower() for kind in request["types_filter"]}
    try:
        exchange.cluster.ensure_offsets_topic()
        groups = [
            group for group in exchange.broker.coordinators.groups.groups() if not group.machine.is_vacant
        ]
        share_groups = listed_share_groups(exchange)
    except StreamlogError as error:
        return {"error_code": error.code, "groups": []}
    found = [
        {
            "group_id": group.group_id,
            "protocol_type": group.view.protocol_type or "",
            "group_state": group.view.state.value,
            "group_type": group.view.group_type,
        }
        for group in groups
    ]
    return {
        "groups": [
            group
            for group in [*found, *share_groups]
            if (not states or group["group_state"].lower() in states)
            and (not types or group["group_type"] in types)
        ]
    }


def describe_groups(exchange: Exchange) -> Message:
    """Handle DescribeGroups v0-6.

    Returns each group's state, members and assignments. A group that does not exist has the state "Dead".
    So does a group of the consumer protocol, which needs ConsumerGroupDescribe.

    Versions: v3 adds authorized operations (KIP-430), v4 adds instance IDs, v5 is flexible, and v6 returns an
    error for a missing group (KIP-1043).
    """
    exchange.cluster.ensure_offsets_topic()
    return {"groups": [_described(exchange, group_id) for group_id in exchange.message["groups"]]}


def _described(exchange: Exchange, group_id: str) -> Message:
    operations = OPERATIONS_OMITTED
    if exchange.message["include_authorized_operations"]:
        operations = authorized_operations(exchange, ResourceType.GROUP, group_id)
    described: Message = {
        "group_id": group_id,
        "group_state": "Dead",
        "protocol_type": "",
        "protocol_data": "",
        "members": [],
        "authorized_operations": operations,
    }
    try:
        group: HostedGroup | None = exchange.broker.coordinators.groups.group(group_id)
    except StreamlogError as error:
        return {
            **described,
            "error_code": error.code,
            "group_state": "",
            "authorized_operations": OPERATIONS_OMITTED,
        }
    if group is None or group.machine.is_vacant or group.view.group_type != "classic":
        if exchange.version < 6:
            return described
        problem = "does not exist" if group is None or group.machine.is_vacant else "is not a classic group"
        missing = GroupIdNotFoundError(f"group {group_id!r} {problem}", group_id=group_id)
        return {**described, "error_code": missing.code, "error_message": str(missing)}
    view = group.view
    return {
        **described,
        "group_state": view.state.value,
        "protocol_type": view.protocol_type or "",
        "protocol_data": view.protocol or "",
        "members": [
            {
                "member_id": member.member_id,
                "group_instance_id": member.group_instance_id,
                "client_id": member.client_id,
                "client_host": member.client_host,
                "member_metadata": member.metadata,
                "member_assignment": member.assignment,
            }
            for member in view.members
        ],
    }


def delete_groups(exchange: Exchange) -> Message:
    """Handle DeleteGroups v0-2. Only groups without members can be deleted. v2 is flexible."""
    exchange.cluster.ensure_offsets_topic()
    results = []
    for group_id in dict.fromkeys(exchange.message["groups_names"]):
        try:
            _delete(exchange, group_id)
            results.append({"group_id": group_id})
        except StreamlogError as error:
            results.append({"group_id": group_id, "error_code": error.code})
    return {"results": results}


def _delete(exchange: Exchange, group_id: str) -> None:
    group = exchange.broker.coordinators.groups.group(group_id)
    if group_id and share_group_view(exchange.cluster, group_id).exists:
        if group is not None and not group.machine.is_vacant:  # the request does not specify the type
            raise InvalidRequestError(f"{group_id!r} is both a consumer group and a share group")
        call_share_group(exchange.cluster, group_id, share_events.DeleteShareGroup())
        if (scheduled := schedule_name(group_id)) in exchange.cluster.topics:
            exchange.cluster.delete_topic(scheduled)
    elif group is None:
        raise GroupIdNotFoundError(f"group {group_id!r} does not exist", group_id=group_id)
    else:
        exchange.broker.call(GroupRequest(group_id, DeleteGroup(token=0)), REQUEST_WAIT_MS)
        history_of(exchange.cluster).remove(group_id)


def offset_delete(exchange: Exchange) -> None:
    """Handle OffsetDelete v0 (KIP-496). It fails for topics that an active group subscribes to."""
    request = exchange.message
    partitions = [
        TopicPartition(topic["name"], partition["partition_index"])
        for topic in request["topics"]
        for partition in topic["partitions"]
    ]

    def deleted(reply: OffsetDeleteReply) -> Message:
        return partition_codes(request, lambda *tp: getattr(reply.errors.get(TopicPartition(*tp)), "code", 0))

    event = OffsetDelete(token=0, partitions=tuple(partitions))
    submit_group_event(
        exchange, request["group_id"], event, deleted, lambda error: {"error_code": error.code, "topics": []}
    )
