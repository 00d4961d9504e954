"""Heartbeats and session expiry of group members.

    Heartbeat, OffsetCommit, join or sync answered --> session restarts for the member's session_timeout_ms
                                                         |
                                                         +-- timeout --> `expire_sessions` removes the member

A member does not need to send heartbeats while it waits for a JoinGroup or SyncGroup response. Each event
that shows the member is alive moves its session deadline (`GroupDraft.start_session`, `extend_session`). The
coordinator calls `GroupMachine.on_deadline` when the earliest session expires.

Sources: Kafka GroupMetadataManager.classicGroupHeartbeat, expireClassicGroupMemberHeartbeat.
"""

import msgspec

from streamlog.core.group.group_draft import GroupDraft
from streamlog.core.group.group_events import Heartbeat, HeartbeatReply
from streamlog.core.group.group_state import State


def heartbeat(draft: GroupDraft, event: Heartbeat) -> None:
    """Extend the member's session, and report whether its generation is still current."""
    group = draft.group
    error = draft.validate_member(event.member_id, event.group_instance_id)
    if error is None and event.generation != group.generation:
        error = draft.illegal_generation(event.generation)
    if error is not None:
        draft.reply(event.token, error)
        return
    draft.extend_session(group.members[event.member_id])
    is_rebalancing = group.state is State.PREPARING_REBALANCE
    draft.reply(event.token, draft.rebalancing() if is_rebalancing else HeartbeatReply())


def expire_sessions(draft: GroupDraft) -> bool:
    """Remove the members whose sessions or revocations have timed out, and return whether there were any."""
    now_ms = draft.now_ms
    deadlines = [*draft.group.sessions.items(), *draft.group.revocation_deadlines.items()]
    late = dict.fromkeys(member_id for member_id, deadline_ms in deadlines if deadline_ms <= now_ms)
    for member_id in late:
        draft.remove(member_id)
    return bool(late)


def extend_deadlines(draft: GroupDraft, by_ms: int) -> None:
    """Extend all deadlines after a coordinator pause, so that no member expires. Kafka does not do this."""
    group = draft.group
    group.sessions = {member_id: deadline_ms + by_ms for member_id, deadline_ms in group.sessions.items()}
    group.revocation_deadlines = {
        member_id: deadline_ms + by_ms for member_id, deadline_ms in group.revocation_deadlines.items()
    }
    group.pending = {
        member_id: msgspec.structs.replace(pending, deadline_ms=pending.deadline_ms + by_ms)
        for member_id, pending in group.pending.items()
    }
    if group.rebalance_deadline_ms is not None:
        group.rebalance_deadline_ms += by_ms
    if group.sync_deadline_ms is not None:
        group.sync_deadline_ms += by_ms
