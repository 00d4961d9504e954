"""The classic rebalance protocol: JoinGroup, SyncGroup and LeaveGroup.

    member           coordinator (here)                                     leader's assignor
    JoinGroup  --->  parked ... all joined: generation + 1, protocol by vote
               <---  generation, leader; the leader gets all subscriptions  --->  assign
    SyncGroup  --->  parked ...                          <--- SyncGroup(assignments) of the leader
               <---  assignment                group record stored, Stable

Each function implements one rule on a `GroupDraft`. The rules follow Kafka's GroupMetadataManager branch by
branch, and comments mark the differences. The join phase and timeouts are in `group_rebalance`. Heartbeats
and session expiry are in `group_sessions`.

Sources: Kafka GroupMetadataManager.classicGroupJoin, classicGroupSync, classicGroupLeave; KIP-62 (rebalance
timeout), KIP-134 (initial delay), KIP-345 (static members), KIP-389 (group.max.size), KIP-394
(MEMBER_ID_REQUIRED), KIP-814 (static leader need not assign).
"""

import msgspec

from streamlog.config.option_rules import NAME_BYTES_MAX
from streamlog.core.group.consumer_protocol import subscribed_topics
from streamlog.core.group.group_draft import GroupDraft
from streamlog.core.group.group_events import (
    JoinGroup,
    LeaveGroup,
    LeaveGroupReply,
    LeavingMember,
    SyncGroup,
    SyncGroupReply,
)
from streamlog.core.group.group_rebalance import joined_reply, maybe_complete_join, rebalance_or_complete
from streamlog.core.group.group_records import client_host_of
from streamlog.core.group.group_state import (
    NEW_MEMBER_JOIN_TIMEOUT_MS,
    GroupState,
    Member,
    Pending,
    State,
)
from streamlog.core.kafka_types import is_storable
from streamlog.errors import (
    FencedInstanceIdError,
    InconsistentGroupProtocolError,
    InvalidGroupIdError,
    InvalidRequestError,
    InvalidSessionTimeoutError,
    MemberIdRequiredError,
    RebalanceInProgressError,
    StreamlogError,
)

# -- join --------------------------------------------------------------------------------------------------


def join(draft: GroupDraft, event: JoinGroup) -> None:
    group, limits = draft.group, draft.limits
    if not draft.group_id or not is_storable(draft.group_id):
        expected = f"expected a string of 1 to {NAME_BYTES_MAX} bytes"
        draft.reply(
            event.token, InvalidGroupIdError(f"invalid group id {draft.group_id[:100]!r}: {expected}")
        )
        return
    strings = (
        event.client_id,
        event.group_instance_id or "",
        event.protocol_type,
        *(p for p, _ in event.protocols),
    )
    if not all(map(is_storable, strings)):
        message = f"ids and protocol names must be valid Unicode strings of at most {NAME_BYTES_MAX} bytes"
        draft.reply(event.token, InvalidRequestError(message))
        return
    if not limits.session_timeout_min_ms <= event.session_timeout_ms <= limits.session_timeout_max_ms:
        draft.reply(
            event.token,
            InvalidSessionTimeoutError(
                f"invalid session timeout of {event.session_timeout_ms} ms: this cluster allows "
                f"{limits.session_timeout_min_ms} to {limits.session_timeout_max_ms} ms",
                session_timeout_ms=event.session_timeout_ms,
            ),
        )
        return
    if _handle_resubmitted_join(draft, event):
        return
    if not event.member_id and event.new_member_id in group.members:
        # A member that generates its own id repeats a first join whose response was lost.
        event = msgspec.structs.replace(event, member_id=event.new_member_id)
    if not _has_capacity(draft, event):
        if event.member_id in group.members:
            draft.remove(event.member_id)
            maybe_complete_join(draft)
        draft.reply(event.token, draft.group_is_full())
    elif not group.supports_protocols(event.protocol_type, event.protocols):
        names = ", ".join(name for name, _ in event.protocols) or "none"
        error = InconsistentGroupProtocolError(
            f"the member has no protocol in common with group {draft.group_id} "
            f"(protocol type {event.protocol_type!r}, protocols: {names})",
            protocol_type=event.protocol_type,
        )
        draft.reply(event.token, error)
    elif event.member_id:
        _join_known(draft, event)
    else:
        _join_unknown(draft, event)


def _handle_resubmitted_join(draft: GroupDraft, event: JoinGroup) -> bool:
    """Handle a join whose token was seen before, and return whether this is such a join.

    Such a join stays parked (its response is still delayed), or gets the same response as before. Kafka has
    no equivalent.
    """
    group = draft.group
    for member in group.members.values():
        if member.join_token == event.token:
            if not member.is_joining:
                draft.reply(event.token, joined_reply(group, member))
            return True
    for member_id, pending in group.pending.items():
        if pending.token == event.token:
            draft.reply(event.token, _member_id_required(member_id))
            return True
    return False


def _has_capacity(draft: GroupDraft, event: JoinGroup) -> bool:
    """Check group.max.size (KIP-389). In PreparingRebalance only rejoined members count toward it."""
    group, members_max = draft.group, draft.limits.members_max
    if group.state is State.EMPTY:
        return True
    # A returning static member reuses its slot. Kafka would reject it if the group were full.
    holder = group.static_members.get(event.group_instance_id or "")
    member = group.members.get(event.member_id or holder or "")
    if group.state is State.PREPARING_REBALANCE:
        if member is not None and member.is_joining:
            return True
        return sum(m.is_joining for m in group.members.values()) < members_max
    return member is not None or len(group.members) < members_max


def _join_unknown(draft: GroupDraft, event: JoinGroup) -> None:
    """Handle a join without a member id, from a new member or a returning static member."""
    draft.group.target = None  # an empty group of the consumer protocol becomes a classic group
    member_id = event.new_member_id or draft.new_member_id(event.group_instance_id or event.client_id)
    if event.group_instance_id is not None:
        if event.group_instance_id in draft.group.static_members:
            _return_static(draft, event, member_id)
        else:
            _add_member(draft, event, member_id)
    elif event.require_known_member_id:
        # KIP-394: without this extra round trip, each retry of a slow first join would leave an orphaned
        # member.
        draft.group.pending[member_id] = Pending(draft.now_ms + event.session_timeout_ms, event.token)
        draft.reply(event.token, _member_id_required(member_id))
    else:
        _add_member(draft, event, member_id)


def _join_known(draft: GroupDraft, event: JoinGroup) -> None:
    group = draft.group
    if event.member_id in group.pending:
        if event.group_instance_id is None:
            _add_member(draft, event, event.member_id)
        else:  # static members never get a pending id; they join without a member id
            draft.reply(event.token, draft.unknown_member(event.member_id))
        return
    error = draft.validate_member(event.member_id, event.group_instance_id)
    if error is not None:
        draft.reply(event.token, error)
        return
    member = group.members[event.member_id]
    is_changed = member.protocols != event.protocols
    # In Stable, a join by the leader always triggers a rebalance. The leader may have seen a change that no
    # subscription shows, such as new partitions.
    is_rebalance = is_changed or (group.state is State.STABLE and group.leader == member.member_id)
    if group.state is State.PREPARING_REBALANCE or is_rebalance:
        _update_member(draft, member, event)
        rebalance_or_complete(draft)
    else:
        # The member missed the response to its previous join. The generation is unchanged, so it can sync.
        draft.reply(event.token, joined_reply(group, member))


def _add_member(draft: GroupDraft, event: JoinGroup, member_id: str) -> None:
    group = draft.group
    member = Member(
        member_id,
        event.group_instance_id,
        event.client_id,
        client_host_of(event.incarnation) if event.incarnation else event.client_host,
        event.rebalance_timeout_ms,
        event.session_timeout_ms,
        event.protocol_type,
        event.protocols,
        join_token=event.token,
        is_joining=True,
        is_new=True,
    )
    if not group.members:
        group.protocol_type = event.protocol_type
        group.leader = member_id
    draft.put(member)
    if event.group_instance_id is not None:
        group.static_members[event.group_instance_id] = member_id
    group.pending.pop(member_id, None)
    # A new member cannot heartbeat until its join is answered, and a broken connection goes unnoticed while
    # the join is parked, so the join needs its own timeout.
    group.sessions[member_id] = draft.now_ms + NEW_MEMBER_JOIN_TIMEOUT_MS
    if group.is_initial_rebalance:
        group.has_newcomer = True
    rebalance_or_complete(draft)


def _update_member(draft: GroupDraft, member: Member, event: JoinGroup) -> Member:
    """Park the join of a known member, and update its protocols and timeouts."""
    if member.is_joining:
        assert member.join_token is not None, f"{member.member_id} joins without a token"
        draft.reply(
            member.join_token,
            RebalanceInProgressError("the join was superseded by a later one from the same member"),
        )
    if not member.is_new:
        draft.group.sessions.pop(member.member_id, None)
    return draft.put(
        msgspec.structs.replace(
            member,
            protocols=event.protocols,
            rebalance_timeout_ms=event.rebalance_timeout_ms,
            session_timeout_ms=event.session_timeout_ms,
            join_token=event.token,
            is_joining=True,
        )
    )


def _return_static(draft: GroupDraft, event: JoinGroup, member_id: str) -> None:
    """Give a returning static member a new id and, if possible, its old assignment (KIP-345)."""
    group = draft.group
    old_leader = group.leader
    old_protocols = group.members[group.static_members[event.group_instance_id or ""]].protocols
    member = _update_member(draft, _replace_static(draft, event, member_id), event)
    if group.state is State.STABLE and _keeps_generation(group, old_protocols, event.protocols):
        member = draft.put(msgspec.structs.replace(member, is_joining=False))
        draft.start_session(member)
        if event.supports_skip_assignment:
            reply = joined_reply(group, member, skip_assignment=group.leader == member_id)
        else:
            # Before v9 there is no skip_assignment flag. Report the old id as the leader, so that the member
            # does not compute an assignment.
            reply = msgspec.structs.replace(joined_reply(group, member), leader=old_leader or "", members=())
        draft.reply(event.token, reply)
        draft.store_group()
    else:
        # In CompletingRebalance the leader is already assigning to the old id, so a new generation is needed.
        rebalance_or_complete(draft)


def _keeps_generation(
    group: GroupState, old: tuple[tuple[str, bytes], ...], new: tuple[tuple[str, bytes], ...]
) -> bool:
    """Return whether a new generation would have the same protocol and the same topics.

    Kafka compares only the protocol and leaves a changed subscription to the next rebalance. streamlog
    rebalances immediately, because the member would otherwise not receive the topics it subscribed to.
    """
    return group.select_protocol() == group.protocol and subscribed_topics(old) == subscribed_topics(new)


def _replace_static(draft: GroupDraft, event: JoinGroup, member_id: str) -> Member:
    """Replace a static member's old id with the new one, and fence requests parked under the old id."""
    group = draft.group
    assert event.group_instance_id is not None, f"{member_id} is not static"
    old_id = group.static_members[event.group_instance_id]
    fenced = FencedInstanceIdError(
        f"group instance id {event.group_instance_id} in group {draft.group_id} now belongs to member {member_id}, "
        f"not {old_id}",
        group_instance_id=event.group_instance_id,
        member_id=old_id,
    )
    old = draft.reply_to_sync(draft.reply_to_join(group.members[old_id], fenced), fenced)
    new = msgspec.structs.replace(
        old,
        member_id=member_id,
        client_id=event.client_id,
        client_host=client_host_of(event.incarnation) if event.incarnation else event.client_host,
    )
    group.members = {m.member_id: m for m in (new if m is old else m for m in group.members.values())}
    group.static_members[event.group_instance_id] = member_id
    group.sessions.pop(old_id, None)
    if old_id in group.awaited_syncs:
        group.awaited_syncs = {(member_id if m == old_id else m): None for m in group.awaited_syncs}
    group.late_syncs.pop(old_id, None)
    if group.leader == old_id:
        group.leader = member_id
    draft.start_session(new)
    return new


def _member_id_required(member_id: str) -> StreamlogError:
    return MemberIdRequiredError(f"rejoin the group with member id {member_id}", member_id=member_id)


# -- sync, leave -------------------------------------------------------------------------------------------


def sync(draft: GroupDraft, event: SyncGroup) -> None:
    group = draft.group
    error = draft.validate_member(event.member_id, event.group_instance_id) or _validate_sync(draft, event)
    if error is not None:
        draft.reply(event.token, error)
        return
    member = group.members[event.member_id]
    # A faster member may already have started the next join phase. Unlike in Kafka, a late sync still gets
    # the assignment of the generation that ended, as if it had arrived slightly earlier. Otherwise the member
    # would miss that generation. If one thread polled several cooperative members (KIP-429), only one of them
    # would then revoke its partitions in each generation.
    is_late = member.member_id in group.late_syncs and not member.is_joining
    if group.state is State.PREPARING_REBALANCE and not is_late:
        draft.reply(event.token, draft.rebalancing())
    elif group.state is State.STABLE or is_late:
        draft.stop_awaiting_sync(member.member_id)
        draft.start_session(member)
        draft.reply(event.token, SyncGroupReply(group.protocol_type, group.protocol, member.assignment))
    elif member.sync_token != event.token:
        # The state is CompletingRebalance. The token is new, so this is not a resubmitted request.
        draft.reply_to_sync(member, draft.rebalancing())  # fail an earlier sync that the member abandoned
        draft.put(msgspec.structs.replace(member, sync_token=event.token))
        group.sessions.pop(member.member_id, None)
        draft.stop_awaiting_sync(member.member_id)
        if group.leader == member.member_id:
            _distribute(draft, dict(event.assignments))


def _validate_sync(draft: GroupDraft, event: SyncGroup) -> StreamlogError | None:
    group = draft.group
    if event.generation != group.generation:
        return draft.illegal_generation(event.generation)
    for named, actual in ((event.protocol_type, group.protocol_type), (event.protocol, group.protocol)):
        if named is not None and actual is not None and named != actual:
            return InconsistentGroupProtocolError(
                f"group {draft.group_id} uses the protocol {actual!r}, not {named!r}"
            )
    return None


def _distribute(draft: GroupDraft, assignments: dict[str, bytes]) -> None:
    """Distribute the leader's assignments. Omitted members get an empty one; unknown ids are ignored."""
    group = draft.group
    draft.become(State.STABLE)
    for member_id, member in list(group.members.items()):
        member = draft.put(msgspec.structs.replace(member, assignment=assignments.get(member_id, b"")))
        draft.reply_to_sync(member, SyncGroupReply(group.protocol_type, group.protocol, member.assignment))
    draft.store_group()


def leave(draft: GroupDraft, event: LeaveGroup) -> None:
    results: list[tuple[LeavingMember, StreamlogError | None]] = []
    has_left = False
    for leaving in event.members:
        error: StreamlogError | None = None
        if draft.group.pending.pop(leaving.member_id, None) is not None:
            has_left = True
        else:
            # An administrator identifies a static member by its instance id alone.
            holder = draft.group.static_members.get(leaving.group_instance_id or "")
            member_id = leaving.member_id or holder or ""
            error = draft.validate_member(member_id, leaving.group_instance_id)
            if error is None:
                draft.remove(member_id)
                has_left = True
        results.append((leaving, error))
    draft.reply(event.token, LeaveGroupReply(tuple(results)))
    if has_left:
        _after_leaving(draft)


def _after_leaving(draft: GroupDraft) -> None:
    if draft.group.state is not State.EMPTY:  # an Empty group had no member to lose, only an unused member id
        rebalance_or_complete(draft)
