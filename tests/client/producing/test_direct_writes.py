"""Tests that the C write fast path matches a turn in its records, results, metrics and wakeups."""

import gc
import random
import subprocess
import sys
import threading
from typing import Any

import pytest

import streamlog
from streamlog._native import speedups
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.turns.turn import Tick
from streamlog.client.producing.outgoing import Outgoing
from streamlog.client.producing.producer import backend_of
from streamlog.config import TopicConfig
from streamlog.errors import DeliveryError, DiskFullError, RecordTooLargeError, StreamlogError
from tests.client.producing.direct_writes import TOPICS, counted, metadata_of, records, send_all
from tests.support.commits import fail_once, meanwhile
from tests.support.waiting import SECONDS_MAX, all_others_wait, ignore_threads_of_others, until

pytestmark = [
    pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON"),
    pytest.mark.exclusive("only an owner writes to the stores directly"),
]


@pytest.fixture
def cluster():
    """A cluster in which no sync becomes due, because the commit after that would need a turn."""
    ignore_threads_of_others()
    with streamlog.open(":memory:", sync="off", config={"flush_ms": 1_000_000}) as cluster:
        cluster.create_topic("t", partitions=2)
        yield cluster


@pytest.mark.parametrize("seed", range(len(TOPICS)))
def test_fast_path_and_turn_write_the_same_log(seed):
    outcomes = []
    for is_compiled in (True, False):
        with streamlog.open(":memory:", sync="off") as cluster:
            cluster.create_topic("t", partitions=2, config=TOPICS[seed])
            if not is_compiled:
                brokers_of(cluster).writer = None
            results = send_all(cluster, seed)
            outcomes.append((results, records(cluster), counted(cluster)))
    if "LogAppendTime" in TOPICS[seed].values():  # the timestamps differ between runs
        outcomes = [
            ([metadata.offset for metadata in results], [], counts) for results, _, counts in outcomes
        ]
    assert outcomes[0][0] == outcomes[1][0]
    assert outcomes[0][1] == outcomes[1][1]
    assert outcomes[0][2] == outcomes[1][2]


def test_errors_fall_back_to_a_turn(cluster):
    with producer_without_thread(cluster) as producer:
        for _ in range(3):
            producer.send("t", b"v", partition=0).result()
        with pytest.raises(RecordTooLargeError):
            producer.send("t", b"v" * 2_000_000, partition=0).result()
        broker = brokers_of(cluster).broker
        broker.disk_is_full = True
        with pytest.raises(DiskFullError):
            producer.send("t", b"v", partition=0).result()
        broker.disk_is_full = False
        begin, broker.environment._begin_write = broker.environment._begin_write, None  # make LMDB fail
        failed = producer.send("t", b"v", partition=0)
        assert not speedups.write_open(failed.batch)
        broker.environment._begin_write = begin
        assert failed.result().offset == 3


def test_compacted_topic_takes_the_fast_path_only_if_all_records_have_keys(cluster):
    def is_written_directly(*keys):
        futures = [producer.send("table", b"v", key, partition=0) for key in keys]
        return speedups.write_open(futures[0].batch), [metadata_of(future) for future in futures]

    cluster.create_topic("table", partitions=2, config={"cleanup.policy": "compact"})
    with producer_without_thread(cluster) as producer:
        until(lambda: is_written_directly(b"k", b"")[0])
        is_direct, results = is_written_directly(b"k", None)
    assert not is_direct
    assert results[1] is streamlog.errors.InvalidRecordError


@pytest.mark.parametrize("is_compiled", [True, False])
@pytest.mark.parametrize(("written", "expected"), [(10, 11), (None, 1)])
def test_update_sees_a_write_or_deletion_that_overtakes_it(cluster, is_compiled, written, expected):
    def increment(count):
        seen.append(count)
        if len(seen) == 1:
            writer = threading.Thread(target=counts.write, args=(written, "k"))
            writer.start()
            writer.join()
        return count + 1

    counts = cluster.declare_topic("counts", key=str, value=int, table=True, partitions=2)
    if not is_compiled:
        brokers_of(cluster).writer = None
    counts.write(4, key="k")
    assert counts.update("k", lambda count: count + 1) == 5
    seen = []
    assert counts.update("k", increment, default=0) == expected
    assert seen == [5, expected - 1]
    assert [record.value for record in counts.read()] == [4, 5, written, expected]


def test_waiting_consumer_is_woken(cluster):
    received = []

    def read():
        with cluster.consumer(enable_auto_commit=False) as consumer:
            consumer.assign([("t", 0)])
            consumer.seek_to_beginning()
            while len(received) < 300:
                received.extend(consumer.poll(30))

    reader = threading.Thread(target=read)
    reader.start()
    with cluster.producer() as producer:
        for number in range(300):
            producer.send("t", b"%d" % number, partition=0).result()
    reader.join(30)
    assert [record.value for record in received] == [b"%d" % number for number in range(300)]


def test_threads_share_a_producer(cluster):
    results = []

    def send(name):
        for number in range(200):
            results.append(producer.send("t", b"%d %d" % (name, number), partition=number % 2).result())

    with cluster.producer() as producer:
        threads = [threading.Thread(target=send, args=(name,)) for name in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert sorted((metadata.partition, metadata.offset) for metadata in results) == [
        (p, o) for p in (0, 1) for o in range(400)
    ]
    values = [record[4].split() for record in records(cluster)]
    for name in range(4):
        for partition in (0, 1):
            mine = [
                int(number)
                for sender, number in values
                if int(sender) == name and int(number) % 2 == partition
            ]
            assert mine == sorted(mine)


class Finalized:
    """Garbage that sends when it is collected."""

    sent: list[Any] = []

    def __init__(self, producer):
        self.producer = producer
        self.itself = self

    def __del__(self):
        self.sent.append(self.producer.send("t", b"garbage", partition=0))


def all_collected():
    gc.collect()  # does nothing while another thread is collecting and may be about to send
    return len(Finalized.sent) == 300


def test_a_finalizer_may_send_at_any_moment(cluster):
    Finalized.sent.clear()
    thresholds = gc.get_threshold()
    with cluster.producer() as producer:
        gc.set_threshold(7, 2, 2)
        try:
            for number in range(300):
                Finalized(producer)
                assert producer.send("t", b"%d" % number, partition=0).result().offset >= number
        finally:
            gc.set_threshold(*thresholds)
        until(all_collected, lambda: f"{len(Finalized.sent)} of 300 were sent")
        producer.flush()
        assert len({future.result().offset for future in Finalized.sent}) == 300
    mine = [int(record[4]) for record in records(cluster) if record[4] != b"garbage"]
    assert mine == list(range(300))


def producer_without_thread(cluster):
    """The C commit declines while the producer's thread holds the lock, which it may do at any time."""
    producer = cluster.producer(linger_ms=60_000)
    backend_of(producer).sender.service.stop()
    return producer


@pytest.fixture
def producer(cluster):
    """A producer whose next record takes the fast path."""
    with producer_without_thread(cluster) as producer:
        for _ in range(3):
            producer.send("t", b"v", partition=0).result()
        until(all_others_wait)
        yield producer


def test_broker_list_can_change_during_the_commit(cluster, producer):
    brokers = brokers_of(cluster)
    for number in range(50):
        future = producer.send("t", b"v", partition=0)
        meanwhile(brokers_of(cluster).broker, lambda: brokers.set_running_brokers(brokers.brokers))
        assert speedups.write_open(future.batch)
        assert future.result().offset == 3 + number


def test_topic_flush_settings_can_be_loaded_during_the_commit(cluster, producer):
    flushing = brokers_of(cluster).broker.flushing
    rules = TopicConfig.with_overrides({"flush.messages": "1"}, brokers_of(cluster).config)
    flushing.deadline_ms -= 1_000
    deadline_ms = flushing.deadline_ms
    future = producer.send("t", b"v", partition=0)
    meanwhile(brokers_of(cluster).broker, lambda: flushing.learn(rules))
    assert speedups.write_open(future.batch)
    assert flushing.is_due  # otherwise the next commit would skip the flush check
    assert flushing.deadline_ms == deadline_ms


class PythonWaiter:
    """A waiter implemented in Python, like those of event loops and connections."""

    def __init__(self):
        self.times_set = 0

    def set(self):
        self.times_set += 1


def test_python_waiter_added_during_the_commit_is_woken(cluster, producer):
    watcher = brokers_of(cluster).watcher()
    partition = brokers_of(cluster).partition("t", 0)
    watcher.waiter = PythonWaiter()
    future = producer.send("t", b"v", partition=0)
    meanwhile(brokers_of(cluster).broker, lambda: (watcher.watch(partition, None), watcher.take()))
    assert speedups.write_open(future.batch)
    assert watcher.waiter.times_set == 1
    assert watcher.take() is not None


def test_work_deferred_until_after_the_turn_is_run(cluster, producer):
    called = []
    future = producer.send("t", b"v", partition=0)
    meanwhile(
        brokers_of(cluster).broker, lambda: brokers_of(cluster).after_own_turn(lambda: called.append(1))
    )
    assert speedups.write_open(future.batch)
    assert called == [1]


def test_request_queued_during_the_commit_is_served_despite_an_interrupt(cluster, producer, monkeypatch):
    def interrupting(*_):
        raise KeyboardInterrupt

    other_requests = []
    future = producer.send("t", b"v", partition=0)
    meanwhile(
        brokers_of(cluster).broker, lambda: other_requests.append(brokers_of(cluster).broker.enqueue(Tick()))
    )
    monkeypatch.setattr(producer._backend.sender.traffic, "written", interrupting)
    with pytest.raises(KeyboardInterrupt):
        speedups.write_open(future.batch)
    assert other_requests[0].done
    assert future.result().offset == 3


def test_request_queued_during_the_commit_is_served_even_if_the_write_fails(cluster, producer, monkeypatch):
    def interrupting(*_):
        raise KeyboardInterrupt

    def fail():
        other_requests.append(broker.enqueue(Tick()))
        raise OSError("no space left on device")

    other_requests = []
    broker = brokers_of(cluster).broker
    future = producer.send("t", b"v", partition=0)
    meanwhile(brokers_of(cluster).broker, fail)
    monkeypatch.setattr(backend_of(producer).topics["t"].partitioner, "on_batch_closed", interrupting)
    with pytest.raises(KeyboardInterrupt):
        speedups.write_open(future.batch)
    assert other_requests[0].done
    monkeypatch.undo()
    assert future.result().offset == 3


def test_record_sent_during_the_commit_can_close_another_batch(cluster, producer):
    producer.send("t", b"v" * 1000, partition=1)
    future = producer.send("t", b"v", partition=0)
    meanwhile(brokers_of(cluster).broker, lambda: producer.send("t", b"v" * 900_000, partition=1))
    assert speedups.write_open(future.batch)
    producer.flush()
    assert backend_of(producer).sender.buffered_bytes == 0


def test_send_inside_a_turn_does_not_wait_for_the_producer_lock(cluster, monkeypatch):
    """The C commit declines inside a turn. Another thread then takes the lock before Python can send the batch."""
    with cluster.producer(linger_ms=0) as outer, cluster.producer(linger_ms=0) as inner:
        for producer in (outer, inner):
            producer.send("t", b"first", partition=0).result()
        until(all_others_wait)
        backend = backend_of(inner)
        futures = []
        returned_in_time = []
        is_held = threading.Event()
        has_returned = threading.Event()

        def hold_lock():
            with backend.sender.lock:
                is_held.set()
                returned_in_time.append(has_returned.wait(SECONDS_MAX))

        def start_holder(partition):
            monkeypatch.undo()
            holder.start()
            is_held.wait()

        holder = threading.Thread(target=hold_lock)
        monkeypatch.setattr(backend.topics["t"].partitioner, "on_batch_closed", start_holder)
        meanwhile(
            brokers_of(cluster).broker,
            lambda: (futures.append(inner.send("t", b"v", b"k")), has_returned.set()),
        )
        outer.send("t", b"outer", partition=0).result()
        holder.join()
        assert returned_in_time == [True]
        until(futures[0].done)


@pytest.mark.parametrize("closed_by", ["result", "flush"])
def test_callback_added_during_the_commit_wakes_the_producer_thread(cluster, closed_by):
    """A finalizer can do that. The thread must not depend on a later batch or a linger deadline to notice."""
    with cluster.producer(linger_ms=1_000_000) as producer:
        producer.send("t", b"v", partition=0).result()
        until(all_others_wait)
        called = []
        future = producer.send("t", b"v", partition=0)
        until(all_others_wait)
        meanwhile(brokers_of(cluster).broker, lambda: future.add_done_callback(called.append))
        if closed_by == "result":
            future.result()
        else:
            backend_of(producer).send_open()
        assert future.batch.pending is None
        until(lambda: called == [future])


@pytest.mark.parametrize("is_late", [True, False])
def test_record_whose_commit_fails_is_written_once(cluster, producer, is_late):
    future = producer.send("t", b"last", partition=0)
    fail_once(brokers_of(cluster).broker, is_late)
    assert speedups.write_open(future.batch) is is_late
    assert future.result().offset == 3
    assert [record[4] for record in records(cluster)] == [b"v", b"v", b"v", b"last"]


def write_with_short_memory():
    """Fail each allocation of a write in turn.

    This needs its own process and no producer thread, because another thread's allocation could fail instead.
    That can crash CPython 3.12 and 3.13, which release a code object twice if they cannot allocate its function.
    """
    import _testcapi

    opened = streamlog.open(":memory:", sync="off", config={"flush_ms": 1_000_000})  # as in the fixture
    with opened as cluster, producer_without_thread(cluster) as producer:
        cluster.create_topic("t", partitions=2)
        for _ in range(3):  # by the third send, no other work is pending
            producer.send("t", b"v", partition=0).result()
        until(all_others_wait)
        watcher = brokers_of(cluster).watcher()
        watcher.watch(brokers_of(cluster).partition("t", 0), None)
        sender = backend_of(producer).sender
        values = [b"%d" % number + b"v" * 400 for number in range(120)]
        for number, value in enumerate(values):
            future = producer.send("t", value, partition=0)
            watcher.take()
            _testcapi.set_nomemory(number, number + 1)  # fail the allocation with this index
            try:
                speedups.write_open(future.batch)
            except MemoryError:
                pass
            finally:
                _testcapi.remove_mem_hooks()
            assert future.result().offset == 3 + number
            assert watcher.take() is not None
            assert sender.buffered_bytes == 0
        assert [record[4] for record in records(cluster)][3:] == values


def test_write_survives_a_memory_error_at_any_allocation():
    pytest.importorskip("_testcapi")
    program = f"from {__name__} import write_with_short_memory as run; run(); print('done')"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=100)
    assert done.stdout == "done\n", done.stderr


class Garbage:
    """Garbage that calls a function when it is collected."""

    def __init__(self, call):
        self.call = call
        self.itself = self

    def __del__(self):
        self.call()


def test_a_finalizer_may_change_the_topic_while_a_batch_is_opened(cluster, producer):
    def change():
        cluster.topic("t").add_partitions(len(cluster.topic("t").partitions) + 1)
        for _ in range(4):
            producer.send("t", b"garbage")

    thresholds = gc.get_threshold()
    for allocations in range(2, 12):  # one of these triggers a collection inside `send`
        producer.flush()
        gc.collect()
        Garbage(change)
        gc.set_threshold(allocations, 1_000, 1_000)
        try:
            producer.send("t", b"%d" % allocations)
        finally:
            gc.set_threshold(*thresholds)
        gc.collect()
    producer.flush()
    values = [record[4] for record in records(cluster)]
    assert values.count(b"garbage") == 40
    assert {b"%d" % allocations for allocations in range(2, 12)} <= set(values)


def test_single_records_and_lists_use_the_fast_path(cluster):
    """Otherwise the tests above compare a turn with a turn."""
    with producer_without_thread(cluster) as producer:
        producer.send("t", b"v", partition=0).result()
        until(all_others_wait)
        future = producer.send("t", b"v", partition=0)
        assert speedups.write_open(future.batch)
        assert future.batch.pending is None
        sent = producer.send_columns("t", [b"v" * 1000] * 400, partition=0)
        assert any(future.batch.pending is None and future.batch.settled for future in sent)


@pytest.fixture
def single():
    """A cluster with a one-partition topic whose next batch takes the fast path."""
    ignore_threads_of_others()
    with streamlog.open(":memory:", sync="off", config={"flush_ms": 1_000_000}) as cluster:
        cluster.create_topic("t")
        with cluster.producer() as producer:
            producer.send("t", b"v").result()
        until(all_others_wait)
        yield cluster


def pairs(rng, count):
    keys = rng.choice([[None], [b"k"], [b"%d" % n for n in range(9)]])
    values = [b"", None, b"v" * rng.randrange(1, 300)]
    return [(rng.choice(keys), rng.choice(values)) for _ in range(count)]


def send_lists(cluster, seed):
    """Send lists that fill part of a batch, one batch or many, with single records in between."""
    rng = random.Random(seed)
    results = []
    with cluster.producer(linger_ms=rng.choice([0, 60_000]), batch_size=3_000) as producer:
        for _ in range(60):
            items = pairs(rng, rng.choice([0, 1, 7, 20, 40, 300]))
            keys = [key for key, _ in items]
            values = [value for _, value in items]
            if rng.randrange(2):
                sent = producer.send_many("t", items)
            else:
                sent = producer.send_columns("t", values, keys, timestamps=list(range(len(items))))
            assert len(sent) == len(items)
            if rng.randrange(3) == 0:
                results.append(metadata_of(producer.send("t", b"alone", b"k")))
            results += map(metadata_of, sent)
    return [getattr(metadata, "offset", metadata) for metadata in results]


@pytest.mark.parametrize("seed", range(12))
def test_fast_path_and_turn_write_lists_identically(seed):
    outcomes = []
    for is_compiled in (True, False):
        with streamlog.open(":memory:", sync="off") as cluster:
            cluster.create_topic("t", config=TOPICS[seed % len(TOPICS)])
            if not is_compiled:
                brokers_of(cluster).writer = None
            results = send_lists(cluster, seed)
            counts = {name: count for name, count in counted(cluster).items() if "Bytes" not in name}
            outcomes.append((results, [(r[1], r[3], r[4]) for r in records(cluster)], counts))
    assert outcomes[0] == outcomes[1]  # byte counts are excluded: equal timestamps need fewer bytes


def test_a_list_that_fills_a_batch_is_written_when_the_call_returns(single):
    with producer_without_thread(single) as producer:
        large = producer.send_many("t", [(b"k", b"%0100d" % number) for number in range(2_000)])
        assert {future.done() for future in large[:1_100]} == {True}
        assert large[0].batch.pending is None  # no turn was requested
        small = producer.send_many("t", [(b"k", b"v")] * 10)
        assert {future.done() for future in small} == {False}
        assert [metadata.offset for metadata in (*large.result(), *small.result())] == list(range(1, 2_011))


def test_nothing_is_sent_from_a_list_with_an_invalid_item(single):
    with single.producer() as producer:
        for wrong in (("k", 5), (b"k", b"v", b"w"), 5):
            with pytest.raises(StreamlogError):
                producer.send_many("t", [(b"k", b"v" * 1_000)] * 1_000 + [wrong])
        with pytest.raises(RecordTooLargeError):
            producer.send_many("t", [(b"k", b"v" * 1_000)] * 500 + [(b"k", b"v" * 2_000_000)])
    assert len(records(single)) == 1


def test_failed_list_write_is_reported_with_its_records(single):
    items = [(b"k%d" % number, b"v" * 1_000) for number in range(100)]
    broker = brokers_of(single).broker
    with single.producer() as producer:
        broker.disk_is_full = True
        sent = producer.send_many("t", items)
        with pytest.raises(DeliveryError) as caught:
            producer.flush()
        broker.disk_is_full = False
        assert [(record.key, record.value) for record in caught.value.failed] == items
        with pytest.raises(DiskFullError):
            sent.result()
        assert producer.send_many("t", items).result()[0].offset == 1


@pytest.mark.parametrize("is_late", [True, False])
def test_a_list_whose_commit_fails_is_written_once(single, is_late):
    items = [(b"k%d" % number, b"v" * 1_000) for number in range(100)]
    with single.producer() as producer:
        fail_once(brokers_of(single).broker, is_late)
        assert [metadata.offset for metadata in producer.send_many("t", items).result()] == list(
            range(1, 101)
        )
    assert [(record[3], record[4]) for record in records(single)][1:] == items


def test_a_list_may_change_while_it_is_written(single):
    items = [(b"k%d" % number, b"v" * 1_000) for number in range(1_000)]
    given = items.copy()
    with single.producer() as producer:
        meanwhile(brokers_of(single).broker, items.clear)
        assert len(producer.send_many("t", items)) == 1_000
    assert [(record[3], record[4]) for record in records(single)][1:] == given


def test_finalizers_may_run_while_a_list_is_written(single):
    thresholds = gc.get_threshold()
    with producer_without_thread(single) as producer:
        for allocations in range(2, 40):
            items = [(b"%d" % allocations, b"v" * 1_000) for _ in range(80)]
            given = items.copy()
            Garbage(lambda items=items: (items.clear(), producer.send("t", b"garbage")))
            gc.set_threshold(allocations, 1_000, 1_000)
            try:
                sent = producer.send_many("t", items)
            finally:
                gc.set_threshold(*thresholds)
            gc.collect()
            assert len(sent.result()) in (0, 80)
            written = [record for record in records(single) if record[3] == b"%d" % allocations]
            assert [(record[3], record[4]) for record in written] == given[: len(sent)]
    assert [record[4] for record in records(single)].count(b"garbage") == 38


def test_list_writes_do_not_leak_memory(single):
    """About as many memory blocks are allocated after 1,400 iterations as after 1,200."""
    items = [(b"k" * 40, b"%040d" % number) for number in range(8)]
    with single.producer(linger_ms=0) as producer:

        def calls(count):
            for _ in range(count):
                producer.send_many("t", items)
                producer.send_columns("t", [b"v" * 40] * 8, timestamps=5)
                speedups.split_pairs([*items, "text"])

        calls(1_200)  # fill the metrics samples, which cover 1,024 batches
        before = sys.getallocatedblocks()
        calls(200)
        assert sys.getallocatedblocks() - before < 100  # a leak would add at least one block per call


def send_lists_with_short_memory():
    """Fail each allocation of a list write in turn, like `write_with_short_memory`."""
    import _testcapi

    opened = streamlog.open(":memory:", sync="off", config={"flush_ms": 1_000_000})
    with opened as cluster, producer_without_thread(cluster) as producer:
        cluster.create_topic("t")
        for _ in range(3):
            producer.send("t", b"v").result()
        until(all_others_wait)
        for number in range(240):
            items = [(b"%d" % number, b"v" * 1_000) for _ in range(80)]
            backend = backend_of(producer)
            columns = Outgoing([key for key, _ in items], [value for _, value in items], number)
            as_columns = (backend, backend.topics["t"], 0, columns, [])
            _testcapi.set_nomemory(number // 2, number // 2 + 1)
            try:
                if number % 2:
                    speedups.split_pairs(items)
                else:
                    speedups.write_columns(*as_columns)
            except MemoryError:
                pass
            finally:
                _testcapi.remove_mem_hooks()
            producer.flush()
            assert (
                producer.send_many("t", items).result()[-1].offset
                == cluster.topic("t").partitions[0].log_end_offset - 1
            )
            written = [record for record in records(cluster) if record[3] == b"%d" % number]
            assert [(record[3], record[4]) for record in written] in (items, items * 2)


def test_list_write_survives_a_memory_error_at_any_allocation():
    pytest.importorskip("_testcapi")
    program = f"from {__name__} import send_lists_with_short_memory as run; run(); print('done')"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=100)
    assert done.stdout == "done\n", done.stderr
