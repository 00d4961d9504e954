"""Committed offsets: edge cases that the scripted tests omit."""

from streamlog.core.group import group_events as events
from streamlog.core.group.consumer_protocol import Subscription, encode_subscription
from streamlog.core.group.group_machine import GroupMachine
from streamlog.core.group.group_state import GroupLimits, State
from streamlog.errors import (
    GroupIdNotFoundError,
    GroupSubscribedToTopicError,
    IllegalGenerationError,
    InvalidRequestError,
    NonEmptyGroupError,
    OffsetMetadataTooLargeError,
    UnknownMemberIdError,
)
from streamlog.record import OffsetAndMetadata, TopicPartition

A0, A1, B0 = TopicPartition("a", 0), TopicPartition("a", 1), TopicPartition("b", 0)


def machine(**limits: int) -> GroupMachine:
    made = iter(range(1, 100))
    return GroupMachine("g", GroupLimits(**limits), "x", lambda prefix: f"m{next(made)}")


def post(group: GroupMachine, event: events.GroupEvent, now_ms: int = 0) -> object:
    decision = group.handle(event, now_ms)
    group.apply(decision)
    return decision.replies[0][1] if decision.replies else None


def commit(group: GroupMachine, *partitions: TopicPartition, now_ms: int = 0, metadata: str = "") -> object:
    offsets = {partition: OffsetAndMetadata(1, metadata) for partition in partitions}
    return post(group, events.OffsetCommit(token=1, offsets=offsets), now_ms)


def with_member(
    group: GroupMachine, protocol_type: str = "consumer", metadata: bytes | None = None
) -> GroupMachine:
    if metadata is None:
        metadata = encode_subscription(Subscription(("a",)))
    protocols = (("range", metadata),)
    post(group, events.JoinGroup(token=2, protocol_type=protocol_type, protocols=protocols))
    post(group, events.SyncGroup(token=3, member_id="m1", generation=1))
    assert group.state is State.STABLE
    return group


def test_one_rejected_partition_does_not_affect_the_others() -> None:
    group = machine(offset_metadata_characters_max=3)
    offsets = {
        A0: OffsetAndMetadata(1, "long"),
        A1: OffsetAndMetadata(2, "abc"),
        B0: OffsetAndMetadata(3, "\ud800"),
    }
    reply = post(group, events.OffsetCommit(token=1, offsets=offsets))
    assert isinstance(reply, events.OffsetCommitReply)
    assert [type(error) for error in reply.errors.values()] == [
        OffsetMetadataTooLargeError,
        type(None),
        InvalidRequestError,
    ]
    assert list(group.all_committed()) == [A1]


def test_metadata_is_counted_in_characters() -> None:
    group = machine()
    commit(group, A0, metadata="ü" * 4096)
    assert group.all_committed().get(A0) == OffsetAndMetadata(1, "ü" * 4096)


def test_a_transaction_commits_for_a_group_with_members() -> None:
    """Before TxnOffsetCommit v3, clients name no member.

    For those that do, the generation is checked but the group's state is not (Kafka's GroupMetadata).
    """
    group = with_member(machine())
    offsets = {A0: OffsetAndMetadata(1)}

    def commit_as(**identity: object) -> object:
        event = events.TxnOffsetCommit(token=4, offsets=offsets, producer_id=1, producer_epoch=0, **identity)  # type: ignore[arg-type]
        return post(group, event)

    assert isinstance(post(group, events.OffsetCommit(token=4, offsets=offsets)), UnknownMemberIdError)
    assert commit_as() == events.OffsetCommitReply({A0: None})
    assert commit_as(member_id="m1", generation=1) == events.OffsetCommitReply({A0: None})
    assert isinstance(commit_as(member_id="m1", generation=0), IllegalGenerationError)
    rejoined = events.JoinGroup(token=5, member_id="m1", protocols=(("range", b"another"),))
    post(group, rejoined)
    assert group.state is State.COMPLETING_REBALANCE
    assert commit_as(member_id="m1", generation=2) == events.OffsetCommitReply({A0: None})


def test_offsets_of_a_live_non_consumer_group_cannot_be_deleted() -> None:
    group = machine()
    commit(group, A0)
    with_member(group, "connect", b"whatever")
    assert isinstance(post(group, events.OffsetDelete(token=4, partitions=(A0,))), NonEmptyGroupError)


def test_offsets_cannot_be_deleted_if_the_subscriptions_are_unreadable() -> None:
    """With unknown protocol bytes, every topic counts as subscribed (ClassicGroup.isSubscribedToTopic)."""
    group = machine()
    commit(group, B0)
    with_member(group, metadata=b"?")
    reply = post(group, events.OffsetDelete(token=4, partitions=(B0,)))
    assert isinstance(reply, events.OffsetDeleteReply)
    assert isinstance(reply.errors[B0], GroupSubscribedToTopicError)


def test_deleting_offsets_of_an_empty_group() -> None:
    group = machine()
    commit(group, A0, B0)
    reply = post(group, events.OffsetDelete(token=4, partitions=(A0, A1)))
    assert reply == events.OffsetDeleteReply({A0: None, A1: None})
    assert list(group.all_committed()) == [B0]


def test_group_with_a_pending_member_cannot_be_deleted() -> None:
    group = machine()
    commit(group, A0)
    protocols = (("range", b""),)
    post(group, events.JoinGroup(token=2, protocols=protocols, require_known_member_id=True))
    assert isinstance(post(group, events.DeleteGroup(token=3)), NonEmptyGroupError)


def test_deleting_a_group_writes_a_tombstone_for_every_key() -> None:
    group = machine()
    commit(group, A0, B0)
    with_member(group)
    post(group, events.LeaveGroup(token=4, members=(events.LeavingMember("m1"),)))
    decision = group.handle(events.DeleteGroup(token=5), 0)
    assert len(decision.records) == 3
    assert {value for _, value in decision.records} == {None}
    group.apply(decision)
    assert group.state is State.DEAD
    assert group.is_vacant is False  # the coordinator drops it because it is Dead
    assert isinstance(post(group, events.OffsetDelete(token=6, partitions=(A0,))), GroupIdNotFoundError)
    assert post(group, events.ExpireOffsets()) is None


def test_a_group_that_was_never_stored_leaves_no_tombstone() -> None:
    group = machine()
    commit(group, A0)
    assert len(group.handle(events.DeleteGroup(token=5), 0).records) == 1


def test_offsets_of_a_rebalancing_group_do_not_expire() -> None:
    group = machine(offsets_retention_ms=10)
    commit(group, B0)
    with_member(group)
    post(group, events.JoinGroup(token=9, protocols=(("range", b""),)))
    assert group.state is State.PREPARING_REBALANCE
    assert group.handle(events.ExpireOffsets(), 5000).records == []


def test_expiry_removes_an_empty_group_without_offsets() -> None:
    group = with_member(machine())
    post(group, events.LeaveGroup(token=4, members=(events.LeavingMember("m1"),)))
    post(group, events.ExpireOffsets(), 1)
    assert group.state is State.DEAD


def test_commit_to_an_empty_group_does_not_extend_its_retention() -> None:
    """KIP-211: for a group that had members, retention counts from when it became empty, not from commits."""
    group = with_member(machine(offsets_retention_ms=100))
    post(group, events.LeaveGroup(token=4, members=(events.LeavingMember("m1"),)), 50)
    commit(group, A0, now_ms=149)
    post(group, events.ExpireOffsets(), 150)
    assert group.all_committed().get(A0) is None
