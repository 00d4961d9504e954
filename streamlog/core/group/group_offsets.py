"""Validate, store, delete and expire a group's committed offsets.

A committed offset is the offset of the next record to read. It is not checked against the log, so it may move
backwards or past the log end. The consumer detects an invalid offset and applies `auto_offset_reset`.

Offsets committed in an open transaction are kept separately, as held offsets, until the transaction ends.
Until then, neither the group nor the committed offsets of the same partitions expire.

Sources: Kafka OffsetMetadataManager.commitOffset, deleteOffsets, cleanupExpiredOffsets;
ClassicGroup.validateOffsetCommit, offsetExpirationCondition, validateDeleteGroup; KIP-211 (retention starts
when the group becomes empty).
Not implemented: per-commit retention times (OffsetCommit v2-v4).
"""

import struct
from collections.abc import Callable, Iterable, Mapping

from streamlog.core.group.consumer_members import ConsumerMember
from streamlog.core.group.group_draft import GroupDraft
from streamlog.core.group.group_events import (
    DeleteGroup,
    DeleteGroupReply,
    OffsetCommit,
    OffsetCommitReply,
    OffsetDelete,
    OffsetDeleteReply,
    TxnOffsetCommit,
)
from streamlog.core.group.group_records import (
    NO_TIMESTAMP,
    CommittedOffset,
    OffsetKey,
    decode_key,
    encode_offset_key,
    encode_offset_value,
)
from streamlog.core.group.group_state import GroupState, State
from streamlog.core.group.held_records import HeldRecords
from streamlog.errors import (
    GroupIdNotFoundError,
    GroupSubscribedToTopicError,
    IllegalGenerationError,
    InvalidRequestError,
    NonEmptyGroupError,
    OffsetMetadataTooLargeError,
    RebalanceInProgressError,
    StaleMemberEpochError,
    StreamlogError,
    UnknownMemberIdError,
    UnsupportedVersionError,
)
from streamlog.record import OffsetAndMetadata, TopicPartition

type Offsets = Mapping[TopicPartition, CommittedOffset]


def commit(draft: GroupDraft, offsets: Offsets, event: OffsetCommit) -> None:
    error = _validate_commit(draft, offsets, event)
    if error is not None:
        draft.reply(event.token, error)
        return
    group, topic_ids, draft.counted_as = draft.group, event.topic_ids, "commit"
    member = group.members.get(event.member_id)
    if member is not None and group.state in (State.STABLE, State.PREPARING_REBALANCE):
        draft.extend_session(member)  # a commit counts as a heartbeat
    errors: dict[TopicPartition, StreamlogError | None] = {}
    for partition, committing in event.offsets.items():
        errors[partition] = _store(draft, partition, committing, topic_ids.get(partition[0], ""))
    if type(event) is TxnOffsetCommit:
        draft.producer = event.producer_id, event.producer_epoch
    draft.replies.append((event.token, OffsetCommitReply(errors)))


def _store(
    draft: GroupDraft, partition: TopicPartition, committing: OffsetAndMetadata, topic_id: str
) -> StreamlogError | None:
    """Store one partition's offset, or return an error. An error does not affect the other partitions."""
    metadata = committing.metadata
    if metadata and len(metadata) > draft.limits.offset_metadata_characters_max:
        return OffsetMetadataTooLargeError(
            f"{partition}: the offset metadata has {len(metadata)} characters, "
            f"but the maximum is {draft.limits.offset_metadata_characters_max}"
        )
    stored = CommittedOffset(committing.offset, committing.leader_epoch, metadata, draft.wall_ms, topic_id)
    try:
        draft.records.append((encode_offset_key(draft.group_id, partition), encode_offset_value(stored)))
    except (UnicodeEncodeError, struct.error) as error:
        return InvalidRequestError(f"{partition}: cannot store the offset: {error}")
    draft.offsets[partition] = stored
    return None


def _validate_commit(draft: GroupDraft, offsets: Offsets, event: OffsetCommit) -> StreamlogError | None:
    """Validate a commit in the same order as Kafka. The caller has already rejected Dead groups."""
    group = draft.group
    if event.generation < 0 and group.state is State.EMPTY:
        return None  # an administrator, or a consumer without group management; this creates the group
    if group.is_vacant and not offsets:
        if event.reports_missing_group:
            return _group_not_found(draft)
        return IllegalGenerationError(f"group {draft.group_id} does not exist", generation=event.generation)
    if event.generation < 0 and not event.member_id and event.group_instance_id is None:
        if type(event) is TxnOffsetCommit:
            # Clients before TxnOffsetCommit v3 send no member id; the transactional id fences them.
            return None
        # Only members may commit for a group that has members.
        return draft.unknown_member(event.member_id)
    if group.target is not None:
        return _validate_consumer_commit(draft, event)
    error = draft.validate_member(event.member_id, event.group_instance_id)
    if error is not None:
        return error
    if event.generation != group.generation:
        return IllegalGenerationError(
            f"cannot commit offsets for generation {event.generation}: "
            f"group {draft.group_id} is in generation {group.generation}",
            generation=event.generation,
            current_generation=group.generation,
        )
    if group.state is State.COMPLETING_REBALANCE and type(event) is not TxnOffsetCommit:
        # The member has the new generation but no assignment yet, so its offsets are from the old assignment.
        return RebalanceInProgressError(f"group {draft.group_id} is waiting for its assignment")
    return None


def _validate_consumer_commit(draft: GroupDraft, event: OffsetCommit) -> StreamlogError | None:
    """Accept the member's epoch, or an older one if it has held the partitions since then (KIP-1251)."""
    member, epoch = draft.group.consumers.get(event.member_id), event.generation
    if member is None:
        return draft.unknown_member(event.member_id)
    if not event.supports_member_epoch:
        return UnsupportedVersionError(
            "members of the consumer protocol need OffsetCommit version 9 or later", is_unsupported=True
        )
    if epoch == member.epoch:
        return None
    held = {(topic, number) for (topic, number, _), since in member.held.items() if since <= epoch}
    if epoch < member.epoch and held.issuperset(event.offsets):
        return None
    error = _stale_epoch(member, epoch)
    return IllegalGenerationError(str(error), generation=epoch) if type(event) is TxnOffsetCommit else error


def check_fetch(group: GroupState, member_id: str | None, epoch: int) -> None:
    """Raise an error if a member of the consumer protocol fetches offsets with an outdated id or epoch."""
    if group.target is None or (member_id is None and epoch < 0):
        return
    member = group.consumers.get(member_id or "")
    if member is None:
        raise UnknownMemberIdError(f"the group has no member {member_id!r}", member_id=member_id)
    if epoch != member.epoch:
        raise _stale_epoch(member, epoch)


def _stale_epoch(member: ConsumerMember, epoch: int) -> StreamlogError:
    return StaleMemberEpochError(f"member {member.member_id} has epoch {member.epoch}, not {epoch}")


def delete_offsets(draft: GroupDraft, offsets: Offsets, event: OffsetDelete) -> None:
    group = draft.group
    if group.is_vacant and not offsets:
        draft.reply(event.token, _group_not_found(draft))
        return
    draft.counted_as = "deletion"
    is_live = group.state is not State.EMPTY
    if is_live and group.protocol_type != "consumer":
        draft.reply(event.token, NonEmptyGroupError(f"group {draft.group_id} has members"))
        return
    subscribed = group.subscribed_topics() if is_live else frozenset()
    errors: dict[TopicPartition, StreamlogError | None] = {}
    for partition in event.partitions:
        if subscribed is None or partition[0] in subscribed:
            errors[partition] = GroupSubscribedToTopicError(
                f"group {draft.group_id} is subscribed to topic {partition[0]}"
            )
            continue
        errors[partition] = None
        if partition in offsets:
            draft.tombstone_offsets((partition,))
    draft.reply(event.token, OffsetDeleteReply(errors))


def delete_group(draft: GroupDraft, offsets: Offsets, held: HeldRecords, event: DeleteGroup) -> None:
    group = draft.group
    if group.state is not State.EMPTY or group.pending:
        draft.reply(
            event.token, NonEmptyGroupError(f"group {draft.group_id} has members ({group.state.value})")
        )
    elif group.is_vacant and not offsets and not held:
        draft.reply(event.token, _group_not_found(draft))
    else:
        _tombstone_held(draft, held, lambda _: True)
        _delete_with_offsets(draft, offsets)
        draft.reply(event.token, DeleteGroupReply())


def expire_offsets(draft: GroupDraft, offsets: Offsets, held: HeldRecords, retention_ms: int | None) -> None:
    """Expire old offsets (KIP-211), and delete an empty group that has no committed or held offsets left."""
    group, draft.counted_as = draft.group, "expiration"
    expired = [
        partition
        for partition, committed in offsets.items()
        if not (held and encode_offset_key(draft.group_id, partition) in held)
        and (since_ms := _expires_since(draft, partition, committed)) is not None
        and draft.wall_ms - since_ms >= (retention_ms or draft.limits.offsets_retention_ms)
    ]
    if len(expired) == len(offsets) and group.state is State.EMPTY and not (group.pending or held):
        _delete_with_offsets(draft, offsets)
    else:
        draft.tombstone_offsets(expired)


def _expires_since(draft: GroupDraft, partition: TopicPartition, committed: CommittedOffset) -> int | None:
    """Return the wall-clock time at which the offset's retention starts, or None while it is in use."""
    group = draft.group
    if group.protocol_type is None:
        return committed.commit_timestamp_ms
    if group.state is State.EMPTY:
        is_known = group.state_timestamp_ms != NO_TIMESTAMP
        return group.state_timestamp_ms if is_known else committed.commit_timestamp_ms
    if group.state is State.STABLE:
        subscribed = group.subscribed_topics()
        if subscribed is not None and partition[0] not in subscribed:
            return committed.commit_timestamp_ms
    return None


def delete_topic_offsets(
    draft: GroupDraft, offsets: Offsets, held: HeldRecords, topics: Iterable[str]
) -> None:
    """Delete the offsets of deleted topics, so that they do not apply to a new topic with the same name."""
    names = frozenset(topics)
    draft.tombstone_offsets([partition for partition in offsets if partition[0] in names])
    _tombstone_held(draft, held, lambda partition: partition[0] in names and partition not in offsets)


def _tombstone_held(draft: GroupDraft, held: HeldRecords, matches: Callable[[TopicPartition], bool]) -> None:
    """Write tombstones for matching held offsets, so that the transaction's commit cannot apply them."""
    decoded = [decode_key(key) for key in sorted(held.keys())]
    draft.tombstone_offsets(
        [key.partition for key in decoded if isinstance(key, OffsetKey) and matches(key.partition)]
    )


def delete_stale_offsets(draft: GroupDraft, offsets: Offsets, partitions: Iterable[TopicPartition]) -> None:
    """Write tombstones for the committed or held offsets of recreated topics, found during loading."""
    draft.tombstone_offsets([partition for partition in partitions if partition not in offsets])


def _delete_with_offsets(draft: GroupDraft, offsets: Offsets) -> None:
    draft.tombstone_offsets(offsets)
    draft.tombstone_group()
    draft.become(State.DEAD)


def _group_not_found(draft: GroupDraft) -> StreamlogError:
    return GroupIdNotFoundError(f"group {draft.group_id!r} does not exist", group_id=draft.group_id)
