"""Handlers for JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

Network clients and in-process consumers can be members of the same group. Each request becomes an event for
the group's state machine. The machine decides when a join or sync completes, which may happen while it
handles another member's request.
"""

from collections.abc import Callable
from typing import Any

from streamlog.broker.requests.api import GroupRequest
from streamlog.broker.requests.coordinator_api import (
    Heartbeat,
    JoinGroup,
    JoinGroupReply,
    LeaveGroup,
    LeaveGroupReply,
    LeavingMember,
    SyncGroup,
    SyncGroupReply,
)
from streamlog.broker.turns.pending import Pending
from streamlog.errors import InvalidGroupIdError, StreamlogError
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.protocol.codec import Message


def join_group(exchange: Exchange) -> None:
    """Handle JoinGroup v0-9.

    The response is sent when the group's join phase ends. The leader receives the list of members.

    Versions: v1 adds the rebalance timeout (v0 uses the session timeout). From v4, the first join only
    returns a member ID (KIP-394). v5 adds static members, v6 is flexible, v7 adds the protocol type, and v8 a
    reason (KIP-800, ignored). v9 can instruct the leader to skip the assignment (KIP-814).
    """
    request = exchange.message
    session_timeout_ms = request["session_timeout_ms"]
    event = JoinGroup(
        token=0,
        member_id=request["member_id"],
        client_id=exchange.client_id,
        client_host=f"/{exchange.connection.host}",
        group_instance_id=request["group_instance_id"],
        session_timeout_ms=session_timeout_ms,
        rebalance_timeout_ms=request["rebalance_timeout_ms"] if exchange.version >= 1 else session_timeout_ms,
        protocol_type=request["protocol_type"],
        protocols=tuple(
            [(protocol["name"], bytes(protocol["metadata"])) for protocol in request["protocols"]]
        ),
        require_known_member_id=exchange.version >= 4 and request["group_instance_id"] is None,
        supports_skip_assignment=exchange.version >= 9,
    )

    def joined(reply: JoinGroupReply) -> Message:
        return {
            "generation_id": reply.generation,
            "protocol_type": reply.protocol_type,
            "protocol_name": reply.protocol or (None if exchange.version >= 7 else ""),
            "leader": reply.leader,
            "skip_assignment": reply.skip_assignment,
            "member_id": reply.member_id,
            "members": [
                {"member_id": m.member_id, "group_instance_id": m.group_instance_id, "metadata": m.metadata}
                for m in reply.members
            ],
        }

    def failed(error: StreamlogError) -> Message:
        return {
            "error_code": error.code,
            "generation_id": -1,
            "protocol_type": None,
            "protocol_name": None if exchange.version >= 7 else "",
            "leader": "",
            "member_id": error.facts.get("member_id") or request["member_id"],
            "members": [],
        }

    submit_group_event(exchange, request["group_id"], event, joined, failed)


def sync_group(exchange: Exchange) -> None:
    """Handle SyncGroup v0-5.

    The response is sent once the leader has submitted the assignments.

    Versions: v3 adds static members, v4 is flexible, and v5 validates the protocol type and name.
    """
    request = exchange.message
    event = SyncGroup(
        token=0,
        member_id=request["member_id"],
        generation=request["generation_id"],
        group_instance_id=request["group_instance_id"],
        protocol_type=request["protocol_type"],
        protocol=request["protocol_name"],
        assignments=tuple(
            [
                (assignment["member_id"], bytes(assignment["assignment"]))
                for assignment in request["assignments"]
            ]
        ),
    )

    def synced(reply: SyncGroupReply) -> Message:
        return {
            "protocol_type": reply.protocol_type,
            "protocol_name": reply.protocol,
            "assignment": reply.assignment,
        }

    submit_group_event(
        exchange,
        request["group_id"],
        event,
        synced,
        lambda error: {"error_code": error.code, "assignment": b""},
    )


def heartbeat(exchange: Exchange) -> None:
    """Handle Heartbeat v0-4.

    The error REBALANCE_IN_PROGRESS instructs the member to rejoin.

    Versions: v3 adds static members, and v4 is flexible.
    """
    request = exchange.message
    event = Heartbeat(
        token=0,
        member_id=request["member_id"],
        generation=request["generation_id"],
        group_instance_id=request["group_instance_id"],
        awaits_replication=True,
    )
    submit_group_event(
        exchange, request["group_id"], event, lambda _: {}, lambda error: {"error_code": error.code}
    )


def leave_group(exchange: Exchange) -> None:
    """Handle LeaveGroup v0-5.

    Versions: v3 removes several members at a time, also by instance ID (KIP-345). v4 is flexible, and v5 adds
    a reason (ignored).
    """
    request = exchange.message
    if exchange.version >= 3:
        members = [
            LeavingMember(member["member_id"], member["group_instance_id"]) for member in request["members"]
        ]
    else:
        members = [LeavingMember(request["member_id"])]

    def left(reply: LeaveGroupReply) -> Message:
        results = [
            {
                "member_id": member.member_id,
                "group_instance_id": member.group_instance_id,
                "error_code": 0 if error is None else error.code,
            }
            for member, error in reply.members
        ]
        if exchange.version >= 3:
            return {"error_code": 0, "members": results}
        return {"error_code": results[0]["error_code"]}

    event = LeaveGroup(token=0, members=tuple(members))
    submit_group_event(
        exchange, request["group_id"], event, left, lambda error: {"error_code": error.code, "members": []}
    )


def submit_group_event(
    exchange: Exchange,
    group_id: str,
    event: Any,
    done: Callable[[Any], Message],
    failed: Callable[[StreamlogError], Message],
    *,
    allow_empty_id: bool = False,
) -> None:
    """Submit a group event to the broker that received the request, and respond with the result."""
    if not group_id and not allow_empty_id:
        exchange.answer(failed(InvalidGroupIdError("the group id must not be empty")))
        return
    readers, answer = exchange.listener.readers, exchange.answering(done, failed)

    def on_done(pending: Pending) -> None:
        readers.on_reply(exchange, group_id, event, pending.error or pending.reply)
        answer(pending)

    readers.on_request(exchange, group_id, event)
    exchange.put(GroupRequest(group_id, event), on_done)
