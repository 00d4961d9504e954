"""Tests for the internal invariants of the producer's record accumulator.

`test_producer.py` and `test_producer_batch.py` cover the behavior that users see.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Producer, Topic
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.sender import Sender
from streamlog.broker.turns.turn import Pending
from streamlog.client.producing import producer_batch
from streamlog.client.producing.producer import backend_of
from streamlog.errors import ClosedError, ReentrantCallError, StreamlogTimeoutError
from streamlog.testing import Simulation
from tests.support.waiting import until


class TimeLimit(Exception):
    """An exception that a signal handler may raise instead of `KeyboardInterrupt`, as job runners do."""


INTERRUPTS = pytest.mark.parametrize("interrupt_type", [KeyboardInterrupt, TimeLimit])


@INTERRUPTS
def test_interrupt_during_encoding_propagates_and_the_batch_is_sent_later(
    cluster: Cluster, orders: Topic, monkeypatch: pytest.MonkeyPatch, interrupt_type: type[BaseException]
) -> None:
    with cluster.producer(linger_ms=10_000, compression="zstd") as producer:
        futures = [producer.send("orders", b"%d" % partition, partition=partition) for partition in (0, 1)]
        seal = producer_batch.seal_columnar
        calls = 0

        def interrupt(*columns: object, **options: object) -> object:
            nonlocal calls
            calls += 1
            if calls in (2, 3):
                raise interrupt_type
            return seal(*columns, **options)  # type: ignore[arg-type]

        monkeypatch.setattr(producer_batch, "seal_columnar", interrupt)
        with pytest.raises(interrupt_type):
            producer.flush()
        assert not any(future.done() for future in futures) and producer.pending_records == 2
        calls = 9
        producer.flush()
        assert [future.result().offset for future in futures] == [0, 0]
    assert [partition.high_watermark for partition in orders] == [1, 1]


@INTERRUPTS
@pytest.mark.parametrize("is_posted", [False, True])
@pytest.mark.parametrize("operation", ["flush", "result", "result of a later one", "results of many"])
def test_interrupt_during_submission_propagates_and_the_batch_is_written_once(
    cluster: Cluster,
    single: Topic,
    monkeypatch: pytest.MonkeyPatch,
    operation: str,
    is_posted: bool,
    interrupt_type: type[BaseException],
) -> None:
    put = brokers_of(cluster).put_produce
    interrupts = [interrupt_type()]

    def interrupt(pending: Pending) -> None:
        if is_posted or not interrupts:
            put(pending)
        if interrupts:
            raise interrupts.pop()

    monkeypatch.setattr(brokers_of(cluster), "put_produce", interrupt)
    with cluster.producer(linger_ms=10_000) as producer:
        service: Any = backend_of(producer).sender.service  # type: ignore[attr-defined]
        monkeypatch.setattr(service, "wake", lambda: None)  # keep the interrupt in this thread
        first = producer.send(single.name, b"first")
        with pytest.raises(interrupt_type):
            first.result(0)
        if operation == "flush":
            producer.flush(5)
        elif operation == "result":
            first.result(5)
        elif operation == "result of a later one":
            producer.send(single.name, b"second").result(5)
        else:
            producer.send_many(single.name, [(None, b"second")] * 2).result(5)
        assert first.result(5).offset == 0
    written = [record.value for record in single[0].read()]
    assert written[0] == b"first" and written.count(b"first") == 1


def test_lingering_records_are_still_sent_after_an_interrupt(
    cluster: Cluster, single: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If `send` is interrupted before it wakes the producer's thread, the next `send` wakes it."""
    with cluster.producer(linger_ms=1) as producer:
        service: Any = backend_of(producer).sender.service  # type: ignore[attr-defined]

        def interrupt() -> None:
            monkeypatch.undo()
            raise KeyboardInterrupt

        monkeypatch.setattr(service, "wake", interrupt)
        with pytest.raises(KeyboardInterrupt):
            producer.send("single", b"struck")
        future = producer.send("single", b"lingers")
        until(future.done, "nobody sends it")


def test_reentrant_blocking_calls_are_rejected(cluster: Cluster, single: Topic) -> None:
    with cluster.producer(linger_ms=10_000) as producer:
        first = producer.send("single", b"before")
        with inside(producer):
            aside = producer.send("single", b"aside", key=b"k", headers=[("h", None)])
            for call in (producer.flush, first.result, aside.result):
                with pytest.raises(ReentrantCallError):
                    call()
        producer.send("single", b"after")
    assert [record.value for record in single[0].read()] == [b"before", b"aside", b"after"]
    assert single[0].read(1)[0].headers == (("h", None),)


@contextmanager
def inside(producer: Producer) -> Iterator[None]:
    """Simulate a signal handler or `__del__` that runs in the middle of one of the producer's steps."""
    backend: Any = backend_of(producer)
    sender: Sender = backend.sender
    with sender.lock:
        sender.is_in_step = True
        yield
        sender.is_in_step = False


def test_reentrant_send_keeps_its_order_when_its_result_is_requested(cluster: Cluster, single: Topic) -> None:
    with cluster.producer(linger_ms=10_000) as producer:
        producer.send("single", b"before")
        with inside(producer):
            aside = producer.send("single", b"aside")
        assert aside.result().offset == 1


def test_a_closed_producer_opens_no_batch(cluster: Cluster, single: Topic) -> None:
    producer = cluster.producer()
    producer.send("single", b"x")
    producer.close()
    for call in (
        lambda: producer.send("single", b"y"),
        lambda: producer.send_many("single", [(None, b"y")]),
        producer.flush,
    ):
        with pytest.raises(ClosedError):
            call()  # type: ignore[operator]
    assert single[0].high_watermark == 1


def test_producer_does_not_revert_to_stale_topic_metadata(cluster: Cluster, single: Topic) -> None:
    with cluster.producer(linger_ms=10_000) as producer:
        producer.send("single", b"x")
        single.add_partitions(3)
        producer.send("single", b"y", partition=2)
        buffer = backend_of(producer).topics["single"]
        assert buffer.count == 3 and backend_of(producer).buffer_of("single") is buffer
    assert [partition.high_watermark for partition in single] == [1, 0, 1]


def test_leaderless_partition_does_not_exhaust_the_buffer_for_others() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        topic = cluster.create_topic("t", 2, replication_factor=1)
        cluster.brokers[topic[0].leader].crash()
        options = {"buffer_memory": 100_000, "max_block_ms": 1000, "delivery_timeout_ms": 20_000}
        with cluster.producer(linger_ms=0, request_timeout_ms=1000, **options) as producer:
            stuck = producer.send("t", b"x", partition=0)
            for _ in range(300):
                producer.send("t", bytes(1000), partition=1).result(5)
            assert not stuck.done()
            assert isinstance(stuck.exception(), StreamlogTimeoutError)


def test_leaderless_partition_does_not_delay_the_results_of_others() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        topic = cluster.create_topic("t", 2, replication_factor=1)
        cluster.brokers[topic[0].leader].crash()
        with cluster.producer(linger_ms=5) as producer:
            stuck, other = [producer.send("t", b"x", partition=partition) for partition in (0, 1)]
            simulation.sleep(1)
            assert (stuck.done(), other.done()) == (False, True)
            assert isinstance(stuck.exception(), StreamlogTimeoutError)


def test_timer_takes_no_lock_while_callers_send_all_batches(monkeypatch):
    with streamlog.open(":memory:") as cluster, cluster.producer(linger_ms=10**6) as producer:
        cluster.create_topic("t")
        accumulator, steps = producer._backend, []
        accumulator.sender.service.stop()  # the test runs the steps of the producer's thread
        accumulator.sender.service.was_woken = False
        now_ms = accumulator._runtime.clock.monotonic_ms()

        producer.send("t", b"awaited").result()
        with monkeypatch.context() as patch:
            patch.setattr(accumulator, "send_open", steps.append)
            assert accumulator._serve(now_ms) == now_ms + 10**6 and not steps
            assert accumulator._serve(now_ms) is None and steps  # no batch was opened since the last check

        lingering = producer.send("t", b"lingering")
        assert accumulator._serve(now_ms) is not None and not lingering.done()
        producer.send("t", b"awaited").result()
        lingering = producer.send("t", b"overdue")
        accumulator._serve(now_ms + 2 * 10**6)
        assert lingering.done()
