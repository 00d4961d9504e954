"""Tests for threads that share one transactional producer."""

import asyncio
import contextvars
import os
import random
import threading
import warnings
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.client.producing.producer import backend_of
from streamlog.errors import (
    ClosedError,
    IllegalStateError,
    ProducerBusyError,
    ProducerFencedError,
    StoreForkedError,
    StreamlogTimeoutError,
    TransactionAbortableError,
)
from streamlog.testing import Simulation
from tests.support.backend_kinds import KINDS, cluster_of_kind, committed
from tests.support.waiting import SECONDS_MAX, until

everywhere = pytest.mark.parametrize("cluster", KINDS, indirect=True)


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    with cluster_of_kind(getattr(request, "param", "owner"), tmp_path / "c") as opened:
        opened.create_topic("in", partitions=2)
        opened.create_topic("out", partitions=2)
        yield opened


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(4) as threads:
        yield threads


def values(cluster: Any) -> list[bytes]:
    return [record.value for record in committed(cluster, "out")]


def transact(producer: Any, value: bytes, consumer: Any = None) -> None:
    with producer.transaction(consumer):
        producer.send("out", value, partition=0)


def start_waiting(pool: ThreadPoolExecutor, producer: Any, value: bytes) -> Future[None]:
    """Start a transaction in another thread, and return once it has joined the queue."""
    transactions: Any = backend_of(producer).transactions
    length = len(transactions.queue)
    future = pool.submit(transact, producer, value)
    until(lambda: len(transactions.queue) > length or future.done())
    return future


@everywhere
def test_each_block_is_stored_whole_or_not_at_all(cluster: Any, pool: ThreadPoolExecutor) -> None:
    def transfers(thread: int) -> list[bytes]:
        rng, confirmed = random.Random(thread), []
        for number in range(10):
            name = b"%d-%d" % (thread, number)
            with suppress(LookupError):
                with producer.transaction():
                    producer.send("out", name, partition=0)
                    if rng.random() < 0.3:
                        producer.flush()
                    if rng.random() < 0.2:
                        raise LookupError
                    producer.send("out", name, partition=1)
                confirmed.append(name)
        return confirmed

    with cluster.producer(transactional_id="t") as producer:
        confirmed = [name for names in pool.map(transfers, range(4)) for name in names]
    by_partition = groupby(committed(cluster, "out"), lambda record: record.partition)
    debits, credits = ([record.value for record in records] for _, records in by_partition)
    assert debits == credits and sorted(debits) == sorted(confirmed) and 20 < len(confirmed) < 40


@everywhere
def test_threads_begin_in_the_order_of_their_arrival(cluster: Any, pool: ThreadPoolExecutor) -> None:
    with cluster.producer(transactional_id="t") as producer:
        with producer.transaction():
            waiting = [start_waiting(pool, producer, value) for value in (b"2", b"3", b"4")]
            producer.send("out", b"1", partition=0)
        transact(producer, b"5")
        for future in waiting:
            future.result(SECONDS_MAX)
    assert values(cluster) == [b"1", b"2", b"3", b"4", b"5"]


@everywhere
def test_failed_commit_does_not_affect_the_next_thread(cluster: Any, pool: ThreadPoolExecutor) -> None:
    cluster.create_topic("latest", cleanup_policy="compact")
    with cluster.producer(transactional_id="t") as producer:
        with pytest.raises(TransactionAbortableError), producer.transaction():
            waiting = start_waiting(pool, producer, b"next")
            producer.send("out", b"never", partition=0)
            producer.send("latest", b"without a key")
        waiting.result(SECONDS_MAX)
    assert values(cluster) == [b"next"]


@everywhere
def test_helper_threads_send_in_the_open_transaction(cluster: Any, pool: ThreadPoolExecutor) -> None:
    with cluster.producer(transactional_id="t") as producer, producer.transaction():
        list(pool.map(lambda number: producer.send("out", b"%d" % number), range(10)))
    assert sorted(values(cluster)) == [b"%d" % number for number in range(10)]


@everywhere
def test_close_fails_the_open_block_and_the_waiting_ones(cluster: Any, pool: ThreadPoolExecutor) -> None:
    producer = cluster.producer(transactional_id="t")
    with pytest.raises(ClosedError, match="transaction was aborted"), producer.transaction():
        producer.send("out", b"never").result()
        waiting = [start_waiting(pool, producer, b"never") for _ in range(2)]
        pool.submit(producer.close).result(SECONDS_MAX)
        errors = [future.exception(SECONDS_MAX) for future in waiting]
    assert [type(error) for error in errors] == [ClosedError] * 2 and values(cluster) == []


@everywhere
def test_close_waits_for_a_commit_in_progress(
    cluster: Any, pool: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    producer = cluster.producer(transactional_id="t")
    transactions: Any = backend_of(producer).transactions
    commit, started = transactions.commit, []

    def commit_during_close(ongoing: Any) -> None:
        started.append(start_waiting(pool, producer, b"never"))
        started.append(pool.submit(producer.close))
        assert isinstance(started[0].exception(SECONDS_MAX), ClosedError)  # so `close` has begun
        commit(ongoing)

    monkeypatch.setattr(transactions, "commit", commit_during_close)
    transact(producer, b"1")
    started[1].result(SECONDS_MAX)
    assert values(cluster) == [b"1"]


def test_delivery_callback_can_close_the_producer_during_a_commit(tmp_path: Path) -> None:
    """With replicas, a commit waits for the callbacks, so `close` must not wait for the commit."""
    closed: Future[None] = Future()
    with streamlog.open(tmp_path, sync="off", brokers=2) as cluster:
        cluster.create_topic("out", partitions=2, replication_factor=2)
        producer = cluster.producer(transactional_id="t", linger_ms=600_000)
        with producer.transaction():
            producer.send("out", b"1").add_done_callback(lambda _: closed.set_result(producer.close(10)))
        closed.result(0)
        assert values(cluster) == [b"1"]


def test_waiting_threads_are_fenced_too(cluster: Any, pool: ThreadPoolExecutor) -> None:
    with cluster.producer(transactional_id="t") as producer:
        with pytest.raises(ProducerFencedError), producer.transaction():
            producer.send("out", b"never").result()
            waiting = start_waiting(pool, producer, b"never")
            cluster.producer(transactional_id="t").close()
        assert isinstance(waiting.exception(SECONDS_MAX), ProducerFencedError)
    assert values(cluster) == []


def test_wait_ends_after_max_block_ms() -> None:
    simulation = Simulation(seed=1)
    with streamlog.open(":memory:", runtime=simulation) as cluster:
        cluster.create_topic("out", partitions=2)
        waits: list[int] = []

        def wait() -> None:
            start_ms = simulation.clock.monotonic_ms()
            with pytest.raises(ProducerBusyError, match="max_block_ms=5000") as raised:
                transact(producer, b"never")
            assert isinstance(raised.value, StreamlogTimeoutError) and isinstance(
                raised.value, IllegalStateError
            )
            waits.append(simulation.clock.monotonic_ms() - start_ms)

        with cluster.producer(transactional_id="t", max_block_ms=5_000) as producer:
            with producer.transaction():
                producer.send("out", b"1", partition=0)
                simulation.spawn("other", wait).join()
            transact(producer, b"2")
        assert len(waits) == 1 and 5_000 <= waits[0] < 5_100 and values(cluster) == [b"1", b"2"]


@pytest.mark.parametrize("is_shared", [False, True])
def test_timeout_rewinds_a_consumer_unless_the_open_transaction_uses_it(
    cluster: Any, pool: ThreadPoolExecutor, is_shared: bool
) -> None:
    with cluster.producer() as filler:
        filler.send_columns("in", [b"a", b"b"], partition=1)
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    with group.consumer() as consumer, cluster.producer(transactional_id="t", max_block_ms=20) as producer:
        assert len(consumer.poll(SECONDS_MAX)) == 2
        with producer.transaction(consumer if is_shared else None):
            error = pool.submit(transact, producer, b"never", consumer).exception(SECONDS_MAX)
            assert isinstance(error, ProducerBusyError)
            assert consumer.position(("in", 1)) == (2 if is_shared else 0)


def test_transaction_can_end_in_another_thread(cluster: Any, pool: ThreadPoolExecutor) -> None:
    with cluster.producer(transactional_id="t") as producer, producer.transaction() as transaction:
        producer.send("out", b"1", partition=0)
        waiting = start_waiting(pool, producer, b"2")
        pool.submit(transaction.commit).result(SECONDS_MAX)
        waiting.result(SECONDS_MAX)
    assert values(cluster) == [b"1", b"2"]


def test_pool_thread_that_began_a_transaction_can_wait_for_another_request(cluster: Any) -> None:
    """FastAPI runs the two halves of a dependency with `yield` in any of its threads, in a copied context."""
    with cluster.producer(transactional_id="t") as producer, ThreadPoolExecutor(1) as thread:
        transactions: Any = backend_of(producer).transactions
        first = producer.transaction()
        thread.submit(contextvars.copy_context().run, first.__enter__).result(SECONDS_MAX)
        second = thread.submit(contextvars.copy_context().run, transact, producer, b"2")
        until(lambda: len(transactions.queue) == 2 or second.done())
        producer.send("out", b"1", partition=0)
        first.__exit__(None, None, None)
        second.result(SECONDS_MAX)
    assert values(cluster) == [b"1", b"2"]


def test_blocking_producer_does_not_wait_for_another_task_of_its_thread(cluster: Any) -> None:
    async def request() -> None:
        with producer.transaction():
            producer.send("out", b"1")
            await asyncio.sleep(0)

    async def both() -> Any:
        return await asyncio.gather(request(), request(), return_exceptions=True)

    with cluster.producer(transactional_id="t") as producer:
        assert [type(result) for result in asyncio.run(both())] == [type(None), IllegalStateError]
    assert values(cluster) == [b"1"]


@pytest.mark.exclusive("forks a child, which must find the producer unusable")
def test_forked_child_does_not_wait_for_a_thread_of_its_parent(
    cluster: Any, pool: ThreadPoolExecutor
) -> None:
    is_open, has_forked = threading.Event(), threading.Event()

    def hold() -> None:
        with producer.transaction():
            producer.send("out", b"1")
            is_open.set()
            has_forked.wait(SECONDS_MAX)

    with cluster.producer(transactional_id="t", max_block_ms=10_000) as producer:
        holding = pool.submit(hold)
        is_open.wait(SECONDS_MAX)
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)
            pid = os.fork()
        if pid == 0:
            try:
                transact(producer, b"child")
            except StoreForkedError:
                os._exit(0)
            finally:
                os._exit(1)
        status = os.waitpid(pid, 0)[1]
        has_forked.set()
        holding.result(SECONDS_MAX)
    assert status == 0 and values(cluster) == [b"1"]
