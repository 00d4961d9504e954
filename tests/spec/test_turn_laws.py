"""One test for each law of turns and each rule of the read protocol in docs/internals/turns.md."""

import logging
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.broker.partitions import deletion
from streamlog.broker.partitions.maintenance import SwapCompacted
from streamlog.broker.requests import api
from streamlog.broker.turns import turn as turns
from streamlog.broker.turns.turn import Pending
from streamlog.cluster.cluster import BrokerCluster
from streamlog.errors import NotLeaderOrFollowerError, ReentrantCallError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.storage import cleaner
from tests.broker.builders import (
    Add,
    Do,
    Ledger,
    batch_of,
    in_thread,
    opened,
    produce,
    values_of,
    watch_decisions,
)
from tests.broker.interrupting import KINDS
from tests.support.waiting import until


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[Ledger]:
    ledger = Ledger(tmp_path)
    yield ledger
    ledger.close()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[BrokerCluster]:
    cluster = opened(tmp_path / "cluster")
    cluster.create_topic("t", 2, 1, {})
    yield cluster
    cluster.close()


# -- the thread that acquires the turn lock runs the turn ----------------------------------------------------


def test_an_uncontended_caller_runs_its_own_turn(ledger: Ledger) -> None:
    ran_in: list[int] = []
    ledger.on_apply = lambda turn: ran_in.append(threading.get_ident())
    ledger.call(Add(1))
    assert ran_in == [threading.get_ident()]


def test_contending_callers_share_one_commit(ledger: Ledger) -> None:
    entered, go = threading.Event(), threading.Event()

    def slow(owner: Ledger, turn: turns.Turn, pending: Pending) -> None:
        entered.set()
        assert go.wait(60)
        turn.reply(pending, None)

    runner = in_thread(lambda: ledger.call(Do(slow)))
    assert entered.wait(60)
    riders = [in_thread(lambda value=value: ledger.call(Add(value))) for value in range(8)]
    while len(ledger.inbox) < 9:
        pass
    before = ledger.environment.last_transaction_id()
    go.set()
    runner.result()
    assert sorted(rider.result() for rider in riders) == list(range(8))
    assert ledger.environment.last_transaction_id() == before + 1


# -- law 1 ---------------------------------------------------------------------------------------------------------------


def test_law_1_a_thread_holds_at_most_one_turn_lock(cluster: BrokerCluster) -> None:
    posted: list[Pending] = []

    def nested(pending: Pending) -> None:
        if not posted:
            posted.append(cluster.metadata.post(api.CreateTopic("nested", 1, 1)))
            assert not cluster.metadata.turn_lock._is_owned() and not posted[0].done

    watch_decisions(cluster.broker, nested)
    produce(cluster, "t", 0, b"x")
    cluster.metadata.wait(posted[0])
    assert "nested" in cluster.topics


def test_law_1_reentrant_call_only_enqueues_and_raises_if_it_blocks() -> None:
    """Simulate a logging handler that produces a record from inside the decision step of a turn."""
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("logs")
        broker = cluster._backend.broker
        nested = []

        def logs(pending: Pending) -> None:
            if not nested:
                nested.append(producer.send("logs", b"from the handler", partition=0))
                with pytest.raises(ReentrantCallError):
                    nested[0].result()

        with cluster.producer(linger_ms=0) as producer, cluster.producer(linger_ms=0) as other:
            watch_decisions(broker, logs)
            other.send("logs", b"outer").result()
            assert nested[0].result(timeout=5).offset == 1
        assert [record.value for record in cluster.topic("logs")[0].read()] == [b"outer", b"from the handler"]


# -- law 2 ---------------------------------------------------------------------------------------------------------------


def test_law_2_no_user_code_runs_inside_a_turn(caplog: pytest.LogCaptureFixture) -> None:
    """Callbacks, log handlers, serializers and listeners all run without the turn lock."""
    held: dict[str, list[bool]] = {}

    with streamlog.open(":memory:") as cluster:
        lock = cluster._backend.broker.turn_lock
        note = lambda name: held.setdefault(name, []).append(lock._is_owned())  # noqa: E731

        class Handler(logging.Handler):
            def emit(self, record: logging.LogRecord) -> None:
                note("log line")

        handler = Handler()
        logging.getLogger("streamlog").addHandler(handler)
        try:
            cluster.create_topic("t", partitions=1)
            called = threading.Event()

            def callback(future: Any) -> None:
                note("callback")
                called.set()
                raise RuntimeError("logged")

            def serializer(value: Any) -> bytes:
                note("serializer")
                return str(value).encode()

            with cluster.producer(value_serializer=serializer) as producer:
                producer.send("t", 1).add_done_callback(callback)
                producer.flush()
                assert called.wait(60)
            group = cluster.consumer_group("g", ["t"])
            with group.consumer(
                on_assigned=lambda _: note("listener"), on_revoked=lambda _: note("listener")
            ) as consumer:
                assert consumer.poll(5)
        finally:
            logging.getLogger("streamlog").removeHandler(handler)
    assert set(held) == {"callback", "serializer", "listener", "log line"}
    assert not any(any(owned) for owned in held.values()), held


def test_law_2_replies_and_callbacks_leave_through_the_outbox(ledger: Ledger) -> None:
    owned: list[bool] = []
    ledger.post(Add(1), on_done=lambda _: owned.append(ledger.turn_lock._is_owned()))
    assert owned == [False]


# -- law 3 ---------------------------------------------------------------------------------------------------------------


def test_law_3_order_is_commit_apply_publish_reply(cluster: BrokerCluster) -> None:
    """At each step, the guarantees of the earlier steps already hold."""
    order: list[str] = []
    broker, partition = cluster.broker, cluster.partition("t", 0)
    publish = type(partition).publish
    committed_before = broker.environment.last_transaction_id()

    class Watched(type(partition)):  # type: ignore[misc]
        __slots__ = ()

        def publish(self, state: Any) -> None:
            assert broker.environment.last_transaction_id() == committed_before + 1
            order.append("publish")
            publish(self, state)

    partition.__class__ = Watched

    class Waiting:
        def set(self) -> None:
            assert partition.view is not None and partition.view.high_watermark == 1
            order.append("reply")

    pending = broker.enqueue(api.Produce([("t", 0, batch_of(b"x"))]))
    pending.waiter = Waiting()
    broker.advance()
    assert order == ["publish", "reply"]


def test_law_3_acknowledged_record_is_readable(cluster: BrokerCluster) -> None:
    def work(number: int) -> None:
        for index in range(50):
            value = b"%d-%d" % (number, index)
            produced = produce(cluster, "t", 0, value)
            assert values_of(cluster, "t", 0, produced.base_offset)[0] == (produced.base_offset, value)

    for thread in [in_thread(lambda number=number: work(number)) for number in range(4)]:
        thread.result()


# -- law 4 ---------------------------------------------------------------------------------------------------------------


def test_law_4_runner_rechecks_the_inbox_after_releasing_the_lock(ledger: Ledger) -> None:
    """The runner serves a request whose caller could not acquire the lock."""
    late: list[Pending] = []

    def meanwhile(owner: Ledger, turn: turns.Turn, pending: Pending) -> None:
        late.append(in_thread(lambda: owner.post(Add("late"))).result())
        assert not late[0].done
        turn.reply(pending, None)

    ledger.call(Do(meanwhile))
    assert late[0].result() == 0


def test_law_4_turn_drains_only_the_requests_queued_at_its_start(ledger: Ledger) -> None:
    def feed(owner: Ledger, turn: turns.Turn, pending: Pending) -> None:
        owner.post(Add("next turn"))
        turn.reply(pending, None)

    ledger.call(Do(feed))
    ledger.advance()
    assert [len(requests) for requests in ledger.turns] == [1, 1]


def test_law_4_turn_has_a_byte_budget_and_a_time_budget(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch
) -> None:
    pendings = [ledger.enqueue(Add(value), cost_bytes=turns.TURN_BYTES_MAX) for value in range(3)]
    ledger.advance()
    assert [len(requests) for requests in ledger.turns] == [1, 1, 1]
    monkeypatch.setattr(turns, "TURN_MS_MAX", 0)
    pendings = [ledger.enqueue(Add(value)) for value in range(64)]
    ledger.advance()
    assert [len(requests) for requests in ledger.turns[3:]] == [32, 32]
    assert all(pending.done for pending in pendings)


# -- law 5 ---------------------------------------------------------------------------------------------------------------


def test_law_5_post_between_brokers_is_dropped_instead_of_blocking_on_a_full_inbox(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path, requests_max=2)
    entered, go = threading.Event(), threading.Event()

    def slow(owner: Ledger, turn: turns.Turn, pending: Pending) -> None:
        entered.set()
        assert go.wait(60)
        turn.reply(pending, None)

    runner = in_thread(lambda: ledger.call(Do(slow)))
    assert entered.wait(60)
    assert ledger.offer(Add("fits")) is not None
    assert in_thread(lambda: ledger.offer(Add("dropped"))).result() is None
    go.set()
    runner.result()
    assert ledger.offer(Add("sent again")) is not None
    assert ledger.values == ("fits", "sent again")
    ledger.close()


# -- law 6 ---------------------------------------------------------------------------------------------------------------


def test_law_6_decisions_see_an_overlay_that_is_dropped_on_abort(cluster: BrokerCluster) -> None:
    broker, partition = cluster.broker, cluster.partition("t", 0)
    seen: list[int] = []

    def fails(turn: turns.Turn) -> None:
        seen.append(turn.partition_drafts[partition].log_end_offset)
        assert (
            partition.state.log_end_offset == 0
            and partition.view is not None
            and partition.view.log_end_offset == 0
        )
        del broker._before_commit
        raise streamlog.errors.StorageError("EIO")

    broker._before_commit = fails  # type: ignore[method-assign]
    requests = [broker.enqueue(api.Produce([("t", 0, batch_of(b"a"))])) for _ in range(3)]
    broker.advance()
    assert seen == [3], "the second and third decision saw the first"
    assert all(isinstance(request.error, streamlog.errors.StorageError) for request in requests)
    assert partition.state.log_end_offset == 0
    assert produce(cluster, "t", 0, b"b").base_offset == 0


def test_law_6_aborted_turn_keeps_deadlines_and_leaves_no_waiting_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("streamlog.runtime.Service.wake", lambda self: None)  # only the test ticks
    from streamlog.broker.turns.turn import Tick
    from streamlog.core.group import group_events as events

    clock = ManualClock(1_000_000)
    cluster = opened(tmp_path / "c", ThreadedRuntime(clock))
    join = events.JoinGroup(
        token=0,
        client_id="c",
        session_timeout_ms=60_000,
        rebalance_timeout_ms=30_000,
        protocols=(("range", b""),),
    )
    cluster.call_group("g", join)
    coordinator, broker = cluster.broker.coordinators.groups, cluster.broker
    heaps = lambda: [one for shard in coordinator._shards.values() for one in shard.deadlines._heap]  # noqa: E731
    before = heaps()
    assert before == [(1_030_000, "g")], "its sync is awaited"

    def fails(turn: turns.Turn) -> None:
        del broker._before_commit
        raise streamlog.errors.StorageError("EIO")

    clock.advance(30_000)
    broker._before_commit = fails  # type: ignore[method-assign]
    with pytest.raises(streamlog.errors.StorageError):
        broker.call(Tick())
    assert heaps() == before
    hosted = coordinator.group("g")
    assert len(hosted.view.members) == 1
    broker.call(Tick())
    assert hosted.view.members == () and coordinator.waiting_count == 0
    cluster.close()


# -- law 7 ---------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "reached", [False, True], ids=["not committed: run again", "committed: applied from its own list"]
)
def test_law_7_turn_interrupted_during_commit_is_applied_exactly_once(
    cluster: BrokerCluster, reached: bool, kind: type[BaseException]
) -> None:
    strikes = [1]
    environment = cluster.broker.environment
    write = type(environment).write

    def interrupting(self: Any, *, reclaiming: bool = False) -> Any:
        transaction = write(self, reclaiming=reclaiming)
        if self is not environment or not strikes:
            return transaction

        class Cut:
            id = transaction.id

            def __getattr__(self, name: str) -> Any:
                return getattr(transaction, name)

            def commit(self) -> None:
                strikes.clear()
                if reached:
                    transaction.commit()
                raise kind

        return Cut()

    produce(cluster, "t", 0, b"first")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(environment), "write", interrupting)
        with pytest.raises(kind):
            produce(cluster, "t", 0, b"struck")
    assert not strikes
    produce(cluster, "t", 0, b"last")
    assert values_of(cluster, "t", 0) == [(0, b"first"), (1, b"struck"), (2, b"last")]


# -- law 8 ---------------------------------------------------------------------------------------------------------------


def test_law_8_cleaner_rewrites_batches_outside_a_turn_and_swaps_them_inside_one(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    cluster.create_topic("k", 1, 1, {"cleanup.policy": "compact"})
    for value in (b"1", b"2", b"3"):
        produce(cluster, "k", 0, value, keys=[b"key"])
    turns_seen: list[str] = []
    clean = cleaner.Compaction._clean
    owned: list[bool] = []

    watch_decisions(cluster.broker, lambda pending: turns_seen.append(type(pending.request).__name__))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            cleaner.Compaction,
            "_clean",
            lambda self, *args: (owned.append(cluster.broker.turn_lock._is_owned()), clean(self, *args))[1],
        )
        assert cluster.housekeeping.run_now().compacted == 1
    assert owned and not any(owned), "recoded inside a turn"
    assert "SwapCompacted" in turns_seen
    cluster.close()


def test_law_8_swap_is_discarded_after_a_truncation(cluster: BrokerCluster) -> None:
    produce(cluster, "t", 0, b"a", b"b")
    produce(cluster, "t", 0, b"c")
    partition = cluster.partition("t", 0)
    swap = SwapCompacted(partition, partition.truncations, cleaner.CompactionPlan(()))
    assert cluster.broker.call(swap) == 0
    cut, late = cluster.broker.enqueue(api.TruncateTail("t", 0, 2)), cluster.broker.enqueue(swap)
    cluster.broker.advance()
    cluster.broker.wait(late)
    assert cut.error is None and late.result() is None
    assert values_of(cluster, "t", 0) == [(0, b"a"), (1, b"b")]


def test_law_8_deletion_runs_in_slices(cluster: BrokerCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deletion, "SLICE_BATCHES", 2)
    for value in range(11):
        produce(cluster, "t", 0, b"%d" % value)
    turns_before = cluster.broker.turns_total
    assert cluster.delete_records("t", 0, 11) == 11
    assert values_of(cluster, "t", 0) == []
    partition = cluster.partition("t", 0)
    # The broker's own thread does the work. It updates `trimming` before it publishes the new size.
    until(lambda: partition.state.size_bytes == 0 and not cluster.broker.deletions.trimming)
    assert cluster.broker.turns_total - turns_before >= 6
    assert deletion.SLICE_BYTES <= 8 * 1024 * 1024


# -- the read protocol ---------------------------------------------------------------------------------------------------


def test_readers_never_take_the_turn_lock(cluster: BrokerCluster) -> None:
    produce(cluster, "t", 0, b"a")
    cluster.partition("t", 0)
    held, go = threading.Event(), threading.Event()

    def hold() -> None:
        with cluster.broker.turn_lock:
            held.set()
            go.wait(60)

    holder = in_thread(hold)
    assert held.wait(60)
    assert in_thread(lambda: values_of(cluster, "t", 0)).result() == [(0, b"a")]
    go.set()
    holder.result()


def test_a_turn_ends_by_publishing_an_immutable_view(cluster: BrokerCluster) -> None:
    partition = cluster.partition("t", 0)
    before = partition.view
    produce(cluster, "t", 0, b"a")
    after = partition.view
    assert before is not None and after is not None and before is not after
    assert (before.log_end_offset, after.log_end_offset, after.high_watermark) == (0, 1, 1)
    with pytest.raises(AttributeError):
        after.log_end_offset = 7  # type: ignore[misc]


@pytest.mark.parametrize("change", ["epoch", "start", "truncation"])
def test_reader_retries_if_the_view_changes_while_it_opens_the_snapshot(
    cluster: BrokerCluster, change: str
) -> None:
    for value in (b"a", b"b", b"c"):
        produce(cluster, "t", 0, value)
    partition, reader = cluster.partition("t", 0), cluster.broker.reader
    snapshots: list[Any] = []
    environment = cluster.broker.environment

    class Moving:
        def snapshot(self) -> Any:
            if not snapshots:
                if change == "start":
                    cluster.delete_records("t", 0, 1)
                elif change == "truncation":
                    cluster.broker.call(api.TruncateTail("t", 0, 2))
                else:
                    import msgspec

                    partition.publish(msgspec.structs.replace(partition.state, leader_epoch=1))
            snapshots.append(environment.snapshot())
            return snapshots[-1]

    moving = type(reader)(Moving(), cluster.runtime.waiter)  # type: ignore[arg-type]
    view, snapshot = moving.open(partition)
    with snapshot:
        assert len(snapshots) == 2 and snapshots[0].readers is None, "the first snapshot was used, or kept"
        assert view is partition.view


def test_concurrent_append_does_not_make_the_reader_retry(cluster: BrokerCluster) -> None:
    produce(cluster, "t", 0, b"a")
    partition = cluster.partition("t", 0)
    environment, opened_ = cluster.broker.environment, []

    class Appending:
        def snapshot(self) -> Any:
            produce(cluster, "t", 0, b"b")
            opened_.append(1)
            return environment.snapshot()

    reader = type(cluster.broker.reader)(Appending(), cluster.runtime.waiter)  # type: ignore[arg-type]
    view, batches = reader.read(partition, 0, 1 << 20)
    assert opened_ == [1]
    assert view.log_end_offset == 1 and [batch.last_offset for batch in batches] == [0], (
        "nothing beyond the view"
    )


def test_a_partition_that_is_not_served_has_no_view(cluster: BrokerCluster) -> None:
    produce(cluster, "t", 0, b"a")
    partition = cluster.partition("t", 0)
    cluster.delete_topic("t")
    assert partition.view is None
    with pytest.raises(NotLeaderOrFollowerError):
        cluster.broker.reader.read(partition, 0, 100)


def test_watcher_registers_and_rechecks_before_waiting(cluster: BrokerCluster) -> None:
    """A record that arrives between the check and the wait is not missed: the wait returns immediately."""
    partition = cluster.partition("t", 0)
    watcher = cluster.watcher()
    watcher.watch(partition, "subject")
    assert watcher.take() is not None, "what a source has already counts as news"
    assert cluster.broker.reader.read(partition, 0, 100)[1] == []
    produce(cluster, "t", 0, b"a")
    assert watcher.wait(10_000)
    subscription = watcher.take()
    assert subscription is not None and subscription.source is partition
    assert watcher.take() is None


def test_no_read_transaction_is_held_across_user_code() -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t", partitions=1)
        with cluster.producer() as producer:
            producer.send_many("t", [(None, b"%d" % n) for n in range(100)])
        readers = cluster._backend.broker.environment._readers
        with cluster.consumer(stop_at_end=True) as consumer:
            consumer.assign([("t", 0)])
            for _ in consumer:
                assert len(readers) == 0
            consumer.seek(("t", 0), 0)
            assert consumer.poll(1) and len(readers) == 0


def test_log_ids_are_never_used_twice(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    seen: list[int] = []
    for _ in range(3):
        image = cluster.create_topic("again", 2, 1, {})
        seen += [partition.log_id for partition in image.partitions]
        cluster.delete_topic("again")
    cluster.close()
    cluster = opened(tmp_path / "c")
    seen += [partition.log_id for partition in cluster.create_topic("again", 2, 1, {}).partitions]
    cluster.close()
    assert len(set(seen)) == len(seen)


def test_reader_waits_for_a_committed_truncation_to_be_published(cluster: BrokerCluster) -> None:
    """The old view still covers the deleted bytes. The reader must not mistake that for a gap."""
    for value in (b"a", b"b", b"c"):
        produce(cluster, "t", 0, value)
    partition = cluster.partition("t", 0)
    reading: list[Any] = []
    publish = type(partition).publish

    class Slow(type(partition)):  # type: ignore[misc]
        __slots__ = ()

        def publish(self, state: Any) -> None:
            reading.append(in_thread(lambda: cluster.broker.reader.read(partition, 0, 1 << 20)))
            reading[0].thread.join(0.05)
            assert reading[0].thread.is_alive(), "it did not wait for the publishing"
            publish(self, state)

    partition.__class__ = Slow
    cluster.broker.call(api.TruncateTail("t", 0, 1))
    view, batches = reading[0].result()
    assert view.log_end_offset == 1 and [batch.last_offset for batch in batches] == [0]


def test_a_truncation_that_is_not_committed_leaves_the_partition_readable(cluster: BrokerCluster) -> None:
    for value in (b"a", b"b"):
        produce(cluster, "t", 0, value)

    def fails(turn: turns.Turn) -> None:
        del cluster.broker._before_commit
        raise streamlog.errors.StorageError("EIO")

    cluster.broker._before_commit = fails  # type: ignore[method-assign]
    with pytest.raises(streamlog.errors.StorageError):
        cluster.broker.call(api.TruncateTail("t", 0, 1))
    assert in_thread(lambda: values_of(cluster, "t", 0)).result() == [(0, b"a"), (1, b"b")]


def test_head_bytes_are_deleted_in_a_later_turn_than_the_log_start_moves(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "r")
    cluster.create_topic("small", 1, 1, {"retention.bytes": "500"})
    partition = cluster.partition("small", 0)
    for _ in range(12):
        start = partition.state.log_start_offset
        produce(cluster, "small", 0, b"x" * 100)
        from streamlog.storage import log

        with cluster.broker.environment.snapshot() as snapshot:
            first = next(log.iterate_headers(snapshot, partition.log_id), None)
        assert first is not None and first.header.base_offset <= start, (
            "a reader of the former view misses records"
        )
    assert partition.state.log_start_offset > 4
    cluster.close()
