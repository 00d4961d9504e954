"""Tests for manual and automatic offset commits."""

import signal
import threading
from asyncio import CancelledError
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Consumer, OffsetAndMetadata, Record, Topic, TopicPartition
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import (
    CommitFailedError,
    ConfigError,
    OffsetMetadataTooLargeError,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
)
from streamlog.testing import Simulation
from tests.support.remote_member import COOPERATIVE, RemoteMember

T0 = TopicPartition("single", 0)


@pytest.fixture
def filled(cluster: Cluster, single: Topic) -> Topic:
    with cluster.producer() as producer:
        producer.send_many("single", [(None, b"%d" % i) for i in range(100)])
    return single


def due(consumer: Consumer) -> None:
    """Make an auto-commit due, as if `auto_commit_interval_ms` had elapsed."""
    engine_of(consumer).commits._due_ms = 0


def rebalancing_group(
    cluster: Cluster, **options: Any
) -> tuple[Any, Consumer, Consumer, Consumer, set[TopicPartition]]:
    """Start a rebalance, and return the group, its three members and the first member's partitions.

    The first member has 30 uncommitted records and has joined the next generation.
    """
    cluster.create_topic("six", partitions=6)
    group = cluster.consumer_group("g", ["six"], partition_assignment_strategy="cooperative-sticky")
    first = group.consumer(**options)
    second, third = group.consumer(), group.consumer()
    while not len(first.assignment) == len(second.assignment) == 3:
        first.poll(0)
        second.poll(0)
    with cluster.producer() as producer:
        for number in range(60):
            producer.send("six", b"x", partition=number % 6)
    third.poll(0)
    received: list[Record] = []
    while len(received) < 30:
        received += first.poll(0)
    return group, first, second, third, set(first.assignment)


# -- manual commits ----------------------------------------------------------------------------------------


def test_commit_stores_the_position_after_the_returned_records(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"], enable_auto_commit=False)
    consumer = group.consumer()
    assert len(consumer.poll(1, max_records=7)) == 7
    assert group.offsets() == {} and consumer.committed(T0) is None
    consumer.commit()
    assert group.offsets() == {T0: 7} and consumer.committed(T0) == 7


def test_a_commit_for_a_topic_that_does_not_exist_names_it(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"], enable_auto_commit=False)
    consumer = group.consumer()
    consumer.poll(1)
    with pytest.raises(UnknownTopicOrPartitionError, match="nix-0"):
        consumer.commit({TopicPartition("nix", 0): 3, T0: 5})
    assert group.offsets() == {T0: 5}, "the others are stored, as in Kafka"


@pytest.mark.parametrize("automatic", [False, True])
def test_deleted_topic_does_not_prevent_committing_other_topics(
    cluster: Cluster, filled: Topic, automatic: bool
) -> None:
    cluster.create_topic("gone")
    with cluster.producer() as producer:
        producer.send("gone", b"x")
    consumer = cluster.consumer(group_id="g", enable_auto_commit=automatic)
    consumer.assign([T0, ("gone", 0)])
    while any(consumer.position(tp) == 0 for tp in (T0, TopicPartition("gone", 0))):
        consumer.poll(1)
    cluster.delete_topic("gone")
    if automatic:
        due(consumer)
        engine_of(consumer).commits.maybe_auto_commit()
    else:
        consumer.commit()
    assert cluster.consumer_group("g", ["single"]).offsets() == {T0: 100}


@pytest.mark.parametrize("how", ["close", "poll", "commit"])
def test_positions_in_a_deleted_topic_do_not_apply_to_the_recreated_topic(
    cluster: Cluster, filled: Topic, how: str
) -> None:
    group = cluster.consumer_group("g", ["single"])
    seen: list[Record] = []
    with group.consumer() as consumer:
        assert len(consumer.poll(1)) == 100
        cluster.delete_topic("single")
        cluster.create_topic("single")
        with cluster.producer() as producer:
            producer.send_many("single", [(None, b"new %d" % i) for i in range(120)])
        if how == "poll":
            due(consumer)
            seen += consumer.poll(1)
        elif how == "commit":
            consumer.commit()
    with group.consumer() as consumer:
        while len(seen) < 120 and (records := consumer.poll(1)):
            seen += records
    assert [record.offset for record in seen] == list(range(120))


@pytest.mark.parametrize("polls", [0, 1])
def test_with_nothing_consumed_commit_does_nothing(cluster: Cluster, single: Topic, polls: int) -> None:
    group = cluster.consumer_group("g", ["single"])
    consumer = group.consumer()
    for _ in range(polls):
        assert consumer.poll(0) == []
    consumer.commit()
    assert group.offsets() == {}


def test_a_seek_is_committed(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"])
    consumer = group.consumer()
    consumer.poll(1, max_records=50)
    consumer.seek(T0, 3)
    consumer.commit()
    assert group.offsets() == {T0: 3}
    consumer.seek(T0, 0)
    consumer.commit()
    assert group.offsets() == {T0: 0}, "committed offset 0 is not 'nothing committed'"


@pytest.mark.parametrize("how", ["commit", "run", "process"])
def test_position_resolved_from_latest_is_committed_without_any_records(
    cluster: Cluster, filled: Topic, how: str
) -> None:
    group = cluster.consumer_group("g", ["single"], auto_offset_reset="latest", enable_auto_commit=False)
    if how == "commit":
        with group.consumer() as consumer:
            assert consumer.poll(0) == []
            consumer.commit()
    elif how == "run":
        group.run(print, stop_at_end=True)
    else:
        cluster.process(group, print, stop_at_end=True)
    with cluster.producer() as producer:
        producer.send("single", b"while nobody was there")
    with group.consumer() as consumer:
        assert [record.offset for record in consumer.poll(1)] == [100]


@pytest.mark.parametrize("given", [5, OffsetAndMetadata(5, "note"), 0, 10**9])
def test_commit_of_given_offsets(cluster: Cluster, filled: Topic, given: Any) -> None:
    group = cluster.consumer_group("g", ["single"], enable_auto_commit=False)
    consumer = group.consumer()
    consumer.poll(1)
    consumer.commit({T0: given})
    assert group.offsets() == {T0: getattr(given, "offset", given)}
    consumer.commit({("single", 0): given})  # type: ignore[dict-item]


@pytest.mark.parametrize("wrong", [{T0: -1}, {T0: "5"}, {T0: True}, {T0: None}, {"single": 5}, {T0: 1.0}])
def test_invalid_offsets_are_rejected(cluster: Cluster, filled: Topic, wrong: Any) -> None:
    group = cluster.consumer_group("g", ["single"], enable_auto_commit=False)
    consumer = group.consumer()
    consumer.poll(1)
    with pytest.raises(ConfigError):
        consumer.commit(wrong)
    assert group.offsets() == {}


def test_oversized_metadata_is_rejected(cluster: Cluster, filled: Topic) -> None:
    consumer = cluster.consumer_group("g", ["single"]).consumer()
    consumer.poll(1)
    with pytest.raises(OffsetMetadataTooLargeError) as caught:
        consumer.commit({T0: OffsetAndMetadata(1, "x" * 4097)})
    assert caught.value.code == 12
    assert consumer.committed_metadata(T0) == ""
    consumer.commit({T0: OffsetAndMetadata(1, "x" * 4096)})
    assert consumer.committed_metadata(T0) == "x" * 4096


def test_commit_completes_a_rebalance_and_is_stored(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group(
        "g", ["single"], enable_auto_commit=False, partition_assignment_strategy=["cooperative-sticky"]
    )
    first = group.consumer()
    first.poll(1, max_records=10)
    second = group.consumer()
    second.poll(0)
    answered = threading.Event()

    def work() -> None:
        while not answered.is_set():
            second.poll(0.01)

    thread = threading.Thread(target=work)
    thread.start()
    first.commit(timeout=20)
    answered.set()
    thread.join()
    assert group.offsets() == {T0: 10}


def test_partial_commit_during_a_rebalance_does_not_commit_other_records(cluster: Cluster) -> None:
    group, first, second, _, mine = rebalancing_group(cluster)
    second.poll(0)
    done = min(mine)
    first.commit({done: 1})
    assert len(first.assignment) == 2, "the commit has driven the rebalance"
    assert {tp: offset for tp, offset in group.offsets().items() if offset} == {done: 1}


@pytest.mark.parametrize("joined", [0, 1, 2])
def test_cooperative_member_that_closes_during_a_rebalance_commits(
    cluster: Cluster, joined: int, caplog: pytest.LogCaptureFixture
) -> None:
    """The member still owns its partitions, whichever generation the group has reached."""
    group, first, second, third, mine = rebalancing_group(cluster)
    for other in (second, third)[:joined]:
        other.poll(0)
    first.close()
    assert {tp: offset for tp, offset in group.offsets().items() if tp in mine} == dict.fromkeys(mine, 10)
    assert caplog.messages == []
    second.close()
    third.close()


@pytest.mark.parametrize("is_partial", [False, True])
def test_commit_during_a_rebalance_stores_offsets_before_revocation(
    cluster: Cluster, is_partial: bool
) -> None:
    """With explicit offsets, only those are stored; the next owner rereads the remaining records."""
    at_revocation: list[dict[TopicPartition, int]] = []
    other = cluster.consumer_group("g")
    group, first, second, _, mine = rebalancing_group(
        cluster, on_revoked=lambda _: at_revocation.append(other.offsets()), enable_auto_commit=False
    )
    second.poll(0)
    at_revocation.clear()
    first.commit(dict.fromkeys(mine, 7) if is_partial else None)
    assert len(first.assignment) == 2, "the commit has driven the rebalance"
    [stored] = at_revocation
    assert {tp: stored.get(tp) for tp in mine} == dict.fromkeys(mine, 7 if is_partial else 10)
    assert stored == group.offsets()


@pytest.mark.parametrize("joined", [1, 2])
def test_a_listener_that_commits_while_its_consumer_closes_is_called_once(
    cluster: Cluster, joined: int
) -> None:
    revoked: list[set[TopicPartition]] = []

    def on_revoked(partitions: list[TopicPartition]) -> None:
        revoked.append(set(partitions))
        if closing:
            first.commit()

    closing: list[bool] = []
    group, first, second, third, mine = rebalancing_group(
        cluster, on_revoked=on_revoked, enable_auto_commit=False
    )
    for other in (second, third)[:joined]:
        other.poll(0)
    revoked.clear()
    closing.append(True)
    first.close()
    assert revoked == [mine]
    assert {tp: offset for tp, offset in group.offsets().items() if tp in mine} == dict.fromkeys(mine, 10)
    second.close()
    third.close()


def test_a_member_that_closes_slowly_does_not_keep_another_from_its_last_commit(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """The group is waiting for its leader, the slow member, to compute the assignment."""
    cluster.create_topic("six", partitions=6)
    group = cluster.consumer_group("g", ["six"], partition_assignment_strategy="cooperative-sticky")
    closing, may_go_on = threading.Event(), threading.Event()

    def on_revoked(_: object) -> None:
        if closing.is_set():
            may_go_on.wait(60)

    slow, first, third = group.consumer(on_revoked=on_revoked), group.consumer(), group.consumer()
    while not len(first.assignment) == len(slow.assignment) == 3:
        slow.poll(0)
        first.poll(0)
    with cluster.producer() as producer:
        for number in range(60):
            producer.send("six", b"x", partition=number % 6)
    received: list[Record] = []
    while len(received) < 30:
        received += first.poll(0.1)
    third.poll(0)
    slow.poll(0)
    closing.set()
    thread = threading.Thread(target=slow.close)
    thread.start()
    first.poll(0)  # the last to join
    mine = first.assignment
    first.close()
    may_go_on.set()
    thread.join()
    third.close()
    assert {tp: offset for tp, offset in group.offsets().items() if tp in mine} == dict.fromkeys(mine, 10)
    assert caplog.messages == []


@pytest.mark.parametrize("how", ["close", "commit", "poll", "commit what came back"])
def test_member_that_missed_a_generation_does_not_overwrite_the_new_owners_commit(how: str) -> None:
    """A static member that is busy for longer than a rebalance keeps its membership, not its partitions."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("two", partitions=2)
        group = cluster.consumer_group(
            "g",
            ["two"],
            partition_assignment_strategy="cooperative-sticky",
            max_poll_interval_ms=10_000,
            auto_commit_interval_ms=3_600_000,
            enable_auto_commit=not how.startswith("commit"),
        )
        with cluster.producer() as producer:
            for number in range(20):
                producer.send("two", b"x", partition=number % 2)
            slow = group.consumer(group_instance_id="slow")
            received: list[Record] = []
            while len(received) < 20:
                received += slow.poll(0.1)
            other = group.consumer()
            while not other.assignment:
                slow.note_alive()
                other.poll(0.1)
            for number in range(20):
                producer.send("two", b"y", partition=number % 2)
        [moved] = other.assignment
        while other.position(moved) < 20:
            other.poll(0.1)
        other.commit()
        slow.poll(0, max_records=1)
        if how == "commit what came back":
            other.close()
        else:
            other.poll(0)
        if how.startswith("commit"):
            with pytest.raises(CommitFailedError, match="reassigned to another"):
                slow.commit()
        elif how == "poll":
            slow.poll(0, max_records=1)
        else:
            slow.close()
        assert group.offsets()[moved] == 20


def test_commit_during_close_respects_its_timeout() -> None:
    """The group's leader is remote and has not sent the assignment that would allow the commit."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t")
        group = cluster.consumer_group(
            "g", ["t"], partition_assignment_strategy=COOPERATIVE, enable_auto_commit=False
        )
        raised: list[int] = []

        def on_revoked(_: object) -> None:
            with pytest.raises(StreamlogTimeoutError):
                consumer.commit(timeout=0.1)
            raised.append(simulation.now_ms)

        cluster._backend.ensure_offsets_topic()
        remote = RemoteMember(cluster._backend, "g", "t")
        simulation.sleep(5)
        consumer = group.consumer(on_revoked=on_revoked)
        consumer.poll(0)
        remote.join()
        simulation.sleep(0.1)
        remote.give_others(TopicPartition("t", 0))
        with cluster.producer() as producer:
            producer.send("t", b"x")
        assert len(consumer.poll(5)) == 1
        remote.join()
        simulation.sleep(0.1)
        consumer.poll(0)
        simulation.sleep(0.1)
        begun_ms = simulation.now_ms
        consumer.close()
        assert [ms - begun_ms for ms in raised] == [100]


def test_final_commit_succeeds_after_the_coordinator_crashes_during_a_rebalance() -> None:
    """The old coordinator responded to the joins, but the new one does not know that generation."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        group, first, second, third, mine = rebalancing_group(cluster)
        membership = engine_of(second).membership
        assert membership is not None
        while not membership.is_joining:
            membership._step()  # unlike poll, this does not advance the other members
        assert group.state == "CompletingRebalance"
        cluster.brokers[cluster._backend.coordinator.broker("g").id].crash()
        begun_ms = simulation.now_ms
        first.close()
        assert simulation.now_ms - begun_ms < 500
        assert {tp: offset for tp, offset in group.offsets().items() if tp in mine} == dict.fromkeys(mine, 10)
        second.close()
        third.close()


def test_poll_that_revokes_partitions_waits_for_their_commit(caplog: pytest.LogCaptureFixture) -> None:
    """Even `poll(0)` waits: the commit would not be retried, so the next owner would reread the records."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=2)
        with cluster.producer() as producer:
            producer.send_many("t", [(None, b"x")] * 10)
        group = cluster.consumer_group("g", ["t"])
        with group.consumer() as first, group.consumer() as second:
            assert len(first.poll(5)) == 10
            cluster.network.delay(0, 1, 50)
            while first.assignment:
                second.poll(0.01)
                first.poll(0)
            assert list(group.offsets().values()) == [10]
    assert caplog.messages == []


def test_commit_before_the_first_poll_joins_the_group(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"])
    consumer = group.consumer()
    with pytest.raises(CommitFailedError):
        consumer.commit({TopicPartition("single", 9): 5})
    consumer.commit({T0: 5})
    assert group.offsets()[T0] == 5 and consumer.assignment == {T0}


@pytest.mark.parametrize("steps", [2, 3])
def test_partitions_reassigned_to_another_member_are_not_committed(cluster: Cluster, steps: int) -> None:
    cluster.create_topic("two", partitions=2)
    with cluster.producer() as producer:
        producer.send_many("two", [(b"%d" % i, b"x") for i in range(40)])
    group = cluster.consumer_group("g", ["two"], enable_auto_commit=False)
    first = group.consumer()
    while sum(first.position(tp) for tp in first.assignment) < 40:
        first.poll(0.1)
    positions = {tp: first.position(tp) for tp in first.assignment}
    second = group.consumer()
    second.poll(0)
    # The first member rejoins but stops halfway. Its join, and possibly its sync, has completed, but it has
    # not yet seen its assignment.
    membership = engine_of(first).membership
    assert membership is not None
    for _ in range(steps):
        membership._step()
    assert not membership.is_stable
    with pytest.raises(CommitFailedError) as caught:
        first.commit(positions, timeout=20)
    second.poll(0)
    [gone], [kept] = caught.value.partitions, first.assignment
    assert second.assignment == {gone}
    assert group.offsets() == {kept: positions[kept]}, "what stayed was stored"


def test_commit_times_out_if_the_rebalance_stalls(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"])
    first = group.consumer()
    first.poll(0)
    second = group.consumer()
    second.poll(0)  # waits for the first to rejoin, which it never does
    with pytest.raises(StreamlogTimeoutError, match="rebalancing"):
        second.commit({T0: 10}, timeout=0.05)
    assert group.offsets() == {}


def test_simple_commits_without_membership(cluster: Cluster, filled: Topic) -> None:
    consumer = cluster.consumer(group_id="simple", enable_auto_commit=False)
    consumer.assign([T0])
    consumer.poll(1, max_records=5)
    consumer.commit()
    assert cluster.consumer_group("simple").offsets() == {T0: 5}
    with cluster.consumer_group("simple", ["single"]).consumer() as member:
        member.poll(0)
        consumer.poll(1, max_records=5)
        with pytest.raises(CommitFailedError) as caught:
            consumer.commit()
        assert caught.value.group_id == "simple"


# -- automatic commits -------------------------------------------------------------------------------------


def test_auto_commit_stores_the_positions_of_the_previous_poll(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"])
    consumer = group.consumer()
    consumer.poll(1, max_records=10)
    due(consumer)
    consumer.poll(1, max_records=10)
    assert group.offsets() == {T0: 10}, "what this poll hands out is not processed yet"
    consumer.poll(1, max_records=10)
    assert group.offsets() == {T0: 10}, "not due again"
    consumer.close()
    assert group.offsets() == {T0: 30}


def test_auto_commit_never_passes_the_current_record(
    cluster: Cluster, filled: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("streamlog.client.consuming.engine.ITERATION_CHECK_NS", 0)
    group = cluster.consumer_group("g", ["single"])
    consumer = group.consumer()
    for record in consumer:
        due(consumer)
        assert group.offsets().get(T0, 0) <= record.offset
        if record.offset == 60:
            break
    assert 20 <= group.offsets()[T0] <= 60


@pytest.mark.parametrize(
    "leave", [lambda c: c.close(), lambda c: c.__exit__(None, None, None), lambda c: c.unsubscribe()]
)
def test_leaving_commits(cluster: Cluster, filled: Topic, leave: Callable[[Consumer], None]) -> None:
    group = cluster.consumer_group("g", ["single"])
    consumer = group.consumer()
    consumer.poll(1, max_records=10)
    leave(consumer)
    assert group.offsets() == {T0: 10}


def test_exit_with_exception_does_not_commit(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"])
    with pytest.raises(KeyError), group.consumer() as consumer:
        for record in consumer:
            if record.offset == 5:
                raise KeyError
    assert group.offsets() == {} and group.members() == []
    with pytest.raises(KeyError), group.consumer() as consumer:
        consumer.poll(1, max_records=10)
        consumer.commit()
        consumer.poll(1, max_records=10)
        raise KeyError
    assert group.offsets() == {T0: 10}


# -- interrupted: Ctrl-C, sys.exit() in a signal handler, a cancelled task -----------------------------------


class InterruptingWaiter:
    """A waiter that runs one `actions` callback per wait for records, and then raises the exception."""

    def __init__(self, consumer: Consumer, exception: BaseException, *actions: Callable[[], object]) -> None:
        self.consumer = consumer
        self.exception = exception
        self.actions = list(actions)
        self.original = engine_of(consumer).backend.watcher.waiter
        engine_of(consumer).backend.watcher.waiter = self

    def set(self) -> None:
        self.original.set()

    def wait(self, timeout_ms: int | None) -> bool:
        membership = engine_of(self.consumer).membership
        if membership is None or not membership.is_stable:  # another thread is processing its join
            return self.original.wait(timeout_ms)
        if not self.actions:
            raise self.exception
        self.actions.pop(0)()
        return True


def by_polling(consumer: Consumer) -> Iterator[Record]:
    while True:
        yield from consumer.poll(20, max_records=7)


def by_iterating(consumer: Consumer) -> Iterator[Record]:
    yield from consumer


READING = pytest.mark.parametrize("read", [by_polling, by_iterating])


@READING
@pytest.mark.parametrize("exception", [KeyboardInterrupt, SystemExit, CancelledError])
def test_interrupt_while_waiting_commits_processed_records(
    cluster: Cluster,
    filled: Topic,
    read: Callable[[Consumer], Iterator[Record]],
    exception: type[BaseException],
) -> None:
    group = cluster.consumer_group("g", ["single"])
    with pytest.raises(exception), group.consumer() as consumer:
        InterruptingWaiter(consumer, exception())
        for _ in read(consumer):
            assert group.offsets() == {}
    assert group.offsets() == {T0: 100} and group.members() == []


@READING
def test_interrupt_while_processing_a_record_commits_nothing(
    cluster: Cluster, filled: Topic, read: Callable[[Consumer], Iterator[Record]]
) -> None:
    """This holds even after an earlier interrupt during a wait, which the application caught."""
    group = cluster.consumer_group("g", ["single"])
    with pytest.raises(KeyboardInterrupt), cluster.producer() as producer, group.consumer() as consumer:
        wait = engine_of(consumer).backend.watcher.waiter
        InterruptingWaiter(consumer, KeyboardInterrupt())
        with pytest.raises(KeyboardInterrupt):
            for _ in read(consumer):
                pass
        producer.send("single", b"in hand").result()
        engine_of(consumer).backend.watcher.waiter = wait
        for record in read(consumer):
            assert record.offset == 100
            raise KeyboardInterrupt
    assert group.offsets() == {}


@READING
def test_interrupt_after_a_wait_commits_nothing(
    cluster: Cluster, filled: Topic, read: Callable[[Consumer], Iterator[Record]]
) -> None:
    """A single call waits, receives a new record and returns it."""
    group = cluster.consumer_group("g", ["single"])
    with pytest.raises(KeyboardInterrupt), cluster.producer() as producer, group.consumer() as consumer:
        InterruptingWaiter(
            consumer, AssertionError("waits again"), lambda: producer.send("single", b"in hand").result()
        )
        for record in read(consumer):
            if record.offset == 100:
                raise KeyboardInterrupt
    assert group.offsets() == {}


def test_error_while_waiting_commits_nothing(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"])
    with pytest.raises(LookupError), group.consumer() as consumer:
        InterruptingWaiter(consumer, LookupError())
        for _ in consumer:
            pass
    assert group.offsets() == {}


def test_interrupt_without_auto_commit_or_before_the_first_poll_commits_nothing(
    cluster: Cluster, filled: Topic
) -> None:
    group = cluster.consumer_group("g", ["single"], enable_auto_commit=False)
    with pytest.raises(KeyboardInterrupt), group.consumer() as consumer:
        InterruptingWaiter(consumer, KeyboardInterrupt())
        for _ in consumer:
            pass
    with pytest.raises(KeyboardInterrupt), cluster.consumer(group_id="g") as consumer:
        consumer.assign([T0])
        consumer.seek(T0, 42)
        raise KeyboardInterrupt
    assert group.offsets() == {}


def test_interrupted_cluster_exit_commits_only_for_waiting_consumers(tmp_path: Path) -> None:
    with streamlog.open(tmp_path) as cluster, cluster.producer() as producer:
        for name in ("waits", "works"):
            cluster.create_topic(name)
            producer.send(name, b"x")
    with pytest.raises(KeyboardInterrupt), streamlog.open(tmp_path) as cluster:
        works = cluster.consumer_group("works", ["works"]).consumer()
        assert len(works.poll(20)) == 1
        waits = cluster.consumer_group("waits", ["waits"]).consumer()
        InterruptingWaiter(waits, KeyboardInterrupt())
        for _ in waits:
            pass
    with streamlog.open(tmp_path) as cluster:
        assert cluster.consumer_group("works").offsets() == {}
        assert cluster.consumer_group("waits").offsets() == {TopicPartition("waits", 0): 1}


def test_signal_during_a_waiting_poll_commits_processed_records(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"])
    consumer = group.consumer()

    def raise_interrupt(*_: object) -> None:
        if engine_of(consumer).is_waiting:
            raise KeyboardInterrupt
        signal.setitimer(signal.ITIMER_REAL, 0.01)

    before = signal.signal(signal.SIGALRM, raise_interrupt)
    try:
        with pytest.raises(KeyboardInterrupt), consumer:
            consumer.poll(20)
            signal.setitimer(signal.ITIMER_REAL, 0.01)
            consumer.poll(20)
    finally:
        signal.signal(signal.SIGALRM, before)
    assert group.offsets() == {T0: 100}


def test_assigning_something_else_commits_what_was_read(cluster: Cluster, filled: Topic) -> None:
    consumer = cluster.consumer(group_id="g")
    consumer.assign([T0])
    consumer.poll(1, max_records=10)
    consumer.assign([])
    assert cluster.consumer_group("g").offsets() == {T0: 10}


def test_rebalance_commits_revoked_partitions(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"])
    first = group.consumer()
    first.poll(1, max_records=10)
    second = group.consumer()
    second.poll(0)
    first.poll(0)
    assert group.offsets() == {T0: 10}


def test_nothing_is_committed_implicitly_without_auto_commit(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["single"], enable_auto_commit=False)
    with group.consumer() as consumer:
        consumer.poll(1)
        due(consumer)
        consumer.poll(0)
    assert group.offsets() == {}


def test_auto_commit_does_not_delay_poll(cluster: Cluster, filled: Topic) -> None:
    import time

    group = cluster.consumer_group("g", ["single"])
    consumer = group.consumer()
    consumer.poll(1, max_records=10)
    due(consumer)
    turn = cluster._backend.broker._lock
    held, release = threading.Event(), threading.Event()

    def hold() -> None:
        with turn:
            held.set()
            release.wait(60)

    holder = threading.Thread(target=hold)
    holder.start()
    held.wait()
    began = time.monotonic()
    assert len(consumer.poll(0.05, max_records=10)) == 10
    assert time.monotonic() - began < 30, "it waited for the turn"
    release.set()
    holder.join()
    consumer.close()
    assert group.offsets() == {T0: 20}


@pytest.mark.parametrize("wrong", [Record("orders", 0, 3), [("orders", 0)], "orders", 3])
def test_offsets_that_are_not_a_mapping_are_rejected(cluster: Cluster, orders: Topic, wrong: object) -> None:
    consumer = cluster.consumer_group("g", ["orders"]).consumer()
    with pytest.raises(ConfigError, match=r"expected a mapping of partitions to next offsets"):
        consumer.commit(wrong)  # type: ignore[arg-type]


def test_auto_commit_runs_during_a_long_poll() -> None:
    """The commit does not wait for the next poll. Source: Kafka ConsumerCoordinator.poll."""
    simulation = Simulation(seed=1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send("orders", b"one")
        group = cluster.consumer_group("billing", ["orders"], auto_commit_interval_ms=5_000)
        with group.consumer() as consumer:
            assert len(consumer.poll(10)) == 1
            waiting = simulation.spawn(lambda: consumer.poll(60))
            simulation.sleep(6)
            assert list(group.offsets().values()) == [1]
            consumer.wakeup()
            waiting.result()


@pytest.mark.parametrize("how", ["poll", "commit", "iterate"])
def test_offsets_of_an_idle_manually_assigned_consumer_do_not_expire(how: str) -> None:
    simulation = Simulation()
    with streamlog.open(":memory:", sync="off", runtime=simulation, offsets_retention_minutes=60) as cluster:
        cluster.create_topic("single")
        with cluster.producer() as producer:
            producer.send("single", b"x")
        consumer = cluster.consumer(group_id="g", enable_auto_commit=how != "commit")
        consumer.assign([T0])
        if how == "iterate":
            simulation.spawn(lambda: list(consumer))
        for _ in range(36):  # six hours
            if how != "iterate":
                consumer.poll(0)
            if how == "commit":
                consumer.commit()
            simulation.sleep(600)
        cluster.clean()
        assert cluster.consumer_group("g").offsets() == {T0: 1}
