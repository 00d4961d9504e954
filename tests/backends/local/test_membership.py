"""Tests for group members that join, rebalance, leave and are lost.

One thread polls all members, unless a test says otherwise.
"""

import re
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Consumer, Topic, TopicPartition
from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import (
    ClosedError,
    CommitFailedError,
    FencedInstanceIdError,
    IllegalStateError,
    InconsistentGroupProtocolError,
    InvalidSessionTimeoutError,
    RebalanceInProgressError,
    StreamlogError,
)
from streamlog.testing import Simulation
from tests.support.waiting import until

RANGE, COOPERATIVE = ["range"], ["cooperative-sticky"]
STRATEGIES = pytest.mark.parametrize(
    "strategy", [RANGE, COOPERATIVE, ["roundrobin"], ["sticky"], ["range", "cooperative-sticky"]]
)


@pytest.fixture
def topic(cluster: Cluster) -> Topic:
    return cluster.create_topic("orders", partitions=6)


def partitions_of(consumer: Consumer) -> list[int]:
    return sorted(tp.partition for tp in consumer.assignment)


def poll_rounds(members: list[Consumer], rounds: int = 3) -> None:
    for _ in range(rounds):
        for member in members:
            member.poll(0)


def owned(members: list[Consumer]) -> list[int]:
    return sorted(number for member in members for number in partitions_of(member))


# -- converging --------------------------------------------------------------------------------------------


@STRATEGIES
@pytest.mark.parametrize("count", [1, 2, 3, 6])
def test_members_polled_in_turn_converge_within_three_rounds(
    cluster: Cluster, topic: Topic, strategy: list[str], count: int
) -> None:
    group = cluster.consumer_group("g", ["orders"], partition_assignment_strategy=strategy)
    members = [group.consumer() for _ in range(count)]
    poll_rounds(members)
    assert owned(members) == list(range(6)), [partitions_of(member) for member in members]
    assert all(len(member.assignment) == 6 // count for member in members)
    assert group.state == "Stable" and len(group.members()) == count


def test_many_members_converge_with_few_requests(
    cluster: Cluster, topic: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds even while heartbeats are due: a busy broker gets no more of them than it can handle."""
    # The thread that runs a turn may be descheduled for longer than the default limit.
    monkeypatch.setattr("streamlog.cluster.group_coordinator_client.ACCEPTANCE_MS_MAX", 10_000)
    group = cluster.consumer_group("g", ["orders"], heartbeat_interval_ms=1, session_timeout_ms=6_000)
    members = [group.consumer() for _ in range(200)]
    coordinator = cluster._backend.broker.coordinators.groups
    decided: list[str] = []
    decide = type(coordinator).decide

    def counting(self: Any, turn: Any, pending: Any, request: Any) -> Any:
        decided.append(type(request.event).__name__)
        return decide(self, turn, pending, request)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(coordinator), "decide", counting)
        poll_rounds(members)
    assert owned(members) == list(range(6))
    assert decided.count("JoinGroup") == 201 and decided.count("SyncGroup") <= 201


def test_member_created_as_its_group_is_evicted_sees_later_rebalances(cluster: Cluster, topic: Topic) -> None:
    """Idle groups are evicted, so a member that has just looked one up must not watch the stale object."""
    group = cluster.consumer_group("g", ["orders"])
    first = group.consumer()
    groups = cluster._backend.broker.coordinators.groups
    groups.drop(groups.group("g"))
    poll_rounds([first])
    second = group.consumer()
    poll_rounds([first, second])
    assert [len(member.assignment) for member in (first, second)] == [3, 3]


@STRATEGIES
def test_group_rebalances_when_a_member_joins_and_leaves(
    cluster: Cluster, topic: Topic, strategy: list[str]
) -> None:
    group = cluster.consumer_group("g", ["orders"], partition_assignment_strategy=strategy)
    first = group.consumer()
    poll_rounds([first])
    assert owned([first]) == list(range(6))
    second = group.consumer()
    poll_rounds([first, second])
    assert owned([first, second]) == list(range(6)) and len(second.assignment) == 3
    second.close()
    poll_rounds([first])
    assert owned([first]) == list(range(6))
    assert len(group.members()) == 1
    first.close()
    assert group.state == "Empty" and group.members() == []


def test_more_members_than_partitions(cluster: Cluster, single: Topic) -> None:
    group = cluster.consumer_group("g", ["single"])
    members = [group.consumer() for _ in range(3)]
    poll_rounds(members)
    assert sorted(len(member.assignment) for member in members) == [0, 0, 1]


@STRATEGIES
def test_no_partition_is_ever_owned_twice(cluster: Cluster, topic: Topic, strategy: list[str]) -> None:
    group = cluster.consumer_group("g", ["orders"], partition_assignment_strategy=strategy)
    members: list[Consumer] = []
    for _ in range(4):
        members.append(group.consumer())
        for _ in range(3):
            for member in members:
                member.poll(0)
                held = owned(members)
                assert len(held) == len(set(held)), [partitions_of(one) for one in members]
    while members:
        members.pop(0).close()
        for _ in range(3):
            for member in members:
                member.poll(0)
                held = owned(members)
                assert len(held) == len(set(held))


def test_cooperative_members_keep_partitions_that_do_not_move(cluster: Cluster, topic: Topic) -> None:
    revoked: list[TopicPartition] = []
    group = cluster.consumer_group("g", ["orders"], partition_assignment_strategy=COOPERATIVE)
    first = group.consumer(on_revoked=revoked.extend)
    poll_rounds([first])
    before = first.assignment
    second = group.consumer()
    poll_rounds([first, second])
    assert (
        len(revoked) == 3 and first.assignment == before - set(revoked) and second.assignment == set(revoked)
    )


def test_poll_never_exceeds_its_timeout_during_a_stalled_rebalance() -> None:
    simulation = Simulation()
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("orders", partitions=6)
        group = cluster.consumer_group("g", ["orders"])
        first, second = group.consumer(), group.consumer()
        first.poll(0)
        for timeout_ms in (0, 50, 100):  # first never rejoins
            began_ms = simulation.now_ms
            assert second.poll(timeout_ms / 1000) == []
            assert simulation.now_ms - began_ms == timeout_ms
        assert second.assignment == frozenset()
        poll_rounds([first, second])
        assert owned([first, second]) == list(range(6))


def test_members_in_threads_of_their_own_converge(cluster: Cluster, topic: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    members = [group.consumer() for _ in range(3)]
    stop = threading.Event()

    def work(member: Consumer) -> None:
        while not stop.is_set():
            member.poll(0.05)

    threads = [threading.Thread(target=work, args=(member,)) for member in members]
    for thread in threads:
        thread.start()
    until(
        lambda: owned(members) == list(range(6)) and len(group.members()) == 3,
        lambda: str([partitions_of(member) for member in members]),
    )
    stop.set()
    for thread in threads:
        thread.join()


def test_a_member_that_waits_in_poll_takes_part_in_rebalances(cluster: Cluster, topic: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    first = group.consumer()
    poll_rounds([first])
    thread = threading.Thread(target=lambda: first.poll(20))
    thread.start()
    second = group.consumer()
    until(lambda: second.poll(0.05) or len(second.assignment) == 3)
    first.wakeup()
    thread.join()


# -- subscriptions -----------------------------------------------------------------------------------------


def test_a_pattern_follows_new_topics(cluster: Cluster) -> None:
    cluster.create_topic("logs-a", partitions=2)
    cluster.create_topic("other")
    group = cluster.consumer_group("g", re.compile(r"logs-.*"))
    first, second = group.consumer(), group.consumer()
    poll_rounds([first, second])
    assert first.subscription == {"logs-a"}
    assert {tp.topic for tp in first.assignment | second.assignment} == {"logs-a"}
    cluster.create_topic("logs-b", partitions=2)
    poll_rounds([first, second], 4)
    assert len(first.assignment | second.assignment) == 4 and not first.assignment & second.assignment
    cluster.delete_topic("logs-a")
    poll_rounds([first, second], 4)
    assert {tp.topic for tp in first.assignment | second.assignment} == {"logs-b"}
    assert group.topics == ["logs-b"]


def test_pattern_never_matches_internal_topics(cluster: Cluster, single: Topic) -> None:
    consumer = cluster.consumer_group("g", re.compile(".*")).consumer()
    poll_rounds([consumer])
    assert {tp.topic for tp in consumer.assignment} == {"single"}


def test_topic_created_later_is_assigned_to_a_waiting_consumer(cluster: Cluster) -> None:
    consumer = cluster.consumer_group("g", ["later"]).consumer()
    assert consumer.poll(0.01) == [] and consumer.assignment == frozenset()

    def make() -> None:
        cluster.create_topic("later")
        with cluster.producer() as producer:
            producer.send("later", b"x")

    timer = threading.Timer(0.03, make)
    timer.start()
    assert next(iter(consumer)).value == b"x"
    timer.join()


def test_partitions_added_later_are_assigned(cluster: Cluster, topic: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    members = [group.consumer() for _ in range(2)]
    poll_rounds(members)
    topic.add_partitions(10)
    poll_rounds(members, 4)
    assert owned(members) == list(range(10))


def test_recreated_topic_is_read_from_the_start(cluster: Cluster, topic: Topic) -> None:
    def fill(count: int) -> None:
        with cluster.producer() as producer:
            producer.send_many("orders", [(None, b"%d" % i) for i in range(count)])

    fill(50)
    group = cluster.consumer_group("g", ["orders"])
    consumer = group.consumer()
    got = [record for _ in range(20) for record in consumer.poll(0)]
    consumer.commit()
    assert len(got) == 50 and sum(group.offsets().values()) == 50
    topic.delete()
    assert group.offsets() == {}
    cluster.create_topic("orders", partitions=6)
    fill(7)
    got = [record for _ in range(20) for record in consumer.poll(0.01)]
    assert sorted(int(record.value or b"") for record in got) == list(range(7))


@STRATEGIES
def test_topic_recreated_during_a_rebalance_is_fully_assigned(
    cluster: Cluster, topic: Topic, strategy: list[str]
) -> None:
    group = cluster.consumer_group(
        "g", ["orders"], partition_assignment_strategy=strategy, retry_backoff_ms=1
    )
    first, second = group.consumer(), group.consumer()
    first.poll(0)
    second.poll(0)
    first.poll(0)  # the leader computes the assignment; `second` has not seen it yet
    cluster.delete_topic("orders")
    second.poll(0)
    cluster.create_topic("orders", partitions=6)
    for _ in range(10):
        first.poll(0.01)
        second.poll(0.01)
    assert owned([first, second]) == list(range(6)) and len(second.assignment) == 3


@STRATEGIES
def test_topic_recreated_before_the_leader_notices_is_read_by_all_members(
    cluster: Cluster, topic: Topic, strategy: list[str]
) -> None:
    group = cluster.consumer_group("g", ["orders"], partition_assignment_strategy=strategy)
    members = [group.consumer(), group.consumer()]
    poll_rounds(members)
    [follower] = [
        one for one in members if engine_of(one).membership and not engine_of(one).membership._is_leader
    ]
    cluster.delete_topic("orders")
    assert follower.poll(0) == []
    cluster.create_topic("orders", partitions=6)
    with cluster.producer() as producer:
        for number in range(6):
            producer.send("orders", b"x", partition=number)
    seen = [record.partition for _ in range(10) for one in members for record in one.poll(0.03)]
    assert sorted(seen) == list(range(6))


@pytest.mark.parametrize("fetch_min_bytes", [1, 100])
def test_topic_deleted_before_the_first_fetch_raises_no_error(
    cluster: Cluster, topic: Topic, fetch_min_bytes: int
) -> None:
    group = cluster.consumer_group("g", ["orders"], fetch_min_bytes=fetch_min_bytes, stop_at_end=True)
    members = [group.consumer(), group.consumer()]
    poll_rounds(members)
    [follower] = [
        one for one in members if engine_of(one).membership and not engine_of(one).membership._is_leader
    ]
    for assigned in engine_of(follower).assigned.values():
        assigned.seek(UNKNOWN_OFFSET)  # the state before the start offset is resolved
    cluster.delete_topic("orders")
    assert not follower.at_end
    assert follower.poll(0) == []
    poll_rounds(members)
    assert owned(members) == []


def test_subscribing_to_something_else(cluster: Cluster, topic: Topic, single: Topic) -> None:
    consumer = cluster.consumer(group_id="g")
    consumer.subscribe(["orders"])
    poll_rounds([consumer])
    consumer.subscribe("single")
    poll_rounds([consumer])
    assert consumer.assignment == {("single", 0)} and consumer.subscription == {"single"}
    consumer.unsubscribe()
    assert consumer.assignment == frozenset() == consumer.subscription
    consumer.assign([("orders", 1)])
    with pytest.raises(IllegalStateError):
        consumer.subscribe(["orders"])
    consumer.unsubscribe()
    consumer.subscribe(["orders"])
    with pytest.raises(IllegalStateError):
        consumer.assign([("orders", 1)])
    poll_rounds([consumer])
    assert len(consumer.assignment) == 6


@STRATEGIES
def test_unsubscribed_topics_are_no_longer_read(
    cluster: Cluster, topic: Topic, single: Topic, strategy: list[str]
) -> None:
    with cluster.producer() as producer:
        for number in range(60):
            producer.send("orders", b"x", partition=number % 6)
    group = cluster.consumer_group("g", ["orders"], partition_assignment_strategy=strategy)
    first, second = group.consumer(max_poll_records=1), group.consumer(max_poll_records=1)
    poll_rounds([first, second])
    first.subscribe("single")
    assert first.poll(0) == [] and not first.assignment, "also while it waits for the second one"


@pytest.mark.parametrize(
    "wrong", [[], 7, None, [7], [""], b"orders", ["a b"], {"orders": 1}, re.compile(b"x")]
)
def test_invalid_subscriptions_change_nothing(cluster: Cluster, topic: Topic, wrong: Any) -> None:
    consumer = cluster.consumer(group_id="g")
    consumer.subscribe(["orders"])
    with pytest.raises(StreamlogError):
        consumer.subscribe(wrong)
    assert consumer.subscription == {"orders"}


# -- listeners ---------------------------------------------------------------------------------------------


class RecordingListener:
    """A recorder of rebalance listener calls, in order."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, list[int]]] = []

    def options(self) -> dict[str, Any]:
        return {f"on_{word}": self.note(word) for word in ("assigned", "revoked", "lost")}

    def note(self, word: str) -> Any:
        return lambda partitions: self.calls.append((word, sorted(tp.partition for tp in partitions)))


def test_listeners_of_an_eager_member(cluster: Cluster, topic: Topic) -> None:
    listener, group = (
        RecordingListener(),
        cluster.consumer_group("g", ["orders"], partition_assignment_strategy=RANGE),
    )
    first = group.consumer(**listener.options())
    assert listener.calls == []
    poll_rounds([first])
    second = group.consumer()
    poll_rounds([first, second])
    first.close()
    everything, mine = list(range(6)), listener.calls[2][1]
    assert listener.calls == [
        ("assigned", everything),
        ("revoked", everything),
        ("assigned", mine),
        ("revoked", mine),
    ]
    assert len(mine) == 3


def test_listeners_of_a_cooperative_member(cluster: Cluster, topic: Topic) -> None:
    listener, group = (
        RecordingListener(),
        cluster.consumer_group("g", ["orders"], partition_assignment_strategy=COOPERATIVE),
    )
    first = group.consumer(**listener.options())
    poll_rounds([first])
    second = group.consumer()
    poll_rounds([first, second])
    words = [word for word, partitions in listener.calls if partitions or word == "assigned"]
    assert listener.calls[0] == ("assigned", list(range(6)))
    assert [call for call in listener.calls if call[0] == "revoked"] == [("revoked", partitions_of(second))]
    assert (
        "assigned",
        [],
        # as in Kafka, on_assigned runs at every rebalance, even with no partitions
    ) in listener.calls and "lost" not in words


def test_unsubscribing_and_closing_revoke(cluster: Cluster, topic: Topic) -> None:
    for leave in (Consumer.unsubscribe, Consumer.close):
        listener = RecordingListener()
        consumer = cluster.consumer_group("g", ["orders"]).consumer(**listener.options())
        poll_rounds([consumer])
        leave(consumer)
        assert listener.calls == [("assigned", list(range(6))), ("revoked", list(range(6)))]
        assert consumer.assignment == frozenset()


def test_listener_can_commit_partitions_being_revoked(cluster: Cluster, topic: Topic) -> None:
    with cluster.producer() as producer:
        producer.send_many("orders", [(b"%d" % i, b"x") for i in range(60)])
    group = cluster.consumer_group("g", ["orders"], enable_auto_commit=False)
    for trigger in ("rebalance", "close"):
        group.reset_offsets("earliest")
        consumer = group.consumer(on_revoked=lambda _: consumer.commit())  # noqa: B023
        while sum(consumer.position(tp) for tp in consumer.assignment) < 60:
            consumer.poll(0.1)
        if trigger == "rebalance":
            second = group.consumer()
            poll_rounds([consumer, second])
            assert sum(group.offsets().values()) == 60
            second.close()
        consumer.close()
        assert sum(group.offsets().values()) == 60


def test_listener_exception_propagates_from_poll_and_the_rebalance_completes(
    cluster: Cluster, topic: Topic
) -> None:
    for strategy in (RANGE, COOPERATIVE):
        group = cluster.consumer_group("g" + strategy[0], ["orders"], partition_assignment_strategy=strategy)
        first = group.consumer(on_revoked=lambda _: 1 / 0)
        poll_rounds([first])
        second = group.consumer()
        raised = 0
        for _ in range(5):
            try:
                first.poll(0)
            except ZeroDivisionError:
                raised += 1
            second.poll(0)
        assert raised == 1
        assert owned([first, second]) == list(range(6)) and len(second.assignment) == 3
        second.close()
        with pytest.raises(ZeroDivisionError):
            first.close()
        assert group.members() == []


@pytest.mark.parametrize("when", ["on_assigned", "on_revoked"])
def test_closing_inside_a_listener_leaves_no_stale_member(cluster: Cluster, topic: Topic, when: str) -> None:
    group = cluster.consumer_group("g", ["orders"])
    first = group.consumer(**{when: lambda partitions: first.close()})
    second = group.consumer()
    with pytest.raises(ClosedError):
        poll_rounds([first, second], 5)
    poll_rounds([second])
    assert owned([second]) == list(range(6)) and len(group.members()) == 1


@pytest.mark.parametrize("how", ["unsubscribe", "close"])
def test_leaving_again_inside_on_revoked_calls_the_listener_once(
    cluster: Cluster, topic: Topic, how: str
) -> None:
    revoked: list[list[TopicPartition]] = []

    def on_revoked(partitions: list[TopicPartition]) -> None:
        revoked.append(partitions)
        getattr(consumer, how)()

    group = cluster.consumer_group("g", ["orders"])
    consumer = group.consumer(on_revoked=on_revoked)
    consumer.poll(0.1)
    owned = consumer.assignment
    getattr(consumer, how)()
    assert owned and [set(partitions) for partitions in revoked] == [owned]
    assert group.members() == []


def test_polling_inside_a_listener_does_no_harm(cluster: Cluster, topic: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    first = group.consumer(on_revoked=lambda _: first.poll(0), on_assigned=lambda _: first.poll(0))
    second = group.consumer()
    poll_rounds([first, second], 4)
    assert owned([first, second]) == list(range(6))


def test_join_again_starts_a_new_generation(cluster: Cluster, topic: Topic) -> None:
    """A member that could not take over a partition rejoins, even though it sees no metadata change."""
    consumer = cluster.consumer_group("g", ["orders"]).consumer()
    poll_rounds([consumer])
    membership: Any = engine_of(consumer).membership
    generation = membership.generation
    membership.request_rejoin()
    until(lambda: consumer.poll(0.01) or membership.generation > generation)


# -- being dropped -----------------------------------------------------------------------------------------


def test_member_that_stops_polling_leaves_and_loses_its_partitions(cluster: Cluster, topic: Topic) -> None:
    listener, group = RecordingListener(), cluster.consumer_group("g", ["orders"])
    consumer = group.consumer(**listener.options())
    poll_rounds([consumer])
    with cluster.producer() as producer:
        producer.send_many("orders", [(b"%d" % i, b"x") for i in range(60)])
    consumer.poll(1)
    membership = engine_of(consumer).membership
    assert membership is not None
    membership.heartbeat(membership.last_poll_ms + consumer.config.max_poll_interval_ms)
    assert len(group.members()) == 1
    membership.heartbeat(membership.last_poll_ms + consumer.config.max_poll_interval_ms + 1)
    assert group.members() == []
    with pytest.raises(CommitFailedError, match="max_poll_interval_ms"):
        consumer.commit()
    consumer.poll(0)
    assert [word for word, _ in listener.calls] == ["assigned", "lost", "assigned"]
    assert len(consumer.assignment) == 6 and len(group.members()) == 1


def test_waiting_inside_poll_does_not_count_toward_max_poll_interval() -> None:
    with streamlog.open(":memory:", sync="off", runtime=Simulation()) as cluster:
        cluster.create_topic("orders", partitions=6)
        group = cluster.consumer_group("g", ["orders"], max_poll_interval_ms=50, heartbeat_interval_ms=5)
        consumer = group.consumer()
        poll_rounds([consumer])
        generation = engine_of(consumer).membership.generation  # type: ignore[union-attr]
        consumer.poll(0.3)
        assert len(group.members()) == 1
        assert engine_of(consumer).membership.generation == generation  # type: ignore[union-attr]


def test_max_poll_interval_expires_on_the_real_clock(cluster: Cluster, topic: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"], max_poll_interval_ms=30, heartbeat_interval_ms=5)
    consumer = group.consumer()
    poll_rounds([consumer])
    until(lambda: not group.members())
    # The 30 ms may expire again while the member rejoins.
    until(lambda: consumer.poll(0) == [] and len(consumer.assignment) == 6 and group.members())


@pytest.mark.parametrize("strategy", [RANGE, COOPERATIVE])
def test_member_busy_for_longer_than_its_session_stays_in_the_new_generation(
    strategy: list[str],
) -> None:
    """Its join completes while it is busy, and heartbeats for the previous generation would not count."""
    simulation = Simulation()
    with streamlog.open(":memory:", runtime=simulation) as cluster:
        cluster.create_topic("orders", partitions=6)
        group = cluster.consumer_group("g", ["orders"], partition_assignment_strategy=strategy)
        first, second, third = (group.consumer() for _ in range(3))
        poll_rounds([first, second])
        third.poll(0)
        first.poll(0)  # it has joined, and waits for the second
        for _ in range(100):
            second.poll(1)
            third.poll(1)  # 200 seconds in all
        assert len(group.members()) == 3
        poll_rounds([first, second, third])
        assert owned([first, second, third]) == list(range(6)) and len(first.assignment) == 2


def test_member_has_one_heartbeat_in_flight(cluster: Cluster, topic: Topic) -> None:
    consumer = cluster.consumer_group("g", ["orders"]).consumer()
    poll_rounds([consumer])
    membership = engine_of(consumer).membership
    assert membership is not None
    cluster.brokers[0].pause()
    before = membership.counts.heartbeats
    for _ in range(3):
        membership.heartbeat(membership.last_poll_ms)
    unanswered = membership.counts.heartbeats - before
    cluster.brokers[0].resume()
    until(lambda: membership._heartbeat is not None and membership._heartbeat.done)
    membership.heartbeat(membership.last_poll_ms)
    assert (unanswered, membership.counts.heartbeats - before) == (1, 2)


def test_the_lost_listener_defaults_to_the_revoked_one(cluster: Cluster, topic: Topic) -> None:
    listener = RecordingListener()
    consumer = cluster.consumer_group("g", ["orders"]).consumer(on_revoked=listener.note("revoked"))
    poll_rounds([consumer])
    membership = engine_of(consumer).membership
    assert membership is not None
    membership.heartbeat(membership.last_poll_ms + 300_001)
    consumer.poll(0)
    assert listener.calls == [("revoked", list(range(6)))]


def test_committing_lost_partitions_fails(cluster: Cluster, topic: Topic) -> None:
    errors: list[BaseException] = []

    def lost(partitions: list[TopicPartition]) -> None:
        try:
            consumer.commit(dict.fromkeys(partitions, 1))
        except StreamlogError as error:
            errors.append(error)

    consumer = cluster.consumer_group("g", ["orders"], enable_auto_commit=False).consumer(on_lost=lost)
    poll_rounds([consumer])
    membership = engine_of(consumer).membership
    assert membership is not None
    membership.heartbeat(membership.last_poll_ms + 300_001)
    consumer.poll(0)
    assert [type(error) for error in errors] == [CommitFailedError]


# -- static members ----------------------------------------------------------------------------------------


def test_a_static_member_that_comes_back_keeps_its_partitions_without_a_rebalance(
    cluster: Cluster, topic: Topic
) -> None:
    group = cluster.consumer_group("g", ["orders"])
    one, two = (group.consumer(group_instance_id=name) for name in ("one", "two"))
    poll_rounds([one, two])
    before = one.assignment
    generation = engine_of(two).membership.generation  # type: ignore[union-attr]
    one.close()
    assert len(group.members()) == 2, "a static member does not leave"
    again = group.consumer(group_instance_id="one")
    poll_rounds([again, two], 2)
    assert again.assignment == before
    assert engine_of(two).membership.generation == generation  # type: ignore[union-attr]
    assert sorted(member.group_instance_id or "" for member in group.members()) == ["one", "two"]


def test_a_static_leader_that_is_back_follows_partitions_added_later(cluster: Cluster, topic: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    with group.consumer(group_instance_id="one") as first:
        poll_rounds([first])
    again = group.consumer(group_instance_id="one")
    poll_rounds([again])
    topic.add_partitions(8)
    poll_rounds([again])
    assert owned([again]) == list(range(8))


def test_second_member_with_the_same_instance_id_fences_the_first(cluster: Cluster, topic: Topic) -> None:
    listener = RecordingListener()
    group = cluster.consumer_group("g", ["orders"])
    first = group.consumer(group_instance_id="one", **listener.options())
    poll_rounds([first])
    second = group.consumer(group_instance_id="one")
    poll_rounds([second])
    assert len(second.assignment) == 6
    with pytest.raises(CommitFailedError):
        first.commit({TopicPartition("orders", 0): 1})
    with pytest.raises(FencedInstanceIdError, match="each member needs a unique group_instance_id"):
        # raises even without a commit; otherwise both members would read the same records forever
        first.poll(0)
    assert listener.calls[-1] == ("lost", list(range(6))) and not first.assignment
    with pytest.raises(FencedInstanceIdError):
        first.poll(0)  # polling again must not fence the second member
    poll_rounds([second])
    assert len(second.assignment) == 6
    first.close()
    poll_rounds([second])
    assert len(second.assignment) == 6


# -- coordinator errors ------------------------------------------------------------------------------------


def test_coordinator_errors_are_raised_by_poll(cluster: Cluster, topic: Topic) -> None:
    with pytest.raises(InvalidSessionTimeoutError):
        cluster.consumer_group(
            "g", ["orders"], session_timeout_ms=10, heartbeat_interval_ms=1
        ).consumer().poll(0.2)
    group = cluster.consumer_group("h", ["orders"])
    first = group.consumer(partition_assignment_strategy=RANGE)
    poll_rounds([first])
    with pytest.raises(InconsistentGroupProtocolError):
        group.consumer(partition_assignment_strategy=["roundrobin"]).poll(0.2)
    poll_rounds([first])
    assert len(first.assignment) == 6


def test_joining_a_full_group_fails() -> None:
    with streamlog.open(":memory:", group_max_size=1) as small:
        small.create_topic("orders")
        group = small.consumer_group("g", ["orders"])
        first = group.consumer()
        first.poll(0)
        with pytest.raises(StreamlogError):
            group.consumer().poll(0.2)


def test_closing_while_joining_leaves_no_stale_member(cluster: Cluster, topic: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    first = group.consumer()
    poll_rounds([first])
    joining = group.consumer()
    joining.poll(0)
    joining.close()
    poll_rounds([first])
    assert len(first.assignment) == 6 and len(group.members()) == 1


def test_each_group_reads_all_records(cluster: Cluster, topic: Topic) -> None:
    with cluster.producer() as producer:
        producer.send_many("orders", [(None, b"%d" % i) for i in range(30)])
    for name in ("a", "b"):
        with cluster.consumer_group(name, ["orders"]).consumer(stop_at_end=True) as consumer:
            assert len(list(consumer)) == 30


@pytest.fixture(params=[RANGE, COOPERATIVE])
def pair(request: pytest.FixtureRequest, cluster: Cluster, topic: Topic) -> Iterator[list[Consumer]]:
    group = cluster.consumer_group(
        "g", ["orders"], partition_assignment_strategy=request.param, stop_at_end=True
    )
    yield [group.consumer(), group.consumer()]


def test_stop_at_end_in_a_group_never_ends_before_the_first_assignment(
    cluster: Cluster, pair: list[Consumer]
) -> None:
    with cluster.producer() as producer:
        producer.send_many("orders", [(b"%d" % i, b"%d" % i) for i in range(60)])
    first, second = pair
    assert not first.at_end and not second.at_end
    got = [record.value for record in first.poll(0, max_records=1)]
    ended: set[Consumer] = set()
    for _ in range(200):
        for consumer in (second, first):
            got += [record.value for record in consumer.poll(0, max_records=7)]
            if consumer.at_end:
                ended.add(consumer)
                assert consumer.assignment or len(got) >= 60, (
                    "the consumer reached the end while its partitions were still being reassigned"
                )
        if len(ended) == 2:
            break
    assert len(ended) == 2 and sorted(set(got)) == sorted(b"%d" % i for i in range(60))


def test_a_rebalance_does_not_move_the_end_of_stop_at_end(cluster: Cluster, topic: Topic) -> None:
    def fill() -> None:
        with cluster.producer() as producer:
            for partition in range(6):
                producer.send("orders", b"x", partition=partition)

    fill()
    group = cluster.consumer_group("g", ["orders"], stop_at_end=True, partition_assignment_strategy=RANGE)
    first = group.consumer()
    first.poll(0)
    ends = {tp: assigned.end_offset for tp, assigned in engine_of(first).assigned.items()}
    for _ in range(3):
        fill()
        second = group.consumer()
        poll_rounds([first, second])
        second.close()
        poll_rounds([first])
    assert {tp: assigned.end_offset for tp, assigned in engine_of(first).assigned.items()} == ends


def test_commit_inside_on_assigned_does_not_loop_until_its_timeout(cluster: Cluster, topic: Topic) -> None:
    seen: list[str] = []

    def assigned(partitions: list[TopicPartition]) -> None:
        try:
            first.commit(dict.fromkeys(partitions, 0), timeout=120)
            seen.append("stored")
        except (RebalanceInProgressError, CommitFailedError) as error:
            seen.append(type(error).__name__)

    group = cluster.consumer_group("g", ["orders"])
    first = group.consumer(on_assigned=assigned)
    began = time.monotonic()
    poll_rounds([first])
    assert seen == ["stored"] and time.monotonic() - began < 60, "the call ran until its timeout"
