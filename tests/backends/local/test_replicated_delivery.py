"""Tests for producing to a replicated cluster: acks, errors, and reporting each result exactly once."""

import asyncio
import random
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

import streamlog
from streamlog import RecordMetadata
from streamlog.backends.local.admin import brokers_of
from streamlog.client.producing import awaiting
from streamlog.client.producing.producer_batch import SendFuture
from streamlog.errors import (
    DeliveryError,
    LeaderNotAvailableError,
    NetworkError,
    NotEnoughReplicasAfterAppendError,
    NotEnoughReplicasError,
    NotLeaderOrFollowerError,
    StreamlogError,
    StreamlogTimeoutError,
)
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.testing import Simulation
from tests.support.waiting import until

SEEDS = pytest.mark.parametrize("seed", [1, 2, 3])
NO_OFFSET = -1


@contextmanager
def opened(
    seed: int, brokers: int = 3, partitions: int = 1, min_isr: int = 1, **options: Any
) -> Iterator[tuple[Any, Simulation]]:
    simulation = Simulation(seed)
    with streamlog.open(":memory:", brokers=brokers, sync="off", runtime=simulation, **options) as cluster:
        cluster.create_topic(
            "t", partitions, replication_factor=brokers, config={"min.insync.replicas": min_isr}
        )
        yield cluster, simulation


def send(producer: Any, simulation: Simulation, value: bytes = b"x") -> Any:
    """Send a record without lingering."""
    future = producer.send("t", value)
    future.batch.producer.end_linger(future.batch)
    return future


# -- acks ----------------------------------------------------------------------------------------------------


@SEEDS
@pytest.mark.parametrize(("acks", "offset"), [(0, NO_OFFSET), (1, 0), ("all", 0), (-1, 0)])
def test_reported_offset_depends_on_acks(seed: int, acks: object, offset: int) -> None:
    with opened(seed) as (cluster, simulation):
        with cluster.producer(acks=acks) as producer:
            metadata = producer.send("t", b"x").result(5)
        assert (metadata.topic, metadata.partition, metadata.offset) == ("t", 0, offset)
        simulation.sleep(2)
        assert [record.value for record in cluster.topic("t")[0].read()] == [b"x"]


@SEEDS
@pytest.mark.parametrize(("acks", "waits"), [(0, False), (1, False), ("all", True)])
def test_only_acks_all_waits_for_followers(seed: int, acks: object, waits: bool) -> None:
    """Unreachable followers delay only `acks="all"`."""
    with opened(seed) as (cluster, simulation):
        leader = cluster.topic("t")[0].leader
        for broker in range(3):
            if broker != leader:
                cluster.network.drop(leader, broker)
        with cluster.producer(acks=acks) as producer:
            future = send(producer, simulation)
            simulation.sleep(1)
            assert future.done() is not waits
            cluster.network.heal()
            future.result(30)


# -- individual errors, with retries=0 -----------------------------------------------------------------------


@SEEDS
def test_not_enough_replicas(seed: int) -> None:
    with opened(seed, min_isr=2) as (cluster, _):
        leader = cluster.topic("t")[0].leader
        for broker in range(3):
            if broker != leader:
                cluster.brokers[broker].crash()
        with cluster.producer(retries=0) as producer:
            future = producer.send("t", b"x")
            with pytest.raises(NotEnoughReplicasError, match=r"fewer than min\.insync\.replicas=2"):
                future.result(5)
        assert cluster.topic("t")[0].log_end_offset == 0


@SEEDS
def test_not_enough_replicas_after_append(seed: int) -> None:
    with opened(seed, brokers=2, min_isr=2) as (cluster, simulation):
        leader = cluster.topic("t")[0].leader
        cluster.network.delay(0, 1, 300)
        with cluster.producer(retries=0) as producer:
            future = send(producer, simulation)
            follower = brokers_of(cluster).peers.running(1 - leader)
            while follower.partition("t", 0).state.log_end_offset == 0:
                simulation.sleep(0.01)
            cluster.brokers[leader].pause()
            simulation.sleep(0.5)
            cluster.brokers[1 - leader].crash()
            cluster.brokers[leader].resume()
            with pytest.raises(
                NotEnoughReplicasAfterAppendError, match=r"were written to \S+ and replicated"
            ):
                future.result(5)


@SEEDS
def test_not_leader_or_follower(seed: int) -> None:
    with opened(seed) as (cluster, simulation):
        leader = cluster.topic("t")[0].leader
        others = {0, 1, 2} - {leader}
        cluster.network.partition({leader}, {*others, "metadata"})
        with cluster.producer(retries=0, request_timeout_ms=60_000, delivery_timeout_ms=90_000) as producer:
            future = send(producer, simulation)
            simulation.sleep(12)
            cluster.network.heal()
            with pytest.raises(NotLeaderOrFollowerError):
                future.result(30)


@SEEDS
def test_no_leader(seed: int) -> None:
    with opened(seed) as (cluster, _):
        for broker in cluster.brokers:
            broker.crash()
        with cluster.producer(retries=0) as producer:
            future = producer.send("t", b"x")
            with pytest.raises(LeaderNotAvailableError, match="t-0"):
                future.result(5)


# -- timeouts ------------------------------------------------------------------------------------------------


def too_few(cluster: Any, leader: int) -> None:
    cluster.topic("t").alter_config({"min.insync.replicas": 3})
    cluster.brokers[(leader + 1) % 3].crash()


def nobody(cluster: Any, leader: int) -> None:
    for broker in cluster.brokers:
        broker.crash()


def silent_leader(cluster: Any, leader: int) -> None:
    cluster.brokers[leader].pause()


def silent_followers(cluster: Any, leader: int) -> None:
    for broker in range(3):
        if broker != leader:
            cluster.network.drop(leader, broker)


@SEEDS
@pytest.mark.parametrize(
    ("trouble", "causes"),
    [
        (too_few, (NotEnoughReplicasError,)),
        (nobody, (LeaderNotAvailableError, NetworkError)),
        (silent_leader, (NetworkError,)),
        (silent_followers, (StreamlogTimeoutError, NetworkError)),
    ],
)
def test_delivery_timeout_has_the_last_error_as_its_cause(seed: int, trouble: Any, causes: Any) -> None:
    with opened(seed, broker_session_timeout_ms=3_600_000) as (cluster, simulation):
        with cluster.producer(delivery_timeout_ms=5_000, request_timeout_ms=1_000) as producer:
            producer.send("t", b"a").result(5)
            trouble(cluster, cluster.topic("t")[0].leader or 0)
            begun_ms = simulation.now_ms
            future = producer.send("t", b"x")
            with pytest.raises(
                StreamlogTimeoutError, match=r"delivery_timeout_ms=5000 after [\d,]+ attempt"
            ) as caught:
                future.result(30)
            assert 4_900 <= simulation.now_ms - begun_ms <= 6_200, (
                "delivery_timeout_ms plus at most one request"
            )
            assert isinstance(caught.value.__cause__, causes)
            assert caught.value.facts["attempts"] >= 2
            assert str(caught.value.__cause__) in str(caught.value)
        for broker in cluster.brokers:
            if broker.state == "paused":
                broker.resume()


@SEEDS
def test_without_retries_nothing_is_sent_twice(seed: int) -> None:
    with opened(seed, broker_session_timeout_ms=3_600_000) as (cluster, simulation):
        leader = cluster.topic("t")[0].leader
        silent_followers(cluster, leader)
        with cluster.producer(retries=0, request_timeout_ms=1_000) as producer:
            future = producer.send("t", b"x")
            with pytest.raises((StreamlogTimeoutError, NetworkError)):
                future.result(30)
        assert cluster.topic("t")[0].log_end_offset == 1
        cluster.network.heal()
        simulation.sleep(3)
        assert len(cluster.topic("t")[0].read()) == 1


# -- ordering, and reporting each result once ----------------------------------------------------------------


@pytest.mark.parametrize("seed", range(1, 9))
@pytest.mark.parametrize("fault", ["crash", "stop", "pause"])
def test_order_and_callbacks_through_failover(seed: int, fault: str) -> None:
    """Order and callbacks survive leader failures with several batches in flight.

    Each future completes once and each callback runs once. First occurrences in each partition are in send
    order, and every acknowledged record is in the log.
    """
    rng = random.Random(seed)
    with opened(seed, partitions=3, broker_session_timeout_ms=3_000, broker_heartbeat_interval_ms=500) as (
        cluster,
        simulation,
    ):
        callback_counts: Counter[bytes] = Counter()
        futures: dict[bytes, Any] = {}
        failed: list[Any] = []
        with cluster.producer(
            batch_size=200, request_timeout_ms=2_000, delivery_timeout_ms=60_000
        ) as producer:
            for round_number in range(8):
                values = [b"%d" % number for number in range(round_number * 60, round_number * 60 + 60)]
                items = [(b"key %d" % (int(value) % 5), value) for value in values]
                sent = producer.send_many("t", items)
                for value, future in zip(values, sent, strict=True):
                    futures[value] = future
                    future.add_done_callback(lambda _, value=value: callback_counts.update([value]))
                if round_number % 2 and not failed:
                    handle = cluster.brokers[rng.randrange(3)]
                    getattr(handle, fault)()
                    failed.append(handle)
                simulation.sleep(rng.random() * 4)
                if failed and rng.random() < 0.7:
                    handle = failed.pop()
                    handle.resume() if fault == "pause" else handle.start()
            if failed:
                failed[0].resume() if fault == "pause" else failed[0].start()
            metadata = {value: future.result(60) for value, future in futures.items()}
        assert callback_counts == Counter(list(futures)), "each callback once"
        for partition in cluster.topic("t"):
            log = [(record.offset, record.value) for record in partition.read(0, 10_000)]
            first = list(dict.fromkeys(value for _, value in log))
            mine = [value for value in futures if metadata[value].partition == partition.number]
            assert first == mine, "first occurrences are in the order sent, and nothing is missing"
            by_offset = dict(log)
            assert all(by_offset[metadata[value].offset] == value for value in mine)


@SEEDS
@pytest.mark.parametrize("ending", ["timeout", "close", "cluster"])
def test_failures_are_reported_exactly_once(seed: int, ending: str) -> None:
    with opened(seed) as (cluster, simulation):
        for broker in cluster.brokers:
            broker.crash()
        callback_counts: Counter[int] = Counter()
        producer = cluster.producer(delivery_timeout_ms=3_000, request_timeout_ms=1_000, linger_ms=5)
        futures = [producer.send("t", b"%d" % number) for number in range(20)]
        for number, future in enumerate(futures):
            future.add_done_callback(lambda _, number=number: callback_counts.update([number]))
        if ending == "timeout":
            simulation.sleep(5)
        elif ending == "close":
            with pytest.raises((DeliveryError, StreamlogTimeoutError)):
                producer.close(1)
        else:
            with pytest.raises(StreamlogError):
                cluster.close()
        if ending != "cluster":
            assert all(isinstance(future.exception(10), StreamlogError) for future in futures)
            simulation.sleep(5)
        assert callback_counts == Counter(range(20))
        assert all(future.done() for future in futures)
        try:
            producer.close()
        except StreamlogError:
            pass


@pytest.mark.parametrize("call", ["result", "flush", "await"])
def test_waiting_without_a_timeout_reports_the_cause_once(call: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The wait and the delivery time out together; the error that has the broker's response must win."""
    # On the real clock, a stall of 50 ms would turn the broker's response into a request timeout.
    clock = ManualClock(1_000_000)
    runtime = ThreadedRuntime(clock) if call == "await" else Simulation(1)
    monkeypatch.setattr(awaiting, "DELIVERY_GRACE_MS", 20 * awaiting.DELIVERY_GRACE_MS)  # a real timer

    async def expire_while_awaited(future: SendFuture) -> None:
        task = asyncio.ensure_future(awaited(future))
        await asyncio.sleep(0)
        await asyncio.sleep(0.07)  # a timer that had no grace period would fire first
        queues = brokers_of(cluster).peers.dispatcher.queues
        try:
            until(lambda: any(item.error and not item.request for item in list(queues.get(("t", 0), ()))))
        finally:
            clock.advance(60)
        await task

    with streamlog.open(":memory:", brokers=3, runtime=runtime) as cluster:
        cluster.create_topic("t", replication_factor=3, config={"min.insync.replicas": 2})
        for number in range(3):
            if number != cluster.topic("t")[0].leader:
                cluster.brokers[number].stop()
        for _ in range(5):
            producer = cluster.producer(delivery_timeout_ms=60, request_timeout_ms=50, linger_ms=5)
            future = producer.send("t", b"x")
            with pytest.raises(StreamlogError, match="last error: ") as caught:
                if call == "result":
                    future.result()
                elif call == "flush":
                    producer.flush()
                else:
                    asyncio.run(expire_while_awaited(future))
            cause = caught.value.__cause__
            if call == "flush":
                assert isinstance(caught.value, DeliveryError) and cause is not None
                cause = cause.__cause__
            assert isinstance(cause, NotEnoughReplicasError), caught.value
            producer.close()


async def awaited(future: SendFuture) -> RecordMetadata:
    return await future


# -- bounded without a leader --------------------------------------------------------------------------------


@SEEDS
def test_flush_and_close_without_a_leader_are_bounded(seed: int) -> None:
    with opened(seed) as (cluster, simulation):
        producer = cluster.producer(delivery_timeout_ms=3_000, request_timeout_ms=1_000)
        nobody(cluster, 0)
        producer.send("t", b"x")
        begun_ms = simulation.now_ms
        with pytest.raises((DeliveryError, StreamlogTimeoutError)):
            producer.flush()
        assert simulation.now_ms - begun_ms <= 4_100
        producer.send("t", b"y")
        begun_ms = simulation.now_ms
        with pytest.raises((DeliveryError, StreamlogTimeoutError)):
            producer.close(1)
        assert simulation.now_ms - begun_ms <= 1_100


@SEEDS
def test_retried_records_are_counted(seed: int) -> None:
    """As in Kafka, `record-retry-total` counts each record every time it is resent."""
    with opened(seed) as (cluster, _), cluster.producer() as producer:
        cluster.brokers[
            cluster.topic("t")[0].leader
        ].pause()  # the leader stops responding, so the request is resent to the next one
        assert producer.send("t", b"x").result(60).offset == 0
        metrics = cluster.metrics()
        client = {"client-id": "producer-1"}
        assert metrics.value("kafka.producer:type=producer-metrics", "record-retry-total", **client) > 0
        of_topic = {**client, "topic": "t"}
        assert (
            metrics.value("kafka.producer:type=producer-topic-metrics", "record-retry-total", **of_topic) > 0
        )


def test_a_turn_that_begins_while_its_broker_starts_is_not_entered_again(monkeypatch) -> None:
    with streamlog.open(":memory:") as cluster:
        local = brokers_of(cluster)
        cluster.brokers[0].stop()
        set_running_brokers = type(local).set_running_brokers
        is_in_turn = []

        def set_during_a_turn(self, brokers):
            def decide(turn, pending, request):
                set_running_brokers(self, brokers)
                is_in_turn.append(brokers[0].is_runner)
                turn.reply(pending, None)

            brokers[0].deciders[str] = decide
            brokers[0].call("request")

        monkeypatch.setattr(type(local), "set_running_brokers", set_during_a_turn)
        cluster.brokers[0].start()
        assert is_in_turn == [True]


@pytest.mark.parametrize("round", range(12))
def test_the_only_broker_stops_while_threads_send(round: int) -> None:
    """Requests already in its inbox were queued before it knew that leadership could change."""
    is_over = threading.Event()
    with streamlog.open(":memory:") as cluster, cluster.producer() as producer:
        cluster.create_topic("t")

        def send_all() -> list[int]:
            offsets = []
            while not is_over.is_set():
                offsets.append(producer.send("t", b"x").result().offset)
            return offsets

        with ThreadPoolExecutor(6) as pool:
            senders = [pool.submit(send_all) for _ in range(6)]
            until(lambda: brokers_of(cluster).broker.turns_total > 20)
            cluster.brokers[0].stop()
            cluster.brokers[0].start()
            is_over.set()
            offsets = [offset for sender in senders for offset in sender.result(30)]
        assert sorted(offsets) == list(range(len(offsets)))
