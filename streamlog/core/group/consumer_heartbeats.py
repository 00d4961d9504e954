"""ConsumerGroupHeartbeat, with which members of the consumer protocol join, stay and leave (KIP-848).

    heartbeat --> validate --> update the subscription --> new group epoch, if needed --> reconcile --> reply

No request is parked. Changes to topics are detected by the next heartbeat of a member that subscribes to
them, and `consumer_assignment` decides which partitions the member gets.

Source: Kafka GroupMetadataManager.consumerGroupHeartbeat.
Not implemented: members of both protocols in one group. Only an empty group changes its protocol.
"""

from typing import Any

from msgspec.structs import replace

from streamlog.config.option_rules import NAME_BYTES_MAX
from streamlog.core.group.consumer_assignment import (
    SERVER_ASSIGNORS,
    preferred_assignor,
    reconciled,
    topic_metadata,
    update_targets,
)
from streamlog.core.group.consumer_members import (
    JOIN_EPOCH,
    LEAVE_EPOCH,
    STATIC_LEAVE_EPOCH,
    ConsumerMember,
    TargetMetadata,
)
from streamlog.core.group.group_draft import GroupDraft
from streamlog.core.group.group_events import ConsumerGroupHeartbeat, ConsumerGroupHeartbeatReply
from streamlog.core.group.group_state import GroupState, State
from streamlog.core.kafka_types import is_storable
from streamlog.errors import (
    FencedMemberEpochError,
    GroupIdNotFoundError,
    InvalidRequestError,
    StreamlogError,
    UnreleasedInstanceIdError,
    UnsupportedAssignorError,
)


def heartbeat(draft: GroupDraft, event: ConsumerGroupHeartbeat) -> None:
    error = _validate_request(draft, event) or _validate_group(draft, event) or _validate_sender(draft, event)
    if error is not None:
        draft.reply(event.token, error)
        return
    draft.awaits_replication = True  # a retry writes nothing, but repeats an assignment that may be lost
    if event.member_epoch < JOIN_EPOCH:
        _leave(draft, event)
    else:
        _join_or_stay(draft, event)


# -- validation --------------------------------------------------------------------------------------------


def _validate_request(draft: GroupDraft, event: ConsumerGroupHeartbeat) -> StreamlogError | None:
    ids = (draft.group_id, event.member_id, event.group_instance_id, event.rack)
    epoch, problem = event.member_epoch, ""
    if not all(name is None or (name.strip() and is_storable(name)) for name in ids):
        problem = f"the group, member, instance and rack ids must have 1 to {NAME_BYTES_MAX} bytes"
    elif not all(map(is_storable, (event.pattern or "", *(event.topic_names or ())))):
        problem = f"topic names and the pattern must have at most {NAME_BYTES_MAX} bytes"
    elif epoch < STATIC_LEAVE_EPOCH:
        problem = f"the member epoch must be at least {STATIC_LEAVE_EPOCH}, not {epoch}"
    elif epoch == STATIC_LEAVE_EPOCH and event.group_instance_id is None:
        problem = f"the member epoch {epoch} requires an instance id"
    elif epoch == JOIN_EPOCH and (not event.is_full or event.owned):
        problem = "joining requires a rebalance timeout, a subscription and an empty list of owned partitions"
    if problem:
        return InvalidRequestError(f"invalid heartbeat: {problem}")
    if event.assignor is not None and event.assignor not in SERVER_ASSIGNORS:
        return UnsupportedAssignorError(
            f"invalid group.remote.assignor {event.assignor[:100]!r}: expected {' or '.join(SERVER_ASSIGNORS)}"
        )
    return None


def _validate_group(draft: GroupDraft, event: ConsumerGroupHeartbeat) -> StreamlogError | None:
    if draft.group.target is not None:
        return None
    if draft.group.state is not State.EMPTY:
        return GroupIdNotFoundError(
            f"group {draft.group_id} has members that use the classic protocol; "
            "close them first, or set group.protocol=classic",
            is_unsupported=True,
        )
    if event.member_epoch != JOIN_EPOCH:
        return GroupIdNotFoundError(f"no group named {draft.group_id} uses the consumer protocol")
    return None


def _validate_sender(draft: GroupDraft, event: ConsumerGroupHeartbeat) -> StreamlogError | None:
    group = draft.group
    if event.member_epoch != JOIN_EPOCH:
        error = draft.validate_member(event.member_id, event.group_instance_id)
        return error or _validate_epoch(group.consumers[event.member_id], event)
    known = _predecessor(group, event)
    if known is None:
        return draft.group_is_full() if len(group.consumers) >= draft.limits.members_max else None
    if event.group_instance_id in group.static_members and known.epoch != STATIC_LEAVE_EPOCH:
        return UnreleasedInstanceIdError(
            f"group instance id {event.group_instance_id} in group {draft.group_id} is still used by member "
            f"{known.member_id}; close that member, or wait until its session expires"
        )
    return None


def _validate_epoch(member: ConsumerMember, event: ConsumerGroupHeartbeat) -> StreamlogError | None:
    epoch = event.member_epoch
    if epoch < JOIN_EPOCH or epoch == member.epoch:
        return None
    assigned = {(topic_id, number) for _, number, topic_id in member.assigned}
    if member.previous_epoch == epoch < member.epoch and event.owned is not None and event.owned <= assigned:
        return None  # the response with the new epoch was lost
    return FencedMemberEpochError(
        f"member {member.member_id} has epoch {member.epoch}, not {epoch}; release all partitions and rejoin"
    )


def _predecessor(group: GroupState, event: ConsumerGroupHeartbeat) -> ConsumerMember | None:
    """Return the member that has the sender's instance id, or else its member id."""
    return group.consumers.get(group.static_members.get(event.group_instance_id or "", event.member_id))


# -- valid heartbeats --------------------------------------------------------------------------------------


def _leave(draft: GroupDraft, event: ConsumerGroupHeartbeat) -> None:
    if event.member_epoch == LEAVE_EPOCH:
        draft.remove(event.member_id)
        draft.advance_epoch()
    else:
        member = draft.group.consumers[event.member_id]
        assigned = dict.fromkeys(member.assigned, JOIN_EPOCH)
        draft.put_consumer(replace(member, epoch=STATIC_LEAVE_EPOCH, assigned=assigned, revoking={}))
    draft.reply(event.token, ConsumerGroupHeartbeatReply(event.member_epoch))


def _join_or_stay(draft: GroupDraft, event: ConsumerGroupHeartbeat) -> None:
    group, member_id = draft.group, event.member_id
    if group.target is None:
        group.target, group.protocol_type, group.pending = TargetMetadata(0), "consumer", {}
        draft.advance_epoch()
    before = _take_over(draft, event)
    member = _updated(before, event)
    draft.put_consumer(member)
    _share_new_matches(group, before, member)
    known = {name: found for name in member.topics if (found := group.target.topics.get(name))}
    is_changed = (
        _subscription(member) != _subscription(before)
        or known != topic_metadata(member.topics, event.topics)
        or (member.assignor != before.assignor and _has_new_assignor(draft))
    )
    if is_changed:
        draft.advance_epoch()
    if is_changed or group.target.epoch != group.generation:
        update_targets(group, event.topics)
    member = reconciled(group, group.consumers[member_id], event.owned)
    draft.put_consumer(member)
    draft.extend_consumer_session(member_id)
    is_due = event.is_full or member.assigned.keys() != before.assigned.keys()
    assignment = tuple(member.assigned) if is_due else None
    interval_ms = draft.limits.consumer_heartbeat_interval_ms
    draft.reply(event.token, ConsumerGroupHeartbeatReply(member.epoch, interval_ms, assignment))


def _take_over(draft: GroupDraft, event: ConsumerGroupHeartbeat) -> ConsumerMember:
    """Return the sender's previous state. A returning static member inherits that of its old member id."""
    known = _predecessor(draft.group, event)
    if known is None:
        return ConsumerMember(event.member_id)
    if known.epoch != STATIC_LEAVE_EPOCH:
        return known
    draft.remove(known.member_id)
    if event.member_id in draft.group.consumers:  # the sender was also a member without this instance id
        draft.remove(event.member_id)
        draft.advance_epoch()
    return replace(known, member_id=event.member_id, epoch=JOIN_EPOCH, previous_epoch=JOIN_EPOCH)


def _updated(member: ConsumerMember, event: ConsumerGroupHeartbeat) -> ConsumerMember:
    sent: dict[str, Any] = {
        "group_instance_id": event.group_instance_id,
        "client_id": event.client_id,
        "client_host": event.client_host,
        "rack": event.rack,
        "rebalance_timeout_ms": event.rebalance_timeout_ms,
        "assignor": event.assignor,
        "topic_names": None if event.topic_names is None else tuple(sorted(set(event.topic_names))),
        "pattern": event.pattern,
        "matched_topics": event.matched_topics,
    }
    return replace(member, **{name: value for name, value in sent.items() if value is not None})


def _subscription(member: ConsumerMember) -> object:
    return member.topic_names, member.pattern, member.matched_topics


def _has_new_assignor(draft: GroupDraft) -> bool:
    old, new = draft.base.consumers, draft.group.consumers
    return preferred_assignor(old.values()) != preferred_assignor(new.values())


def _share_new_matches(group: GroupState, before: ConsumerMember, member: ConsumerMember) -> None:
    """Subscribe all members with the same pattern to a new topic, so that its partitions are assigned once.

    A member that may not describe the topic never gets it, because its own heartbeat replaces its matches.
    """
    new = set(member.matched_topics).difference(before.matched_topics)
    if not new or member.pattern != before.pattern:
        return
    for other in list(group.consumers.values()):
        if other.pattern == member.pattern:
            matched = tuple(sorted(new.union(other.matched_topics)))
            group.consumers[other.member_id] = replace(other, matched_topics=matched)
