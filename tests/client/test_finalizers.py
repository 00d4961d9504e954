"""Finalizers and signal handlers may send and close wherever they interrupt the library."""

import gc
import sys
import threading
from collections import deque
from functools import partial
from types import SimpleNamespace

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.coordinator_shard import CoordinatorShard
from streamlog.broker.requests.api import GroupRequest
from streamlog.broker.turns.turn import Pending, RequestHandler
from streamlog.client.cluster.registry import registry
from streamlog.client.producing.producer import backend_of
from streamlog.core.group.group_events import LeaveGroup
from streamlog.errors import ReentrantCallError
from streamlog.runtime import ThreadedRuntime, holds_lock
from tests.support.collecting import until_collected
from tests.support.waiting import SECONDS_MAX, until

LOCKS = {
    "turn": lambda brokers: brokers.broker.turn_lock,
    "metadata": lambda brokers: brokers.metadata.turn_lock,
    "partition loading": lambda brokers: brokers.broker._load_lock,
    "coordinator loading": lambda brokers: brokers.broker.coordinators.groups._load_lock,
    "heartbeats": lambda brokers: brokers.heartbeats._lock,
    "watches": lambda brokers: brokers.watch_lock,
    "dispatcher": lambda brokers: brokers.peers.open() or brokers.peers.dispatcher._lock,
}


@pytest.fixture(params=[1, 3])
def cluster(request):
    with streamlog.open(":memory:", brokers=request.param) as opened:
        opened.create_topic("events", replication_factor=request.param)
        yield opened


def values_in(cluster):
    with cluster.consumer(stop_at_end=True) as consumer:
        consumer.assign([("events", 0)])
        return [record.value for record in consumer]


def interrupt(lock, handler):
    """Call `handler` under `lock` from a frame of the library, as the garbage collector would."""
    scope = {"__name__": "streamlog.interrupted", "lock": lock, "handler": handler}
    exec("with lock: handler()", scope)


def finishes(work):
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(SECONDS_MAX)
    return not thread.is_alive()


@pytest.mark.parametrize("name", LOCKS)
@pytest.mark.parametrize("is_first_record", [True, False])
def test_send_under_a_lock_does_not_wait_for_the_producer_lock(cluster, name, is_first_record):
    lock = LOCKS[name](brokers_of(cluster))
    with cluster.producer() as producer:
        earlier = [] if is_first_record else [b"before"]
        for value in earlier:
            producer.send("events", value)
        with backend_of(producer).sender.lock:
            assert finishes(lambda: interrupt(lock, lambda: producer.send("events", b"x" * 500_000)))
        producer.send("events", b"after")
    assert values_in(cluster) == [*earlier, b"x" * 500_000, b"after"]


def test_send_under_the_lock_of_one_producer_does_not_wait_for_another(cluster):
    with cluster.producer() as first, cluster.producer() as second:
        with backend_of(second).sender.lock:
            assert finishes(
                lambda: interrupt(backend_of(first).sender.lock, lambda: second.send("events", b"x"))
            )
        until(lambda: values_in(cluster) == [b"x"])


@pytest.mark.exclusive("uses the owner's dispatcher")
def test_send_under_the_dispatcher_lock_is_delivered_without_a_flush(cluster):
    lock = LOCKS["dispatcher"](brokers_of(cluster))
    with cluster.producer(linger_ms=0) as producer:
        producer.send("events", b"before").result()

        def handler():
            future = producer.send("events", b"x")
            with pytest.raises(ReentrantCallError):
                future.result()

        interrupt(lock, handler)
        until(lambda: values_in(cluster) == [b"before", b"x"])


@pytest.mark.parametrize("name", [name for name in LOCKS if name not in ("turn", "metadata")])
def test_clients_closed_under_a_lock_are_closed_after_it_is_released(cluster, name):
    lock = LOCKS[name](brokers_of(cluster))
    group = cluster.consumer_group("g", ["events"])
    consumer, producer = group.consumer(), cluster.producer(linger_ms=60_000)
    until(lambda: consumer.poll(0.01) or consumer.assignment)
    future = producer.send("events", b"x")
    assert finishes(lambda: interrupt(lock, lambda: (producer.close(), consumer.close())))
    until(lambda: future.done() and not group.members() and "closed" in repr(consumer))
    assert future.result().offset == 0


@pytest.mark.exclusive("sends from inside a broker's turn")
def test_send_during_coordinator_loading_does_not_fail_the_requests_of_others(monkeypatch):
    with streamlog.open(":memory:") as cluster, cluster.producer(linger_ms=0) as producer:
        cluster.create_topic("events")
        brokers, replay, posted = brokers_of(cluster), CoordinatorShard.replay, []

        def interrupted_replay(*arguments):
            if not posted:
                posted.append(brokers.broker.enqueue(GroupRequest("g", LeaveGroup(token=0, members=()))))
                posted.append(producer.send("events", b"x"))
            replay(*arguments)

        monkeypatch.setattr(CoordinatorShard, "replay", interrupted_replay)
        assert cluster.consumer_group("g").members() == []
        request, future = posted
        assert request.done and not isinstance(request.error, ReentrantCallError)
        assert future.done()


def test_cluster_can_be_closed_while_another_is_being_opened():
    cluster = streamlog.open(":memory:")
    assert finishes(lambda: interrupt(registry.lock, cluster.close))
    until(lambda: cluster.closed and brokers_of(cluster).closed)


def test_thread_counts_as_holding_a_lock_until_its_start_is_complete(monkeypatch):
    seen, set_ident = [], threading.Thread._set_native_id

    def during_start(thread):
        seen.append(holds_lock())
        set_ident(thread)

    monkeypatch.setattr(threading.Thread, "_set_native_id", during_start)
    assert ThreadedRuntime().spawn("starting", lambda: seen.append(holds_lock())).join()
    assert seen == [True, False]


def test_thread_still_counts_as_holding_a_lock_after_its_parent_has_continued(monkeypatch):
    seen = []
    has_spawned = threading.Event()
    run = threading.Thread.run

    def run_late(thread):
        if thread.name == "starting":
            has_spawned.wait(SECONDS_MAX)
            seen.append(holds_lock())
        run(thread)

    monkeypatch.setattr(threading.Thread, "run", run_late)
    task = ThreadedRuntime().spawn("starting", lambda: seen.append(holds_lock()))
    has_spawned.set()
    assert task.join()
    assert seen == [True, False]


def test_background_threads_that_get_each_others_postponed_close_both_end(cluster):
    broker = brokers_of(cluster).broker
    both_started = threading.Barrier(3, timeout=SECONDS_MAX)
    joined = []

    def serve(other):
        both_started.wait()
        broker._call_without_locks(lambda: joined.append(tasks[other].join(5_000)))

    tasks = [broker.runtime.spawn("streamlog-producer", partial(serve, other)) for other in (1, 0)]
    both_started.wait()
    until(lambda: len(joined) == 2)
    assert joined == [True, True]


def test_inbox_may_change_in_a_collection_while_it_is_copied():
    handler = SimpleNamespace(inbox=deque(Pending(None) for _ in range(30)))
    thresholds = gc.get_threshold()

    def change_inbox(phase, details):
        handler.inbox.rotate()

    gc.callbacks.append(change_inbox)
    gc.set_threshold(3, 1_000_000, 1_000_000)
    try:
        # Each kept list moves the next collection to another allocation.
        results = [[RequestHandler._hand_over(handler)] for _ in range(500)]
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(change_inbox)
    assert results == [[False]] * 500


class Finalized:
    alive = set()

    def __init__(self, action):
        self.action, self.cycle = action, self
        self.alive.add(id(self))

    def __del__(self):
        self.action()
        self.alive.discard(id(self))


@pytest.mark.storm
@pytest.mark.parametrize("linger_ms", [0, 5])
def test_finalizers_send_and_close_under_frequent_collections(cluster, linger_ms):
    producers = [cluster.producer(linger_ms=linger_ms) for _ in range(2)]
    group = cluster.consumer_group("g", ["events"])
    rounds, workers = 150, 4

    def work(number):
        for count in range(rounds):
            Finalized(lambda: producers[number % 2].send("events", b"finalizer"))
            if count % 10 == 0:
                own, consumer = cluster.producer(), group.consumer()
                own.send("events", b"closed")
                consumer.poll(0)
                Finalized(own.close)
                Finalized(consumer.close)
            producers[count % 2].send("events", b"worker", headers=[("n", b"")]).result()

    interval, thresholds = sys.getswitchinterval(), gc.get_threshold()
    sys.setswitchinterval(1e-5)
    gc.set_threshold(20, 3, 1_000_000)
    try:
        threads = [threading.Thread(target=work, args=(n,), daemon=True) for n in range(workers)]
        for thread in threads:
            thread.start()
        until(lambda: not any(thread.is_alive() for thread in threads), "the workers are deadlocked", 60)
    finally:
        gc.set_threshold(*thresholds)
        sys.setswitchinterval(interval)
    until_collected(lambda: not Finalized.alive)
    until(
        lambda: len(cluster._producers) == 2 and not cluster._consumers,
        lambda: f"not closed: {[*cluster._producers, *cluster._consumers]}",
    )
    for producer in producers:
        producer.close()
    values, total = values_in(cluster), rounds * workers
    assert [values.count(value) for value in (b"worker", b"finalizer", b"closed")] == [
        total,
        total,
        total // 10,
    ]
