"""Scheduling follower fetches: waiting callers, fetcher threads and the watchdog."""

import threading
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.replication.fetch_scheduler import IDLE_CHECKS_MAX, FetchScheduler
from streamlog.broker.replication.fetcher import ReplicaFetcher
from streamlog.runtime import ThreadedRuntime
from streamlog.testing import Simulation
from tests.support.waiting import until


@pytest.fixture
def cluster() -> Iterator[Any]:
    with streamlog.open(
        ":memory:", brokers=3, sync="off", config={"replica.fetch.wait.max.ms": 20}
    ) as opened:
        opened.create_topic("t", partitions=1, replication_factor=3)
        yield opened


def high_watermarks(cluster: Any) -> list[int]:
    return [broker.partitions["t", 0].state.high_watermark for broker in brokers_of(cluster).brokers]


def test_waiting_caller_needs_four_turns_per_record(cluster: Any) -> None:
    """The leader appends, each follower appends, and one leader turn processes both acknowledgements."""
    brokers = brokers_of(cluster).brokers
    with cluster.producer(acks="all", linger_ms=0) as producer:
        for _ in range(20):
            producer.send("t", b"x").result(10)
        before = [broker.turns_total for broker in brokers]
        fetchers, left_to_callers = brokers_of(cluster).peers.fetchers(), 0
        for _ in range(100):
            producer.send("t", b"x").result(10)
            left_to_callers += all(fetcher.is_left_to_callers for fetcher in fetchers)
        turns = [broker.turns_total - was for broker, was in zip(brokers, before, strict=True)]
    # A background thread occasionally adds a turn, for example when the watchdog runs after the machine
    # stalls.
    assert sum(turns) <= 4 * 100 + 100, turns
    assert left_to_callers > 50  # the watchdog takes over any fetch that stalls for 4 ms, even the last one


def test_fetcher_threads_replicate_when_no_caller_waits(cluster: Any) -> None:
    acked: list[int] = []
    with cluster.producer(acks="all", linger_ms=0) as producer:
        for _ in range(20):
            producer.send("t", b"x").result(10)
        # The fetchers now rely on waiting callers, but no caller waits.
        for _ in range(50):
            producer.send("t", b"y").add_done_callback(lambda future: acked.append(future.result().offset))
        until(lambda: len(acked) == 50)
    assert acked == list(range(20, 70))


def test_followers_learn_the_high_watermark_after_the_last_send(cluster: Any) -> None:
    with cluster.producer(acks="all", linger_ms=0) as producer:
        for _ in range(20):
            producer.send("t", b"x").result(10)
    until(lambda: high_watermarks(cluster) == [20, 20, 20])


def test_watchdog_sleeps_when_idle(cluster: Any) -> None:
    with cluster.producer(acks="all", linger_ms=0) as producer:
        for _ in range(20):
            producer.send("t", b"x").result(10)
    until(lambda: high_watermarks(cluster) == [20, 20, 20])
    scheduler = brokers_of(cluster).peers.fetch_scheduler
    until(lambda: not scheduler._is_watching and not scheduler._with_marks())
    with cluster.producer(acks="all", linger_ms=0) as producer:
        producer.send("t", b"x").result(10)


def test_interrupted_fetch_step_leaves_no_locks_held_and_no_work_pending(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interrupt arrives between a follower's turn and the leader's response."""
    with cluster.producer(acks="all", linger_ms=0) as producer:
        producer.send("t", b"x").result(10)
        struck: list[None] = []
        real = ReplicaFetcher._await_answers

        def strike(*arguments: Any) -> Any:
            if threading.current_thread() is threading.main_thread() and not struck:
                struck.append(None)
                raise KeyboardInterrupt
            return real(*arguments)

        monkeypatch.setattr(ReplicaFetcher, "_await_answers", strike)
        for _ in range(50):
            try:
                producer.send("t", b"y").result(10)
            except KeyboardInterrupt:
                break
        assert struck
        producer.send("t", b"z").result(10)
    assert not any(fetcher._lock._is_owned() for fetcher in brokers_of(cluster).peers.fetchers())
    until(lambda: not any(fetcher._keys for fetcher in brokers_of(cluster).peers.fetchers()))


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_pending_fetches_end_with_the_leadership(seed: int) -> None:
    """A caught-up follower fetches again when the leader epoch changes or the leader restarts."""
    simulation = Simulation(seed)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", partitions=1, replication_factor=3)
        with cluster.producer(acks="all", linger_ms=0) as producer:
            for number in range(12):
                producer.send("t", b"%d" % number).result(30)
                leader = cluster.topic("t")[0].leader
                if number % 3 == 2:
                    cluster.brokers[leader].crash()
                    producer.send("t", b"-").result(30)
                    cluster.brokers[leader].start()
                    simulation.sleep(1)
        simulation.sleep(2)
        ends = {broker.partitions["t", 0].state.log_end_offset for broker in brokers_of(cluster).brokers}
        epochs = {broker.partitions["t", 0].epochs for broker in brokers_of(cluster).brokers}
        assert ends == {16} and len(epochs) == 1


class BusyFetcher:
    """A fetcher that has a mark at every check, but keeps making requests."""

    is_left_to_callers = True

    def __init__(self):
        self.marks, self.counts = {}, SimpleNamespace(requests=0)


def test_watchdog_sleeps_while_a_caller_runs_all_fetches() -> None:
    scheduler, fetcher, wakes, deadlines = FetchScheduler(ThreadedRuntime()), BusyFetcher(), [], []
    scheduler._watch = SimpleNamespace(wake=lambda: wakes.append(None))

    def check_repeatedly():
        for _ in range(IDLE_CHECKS_MAX + 1):
            scheduler.mark(fetcher, ("t", 0))
            fetcher.counts.requests += 1
            deadlines.append(scheduler._run_watchdog(0))
        assert not wakes

    scheduler.fetch_until(check_repeatedly, lambda: True)
    assert deadlines[-1] is None
    assert wakes  # the caller has left a mark behind
