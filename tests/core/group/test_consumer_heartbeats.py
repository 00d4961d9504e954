"""Timeouts, offset expiry and replay for groups of the consumer protocol (KIP-848)."""

import random
from types import SimpleNamespace
from typing import Any

import pytest

from streamlog.core.group import group_events as events
from streamlog.core.group.group_machine import GroupMachine
from streamlog.core.group.group_records import encode_member_key
from streamlog.core.group.group_state import GroupLimits, State
from streamlog.errors import CorruptRecordError, GroupMaxSizeReachedError
from streamlog.record import OffsetAndMetadata, TopicPartition

LIMITS = GroupLimits(members_max=3, consumer_session_timeout_ms=100, offsets_retention_ms=1_000)
TOPICS = {"orders": SimpleNamespace(topic_id="ab" * 16, partitions=range(4))}
JOIN = {"topic_names": ("orders",), "rebalance_timeout_ms": 30, "owned": frozenset()}


class Group:
    """A machine and its compacted log."""

    def __init__(self) -> None:
        self.log: dict[bytes, Any] = {}
        self.now_ms = 0
        self.machine = self.loaded()

    def loaded(self) -> GroupMachine:
        machine = GroupMachine("g", LIMITS, "", str)
        for key, value in random.Random(self.now_ms).sample(list(self.log.items()), len(self.log)):
            machine.replay(key, value, self.now_ms)
        machine.apply(machine.finish_loading(self.now_ms))
        return machine

    def apply(self, decision: Any) -> Any:
        self.log.update(decision.records)
        self.machine.apply(decision)
        return decision.replies[0][1] if decision.replies else None

    def send(self, event: Any) -> Any:
        return self.apply(self.machine.handle(event, self.now_ms))

    def heartbeat(self, member_id: str, epoch: int, **fields: Any) -> Any:
        fields |= {"member_id": member_id, "member_epoch": epoch, "topics": TOPICS}
        return self.send(events.ConsumerGroupHeartbeat(token=1, **fields))

    def members_at(self, now_ms: int) -> list[str]:
        self.now_ms = now_ms
        if (self.machine.next_deadline_ms() or now_ms) <= now_ms:
            self.apply(self.machine.on_deadline(now_ms))
        return sorted(self.machine.group.consumers)


@pytest.fixture
def group() -> Group:
    group = Group()
    for member_id in "ab":
        group.heartbeat(member_id, 0, **JOIN)
    return group


def test_unchanged_heartbeat_only_extends_the_session(group: Group) -> None:
    group.heartbeat("b", 3)
    group.now_ms, group.log, last_changed = 50, {}, group.machine.last_changed
    group.heartbeat("b", 3)
    assert not group.log and group.machine.last_changed is last_changed
    assert [group.members_at(ms) for ms in (99, 100, 150)] == [["a", "b"], ["b"], []]


@pytest.mark.parametrize(("event", "deadline_ms"), [("none", 30), ("load", 50), ("pause", 70)])
def test_member_that_keeps_revoked_partitions_is_removed(group: Group, event: str, deadline_ms: int) -> None:
    group.heartbeat("a", 2)
    group.now_ms = 20
    group.heartbeat("a", 2)
    if event == "load":
        group.machine = group.loaded()
    elif event == "pause":
        group.send(events.ExtendDeadlines(40))
    assert [group.members_at(deadline_ms - 1), group.members_at(deadline_ms)] == [["a", "b"], ["b"]]
    assert len(group.heartbeat("b", 3).assignment) == 4


def test_full_group_accepts_only_its_members(group: Group) -> None:
    group.heartbeat("c", 0, **JOIN)
    assert isinstance(group.heartbeat("d", 0, **JOIN), GroupMaxSizeReachedError)
    assert group.heartbeat("c", 0, **JOIN).member_epoch == 4


def test_offset_retention_starts_when_the_group_becomes_empty(group: Group) -> None:
    offsets = {TopicPartition("orders", 1): OffsetAndMetadata(5)}
    group.send(events.OffsetCommit(token=1, offsets=offsets, member_id="a", generation=2))
    group.heartbeat("b", -1)
    group.heartbeat("a", 2)
    for now_ms in (5_000, 5_999, 6_000):
        assert group.machine.all_committed() == offsets
        group.now_ms = now_ms
        group.send(events.ExpireOffsets())
        group.heartbeat("a", -1)
    assert group.machine.state is State.DEAD and not any(group.log.values())


def test_corrupt_member_record_is_reported(group: Group) -> None:
    key = encode_member_key("g", "a")
    group.log[key] = group.log[key][:-1]
    with pytest.raises(CorruptRecordError, match="ConsumerMember"):
        group.loaded()


@pytest.mark.parametrize("seed", range(3))
def test_random_requests_keep_one_holder_per_partition_and_replay_to_the_same_state(seed: int) -> None:
    rng, group = random.Random(seed), Group()
    for _ in range(500):
        member_id, instance_id = rng.choice("abcd"), rng.choice([None, None, None, "x", "y"])
        known = group.machine.group.consumers.get(member_id)
        epoch = rng.choice([0, -1, -2, *[known.epoch if known else 0] * 6])
        fields = rng.choice([JOIN, JOIN, {}, {"topic_names": ()}, {"assignor": "range"}])
        group.heartbeat(member_id, epoch, group_instance_id=instance_id, **fields)
        if rng.random() < 0.1:
            leave = events.LeaveGroup(token=1, members=(events.LeavingMember("", "x"),) * 2)
            group.send(rng.choice([events.ForceRebalance(), leave]))
        group.members_at(group.now_ms + rng.randrange(10))
        live, loaded = group.machine.group, group.loaded().group
        for field in ("state", "generation", "target", "consumers", "static_members", "state_timestamp_ms"):
            assert getattr(live, field) == getattr(loaded, field)
        held = [partition for member in live.consumers.values() for partition in member.held]
        assert len(held) == len(set(held))
        if live.state is State.STABLE and live.subscribed_topics():
            assert len(held) == 4
