"""The state of a group between events: its members, generation, parked requests and deadlines.

                 join                        all joined,              leader's
    Empty ------------> PreparingRebalance ----------> Completing- -----------> Stable
      | ^                 |    ^      ^     or timeout  Rebalance       sync      |
      | +-- no members ---+    |      |                    |                      |
      |                        |      +- join, leave, expiry                      |
      v                        +---------------- join, leave, expiry -------------+
    Dead   (deleted, or its last offset expired)

The diagram shows the classic protocol. A group of the consumer protocol (KIP-848) has a `target`, and
`consumers` instead of `members`. Its state follows from them (`GroupState.derive_consumer_state`).

A `GroupState` is never modified once a `Decision`, a view or the group's state machine holds it. Event
handlers modify a `copy()`. Members are frozen and replaced as a whole, so a copy duplicates only the dicts:
2 us for 100 members. A request is *parked* while its response is delayed, as in Kafka's purgatory. A *token*
is a number that the coordinator gives each request, to match it with its response.

Invariants (checked by `GroupState.check` whenever a change is applied, under __debug__):
 1. Empty and Dead groups have no members. CompletingRebalance and Stable groups have at least one.
 2. If the group has members, one of them is the leader. Otherwise it has no leader.
 3. CompletingRebalance and Stable groups have a protocol, and every member supports it.
 4. `static_members` contains exactly the instance ids of the members.
 5. A join is parked only in PreparingRebalance, and a sync only in CompletingRebalance.
 6. A member has a session deadline unless its join or sync is parked. A new member always has one, which
    serves as the timeout of its parked join.
 7. The rebalance deadline is set if and only if the state is PreparingRebalance. The sync deadline is set if
    and only if a sync is awaited.
 8. A pending id (issued with MEMBER_ID_REQUIRED and not yet used) is not a member. `awaited_syncs` and
    `late_syncs` contain only members, and `late_syncs` is empty outside PreparingRebalance.
 9. The generation never decreases. The state machine checks this, because it sees the old and the new state.
10. For the consumer protocol, instead of 1 to 8: there are no classic members, every member has a session,
    and exactly those that are revoking partitions have a revocation deadline.

Sources: Kafka ClassicGroup, ClassicGroupState, ClassicGroupMember; KIP-62 (rebalance timeout), KIP-345
(static members).
"""

from enum import Enum
from typing import Final

import msgspec

from streamlog.core.group.consumer_members import STATIC_LEAVE_EPOCH, ConsumerMember, TargetMetadata
from streamlog.core.group.group_records import NO_TIMESTAMP, StoredGroup, StoredMember, incarnation_of
from streamlog.errors import CorruptRecordError
from streamlog.record import TopicPartition
lazy from streamlog.core.group.consumer_protocol import (
    Assignment,
    Subscription,
    decode_assignment,
    encode_assignment,
    encode_subscription,
    subscribed_topics,
)

NEW_MEMBER_JOIN_TIMEOUT_MS: Final = 300_000
"""The timeout for a new member's parked join (Kafka: group.new.member.join.timeout.ms)."""


class State(Enum):
    """The states of a group, named as Kafka's admin tools show them."""

    EMPTY = "Empty"
    """The group has no members, but may have offsets. Groups used only for commits are in this state.

    action:      sync, heartbeat => UNKNOWN_MEMBER_ID; commit without a generation => stored;
                 other commits => rejected
    transition:  join => PREPARING_REBALANCE; group deleted or last offset expired => DEAD
    """
    PREPARING_REBALANCE = "PreparingRebalance"
    """The group is waiting for its members to join the next generation.

    action:      join => response delayed until the join phase ends; heartbeat => REBALANCE_IN_PROGRESS;
                 sync => REBALANCE_IN_PROGRESS, or the previous generation's assignment if its leader sent
                 one; commit for the current generation => stored
    transition:  all members joined, or rebalance timeout with members left => COMPLETING_REBALANCE;
                 no members left => EMPTY
    """
    COMPLETING_REBALANCE = "CompletingRebalance"
    """The new generation has started, and the group is waiting for the leader's assignment.

    action:      sync => response delayed until the leader syncs; heartbeat => accepted;
                 commit => REBALANCE_IN_PROGRESS; join with unchanged metadata => the current generation
    transition:  the leader syncs => STABLE; a member joins with new metadata, is added, leaves or
                 expires => PREPARING_REBALANCE
    """
    STABLE = "Stable"
    """The assignment is available to every member.

    action:      sync => the assignment; heartbeat => accepted; commit => stored; follower's join with
                 unchanged metadata => the current generation; returning static member => its old assignment
    transition:  the leader rejoins, or a member joins with new metadata, is added, leaves or
                 expires => PREPARING_REBALANCE
    """
    DEAD = "Dead"
    """The group was deleted. The coordinator drops its state, so later requests see a new, empty group.

    action:      delete => GROUP_ID_NOT_FOUND; any other request => COORDINATOR_NOT_AVAILABLE
    transition:  none
    """
    ASSIGNING = "Assigning"
    """Consumer protocol only. The group epoch has increased, and the target assignment is out of date.

    action:      heartbeat => a new target assignment
    transition:  heartbeat => RECONCILING or STABLE; no members left => EMPTY
    """
    RECONCILING = "Reconciling"
    """Consumer protocol only. Some members do not have their target assignment yet.

    action:      heartbeat => partitions are revoked, or assigned if no other member holds them
    transition:  all members have their targets => STABLE; a member leaves or expires => ASSIGNING or EMPTY
    """


VALID_PREVIOUS: Final[dict[State, frozenset[State]]] = {
    State.EMPTY: frozenset({State.PREPARING_REBALANCE}),
    State.PREPARING_REBALANCE: frozenset({State.STABLE, State.COMPLETING_REBALANCE, State.EMPTY}),
    State.COMPLETING_REBALANCE: frozenset({State.PREPARING_REBALANCE}),
    State.STABLE: frozenset({State.COMPLETING_REBALANCE}),
    State.DEAD: frozenset({State.EMPTY}),  # in Kafka, a group in any state can become Dead
    State.ASSIGNING: frozenset(),
    State.RECONCILING: frozenset(),
}
"""The transitions of the classic protocol."""


class GroupLimits(msgspec.Struct, frozen=True, gc=False):
    """The cluster's limits for groups (in Kafka: group.*, offsets.*, offset.metadata.max.bytes)."""

    session_timeout_min_ms: int = 6_000
    session_timeout_max_ms: int = 1_800_000
    members_max: int = 2**31 - 1
    initial_rebalance_delay_ms: int = 0
    """The time an empty group waits for more members before its first generation. Kafka uses 3,000."""
    offsets_retention_ms: int = 10_080 * 60_000
    offset_metadata_characters_max: int = 4_096
    consumer_session_timeout_ms: int = 45_000
    consumer_heartbeat_interval_ms: int = 500


class Member(msgspec.Struct, frozen=True, gc=False):
    """An immutable group member."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    protocol_type: str
    protocols: tuple[tuple[str, bytes], ...]
    assignment: bytes = b""
    join_token: int | None = None
    """The token of the member's last JoinGroup. It is kept after the response, to detect retries."""
    is_joining: bool = False
    """Whether the request identified by `join_token` is parked."""
    sync_token: int | None = None
    """The token of the parked SyncGroup, if any."""
    is_new: bool = False
    """Whether the first join is still unanswered, so the member lacks its id and cannot heartbeat."""

    @property
    def incarnation(self) -> str:
        return incarnation_of(self.client_host)

    @property
    def is_static(self) -> bool:
        return self.group_instance_id is not None

    @property
    def is_parked(self) -> bool:
        return self.is_joining or self.sync_token is not None

    def metadata(self, protocol: str | None) -> bytes:
        """Return the subscription bytes for a protocol, or empty bytes if the member does not support it."""
        return next((metadata for name, metadata in self.protocols if name == protocol), b"")

    def supports(self, protocol: str | None) -> bool:
        return any(name == protocol for name, _ in self.protocols)


class Pending(msgspec.Struct, frozen=True, gc=False):
    """A member id that was issued with MEMBER_ID_REQUIRED and has not been used to join yet."""

    deadline_ms: int
    token: int


class GroupState(msgspec.Struct):
    """The complete state of a group, except for its committed offsets."""

    version: int = 0
    """The number of state changes applied. Version N can only replace version N - 1."""
    state: State = State.EMPTY
    generation: int = 0
    """The generation, or the group epoch of the consumer protocol. It continues when the protocol changes."""
    protocol_type: str | None = None
    """None if the group has never had members and is used only for commits."""
    protocol: str | None = None
    leader: str | None = None
    members: dict[str, Member] = {}
    """The members by id, in join order."""
    static_members: dict[str, str] = {}
    """group.instance.id -> member id."""
    pending: dict[str, Pending] = {}
    sessions: dict[str, int] = {}
    """Member id -> the time at which its session expires."""
    awaited_syncs: dict[str, None] = {}
    """Members that have not synced in this generation. They are removed at `sync_deadline_ms`."""
    sync_deadline_ms: int | None = None
    late_syncs: dict[str, None] = {}
    """Members that had not synced when a Stable group began to rebalance. Their syncs still succeed."""
    rebalance_deadline_ms: int | None = None
    is_initial_rebalance: bool = False
    """Whether the rebalance started from Empty. If so, it ends after its delay, even if all have joined."""
    initial_remaining_ms: int = 0
    """How much longer the initial delay can be extended as members keep joining."""
    has_newcomer: bool = False
    """Whether a member joined during the initial delay, in which case the delay is repeated."""
    state_timestamp_ms: int = NO_TIMESTAMP
    """The wall-clock time of the last state transition, used for offset expiry."""
    is_stored: bool = False
    """Whether the log has a group record, so that deleting the group requires a tombstone."""
    target: TargetMetadata | None = None
    """None unless the group uses the consumer protocol."""
    consumers: dict[str, ConsumerMember] = {}
    """The members that use the consumer protocol, by id."""
    revocation_deadlines: dict[str, int] = {}
    """Member id -> the time at which the member is removed unless it has released its revoked partitions."""

    def copy(self) -> GroupState:
        """Return a modifiable copy. The members are frozen, so they are shared."""
        return msgspec.structs.replace(
            self,
            members=self.members.copy(),
            static_members=self.static_members.copy(),
            pending=self.pending.copy(),
            sessions=self.sessions.copy(),
            awaited_syncs=self.awaited_syncs.copy(),
            late_syncs=self.late_syncs.copy(),
            consumers=self.consumers.copy(),
            revocation_deadlines=self.revocation_deadlines.copy(),
        )

    def derive_consumer_state(self) -> None:
        """Recompute `state` and `static_members` after a change to a group of the consumer protocol."""
        members = self.consumers.values()
        self.static_members = {m.group_instance_id: m.member_id for m in members if m.group_instance_id}
        if not members:
            self.state = State.EMPTY
        elif self.target is None or self.target.epoch < self.generation:
            self.state = State.ASSIGNING
        elif all(member.is_reconciled(self.generation) for member in members):
            self.state = State.STABLE
        else:
            self.state = State.RECONCILING

    # -- queries -------------------------------------------------------------------------------------------

    @property
    def is_vacant(self) -> bool:
        """Whether the state can be discarded. The caller must also check for committed offsets."""
        return not (self.members or self.pending or self.is_stored) and self.state is State.EMPTY

    @property
    def all_joined(self) -> bool:
        return not self.pending and all(member.is_joining for member in self.members.values())

    def rebalance_timeout_ms(self) -> int:
        return max((member.rebalance_timeout_ms for member in self.members.values()), default=0)

    def next_deadline_ms(self) -> int | None:
        deadlines = [*self.sessions.values(), *[pending.deadline_ms for pending in self.pending.values()]]
        deadlines += self.revocation_deadlines.values()
        if self.rebalance_deadline_ms is not None:
            deadlines.append(self.rebalance_deadline_ms)
        if self.sync_deadline_ms is not None:
            deadlines.append(self.sync_deadline_ms)
        return min(deadlines, default=None)

    def supports_protocols(self, protocol_type: str, protocols: tuple[tuple[str, bytes], ...]) -> bool:
        """Return whether a member with these protocols is compatible with the group."""
        if not protocol_type or not protocols:
            return False
        if not self.members:
            return True
        if protocol_type != self.protocol_type:
            return False
        # This runs for every join of a large group, so try each member's preferred protocol first. Most
        # members prefer the same one.
        return any(
            all(member.protocols[0][0] == name or member.supports(name) for member in self.members.values())
            for name, _ in protocols
        )

    def select_protocol(self) -> str:
        """Select the protocol by vote. Each member votes for its first protocol that all members support.

        A tie goes to the protocol that received a vote first, in join order. In Kafka it depends on the order
        of a hash map.
        """
        names = [frozenset(name for name, _ in member.protocols) for member in self.members.values()]
        common = frozenset.intersection(*names)
        votes: dict[str, int] = {}
        for member in self.members.values():
            choice = next((name for name, _ in member.protocols if name in common), None)
            assert choice is not None, (
                f"{member.member_id} shares no protocol with the group: {member.protocols}"
            )
            votes[choice] = votes.get(choice, 0) + 1
        return max(votes, key=votes.__getitem__)

    def subscribed_topics(self) -> frozenset[str] | None:
        """Return the topics that the members subscribe to, or None if the protocol does not reveal them."""
        if self.protocol_type != "consumer":
            return None
        topics = {topic for consumer in self.consumers.values() for topic in consumer.topics}
        for member in self.members.values():
            protocols = member.protocols
            if self.protocol is not None:
                protocols = ((self.protocol, member.metadata(self.protocol)),)
            of_member = subscribed_topics(protocols)
            if of_member is None:
                return None
            topics |= of_member
        return frozenset(topics)

    # -- the stored form -----------------------------------------------------------------------------------

    def to_stored(self) -> StoredGroup:
        return StoredGroup(
            self.protocol_type,
            self.generation,
            self.protocol,
            self.leader,
            self.state_timestamp_ms,
            tuple(
                StoredMember(
                    member.member_id,
                    member.group_instance_id,
                    member.client_id,
                    member.client_host,
                    member.rebalance_timeout_ms,
                    member.session_timeout_ms,
                    member.metadata(self.protocol),
                    member.assignment,
                )
                for member in self.members.values()
            ),
        )

    def check(self) -> None:
        """Assert the module's invariants."""
        if self.target is None:
            self._check_classic()
            return
        assert not (self.members or self.pending), f"10: classic members {[*self.members, *self.pending]}"
        assert self.sessions.keys() == self.consumers.keys(), f"10: sessions {list(self.sessions)}"
        revoking = {member_id for member_id, member in self.consumers.items() if member.revoking}
        assert self.revocation_deadlines.keys() == revoking, f"10: deadlines {self.revocation_deadlines}"

    def _check_classic(self) -> None:
        state, members = self.state, self.members
        if state in (State.EMPTY, State.DEAD):  # 1
            assert not members, f"1: {state.value} with members {list(members)}"
        if state in (State.COMPLETING_REBALANCE, State.STABLE):
            assert members, f"1: {state.value} without members"
            assert self.protocol is not None, f"3: {state.value} without a protocol"
            for member in members.values():
                assert member.supports(self.protocol), (
                    f"3: {member.member_id} does not support {self.protocol}"
                )
        assert (self.leader in members) == bool(members), (
            f"2: leader {self.leader} of members {list(members)}"
        )
        assert members or self.leader is None, f"2: leader {self.leader} without members"
        static = {
            m.group_instance_id: m.member_id for m in members.values() if m.group_instance_id is not None
        }
        assert static == self.static_members, f"4: {self.static_members} but members are {static}"
        for member in members.values():
            if member.is_joining:
                assert state is State.PREPARING_REBALANCE, (
                    f"5: join of {member.member_id} parked in {state.value}"
                )
                assert member.join_token is not None, f"5: {member.member_id} joins without a token"
            if member.sync_token is not None:
                assert state is State.COMPLETING_REBALANCE, (
                    f"5: sync of {member.member_id} parked in {state.value}"
                )
            has_session = member.member_id in self.sessions
            assert has_session == (member.is_new or not member.is_parked), (
                f"6: {member.member_id} {has_session=} new={member.is_new} parked={member.is_parked}"
            )
        assert self.sessions.keys() <= members.keys(), f"6: sessions {list(self.sessions)} of {list(members)}"
        has_deadline = self.rebalance_deadline_ms is not None
        assert has_deadline == (state is State.PREPARING_REBALANCE), (
            f"7: deadline {has_deadline} in {state.value}"
        )
        assert (self.sync_deadline_ms is not None) == bool(self.awaited_syncs), (
            f"7: sync deadline {self.sync_deadline_ms}, awaited {list(self.awaited_syncs)}"
        )
        assert not (self.pending.keys() & members.keys()), (
            f"8: {list(self.pending)} pending, {list(members)} members"
        )
        assert self.awaited_syncs.keys() <= members.keys(), f"8: syncs of {list(self.awaited_syncs)} awaited"
        assert self.late_syncs.keys() <= members.keys(), f"8: late syncs of {list(self.late_syncs)}"
        assert not self.late_syncs or state is State.PREPARING_REBALANCE, f"8: late syncs in {state.value}"


def from_stored(stored: StoredGroup) -> GroupState:
    """Build the state from a group record. Sessions are started later, when loading has finished."""
    members: dict[str, Member] = {}
    for member in stored.members:
        members[member.member_id] = Member(
            member.member_id,
            member.group_instance_id,
            member.client_id,
            member.client_host,
            member.rebalance_timeout_ms,
            member.session_timeout_ms,
            stored.protocol_type or "",
            ((stored.protocol or "", member.subscription),),
            member.assignment,
        )
    static_members = {
        m.group_instance_id: m.member_id for m in members.values() if m.group_instance_id is not None
    }
    if len(members) < len(stored.members) or len(static_members) < sum(m.is_static for m in members.values()):
        raise CorruptRecordError(
            "invalid GroupMetadataValue: two members have the same id", members=list(members)
        )
    leader = stored.leader if stored.leader in members else next(iter(members), None)
    return GroupState(
        state=State.STABLE if members else State.EMPTY,
        generation=stored.generation,
        protocol_type=stored.protocol_type,
        protocol=(stored.protocol or "") if members else None,
        leader=leader,
        members=members,
        static_members=static_members,
        state_timestamp_ms=stored.state_timestamp_ms,
        is_stored=True,
    )


class MemberView(msgspec.Struct, frozen=True, gc=False):
    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    metadata: bytes
    """The subscription for the selected protocol."""
    assignment: bytes
    pattern: str = ""
    """The regular expression that a member of the consumer protocol subscribes to."""
    is_reconciled: bool = False
    """Whether a member of the consumer protocol has its target assignment."""
    is_stopped: bool = False
    """Whether it is a static member of the consumer protocol that has left, and keeps its partitions."""

    @classmethod
    def of_consumer(cls, member: ConsumerMember, group_epoch: int) -> MemberView:
        """Describe a member of the consumer protocol in the classic encoding, which all readers decode."""
        partitions = tuple(TopicPartition(topic, number) for topic, number, _ in sorted(member.held))
        return cls(
            member.member_id,
            member.group_instance_id,
            member.client_id,
            member.client_host,
            encode_subscription(Subscription(member.topics)),
            encode_assignment(Assignment(partitions)),
            member.pattern,
            member.is_reconciled(group_epoch),
            member.epoch == STATIC_LEAVE_EPOCH,
        )


class GroupView(msgspec.Struct, frozen=True, gc=False):
    """An immutable snapshot of a group for readers, published after each round of request processing."""

    group_id: str
    state: State
    generation: int
    protocol_type: str | None
    protocol: str | None
    leader: str | None
    members: tuple[MemberView, ...]
    group_type: str = "classic"
    """The group protocol: "classic" or "consumer"."""

    def holder_of(self, group_instance_id: str) -> str | None:
        """Return the member id of a static member, or None if there is no such member."""
        found = (member.member_id for member in self.members if member.group_instance_id == group_instance_id)
        return next(found, None)

    def owners(self) -> dict[TopicPartition, MemberView]:
        """Return the member that each partition is assigned to. Valid only for consumer groups."""
        return {
            tp: member for member in self.members for tp in decode_assignment(member.assignment).partitions
        }

    @classmethod
    def of(cls, group_id: str, group: GroupState) -> GroupView:
        is_stable = group.state is State.STABLE
        members = tuple(
            MemberView(
                member.member_id,
                member.group_instance_id,
                member.client_id,
                member.client_host,
                member.metadata(group.protocol),
                member.assignment if is_stable else b"",
            )
            for member in group.members.values()
        )
        return cls(
            group_id,
            group.state,
            group.generation,
            group.protocol_type,
            group.protocol,
            group.leader,
            members
            + tuple(
                MemberView.of_consumer(member, group.generation)
                for _, member in sorted(group.consumers.items())
            ),
            "classic" if group.target is None else "consumer",
        )
