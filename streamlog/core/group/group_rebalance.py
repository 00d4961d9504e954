"""The join phase of a rebalance, and the group's timeouts.

    join, leave, expiry              all joined, or rebalance timeout
    ------------------> _prepare_rebalance ------------------> _complete_join ---> next generation, or Empty

A parked request is one whose response is delayed. Every wait is bounded, and `expire` handles the deadlines
that have passed:

* A parked join ends with the join phase, or after five minutes for a new member.
* The join phase ends after the rebalance timeout, which is the longest one of any member.
* Members that do not sync within the same timeout are removed.
* A member that stops sending heartbeats is removed when its session expires.

Sources: Kafka GroupMetadataManager.prepareRebalance, completeClassicGroupJoin, expirePendingSync,
tryCompleteInitialRebalanceElseSchedule; KIP-62 (rebalance timeout), KIP-134 (initial delay).
"""

from collections.abc import Callable

import msgspec

from streamlog.core.group.group_draft import GroupDraft
from streamlog.core.group.group_events import JoinedMember, JoinGroupReply
from streamlog.core.group.group_sessions import expire_sessions
from streamlog.core.group.group_state import VALID_PREVIOUS, GroupState, Member, State
from streamlog.errors import RebalanceInProgressError

# -- the join phase ----------------------------------------------------------------------------------------


def rebalance_or_complete(draft: GroupDraft) -> None:
    """Start a rebalance after a membership change, or try to complete the join phase in progress."""
    if draft.group.target is not None:
        draft.advance_epoch()  # the consumer protocol has no join phase
    elif draft.group.state in VALID_PREVIOUS[State.PREPARING_REBALANCE]:
        _prepare_rebalance(draft)
    else:
        maybe_complete_join(draft)


def force_rebalance(draft: GroupDraft) -> None:
    """Start a rebalance of a group that has members. Kafka has no equivalent.

    Members of the consumer protocol would not notice an unchanged assignment, so they must revoke it first.
    """
    if draft.group.state is State.EMPTY:
        return
    for member in list(draft.group.consumers.values()):
        draft.put_consumer(msgspec.structs.replace(member, must_revoke_all=True))
    rebalance_or_complete(draft)


def maybe_complete_join(draft: GroupDraft) -> bool:
    """Complete the join phase if all members have joined. An initial rebalance waits for its delay."""
    group = draft.group
    if group.state is not State.PREPARING_REBALANCE or group.is_initial_rebalance or not group.all_joined:
        return False
    _complete_join(draft)
    return True


def _prepare_rebalance(draft: GroupDraft) -> None:
    group = draft.group
    if group.state is State.COMPLETING_REBALANCE:
        error = RebalanceInProgressError(
            f"group {draft.group_id} started another rebalance before the assignment arrived"
        )
        for member in list(group.members.values()):
            draft.reply_to_sync(draft.put(msgspec.structs.replace(member, assignment=b"")), error)
    group.late_syncs = group.awaited_syncs if group.state is State.STABLE else {}
    group.awaited_syncs = {}
    group.sync_deadline_ms = None
    group.is_initial_rebalance = group.state is State.EMPTY
    draft.become(State.PREPARING_REBALANCE)
    timeout_ms = group.rebalance_timeout_ms()
    delay_ms = draft.limits.initial_rebalance_delay_ms
    if group.is_initial_rebalance and delay_ms > 0:
        group.rebalance_deadline_ms = draft.now_ms + delay_ms
        group.initial_remaining_ms = max(timeout_ms - delay_ms, 0)
        group.has_newcomer = False
    elif group.is_initial_rebalance or group.all_joined:
        _complete_join(draft)
    else:
        group.rebalance_deadline_ms = draft.now_ms + timeout_ms


def _complete_join(draft: GroupDraft) -> None:
    """End the join phase. The next generation has the members that joined, plus all static members."""
    group = draft.group
    for member in list(group.members.values()):
        if not member.is_joining and not member.is_static:
            draft.remove(member.member_id)
    group.is_initial_rebalance = False
    group.has_newcomer = False
    if group.members and not _elect_joined_leader(group):
        # Only static members remain and none has rejoined, so there is no leader to compute an assignment.
        # Wait until they rejoin or their sessions expire.
        group.rebalance_deadline_ms = draft.now_ms + max(group.rebalance_timeout_ms(), 1)
        return
    group.generation += 1
    group.late_syncs = {}
    group.rebalance_deadline_ms = None
    if not group.members:
        group.protocol = None
        draft.become(State.EMPTY)
        draft.store_group()
        return
    group.protocol = group.select_protocol()
    draft.become(State.COMPLETING_REBALANCE)
    for member in list(group.members.values()):
        draft.reply_to_join(member, joined_reply(group, member))
    group.awaited_syncs = dict.fromkeys(group.members)
    group.sync_deadline_ms = draft.now_ms + max(group.rebalance_timeout_ms(), 1)


def _elect_joined_leader(group: GroupState) -> bool:
    """Keep the leader if it has joined, or elect the first member that has. Return False if none has."""
    if group.leader is not None and group.members[group.leader].is_joining:
        return True
    for member in group.members.values():
        if member.is_joining:
            group.leader = member.member_id
            return True
    return False


def joined_reply(group: GroupState, member: Member, skip_assignment: bool = False) -> JoinGroupReply:
    is_leader = group.leader == member.member_id
    return JoinGroupReply(
        group.generation,
        group.protocol_type,
        group.protocol,
        group.leader or "",
        member.member_id,
        tuple(
            JoinedMember(m.member_id, m.group_instance_id, m.metadata(group.protocol))
            for m in group.members.values()
        )
        if is_leader
        else (),
        skip_assignment,
    )


# -- time --------------------------------------------------------------------------------------------------


def expire(draft: GroupDraft) -> None:
    """Handle the timeouts of unused member ids, sessions, missing SyncGroup requests and the join phase."""
    group, now_ms = draft.group, draft.now_ms
    unused = [member_id for member_id, pending in group.pending.items() if pending.deadline_ms <= now_ms]
    for member_id in unused:
        del group.pending[member_id]
    has_dropped = expire_sessions(draft)
    if group.sync_deadline_ms is not None and group.sync_deadline_ms <= now_ms:
        for member_id in list(group.awaited_syncs):
            has_dropped = True
            draft.remove(member_id)
    if has_dropped:
        rebalance_or_complete(draft)
    elif unused:
        maybe_complete_join(draft)
    if group.rebalance_deadline_ms is not None and group.rebalance_deadline_ms <= now_ms:
        if group.has_newcomer and group.initial_remaining_ms > 0:
            _wait_for_more(draft)
        else:
            _complete_join(draft)


def _wait_for_more(draft: GroupDraft) -> None:
    """Extend the initial delay because members are still joining, up to the rebalance timeout (KIP-134)."""
    group, delay_ms = draft.group, draft.limits.initial_rebalance_delay_ms
    group.has_newcomer = False
    group.rebalance_deadline_ms = draft.now_ms + min(delay_ms, group.initial_remaining_ms)
    group.initial_remaining_ms = max(group.initial_remaining_ms - delay_ms, 0)


def finish_loading(draft: GroupDraft, incarnation: str, survives: Callable[[Member], bool] | None) -> None:
    """Remove the in-process members of earlier incarnations, and start the remaining sessions.

    An incarnation is an id generated each time the cluster is opened, so those members no longer exist. Kafka
    has no equivalent. In a shared directory, `survives` identifies the members that outlive an owner.
    """
    group = draft.group
    if group.members:  # a release without the consumer protocol ignores its records, and may have left some
        group.target, group.consumers = None, {}
    for consumer in list(group.consumers.values()):
        draft.put_consumer(consumer)
        draft.extend_consumer_session(consumer.member_id)
    gone = [
        member.member_id
        for member in group.members.values()
        if member.incarnation not in ("", incarnation) and not (survives and survives(member))
    ]
    for member_id in gone:
        draft.remove(member_id)
    for member in group.members.values():
        draft.start_session(member)
    if gone or len(group.members) > draft.limits.members_max:
        rebalance_or_complete(draft)
