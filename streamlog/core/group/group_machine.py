"""The coordinator's state machine for one consumer group: members, generations and offsets (sans-I/O).

    request ---> handle --------+--> Decision: records for __consumer_offsets, the new in-memory state,
    time    ---> on_deadline ---+        |     and replies by token
    log     ---> replay, finish_loading  +---> apply

This module holds the state, dispatches events and applies decisions. The rules are in `group_membership`
(join, sync, leave), `group_sessions` (heartbeats, session expiry), `group_rebalance` (join phase, timeouts),
`consumer_heartbeats` (KIP-848) and `group_offsets` (commits, expiry, deletion). They operate on a
`group_draft`, using the types in `group_state` and `group_events`. `group_records` defines the stored format.

A JoinGroup or SyncGroup that cannot be answered yet is parked. A later decision answers it, using the token
that identifies the request. `now_ms` is the monotonic time, used for deadlines. `wall_ms` is used for stored
timestamps (commits, the transition to Empty) and defaults to `now_ms`.

Invariants (in addition to those of `GroupState.check`):
 1. `apply` and `replay` are the only mutators. A decision applies to the version of the state that it was
    made from. Applying it again has no effect.
 2. The generation never decreases.
 3. `committed` returns the same offsets as replaying the offset records would. Offsets committed in a
    transaction are *held*: they take effect only when the transaction commits.

Sources: Kafka GroupCoordinatorShard, ClassicGroup, OffsetMetadataManager.
A machine does not delete itself: its host, the coordinator, drops
one that is Dead or `is_vacant`, and creates a new one on demand.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final, assert_never

import msgspec

from streamlog.core.cluster.cluster_image import TopicImage
from streamlog.core.group import (
    consumer_heartbeats,
    group_membership,
    group_offsets,
    group_rebalance,
    group_sessions,
)
from streamlog.core.group.consumer_members import ConsumerMember, TargetMetadata
from streamlog.core.group.group_draft import (
    GroupChange,
    GroupChanged,
    GroupDraft,
    OffsetsHeld,
    OffsetsStored,
    SessionExtended,
)
from streamlog.core.group.group_events import (
    ConsumerGroupHeartbeat,
    DeleteGroup,
    ExpireOffsets,
    ExtendDeadlines,
    ForceRebalance,
    GroupEvent,
    Heartbeat,
    JoinGroup,
    LeaveGroup,
    OffsetCommit,
    OffsetDelete,
    StaleOffsets,
    SyncGroup,
    TopicsDeleted,
    TxnOffsetCommit,
)
from streamlog.core.group.group_records import (
    CommittedOffset,
    GroupKey,
    MemberKey,
    OffsetKey,
    TargetKey,
    decode_consumer_value,
    decode_group_value,
    decode_key,
    decode_offset_value,
    encode_offset_key,
)
from streamlog.core.group.group_state import GroupLimits, GroupState, GroupView, Member, State, from_stored
from streamlog.core.group.held_records import HeldRecords
from streamlog.core.machine import Decision, Key, Machine, Value
from streamlog.errors import (
    CoordinatorNotAvailableError,
    GroupIdNotFoundError,
    InconsistentGroupProtocolError,
)
from streamlog.record import OffsetAndMetadata, TopicPartition

CHECKED_MEMBERS_MAX: Final = 50
READ_ONLY_EVENTS: Final = frozenset({Heartbeat, OffsetCommit, TxnOffsetCommit})
"""The most frequent events. They never change the group's membership or generation."""
replace: Final = msgspec.structs.replace


class GroupMachine(Machine):
    """A consumer group.

    The coordinator calls it only while processing requests (in a turn). Any thread may use `view` and
    `committed`.
    """

    def __init__(
        self,
        group_id: str,
        limits: GroupLimits,
        incarnation: str,
        new_member_id: Callable[[str], str],
    ) -> None:
        """Create an empty group.

        `incarnation` is an id that is generated each time the cluster is opened. In-process members of other
        incarnations are dropped after loading. `new_member_id` generates a unique member id from a client id
        or instance id.
        """
        self.group_id = group_id
        self.limits = limits
        self.incarnation = incarnation
        self._new_member_id = new_member_id
        self.group = GroupState()
        self._offsets: dict[TopicPartition, CommittedOffset] = {}
        self._held = HeldRecords()
        """The pending offsets of open transactions."""
        # True if `_offsets` is shared with a copy made by `fork`, so it must be copied before a write.
        self._are_offsets_shared = False
        self.last_changed = self.group
        """The group's state as of its last change other than a session extension.

        Compare it with `is` to detect such changes.
        """
        self._view: tuple[GroupState, GroupView] | None = None  # `last_changed` and its cached view

    # -- queries -------------------------------------------------------------------------------------------

    @property
    def is_vacant(self) -> bool:
        """Whether the machine can be discarded because it has no members and nothing stored."""
        return self.group.is_vacant and not self._offsets and not self._held

    @property
    def state(self) -> State:
        return self.group.state

    @property
    def generation(self) -> int:
        return self.group.generation

    def view(self) -> GroupView:
        cached, last_changed = self._view, self.last_changed
        if cached is None or cached[0] is not last_changed:
            cached = self._view = (last_changed, GroupView.of(self.group_id, last_changed))
        return cached[1]

    def is_stable(self, topic: str, partition: int) -> bool:
        """Return whether the partition has no pending offset in an open transaction (KIP-447)."""
        return (
            not self._held
            or encode_offset_key(self.group_id, TopicPartition(topic, partition)) not in self._held
        )

    def all_committed(self) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return all committed offsets, sorted by partition."""
        return self.current_offsets(None, {})

    def current_offsets(
        self, partitions: Iterable[TopicPartition] | None, topics: Mapping[str, TopicImage]
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the offsets of some or all partitions, except those of an earlier topic with the same name.

        A topic can be recreated before the deletion of its offsets has been replicated.
        """
        wanted = sorted(self._offsets.copy() if partitions is None else partitions)
        topic_ids = {name: image.topic_id for name, _ in wanted if (image := topics.get(name))}
        return {
            partition: OffsetAndMetadata(stored.offset, stored.metadata, stored.leader_epoch)
            for partition in wanted
            if (stored := self._offsets.get(partition)) and not _is_stale(partition, stored, topic_ids)
        }

    def unstable_partitions(self) -> set[TopicPartition]:
        """Return the partitions with a pending offset in an open transaction. Can be called from any thread."""
        keys = [decode_key(key) for key in sorted(self._held.keys())]
        return {key.partition for key in keys if isinstance(key, OffsetKey)}

    def topics_with_offsets(self) -> set[str]:
        """Return the topics that have committed or held offsets. Can be called from any thread."""
        # Read the held offsets first, because a transaction that commits meanwhile moves them to `_offsets`.
        held = {partition.topic for partition in self.unstable_partitions()}
        return held | {partition.topic for partition in self._offsets.copy()}

    def stale_held_offsets(self, topic_ids: Mapping[str, str]) -> tuple[TopicPartition, ...]:
        """Return the partitions whose newest held offset belongs to an earlier topic with the same name."""
        newest = {key: value for _, key, value in self._held.remaining()}
        return tuple(
            decoded.partition
            for key, value in newest.items()
            if value is not None
            and isinstance(decoded := decode_key(key), OffsetKey)
            and _is_stale(decoded.partition, decode_offset_value(value), topic_ids)
        )

    def drop_stale_offsets(self, topic_ids: Mapping[str, str]) -> tuple[TopicPartition, ...]:
        """During loading, drop the offsets that were committed for an earlier topic with the same name.

        `topic_ids` holds the ids of the existing topics. Offsets stored without a topic id are kept.
        """
        stale = tuple(
            partition
            for partition, stored in sorted(self._offsets.items())
            if _is_stale(partition, stored, topic_ids)
        )
        for partition in stale:
            del self._offsets[partition]
        return stale

    def next_deadline_ms(self) -> int | None:
        return self.group.next_deadline_ms()

    # -- decisions: these methods do not modify the machine ------------------------------------------------

    def handle(self, event: GroupEvent, now_ms: int, wall_ms: int | None = None) -> Decision[GroupChange]:
        draft = self._draft(now_ms, wall_ms, type(event) in READ_ONLY_EVENTS)
        if self.group.state is State.DEAD:
            _reject(draft, event)
            return draft.finish()
        match event:
            case OffsetCommit():
                group_offsets.commit(draft, self._offsets, event)
            case ConsumerGroupHeartbeat():
                consumer_heartbeats.heartbeat(draft, event)
            case Heartbeat() | JoinGroup() | SyncGroup() if self.group.consumers:
                _reject_classic(draft, event)
            case Heartbeat():
                group_sessions.heartbeat(draft, event)
            case JoinGroup():
                group_membership.join(draft, event)
            case SyncGroup():
                group_membership.sync(draft, event)
            case LeaveGroup():
                group_membership.leave(draft, event)
            case OffsetDelete():
                group_offsets.delete_offsets(draft, self._offsets, event)
            case DeleteGroup():
                group_offsets.delete_group(draft, self._offsets, self._held, event)
            case ExpireOffsets():
                group_offsets.expire_offsets(draft, self._offsets, self._held, event.retention_ms)
            case TopicsDeleted():
                group_offsets.delete_topic_offsets(draft, self._offsets, self._held, event.topics)
            case StaleOffsets():
                group_offsets.delete_stale_offsets(draft, self._offsets, event.partitions)
            case ExtendDeadlines():
                group_sessions.extend_deadlines(draft, event.by_ms)
            case ForceRebalance():
                group_rebalance.force_rebalance(draft)
            case _:
                assert_never(event)
        return draft.finish()

    def on_deadline(self, now_ms: int, wall_ms: int | None = None) -> Decision[GroupChange]:
        """Return the decision for expired sessions and rebalance timeouts. It is empty if nothing is due."""
        draft = self._draft(now_ms, wall_ms)
        group_rebalance.expire(draft)
        return draft.finish()

    def finish_loading(
        self, now_ms: int, wall_ms: int | None = None, survives: Callable[[Member], bool] | None = None
    ) -> Decision[GroupChange]:
        """Drop members of other incarnations and start the remaining sessions, after the last `replay`."""
        draft = self._draft(now_ms, wall_ms)
        group_rebalance.finish_loading(draft, self.incarnation, survives)
        return draft.finish()

    def fork(self) -> GroupMachine:
        """Return an independent copy of the machine. The offsets are copied on write."""
        other = GroupMachine(self.group_id, self.limits, self.incarnation, self._new_member_id)
        other.group = self.group
        other.last_changed = self.last_changed
        other._offsets = self._offsets
        other._held = self._held.copy()
        self._are_offsets_shared = other._are_offsets_shared = True
        return other

    def _draft(self, now_ms: int, wall_ms: int | None, only_reads: bool = False) -> GroupDraft:
        base = self.group
        return GroupDraft(
            self.group_id,
            base,
            base if only_reads else base.copy(),
            self.limits,
            self._new_member_id,
            now_ms,
            now_ms if wall_ms is None else wall_ms,
        )

    # -- mutators ------------------------------------------------------------------------------------------

    def apply(self, decision: Decision[GroupChange]) -> None:
        """Apply a decision whose records have been committed. This method is idempotent.

        The records are not decoded, because `decision.changes` holds the same information (a test compares
        the two).
        """
        for change in decision.changes:
            kind = type(change)
            if kind is OffsetsStored:
                self._store(change.offsets)  # type: ignore[union-attr]
            elif kind is SessionExtended:
                self._extend_session(change.member_id, change.deadline_ms)  # type: ignore[union-attr]
            elif kind is GroupChanged:
                self._adopt(change.state)  # type: ignore[union-attr]
            elif kind is OffsetsHeld:
                self.hold(change.producer_id, change.records)  # type: ignore[union-attr]
            else:
                self._end_transaction(change.producer_id, change.is_commit)  # type: ignore[union-attr]

    def hold(self, producer_id: int, records: Iterable[tuple[Key, Value]]) -> None:
        for key, value in records:
            self._held.hold(producer_id, key, value)

    def holds(self, producer_id: int) -> bool:
        return self._held.holds(producer_id)

    def _end_transaction(self, producer_id: int, is_commit: bool) -> None:
        """Apply a transaction's held offsets if it committed, or discard them if it aborted."""
        for key, value in self._held.ending(producer_id, is_commit):
            self._store_offset(key, value)
        self._held.end(producer_id, is_commit)  # last, so that an interrupted call can be repeated

    def _extend_session(self, member_id: str, deadline_ms: int) -> None:
        """Move a session deadline forward, never back: a later change may already have been applied."""
        group = self.group
        known_ms = group.sessions.get(member_id)
        if known_ms is not None and known_ms < deadline_ms:
            self.group = replace(group, sessions={**group.sessions, member_id: deadline_ms})

    def replay(self, key: Key, value: Value, now_ms: int) -> None:
        """Apply one log record during loading. Raises CorruptRecordError if it is invalid.

        `now_ms` is part of the `Machine` interface. It is unused because sessions start in `finish_loading`.
        """
        match decode_key(key):
            case OffsetKey():
                self._store_offset(key, value)
            case GroupKey(group_id) | TargetKey(group_id) | MemberKey(group_id) as decoded:
                assert group_id == self.group_id, f"record of group {group_id} replayed to {self.group_id}"
                group = _replayed(self.group, decoded, value)
                group.version = self.group.version + 1
                self.group = self.last_changed = group
            case None:
                pass  # unknown record type

    def _store(self, offsets: dict[TopicPartition, CommittedOffset | None]) -> None:
        if self._held:
            for partition in offsets:
                self._held.written(encode_offset_key(self.group_id, partition))
        self._update_offsets(offsets)

    def _update_offsets(self, offsets: dict[TopicPartition, CommittedOffset | None]) -> None:
        if self._are_offsets_shared:
            self._offsets = self._offsets.copy()
            self._are_offsets_shared = False
        known = self._offsets
        for partition, stored in offsets.items():
            if stored is None:
                known.pop(partition, None)
            else:
                known[partition] = stored

    def _store_offset(self, key: Key, value: Value) -> None:
        """Decode and apply one offset record."""
        match decode_key(key):
            case OffsetKey(group_id, partition):
                assert group_id == self.group_id, f"record of group {group_id} replayed to {self.group_id}"
                self._update_offsets({partition: None if value is None else decode_offset_value(value)})
            case _:
                pass

    def _adopt(self, group: GroupState) -> None:
        present = self.group
        if group.version <= present.version:
            return  # already applied before the turn was interrupted
        assert group.version == present.version + 1, (
            f"decision for {group.version - 1}, the group is at {present.version}"
        )
        assert group.generation >= present.generation, (
            f"generation {present.generation} => {group.generation}"
        )
        # Check a large group only on state transitions. Checking on every request would take quadratic time.
        if __debug__ and (len(group.members) <= CHECKED_MEMBERS_MAX or group.state is not present.state):
            group.check()
        self.group = self.last_changed = group


def _replayed(before: GroupState, key: GroupKey | TargetKey | MemberKey, value: Value) -> GroupState:
    """Return the state after a record. Each key sets its own fields, so the order of keys does not matter."""
    if isinstance(key, GroupKey):
        group = GroupState() if value is None else from_stored(decode_group_value(value))
        group.target, group.consumers = before.target, before.consumers
    else:
        group = before.copy()
        if isinstance(key, TargetKey):
            group.target = None if value is None else decode_consumer_value(value, TargetMetadata)
        elif value is None:
            group.consumers.pop(key.member_id, None)
        else:
            group.consumers[key.member_id] = decode_consumer_value(value, ConsumerMember)
    if not group.members:
        group.derive_consumer_state()
    return group


def _is_stale(partition: TopicPartition, stored: CommittedOffset, topic_ids: Mapping[str, str]) -> bool:
    return bool(stored.topic_id) and topic_ids.get(partition[0], stored.topic_id) != stored.topic_id


def _reject_classic(draft: GroupDraft, event: Heartbeat | JoinGroup | SyncGroup) -> None:
    """Reject a request of the classic protocol while the group has members of the consumer protocol."""
    error = draft.unknown_member(event.member_id)
    if isinstance(event, JoinGroup):
        error = InconsistentGroupProtocolError(
            f"group {draft.group_id} has members with group.protocol=consumer, so a member that uses the "
            "classic protocol cannot join; close them first, or use another group",
            protocol_type=event.protocol_type,
            is_unsupported=True,
        )
    draft.reply(event.token, error)


def _reject(draft: GroupDraft, event: GroupEvent) -> None:
    """Reject an event for a dead group. The host then looks the group up again, or creates a new one."""
    match event:
        case DeleteGroup() | OffsetDelete():
            draft.reply(event.token, GroupIdNotFoundError(f"group {draft.group_id!r} does not exist"))
        case ExpireOffsets() | TopicsDeleted() | StaleOffsets() | ExtendDeadlines() | ForceRebalance():
            pass
        case _:
            draft.reply(
                event.token,
                CoordinatorNotAvailableError(f"group {draft.group_id} was deleted; retry the request"),
            )
