"""`streamlog.aio` on a Kafka cluster.

This module reruns the tests of `tests/aio` through a listener, which needs no Java, and then tests the
behavior that differs. `tests/integration/kafka/test_loop.py` uses a real Kafka broker.
"""

import asyncio
import functools
import subprocess
import sys
import threading
from collections.abc import Callable, Generator
from types import ModuleType
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
import streamlog.aio
from streamlog.aio.consumer import calls_of
from streamlog.backends.kafka import consumer as kafka_consumer
from streamlog.backends.kafka import producer as kafka_producer
from streamlog.backends.kafka.admin import Admin
from streamlog.backends.kafka.connection import Connection
from streamlog.backends.kafka.consumer import KafkaBackend
from streamlog.backends.kafka.options import consumer_options
from streamlog.backends.kafka.producer import KafkaProducer
from streamlog.backends.kafka.transactions import KafkaTransactionalProducer
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.producing.producer_batch import SendFuture
from streamlog.errors import (
    BufferExhaustedError,
    DeliveryError,
    IllegalStateError,
    TransactionAbortableError,
    UnknownTopicOrPartitionError,
    UnsupportedOperationError,
)
from tests.aio import (
    loops,
    test_consumer,
    test_deferred,
    test_group,
    test_processing,
    test_producer,
    test_transaction_cancelled,
    test_transaction_tasks,
    test_transactions,
)
from tests.aio.loops import in_loop, until, watched

IN_PROCESS_ONLY = {
    test_consumer: {
        "test_a_thousand_idle_consumers_need_few_threads": "on Kafka, each consumer has a thread",
        "test_a_commit_waits_for_a_rebalance_without_a_thread": "Kafka rejects commits before the join",
        "test_commit_during_rebalance_includes_reassigned_partitions": "librdkafka commits do not rebalance",
        "test_leaving_while_a_remote_leader_computes_the_assignment_raises_nothing": "calls the coordinator directly",
        "test_ctrl_c_while_waiting_commits_processed_records": "it opens a directory",
        "test_unused_consumer_creates_no_blocking_consumer": "counts in-process consumers",
    },
    test_group: {
        "test_handler_exceeding_max_poll_interval_raises_commit_failed": "the member is removed and rejoins",
    },
    test_processing: {},
    test_deferred: {
        "test_deferred_records_are_sent_even_if_all_tasks_are_cancelled": "needs topic auto-creation",
        "test_batching_many_deferred_records_yields_to_the_loop": "needs topic auto-creation",
        "test_deferred_futures_behave_like_other_futures": "needs topic auto-creation",
    },
    test_producer: {
        "test_send_many_rejects_invalid_items": "errors for a topic's first records are raised on await",
        "test_send_raises_errors_immediately": "errors for a topic's first records are raised on await",
        "test_send_many_auto_creates_its_topic_outside_the_loop_thread": "needs topic auto-creation",
        "test_topic_is_auto_created_outside_the_loop_thread": "needs topic auto-creation",
        "test_callbacks_also_run_for_awaited_futures": "needs topic auto-creation",
        "test_asyncio_wait_rejects_every_kind_of_send_future": "needs topic auto-creation",
        "test_many_tasks_await_one_batch_with_one_call_into_the_loop": "librdkafka reports each record separately",
        "test_batches_of_an_unclosed_cluster_are_written_at_exit": "it opens a directory",
    },
    test_transactions: {
        "test_deferred_record_that_cannot_be_batched_aborts_the_transaction": "needs topic auto-creation",
        "test_leader_crash_during_a_transaction_preserves_exactly_once": "it stops brokers",
        "test_close_respects_its_timeout_if_the_transaction_cannot_be_aborted": "it stops brokers",
        "test_cancelled_transaction_is_atomic_and_the_next_one_succeeds": "counts event loop iterations",
    },
    test_transaction_cancelled: {},
    test_transaction_tasks: {
        "test_abort_fails_the_futures_of_pending_records": "librdkafka rejects this linger_ms",
        "test_transaction_updates_consumers_under_their_call_lock": "inspects in-process steps",
        "test_new_partition_owner_waits_for_pending_transactional_offsets": "inspects in-process steps",
    },
}
"""The tests that are not rerun here, with the reason for each."""


class ThroughListener:
    """A replacement for `streamlog.aio.open` that connects through `streamlog.aio.connect("kafka://...")`."""

    def __init__(self, path: str, **options: Any) -> None:
        self._core = streamlog.open(path, **options)
        address = self._core.listen(auto_create_topics=False).bootstrap_servers
        self._opening = streamlog.aio.connect(f"kafka://{address}")

    def __await__(self) -> Generator[Any, None, streamlog.aio.Cluster]:
        return self._opening.__await__()

    async def __aenter__(self) -> streamlog.aio.Cluster:
        return await self._opening.__aenter__()

    async def __aexit__(self, *exit_exception: Any) -> None:
        try:
            await self._opening.__aexit__(*exit_exception)
        finally:
            self._core.close()


class KafkaGate(test_transaction_tasks.Gate):
    """A gate that blocks librdkafka's transaction calls."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, function: str = "_send_end_txn") -> None:
        self.arrived, self._event = 0, threading.Event()
        awaited = {"_send_end_txn": "commit_transaction", "take_over": "init_transactions"}[function]
        original = KafkaTransactionalProducer.step

        def held(producer: Any, step: str, *arguments: Any, **options: Any) -> None:
            if step == awaited:
                self.arrived += 1
                assert self._event.wait(60)
            original(producer, step, *arguments, **options)

        monkeypatch.setattr(KafkaTransactionalProducer, "step", held)


@pytest.fixture(autouse=True)
def on_kafka(monkeypatch: pytest.MonkeyPatch) -> None:
    """Route in-memory clusters through a listener, and shorten heartbeat intervals and fetch waits."""
    monkeypatch.setattr(streamlog.aio, "open", ThroughListener)
    monkeypatch.setattr(test_transaction_tasks, "Gate", KafkaGate)
    blocking_calls = [
        (Admin, "ask_all"),
        (Connection, "result"),
        (KafkaBackend, "receive"),
        (KafkaBackend, "_fetch_from"),
    ]
    monkeypatch.setattr(loops, "WATCHED", [*loops.WATCHED, *blocking_calls])
    hasty = {"heartbeat.interval.ms": 50, "fetch.wait.max.ms": 10}
    monkeypatch.setattr(
        kafka_consumer, "consumer_options", lambda config: {**consumer_options(config), **hasty}
    )


def behaviours(module: ModuleType) -> dict[str, Callable[..., None]]:
    """Return the tests of a module, with the module's name added to each test name."""
    area = module.__name__.rpartition(".test_")[2]
    left_out = IN_PROCESS_ONLY[module]
    tests = {name: one for name, one in vars(module).items() if name.startswith("test_")}
    assert left_out.keys() <= tests.keys(), "a test was renamed"
    return {f"test_{area}_{name[5:]}": again(one) for name, one in tests.items() if name not in left_out}


def again(test: Callable[..., None]) -> Callable[..., None]:
    """Wrap a test to mark it as long, since joining a group or starting a transaction at a broker is slow."""

    @functools.wraps(test)
    def run(*arguments: Any, **options: Any) -> None:
        test(*arguments, **options)

    return pytest.mark.long(run)


for _module in IN_PROCESS_ONLY:
    globals().update(behaviours(_module))


# -- Behavior that differs on Kafka --------------------------------------------------------------------------


@in_loop
async def test_missing_topic_error_is_raised_by_await_or_else_by_flush() -> None:
    """Only the brokers know which topics exist, and `send` does not query them on the event loop."""
    async with streamlog.aio.open(":memory:") as cluster:
        producer = cluster.producer()
        with pytest.raises(UnknownTopicOrPartitionError):
            await producer.send("nowhere", b"x")
        producer.send("nowhere", b"x")
        with pytest.raises(DeliveryError, match="'nowhere'"):
            await producer.flush()
        await producer.close()
        async with cluster.producer(transactional_id="t") as producer:
            with pytest.raises(TransactionAbortableError, match="'nowhere'"):
                async with producer.transaction():
                    producer.send("nowhere", b"x")


@in_loop
async def test_first_future_of_a_topic_behaves_like_later_ones() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("orders")
        async with cluster.producer() as producer:
            for number in range(2):
                future: Any = producer.send("orders", b"x")
                with pytest.raises(IllegalStateError, match="await the future"):
                    future.result()
                with pytest.raises(IllegalStateError, match="await the future"):
                    future.exception()
                await producer.flush()
                assert future.done() and future.result().offset == number and future.exception() is None
            missing: Any = producer.send("nowhere", b"x")
            await producer.drain()
            assert isinstance(missing.exception(), UnknownTopicOrPartitionError)
            await producer.flush()  # the error was already retrieved


@in_loop
async def test_sending_to_a_new_partition_does_not_block_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        topic = await cluster.create_topic("orders", partitions=1)
        async with cluster.producer() as producer:
            await producer.send("orders", b"x")
            await topic.add_partitions(3)
            with watched(monkeypatch):
                assert (await producer.send("orders", b"x", partition=2)).partition == 2


@in_loop
async def test_full_librdkafka_queue_raises_instead_of_blocking(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(kafka_producer, "SPARE_KBYTES", 1)
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("orders")
        async with cluster.producer(buffer_memory=1_000, linger_ms=100) as producer:
            await producer.send("orders", b"x")
            with watched(monkeypatch), pytest.raises(BufferExhaustedError):
                producer.send("orders", b"x" * 5_000)


@in_loop
async def test_callback_added_during_the_delivery_report_is_called(monkeypatch: pytest.MonkeyPatch) -> None:
    called: list[object] = []
    delivered = KafkaProducer.on_delivered

    def add_first(producer: Any, delivery: Any, error: Any) -> None:
        SendFuture(delivery, 0).add_done_callback(called.append)
        delivered(producer, delivery, error)

    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("orders")
        async with cluster.producer() as producer:
            monkeypatch.setattr(KafkaProducer, "on_delivered", add_first)
            await producer.send("orders", b"x")
            await until(lambda: bool(called))


@in_loop
async def test_note_alive_does_not_block_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("orders")
        async with cluster.consumer_group("g", ["orders"]).consumer() as consumer:
            await consumer.poll(0)
            core: Any = calls_of(consumer).blocking
            engine_of(core).backend.serve_ms = -core.config.max_poll_interval_ms  # the last poll was long ago
            with watched(monkeypatch):
                consumer.note_alive()


@in_loop
async def test_each_consumer_has_a_thread_until_it_is_closed() -> None:
    before = set(threading.enumerate())

    def threads() -> int:
        return sum("aio-consumer" in one.name for one in set(threading.enumerate()) - before)

    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("orders")
        consumers = [cluster.consumer() for _ in range(8)]
        for _ in range(4):
            for consumer in consumers:
                await consumer.assign(("orders", 0))
            polls = [asyncio.ensure_future(consumer.poll(25)) for consumer in consumers]
            await until(lambda: all(map(test_consumer.is_parked, consumers)))
            assert threads() == 8
            for consumer in consumers:
                consumer.wakeup()
            assert await asyncio.gather(*polls) == [[]] * 8
        for consumer in consumers:
            await consumer.close()
        await until(lambda: threads() == 0)


@in_loop
async def test_attributes_work_and_unsupported_operations_raise() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        topic = await cluster.create_topic("orders", partitions=2)
        async with cluster.producer() as producer:
            await producer.send("orders", b"x", partition=1)
            assert producer.partitions_for("orders") == [0, 1]
        assert cluster.topics == ["orders"] and cluster.topic("orders") == topic and len(topic) == 2
        assert (topic[1].leader, topic[1].replicas, topic[1].high_watermark) == (0, (0,), 1)
        assert [broker.id for broker in cluster.brokers] == [0]
        with pytest.raises(UnsupportedOperationError):
            await cluster.clean()
        with pytest.raises(UnsupportedOperationError):
            cluster.listen()


FORGOTTEN = """
import asyncio, sys, streamlog.aio
assert "confluent_kafka" not in sys.modules
async def main():
    cluster = await streamlog.aio.connect(sys.argv[1])
    producer = cluster.producer(linger_ms=60_000)
    consumer = cluster.consumer()
    await consumer.assign(("orders", 0))
    asyncio.ensure_future(consumer.__anext__())
    await producer.send("orders", b"first")
    for number in range(9):
        producer.send("orders", b"x")
loop = asyncio.new_event_loop()
loop.run_until_complete(main())     # which cancels no task, as `asyncio.run` would
"""


def test_unclosed_cluster_flushes_and_lets_the_program_exit() -> None:
    with streamlog.open(":memory:") as cluster:
        topic = cluster.create_topic("orders")
        url = f"kafka://{cluster.listen().bootstrap_servers}"
        subprocess.run([sys.executable, "-W", "ignore", "-c", FORGOTTEN, url], check=True, timeout=30)
        assert topic[0].high_watermark == 10
