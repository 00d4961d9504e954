"""A group decision under construction: a copy of the group's state, and the effects collected so far.

    GroupMachine.handle --> GroupDraft(copy of state) --> group_membership, group_offsets, ... --> finish()

The rules modify the draft freely. The machine itself does not change until `apply`.

Invariants:
 1. A classic group's state changes only through `become`, which checks the transition table.
 2. A parked request (one that waits for a later decision) is answered exactly once, because `reply_to_join`
    and `reply_to_sync` unpark it.
 3. A decision contains at most one group record, which is built from the final state. The records of the
    consumer protocol are the difference between the initial and the final state.

Sources: Kafka GroupMetadataManager (classic groups), which spreads this logic over callbacks and timers.
"""

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from streamlog.core.group.consumer_members import ConsumerMember, TargetMetadata
from streamlog.core.group.group_records import (
    CommittedOffset,
    encode_consumer_value,
    encode_group_key,
    encode_group_value,
    encode_member_key,
    encode_offset_key,
    encode_target_key,
)
from streamlog.core.group.group_state import VALID_PREVIOUS, GroupLimits, GroupState, Member, State
from streamlog.core.machine import Decision, Key, Reply, TransactionEnded, Value, check_transition
from streamlog.errors import (
    FencedInstanceIdError,
    GroupMaxSizeReachedError,
    IllegalGenerationError,
    RebalanceInProgressError,
    StreamlogError,
    UnknownMemberIdError,
)
from streamlog.record import TopicPartition

INITIAL_GROUP_EPOCH: Final = 1
"""The epoch of a group of the consumer protocol before its first member joins."""


class GroupChanged(msgspec.Struct, frozen=True, gc=False):
    """The complete new state of the group. Its version shows whether it has already been applied."""

    state: GroupState


class SessionExtended(msgspec.Struct, frozen=True, gc=False):
    """A change that only extends one member's session."""

    member_id: str
    deadline_ms: int


class OffsetsStored(msgspec.Struct, frozen=True, gc=False):
    """A change to committed offsets. A value of None deletes the offset."""

    offsets: dict[TopicPartition, CommittedOffset | None]
    counted_as: str = ""
    """The kind of change, for the metrics: "commit", "expiration" or "deletion"."""


class OffsetsHeld(msgspec.Struct, frozen=True, gc=False):
    """Offsets committed in a producer's open transaction. They take effect with its commit marker."""

    producer_id: int
    records: list[tuple[Key, Value]]


type GroupChange = GroupChanged | SessionExtended | OffsetsStored | OffsetsHeld | TransactionEnded


class GroupDraft(msgspec.Struct):
    """The working state of a group while one event is handled."""

    group_id: str
    base: GroupState
    group: GroupState
    """A copy of `base`, or `base` itself if the rule does not modify the state."""
    limits: GroupLimits
    new_member_id: Callable[[str], str]
    now_ms: int
    wall_ms: int
    records: list[tuple[Key, Value]] = []
    replies: list[Reply] = []
    changes: list[GroupChange] = []
    offsets: dict[TopicPartition, CommittedOffset | None] = {}
    counted_as: str = ""
    producer: tuple[int, int] | None = None
    uses_reserve: bool = False
    is_group_record_due: bool = False
    awaits_replication: bool = False

    def finish(self) -> Decision[GroupChange]:
        group, changes = self.group, self.changes
        if group is not self.base:
            if self.is_group_record_due:
                group.is_stored = self.uses_reserve = True
                self.records.append((encode_group_key(self.group_id), encode_group_value(group.to_stored())))
            if group != self.base:
                self._store_consumers()
                group.version = self.base.version + 1
                changes.append(GroupChanged(group))
        if self.producer is not None:
            changes.append(OffsetsHeld(self.producer[0], self.records))
        elif self.offsets:
            changes.append(OffsetsStored(self.offsets, self.counted_as))
        return Decision(
            self.records, changes, self.replies, self.producer, self.uses_reserve, self.awaits_replication
        )

    def _store_consumers(self) -> None:
        base, group = self.base, self.group
        if group.target is not None and not group.consumers:
            group.target = TargetMetadata(group.generation)  # there is nothing to assign
        if group.target != base.target:
            self.records.append((encode_target_key(self.group_id), encode_consumer_value(group.target)))
            self.uses_reserve = True
        for member_id in base.consumers | group.consumers:
            member = group.consumers.get(member_id)
            if member != base.consumers.get(member_id):
                self.records.append(
                    (encode_member_key(self.group_id, member_id), encode_consumer_value(member))
                )
                self.uses_reserve = True
        if group.target is not None:
            group.derive_consumer_state()

    # -- effects -------------------------------------------------------------------------------------------

    def reply(self, token: int, reply: object | StreamlogError) -> None:
        self.replies.append((token, reply))

    def store_group(self) -> None:
        """Include the group record in this decision."""
        self.is_group_record_due = True

    def tombstone_group(self) -> None:
        """Write a tombstone for the group record, if one is stored."""
        self.group.target = None
        if self.group.is_stored:
            self.records.append((encode_group_key(self.group_id), None))
            self.group.is_stored = False
            self.uses_reserve = True

    def tombstone_offsets(self, partitions: Iterable[TopicPartition]) -> None:
        for partition in partitions:
            self.records.append((encode_offset_key(self.group_id, partition), None))
            self.offsets[partition] = None

    def become(self, state: State) -> None:
        check_transition(VALID_PREVIOUS, self.group.state, state)
        self.group.state = state
        self.group.state_timestamp_ms = self.wall_ms

    # -- the consumer protocol -----------------------------------------------------------------------------

    def advance_epoch(self) -> None:
        """Increase the group epoch, at most once per decision, so that a new target assignment is computed."""
        if self.group.generation == self.base.generation:
            self.group.generation = max(self.base.generation, INITIAL_GROUP_EPOCH) + 1
            self.group.state_timestamp_ms = self.wall_ms
            self.store_group()

    def put_consumer(self, member: ConsumerMember) -> None:
        """Add or replace a member, and start or cancel the timeout for releasing its revoked partitions."""
        member_id, deadlines = member.member_id, self.group.revocation_deadlines
        before = self.group.consumers.get(member_id, member)
        self.group.consumers[member_id] = member
        if member.revoking.keys().isdisjoint(before.revoking):  # the previous revocation is complete
            deadlines.pop(member_id, None)
        if member.revoking:
            deadlines.setdefault(member_id, self.now_ms + member.rebalance_timeout_ms)

    def extend_consumer_session(self, member_id: str) -> None:
        """Start or extend a member's session. Extending it does not count as a change to the group."""
        deadline_ms = self.now_ms + self.limits.consumer_session_timeout_ms
        if member_id in self.group.sessions and self.group == self.base:
            self.changes.append(SessionExtended(member_id, deadline_ms))
        else:
            self.group.sessions[member_id] = deadline_ms

    # -- members -------------------------------------------------------------------------------------------

    def put(self, member: Member) -> Member:
        self.group.members[member.member_id] = member
        return member

    def start_session(self, member: Member) -> None:
        """Restart the member's session timer.

        Do nothing if the member is new or has a parked join or sync, because it cannot send heartbeats then.
        """
        if not member.is_parked and not member.is_new:
            self.group.sessions[member.member_id] = self.now_ms + member.session_timeout_ms

    def extend_session(self, member: Member) -> None:
        """Restart the session like `start_session`, for events that leave the group state unmodified."""
        if not (member.is_joining or member.is_new) and member.sync_token is None:
            self.changes.append(SessionExtended(member.member_id, self.now_ms + member.session_timeout_ms))

    def reply_to_join(self, member: Member, reply: object | StreamlogError) -> Member:
        """Answer the member's parked join, if any, and start its session."""
        if member.is_joining:
            assert member.join_token is not None, f"{member.member_id} joins without a token"
            self.reply(member.join_token, reply)
        member = self.put(msgspec.structs.replace(member, is_joining=False, is_new=False))
        self.start_session(member)
        return member

    def reply_to_sync(self, member: Member, reply: object | StreamlogError) -> Member:
        """Answer the member's parked sync, if any, and restart its session."""
        if member.sync_token is None:
            return member
        self.reply(member.sync_token, reply)
        member = self.put(msgspec.structs.replace(member, sync_token=None))
        self.start_session(member)
        return member

    def stop_awaiting_sync(self, member_id: str) -> None:
        self.group.awaited_syncs.pop(member_id, None)
        if not self.group.awaited_syncs:
            self.group.sync_deadline_ms = None

    def remove(self, member_id: str) -> None:
        """Remove a member. Its parked requests fail with UnknownMemberIdError, so it can rejoin as new."""
        group = self.group
        if group.consumers.pop(member_id, None) is not None:
            del group.sessions[member_id]
            group.revocation_deadlines.pop(member_id, None)
            return
        member = group.members[member_id]
        error = UnknownMemberIdError(
            f"member {member_id} is no longer in group {self.group_id}", member_id=member_id
        )
        member = self.reply_to_sync(self.reply_to_join(member, error), error)
        del group.members[member_id]
        group.sessions.pop(member_id, None)
        self.stop_awaiting_sync(member_id)
        group.late_syncs.pop(member_id, None)
        if member.group_instance_id is not None:
            del group.static_members[member.group_instance_id]
        if group.leader == member_id:
            group.leader = next(iter(group.members), None)

    def validate_member(self, member_id: str, group_instance_id: str | None) -> StreamlogError | None:
        """Return an error unless the member exists and owns its instance id (ClassicGroup.validateMember)."""
        group = self.group
        if group_instance_id is not None:
            holder = group.static_members.get(group_instance_id)
            if holder is not None and holder != member_id:
                return FencedInstanceIdError(
                    f"group instance id {group_instance_id} in group {self.group_id} now belongs to member {holder}, "
                    f"not {member_id}",
                    group_instance_id=group_instance_id,
                    member_id=member_id,
                )
            if holder is None:
                return self.unknown_member(member_id)
        is_member = member_id in group.members or member_id in group.consumers
        return None if is_member else self.unknown_member(member_id)

    def unknown_member(self, member_id: str) -> StreamlogError:
        return UnknownMemberIdError(f"group {self.group_id} has no member {member_id!r}", member_id=member_id)

    def illegal_generation(self, generation: int) -> StreamlogError:
        actual = self.group.generation
        return IllegalGenerationError(
            f"invalid generation {generation}: group {self.group_id} is in generation {actual}",
            generation=generation,
            current_generation=actual,
        )

    def group_is_full(self) -> StreamlogError:
        return GroupMaxSizeReachedError(
            f"group {self.group_id} has reached its maximum size of {self.limits.members_max}"
        )

    def rebalancing(self) -> StreamlogError:
        return RebalanceInProgressError(f"group {self.group_id} is rebalancing; rejoin the group")
