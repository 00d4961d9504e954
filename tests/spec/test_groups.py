"""Kafka's broker-side consumer group rules, with one test per rule."""

from typing import Any, TypeVar

import pytest

from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.group import group_events as events
from streamlog.core.group.assignor import COOPERATIVE_STICKY, RANGE, ROUND_ROBIN, STICKY
from streamlog.core.group.consumer_protocol import Subscription, encode_subscription
from streamlog.core.group.group_machine import GroupMachine
from streamlog.core.group.group_state import GroupLimits, State
from streamlog.errors import (
    CoordinatorNotAvailableError,
    FencedInstanceIdError,
    GroupIdNotFoundError,
    IllegalGenerationError,
    InconsistentGroupProtocolError,
    MemberIdRequiredError,
    RebalanceInProgressError,
    StreamlogError,
    UnknownMemberIdError,
)
from streamlog.record import OffsetAndMetadata, TopicPartition

ReplyT = TypeVar("ReplyT")
TP = TopicPartition("orders", 0)
RETENTION_MS = 10_080 * 60_000


class Group:
    """A group state machine with a manual clock and a record of its replies."""

    def __init__(self, limits: GroupLimits | None = None) -> None:
        self.now_ms = 0
        self.ids = 0
        self.replies: dict[int, object] = {}
        self.last_token = 0
        self.machine = GroupMachine("g", limits or GroupLimits(), "a", self._new_id)

    def _new_id(self, prefix: str) -> str:
        self.ids += 1
        return f"{prefix}{self.ids}"

    def post(self, event: events.GroupEvent) -> object:
        decision = self.machine.handle(event, self.now_ms)
        self.machine.apply(decision)
        self.replies.update(decision.replies)
        return self.replies.get(getattr(event, "token", -1))

    def token(self) -> int:
        self.last_token += 1
        return self.last_token

    def advance(self, by_ms: int) -> None:
        end_ms = self.now_ms + by_ms
        while (deadline_ms := self.machine.next_deadline_ms()) is not None and deadline_ms <= end_ms:
            self.now_ms = max(self.now_ms, deadline_ms)
            decision = self.machine.on_deadline(self.now_ms)
            self.machine.apply(decision)
            self.replies.update(decision.replies)
        self.now_ms = end_ms

    def join(
        self, member_id: str = "", *, protocols: str = "range", topics: str = "orders", **fields: Any
    ) -> int:
        """Send a JoinGroup request and return its token, because the reply may arrive later."""
        token = self.token()
        metadata = encode_subscription(Subscription(tuple(topics.split(","))))
        pairs = tuple((name, metadata) for name in protocols.split(","))
        self.post(
            events.JoinGroup(token=token, member_id=member_id, client_id="m", protocols=pairs, **fields)
        )
        return token

    def joined(self, token: int) -> events.JoinGroupReply:
        return self._expect(self.replies[token], events.JoinGroupReply)

    def sync(self, member_id: str, generation: int, **assignments: bytes) -> object:
        return self.post(
            events.SyncGroup(
                token=self.token(),
                member_id=member_id,
                generation=generation,
                assignments=tuple(assignments.items()),
            )
        )

    def heartbeat(self, member_id: str, generation: int) -> object:
        return self.post(events.Heartbeat(token=self.token(), member_id=member_id, generation=generation))

    def commit(
        self,
        member_id: str = "",
        generation: int = -1,
        offset: int = 1,
        instance: str | None = None,
        **fields: Any,
    ) -> object:
        return self.post(
            events.OffsetCommit(
                token=self.token(),
                offsets={TP: OffsetAndMetadata(offset)},
                member_id=member_id,
                generation=generation,
                group_instance_id=instance,
                **fields,
            )
        )

    def stable(self, **fields: Any) -> str:
        """Form a stable group with one member at generation 1 and return the member's ID."""
        member_id = self.joined(self.join(**fields)).member_id
        self.sync(member_id, 1, **{member_id: b"\x00\x00\x00\x00\x00\x00\xff\xff\xff\xff"})
        assert self.machine.state is State.STABLE
        return member_id

    @staticmethod
    def _expect(value: object, kind: type[ReplyT]) -> ReplyT:
        assert isinstance(value, kind), value
        return value


def accepted(reply: object) -> bool:
    return isinstance(reply, events.OffsetCommitReply) and set(reply.errors.values()) == {None}


# -- 1. commit validation ------------------------------------------------------------------------------------


def test_1_dead_group_rejects_commits() -> None:
    """The error is COORDINATOR_NOT_AVAILABLE."""
    group = Group()
    group.commit()
    group.post(events.DeleteGroup(token=group.token()))
    assert isinstance(group.commit(), CoordinatorNotAvailableError)
    assert isinstance(group.commit("m1", 1), CoordinatorNotAvailableError)


def test_1_commit_without_generation_in_an_empty_group_is_accepted_and_creates_it() -> None:
    """Standalone consumers and admin clients commit with a negative generation."""
    group = Group()
    assert group.machine.is_vacant
    assert accepted(group.commit())
    assert not group.machine.is_vacant
    assert accepted(group.commit("whoever", -1))


def test_1_commit_validates_member_instance_generation_and_state_in_that_order() -> None:
    """The errors are UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID, ILLEGAL_GENERATION and REBALANCE_IN_PROGRESS.

    The last applies in CompletingRebalance. A commit without a member ID or generation gets UNKNOWN_MEMBER_ID
    if the group has members.
    """
    group = Group()
    member_id = group.joined(group.join(group_instance_id="i")).member_id
    assert group.machine.state is State.COMPLETING_REBALANCE
    cases = [
        # Member ID, generation, instance ID and the expected error, from the first check to the last.
        ("stranger", 9, None, UnknownMemberIdError),
        ("stranger", 9, "unknown instance", UnknownMemberIdError),
        ("stranger", 9, "i", FencedInstanceIdError),
        (member_id, 9, "i", IllegalGenerationError),
        (member_id, -1, "i", IllegalGenerationError),
        ("", -1, None, UnknownMemberIdError),
        (member_id, 1, "i", RebalanceInProgressError),
    ]
    for member, generation, instance, error in cases:
        reply = group.commit(member, generation, instance=instance)
        assert type(reply) is error, f"{member} {generation} {instance}: {reply!r}"
    assert group.machine.all_committed().get(TopicPartition("orders", 0)) is None


def test_1_preparing_group_accepts_commits_of_its_generation() -> None:
    """This lets members commit in onPartitionsRevoked."""
    group = Group()
    member_id = group.stable()
    group.join()
    assert group.machine.state is State.PREPARING_REBALANCE
    assert accepted(group.commit(member_id, 1, offset=7))
    assert isinstance(group.commit(member_id, 0), IllegalGenerationError)
    assert group.machine.all_committed().get(TopicPartition("orders", 0)) == OffsetAndMetadata(7)


def test_1_commit_with_a_generation_to_an_unknown_group_is_rejected() -> None:
    """The error is ILLEGAL_GENERATION, or GROUP_ID_NOT_FOUND from version 9 of the request."""
    assert isinstance(Group().commit("m1", 0), IllegalGenerationError)
    assert isinstance(Group().commit("m1", 0, reports_missing_group=True), GroupIdNotFoundError)


def test_1_commit_refreshes_the_session() -> None:
    group = Group()
    member_id = group.stable(session_timeout_ms=10_000)
    for _ in range(3):
        group.advance(9_999)
        assert accepted(group.commit(member_id, 1))
    group.advance(10_000)
    assert isinstance(group.commit(member_id, 1), UnknownMemberIdError)


# -- 3. offset values ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("offset", [0, 5, 4, 2**63 - 1])
def test_3_any_offset_is_stored(offset: int) -> None:
    """The offset is not checked against the log, so it can move backwards or past the log end."""
    group = Group()
    group.commit(offset=5)
    assert accepted(group.commit(offset=offset))
    assert group.machine.all_committed().get(TopicPartition("orders", 0)) == OffsetAndMetadata(offset)


# -- 5. cooperative rebalancing ------------------------------------------------------------------------------


def test_5_moving_partition_is_unowned_for_one_round_and_never_has_two_owners() -> None:
    """A cooperative move takes two rebalances, and members keep the partitions that do not move."""
    everything = tuple(TopicPartition("t", number) for number in range(4))
    members = {"C0": Subscription(("t",), owned=everything, generation=1), "C1": Subscription(("t",))}
    first = COOPERATIVE_STICKY.assign({"t": 4}, members)
    assert first == {"C0": list(everything[:2]), "C1": []}
    members = {m: Subscription(("t",), owned=tuple(first[m]), generation=2) for m in members}
    second = COOPERATIVE_STICKY.assign({"t": 4}, members)
    assert second == {"C0": list(everything[:2]), "C1": list(everything[2:])}


# -- 7. joining and syncing ----------------------------------------------------------------------------------


def test_7_generation_increments_each_completed_rebalance() -> None:
    group = Group()
    member_id = group.stable()
    for generation in range(2, 6):
        assert group.joined(group.join(member_id)).generation == generation
        group.sync(member_id, generation)
    group.join()  # starts a rebalance without completing it
    assert group.machine.view().generation == 5


def test_7_first_join_response_is_member_id_required() -> None:
    """This applies from version 4 of JoinGroup."""
    group = Group()
    token = group.join(require_known_member_id=True)
    error = group.replies[token]
    assert isinstance(error, MemberIdRequiredError)
    assert error.member_id == "m1"
    assert group.machine.view().members == ()
    assert group.joined(group.join(error.member_id, require_known_member_id=True)).member_id == "m1"


def test_7_leader_assigns_in_sync_group() -> None:
    group = Group()
    leader = group.stable()
    second = group.join()
    first = group.join(leader)
    follower = group.joined(second)
    assert [m.member_id for m in group.joined(first).members] == [leader, follower.member_id]
    assert follower.members == ()
    assert follower.leader == leader
    waiting = group.token()
    group.post(events.SyncGroup(token=waiting, member_id=follower.member_id, generation=2))
    assert waiting not in group.replies
    reply = group.sync(leader, 2, **{leader: b"mine", follower.member_id: b"yours", "invented": b"x"})
    assert reply == events.SyncGroupReply("consumer", "range", b"mine")
    assert group.replies[waiting] == events.SyncGroupReply("consumer", "range", b"yours")


def test_7_protocol_is_chosen_by_vote_among_those_all_members_support() -> None:
    """A member without a common protocol gets INCONSISTENT_GROUP_PROTOCOL (23)."""
    group = Group()
    first = group.joined(group.join(protocols="a,b,c")).member_id
    tokens = [group.join(protocols="d,c,b"), group.join(protocols="c,b")]
    assert group.joined(group.join(first, protocols="a,b,c")).protocol == "c"
    assert {group.joined(token).protocol for token in tokens} == {"c"}
    error = group.replies[group.join(protocols="a,d")]
    assert isinstance(error, InconsistentGroupProtocolError)
    assert error.code == 23


# -- 8. rebalance timeout ------------------------------------------------------------------------------------


def test_8_member_that_misses_the_rebalance_timeout_is_removed() -> None:
    """In the classic protocol, the rebalance timeout is `max.poll.interval.ms`."""
    group = Group()
    slow = group.stable(session_timeout_ms=30_000, rebalance_timeout_ms=20_000)
    new = group.join(session_timeout_ms=30_000, rebalance_timeout_ms=5_000)
    group.advance(19_999)  # the longest timeout of all members applies
    assert isinstance(group.heartbeat(slow, 1), RebalanceInProgressError)
    assert new not in group.replies
    group.advance(1)
    assert group.joined(new).generation == 2
    assert isinstance(group.heartbeat(slow, 1), UnknownMemberIdError)


# -- 9. rebalance triggers -----------------------------------------------------------------------------------


def test_9_rebalance_triggers() -> None:
    """A join, a leave, a session expiry or a change of subscription, partitions or topics triggers one."""

    def triggered(group: Group) -> bool:
        return group.machine.state in (State.PREPARING_REBALANCE, State.COMPLETING_REBALANCE)

    def two_members() -> tuple[Group, str, str]:
        group = Group()
        leader = group.stable()
        second = group.join()
        group.join(leader)
        follower = group.joined(second).member_id
        group.sync(leader, 2)
        group.sync(follower, 2)
        assert not triggered(group)
        return group, leader, follower

    group, _, _ = two_members()
    group.join()
    assert triggered(group), "join"
    group, _, follower = two_members()
    group.post(events.LeaveGroup(token=group.token(), members=(events.LeavingMember(follower),)))
    assert triggered(group), "leave"
    group, leader, _ = two_members()
    group.advance(44_000)
    group.heartbeat(leader, 2)
    group.advance(1_000)
    assert triggered(group), "session expiry"
    group, _, follower = two_members()
    group.join(follower)
    assert not triggered(group), "a follower's join with the same subscription is no trigger"
    group.join(follower, topics="orders,payments")
    assert triggered(group), "subscription change"
    group, leader, _ = two_members()
    group.join(leader)
    assert triggered(group), "the leader saw new partitions or topics: it joins again"


def test_9_assignment_ignores_topics_that_do_not_exist() -> None:
    members = {"C0": Subscription(("t", "not yet"))}
    for assignor in (RANGE, ROUND_ROBIN, STICKY, COOPERATIVE_STICKY):
        assert assignor.assign({"t": 1}, members) == {"C0": [TopicPartition("t", 0)]}


# -- 10. offset expiry ---------------------------------------------------------------------------------------


def test_10_offsets_of_an_empty_group_expire() -> None:
    """The default retention is 10,080 minutes."""
    group = Group()
    member_id = group.stable()
    group.commit(member_id, 1)
    group.post(events.LeaveGroup(token=group.token(), members=(events.LeavingMember(member_id),)))
    assert group.machine.state is State.EMPTY
    group.advance(RETENTION_MS - 1)
    group.post(events.ExpireOffsets())
    assert group.machine.all_committed().get(TopicPartition("orders", 0)) is not None
    group.advance(1)
    group.post(events.ExpireOffsets())
    assert group.machine.all_committed().get(TopicPartition("orders", 0)) is None


def test_10_offsets_of_unsubscribed_topics_expire() -> None:
    group = Group()
    member_id = group.stable(session_timeout_ms=1_800_000)
    other = TopicPartition("other", 0)
    group.post(
        events.OffsetCommit(
            token=group.token(),
            member_id=member_id,
            generation=1,
            offsets={TP: OffsetAndMetadata(1), other: OffsetAndMetadata(1)},
        )
    )
    for _ in range(RETENTION_MS // 1_800_000 + 1):
        group.advance(1_799_999)
        group.heartbeat(member_id, 1)
    group.advance(1_000_000)
    group.post(events.ExpireOffsets())
    assert group.machine.all_committed().get(TopicPartition("orders", 0)) is not None
    assert group.machine.all_committed().get(TopicPartition("other", 0)) is None


# -- 11. member order (assignment fixtures are in tests/core/group/test_assignor.py) -------------------------


def test_11_members_are_sorted_by_instance_id_or_else_by_member_id() -> None:
    members = {
        "a": Subscription(("t",)),
        "b": Subscription(("t",), group_instance_id="2"),
        "c": Subscription(("t",), group_instance_id="1"),
    }
    for assignor in (RANGE, ROUND_ROBIN, STICKY, COOPERATIVE_STICKY):
        assigned = assignor.assign({"t": 3}, members)
        assert [assigned[m][0].partition for m in ("c", "b", "a")] == [0, 1, 2], assignor.name


def test_coordinator_partition_matches_the_java_hash() -> None:
    """A group belongs to partition `abs(hash(group_id)) % 50` of `__consumer_offsets`."""
    # Java's hashCode() is 0 for "", 97 for "a", 99162322 for "hello", and Integer.MIN_VALUE for
    # "polygenelubricants", which Utils.abs maps to 0.
    assert coordinator_partition("") == 0
    assert coordinator_partition("a") == 97 % 50
    assert coordinator_partition("hello") == 99162322 % 50
    assert coordinator_partition("polygenelubricants") == 0
    assert coordinator_partition("\U0001f600", 1000) == (0xD83D * 31 + 0xDE00) % 1000  # UTF-16 code units
    assert coordinator_partition("hello", 7) == 99162322 % 7


def test_commit_rejections_are_definite_errors() -> None:
    """Each of these errors guarantees that nothing was stored."""
    for error in (
        UnknownMemberIdError,
        FencedInstanceIdError,
        IllegalGenerationError,
        RebalanceInProgressError,
    ):
        assert issubclass(error, StreamlogError)
        assert not error.indefinite
