"""Tests that delivery callbacks run in one thread, in order per partition, and with no lock held.

`test_producer_batch.py` covers the behavior that users see.
"""

import asyncio
import logging
import threading
from collections.abc import Callable

import pytest

import streamlog
from streamlog import Cluster, Topic
from streamlog.client.producing.callbacks import DeliveryCallbacks
from streamlog.client.producing.producer_batch import ProducerBatch
from streamlog.errors import StreamlogTimeoutError
from streamlog.runtime import Service, ThreadedRuntime
from tests.support.waiting import until


def settled_batch(callbacks: DeliveryCallbacks, partition: int, settled: bool = True) -> ProducerBatch:
    batch = ProducerBatch(None, "t", partition, 0, 0)  # type: ignore[arg-type]
    batch.put(None, b"x", (), 0)
    if settled:
        batch.fail(KeyError())
    return batch


def new_callbacks() -> DeliveryCallbacks:
    runtime = ThreadedRuntime()
    return DeliveryCallbacks(runtime.turn_lock(), Service(runtime, "test", lambda now_ms: None), runtime)


def test_callbacks_wait_only_for_earlier_batches_of_the_same_partition() -> None:
    callbacks, called = new_callbacks(), []
    unsettled = settled_batch(callbacks, 0, settled=False)
    for name, batch in (
        ("0 first", unsettled),
        ("0 second", settled_batch(callbacks, 0)),
        ("1", settled_batch(callbacks, 1)),
    ):
        callbacks.add(batch, lambda _, name=name: called.append(name))  # type: ignore[misc]
    callbacks.run()
    assert called == ["1"] and callbacks.waiting
    unsettled.fail(KeyError())
    callbacks.run()
    assert called == ["1", "0 first", "0 second"] and not callbacks.waiting


def test_callback_receives_the_future_it_was_added_to(cluster: Cluster, single: Topic) -> None:
    with cluster.producer() as producer:
        futures = {producer.send("single", b"%d" % number) for number in range(10)}
        for future in list(futures):
            future.add_done_callback(futures.remove)
    assert not futures


def raising(error: BaseException) -> Callable[[object], None]:
    def callback(_: object) -> None:
        raise error

    return callback


ANYTHING = (KeyError, SystemExit, KeyboardInterrupt, asyncio.CancelledError, pytest.fail.Exception)


@pytest.mark.parametrize("kind", ANYTHING)
def test_callback_exception_is_logged_and_does_not_stop_the_producer(
    cluster: Cluster, single: Topic, kind: type[BaseException], caplog: pytest.LogCaptureFixture
) -> None:
    second, lingered = threading.Event(), threading.Event()
    with cluster.producer(linger_ms=1) as producer:
        future = producer.send("single", b"1")
        future.add_done_callback(raising(kind("said in a callback")))
        future.add_done_callback(lambda _: second.set())
        assert second.wait(60)
        producer.send("single", b"2").add_done_callback(lambda _: lingered.set())
        assert lingered.wait(60), "what lingers is still sent"
    assert "said in a callback" in caplog.text


@pytest.mark.parametrize("kind", ANYTHING)
def test_log_filter_exception_does_not_stop_the_producer(
    cluster: Cluster, single: Topic, kind: type[BaseException]
) -> None:
    logger, lingered = logging.getLogger("streamlog.producer"), threading.Event()
    add_request = raising(kind("no request in this thread"))
    logger.addFilter(add_request)  # type: ignore[arg-type]
    try:
        with cluster.producer(linger_ms=1) as producer:
            producer.send("single", b"1").add_done_callback(raising(ValueError("a bug")))
            producer.flush()
            producer.send("single", b"2").add_done_callback(lambda _: lingered.set())
            assert lingered.wait(60)
    finally:
        logger.removeFilter(add_request)  # type: ignore[arg-type]


def test_system_exit_in_the_main_thread_propagates_after_the_other_callbacks() -> None:
    callbacks, called = new_callbacks(), []
    batches = [settled_batch(callbacks, 0), settled_batch(callbacks, 1)]
    for batch in batches:
        callbacks.add(batch, raising(SystemExit("SIGTERM")))
        callbacks.add(batch, called.append)
    with pytest.raises(SystemExit):
        callbacks.close()
    assert len(called) == 2 and not callbacks.waiting


def test_flush_returns_after_callbacks_have_run(cluster: Cluster, single: Topic) -> None:
    called: list[object] = []

    def slow(future: object) -> None:
        threading.Event().wait(0.001)  # long enough to expose a flush that does not wait
        called.append(future)

    with cluster.producer() as producer:
        for count in range(1, 20):
            producer.send("single", b"x").add_done_callback(slow)
            producer.flush()
            assert len(called) == count


def test_a_callback_may_flush(cluster: Cluster, single: Topic) -> None:
    called: list[object] = []

    def again(future: object) -> None:
        producer.send("single", b"y").add_done_callback(called.append)
        producer.flush()
        called.append(future)

    with cluster.producer() as producer:
        producer.send("single", b"x").add_done_callback(again)
        producer.flush(timeout=10)
        assert called  # the first callback has run; the one for the record it sent may run later
    assert len(called) == 2


def test_flush_respects_its_timeout_while_a_callback_blocks(cluster: Cluster, single: Topic) -> None:
    release = threading.Event()
    with cluster.producer() as producer:
        future = producer.send("single", b"x")
        future.add_done_callback(lambda _: release.wait(60) or None)
        future.result()  # the write itself may take longer than the timeout
        producer.flush(timeout=0.05)
        release.set()


def test_no_lock_is_held_while_a_callback_runs(cluster: Cluster, single: Topic) -> None:
    """Neither the producer's nor the broker's lock is held, so other threads can complete sends."""
    written: list[int] = []

    def on_delivery(_: object) -> None:
        thread = threading.Thread(
            target=lambda: written.append(producer.send("single", b"y").result(5).offset)
        )
        thread.start()
        thread.join()

    with cluster.producer() as producer:
        producer.send("single", b"x").add_done_callback(on_delivery)
        producer.flush()
    assert written == [1]


def test_a_callback_may_wait_for_another_record_also_after_its_producer_was_closed() -> None:
    """It must not run in a replication thread, because the other record needs that thread to complete."""
    with streamlog.open(":memory:", brokers=2, sync="off") as cluster:
        topic = cluster.create_topic("t", replication_factor=2, config={"min.insync.replicas": 2})
        follower = cluster.brokers[1 - topic[0].leader]
        with cluster.producer() as other:
            other.send("t", b"0").result()
            follower.pause()
            written: list[int] = []
            producer = cluster.producer()
            late = producer.send("t", b"1")
            late.add_done_callback(lambda _: written.append(other.send("t", b"2").result(20).offset))
            with pytest.raises(StreamlogTimeoutError):
                producer.close(timeout=0.01)
            follower.resume()
            until(lambda: written == [2])


def test_callbacks_added_while_callbacks_run_are_run(cluster: Cluster, single: Topic) -> None:
    called: list[int] = []
    with cluster.producer(linger_ms=1) as producer:
        future = producer.send("single", b"x")

        def again(_: object) -> None:
            called.append(1)
            if len(called) < 5:
                future.add_done_callback(again)

        future.add_done_callback(again)
    assert len(called) == 5
