"""Tests for transactions in which several tasks begin, send, read, commit and close concurrently."""

import asyncio
import threading
from typing import Any

import pytest

import streamlog.aio
from streamlog import TopicPartition
from streamlog.aio.consumer import calls_of
from streamlog.backends.local import transaction_manager
from streamlog.backends.local.transaction_manager import hold_offsets
from streamlog.client.consuming.commits import Commits
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.transactions.transaction import Transaction as BlockingTransaction
from streamlog.errors import (
    ClosedError,
    CommitFailedError,
    IllegalStateError,
    ProducerFencedError,
    SerializationError,
    TransactionAbortableError,
)
from tests.aio.loops import in_loop, until
from tests.aio.transacting import OWN, filled, open_producers, values

TP = TopicPartition("in", 0)


class Gate:
    """A gate that blocks a `TransactionManager` method (by default, ending a transaction) until opened."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, function: str = "_send_end_txn") -> None:
        self.arrived = 0
        self._event = threading.Event()
        original = getattr(transaction_manager.TransactionManager, function)

        def held(*arguments: Any, **options: Any) -> Any:
            self.arrived += 1
            assert self._event.wait(60)
            return original(*arguments, **options)

        monkeypatch.setattr(transaction_manager.TransactionManager, function, held)

    def open(self) -> None:
        self._event.set()


@in_loop
async def test_blocked_commits_do_not_block_consumers(monkeypatch: pytest.MonkeyPatch) -> None:
    """More commits are blocked than there are worker threads, as when a coordinator is unreachable."""
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        producers = [cluster.producer(transactional_id=f"t-{number}") for number in range(6)]
        gate = Gate(monkeypatch)
        committing = [asyncio.ensure_future(transact(producer)) for producer in producers]
        await until(lambda: gate.arrived == 6)
        async with cluster.consumer(stop_at_end=True) as reader:
            await asyncio.wait_for(reader.assign([TP]), 5)
            assert len(await asyncio.wait_for(reader.poll(1.0), 5)) == 10
        gate.open()
        await asyncio.gather(*committing)
        for producer in producers:
            await producer.close()
        assert len(await values(cluster, "out")) == 6


async def transact(producer: Any, value: bytes = b"x") -> None:
    async with producer.transaction():
        producer.send("out", value)


@in_loop
async def test_second_of_two_concurrent_begins_waits_for_the_first() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        for numbers in ((0, 1), (1, 0)):
            # A producer's first transaction claims the transactional ID, which is slow.
            producer = cluster.producer(transactional_id="t")
            async with cluster.consumer_group("g", ["in"], **OWN).consumer() as consumer:
                both = [producer.transaction(consumer), producer.transaction()]
                first, second = (asyncio.ensure_future(both[number].__aenter__()) for number in numbers)
                transaction = await first
                await producer.send("out", b"x")
                assert not second.done()
                await transaction.commit()
                transaction = await second
                producer.send("out", b"y")
                await transaction.commit()
            await producer.close()
        assert await values(cluster, "out") == [b"x", b"y"] * 2


@in_loop
async def test_records_sent_by_subtasks_belong_to_the_transaction() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        async with cluster.producer(transactional_id="t") as producer:

            async def send(number: int) -> None:
                await producer.send("out", b"%02d" % number)

            async with producer.transaction():
                await asyncio.gather(*map(send, range(20)))
                assert await values(cluster, "out") == []
            assert sorted(await values(cluster, "out")) == [b"%02d" % number for number in range(20)]


@in_loop
async def test_abort_fails_the_futures_of_pending_records() -> None:
    async with streamlog.aio.open(":memory:", auto_create_topics=True) as cluster:
        await filled(cluster)
        async with cluster.producer(
            transactional_id="t", linger_ms=60_000, buffer_memory=40_000, batch_size=10_000
        ) as producer:
            waiting: list[asyncio.Future[Any]] = []
            async with producer.transaction() as transaction:
                for number in range(100):  # some are batched; others wait for buffer space or a topic
                    waiting.append(asyncio.ensure_future(producer.send("out", b"%d" % number + bytes(1_000))))  # type: ignore[arg-type]
                waiting.append(asyncio.ensure_future(producer.send("new", b"x")))  # type: ignore[arg-type]
                many = asyncio.ensure_future(producer.send_many("out", [(None, b"x")] * 3_000))  # type: ignore[arg-type]
                await transaction.abort()
            results = await asyncio.gather(*waiting, many, return_exceptions=True)
            assert isinstance(results[-1], TransactionAbortableError)
            assert isinstance(results[-2], TransactionAbortableError)
            assert {type(one) for one in results} <= {TransactionAbortableError, streamlog.RecordMetadata}
            assert producer.pending_records == 0
            await transact(producer, b"next")
        assert await values(cluster, "out") == [b"next"]


@in_loop
async def test_deferred_send_outside_a_transaction_is_rejected_immediately() -> None:
    async with streamlog.aio.open(":memory:", auto_create_topics=True) as cluster:
        await filled(cluster)
        async with cluster.producer(transactional_id="t") as producer:
            for send in (
                lambda: producer.send("new", b"x"),
                lambda: producer.send_many("new", [(None, b"x")]),
                lambda: producer.send_many("out", [(None, b"x")] * 3_000),
            ):
                with pytest.raises(IllegalStateError, match="can only send inside a transaction"):
                    send()
            await transact(producer)
        assert cluster.topics == ["in", "out"] and await values(cluster, "out") == [b"x"]


@in_loop
async def test_batching_error_aborts_the_transaction_only_if_not_retrieved() -> None:
    """As in the blocking API, the body may catch the error and continue, even for a deferred record."""
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        wrong: list[Any] = [(None, b"v")] * 1_500 + [(b"a", b"b", b"c")]
        async with cluster.producer(transactional_id="t") as producer:
            async with producer.transaction():
                with pytest.raises(SerializationError):
                    await producer.send_many("out", wrong)
            with pytest.raises(
                TransactionAbortableError, match=r"501 records could not be written.*tuple of length 3"
            ):
                async with producer.transaction():
                    producer.send_many("out", wrong)
            await transact(producer, b"last")
        assert len(await values(cluster, "out")) == 1_001


@in_loop
async def test_exit_waits_for_a_commit_started_by_another_task(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        async with cluster.producer(transactional_id="t") as producer:
            gate = Gate(monkeypatch)
            async with producer.transaction() as transaction:
                producer.send("out", b"x")
                ending = asyncio.ensure_future(transaction.commit())
                await until(lambda: gate.arrived == 1)
                with pytest.raises(IllegalStateError, match="has ended"):
                    await transaction.abort()
                assert not ending.done()
                asyncio.get_running_loop().call_later(0.05, gate.open)
            assert ending.done() and await values(cluster, "out") == [b"x"]
            await ending


@in_loop
async def test_transaction_updates_consumers_under_their_call_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    """A task that polls concurrently must not see a partly updated consumer."""
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        locked: list[bool] = []
        mine: dict[Any, Any] = {}

        def noting(owner: type, name: str, of: Any) -> None:
            original = getattr(owner, name)

            def noted(it: Any, *arguments: Any) -> Any:
                locked.append(calls_of(of(it)).call_lock.locked())
                return original(it, *arguments)

            monkeypatch.setattr(owner, name, noted)

        group, other_group = (cluster.consumer_group(name, ["in"], **OWN) for name in ("g", "h"))
        async with group.consumer() as consumer, other_group.consumer() as other:
            async with cluster.producer(transactional_id="t") as producer:
                for one in (consumer, other):
                    await one.poll(1.0, max_records=4)
                    mine[engine_of(calls_of(one).blocking).commits] = one  # type: ignore[union-attr]
                noting(Commits, "stored", lambda commits: mine[commits])
                noting(BlockingTransaction, "_settle", lambda _: consumer)
                async with producer.transaction(consumer) as transaction:
                    await transaction.commit_offsets(other)
                assert locked == [True, True]
                assert (await group.offsets(), await other_group.offsets()) == ({TP: 4}, {TP: 4})
                for one in (consumer, other):
                    assert (
                        calls_of(one).blocking is not None
                        and not engine_of(calls_of(one).blocking).assigned[TP].has_uncommitted
                    )
                    await one.poll(1.0, max_records=4)
                await producer.transaction(consumer).__aenter__()
                locked.clear()
            assert locked == [True] and await consumer.position(TP) == 4, "closing its producer aborts it"
            assert await other.position(TP) == 8


@in_loop
async def test_cancelled_initialization_does_not_fence_the_retry(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        producer = cluster.producer(transactional_id="t")
        gate = Gate(monkeypatch, "take_over")
        entering = asyncio.ensure_future(producer.__aenter__())
        await until(lambda: gate.arrived == 1)
        entering.cancel()
        with pytest.raises(asyncio.CancelledError):
            await entering
        again = asyncio.ensure_future(producer.__aenter__())
        await asyncio.sleep(0.01)
        assert gate.arrived == 1, "one at a time"
        gate.open()
        await again
        await transact(producer)
        await producer.close()
        assert await values(cluster, "out") == [b"x"]


@in_loop
async def test_producer_is_closed_if_it_cannot_claim_its_transactional_id() -> None:
    async with streamlog.aio.open(":memory:", transaction_max_timeout_ms=1_000) as cluster:
        producer = cluster.producer(transactional_id="t", transaction_timeout_ms=2_000)
        with pytest.raises(streamlog.errors.InvalidTransactionTimeoutError):
            async with producer:
                raise AssertionError("entered")
        with pytest.raises(ClosedError):
            producer.transaction()


@in_loop
async def test_abort_rewinds_the_consumer_after_a_cancelled_poll() -> None:
    taken, cancelled = threading.Event(), threading.Event()

    def slow(value: bytes) -> bytes:
        if value == b"7":
            taken.set()
            cancelled.wait(60)
        return value

    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        group = cluster.consumer_group("g", ["in"], **OWN)
        async with (
            group.consumer(value_deserializer=slow) as consumer,
            cluster.producer(transactional_id="t") as producer,
        ):
            with pytest.raises(LookupError):
                async with producer.transaction(consumer):
                    assert len(await consumer.poll(1.0, max_records=4)) == 4
                    cut = asyncio.ensure_future(consumer.poll(1.0, max_records=4))
                    await until(taken.is_set)  # the records are fetched but not yet returned
                    cut.cancel()
                    with pytest.raises(asyncio.CancelledError):
                        await cut
                    cancelled.set()
                    raise LookupError
            assert [record.offset for record in await consumer.poll(1.0, max_records=3)] == [0, 1, 2]


@in_loop
async def test_new_partition_owner_waits_for_pending_transactional_offsets() -> None:
    """KIP-447 with asyncio: the poll is parked until the transaction ends."""
    async with streamlog.aio.open(":memory:", brokers=3, sync="off") as cluster:
        for topic in ("in", "out"):
            await cluster.create_topic(topic, partitions=1, replication_factor=3)
        async with cluster.producer() as producer:
            await producer.send_many("in", [(None, b"%d" % number) for number in range(10)])
        group = cluster.consumer_group("g", ["in"], **OWN)
        first = group.consumer()
        async with cluster.producer(transactional_id="t") as producer:
            await first.poll(5.0, max_records=6)
            transaction = producer.transaction()
            await transaction.__aenter__()
            await transaction.commit_offsets(first)
            await asyncio.to_thread(hold_offsets, transaction._blocking)
            await first.close()
            producer.send("out", b"x")
            async with group.consumer() as second:
                waiting = asyncio.ensure_future(second.poll(20.0))
                await until(lambda: TP in second.assignment)
                await asyncio.sleep(0.05)
                assert not waiting.done()
                await transaction.commit()
                assert [record.offset for record in await waiting] == [6, 7, 8, 9]


@in_loop
async def test_fenced_producer_fails_on_commit_and_can_still_close() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        group = cluster.consumer_group("g", ["in"], **OWN)
        async with group.consumer() as consumer:
            first = cluster.producer(transactional_id="t")
            async with first:
                with pytest.raises(ProducerFencedError):
                    async with first.transaction(consumer):
                        await consumer.poll(1.0, max_records=4)
                        async with cluster.producer(transactional_id="t") as second:
                            await transact(second)
                assert await consumer.position(TP) == 0
                for begin in (first.transaction(), first.transaction(consumer)):
                    with pytest.raises(ProducerFencedError):
                        await begin.__aenter__()
            late = cluster.producer(transactional_id="t")
            await late.transaction(consumer).__aenter__()
            async with cluster.producer(transactional_id="t"):
                await late.close()
        assert await values(cluster, "out") == [b"x"] and await open_producers(cluster) == 0


@in_loop
async def test_listener_can_commit_the_transaction() -> None:
    """On revocation, the output for the partitions is committed before they are released."""
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        group = cluster.consumer_group("g", ["in"])
        transaction: Any = None

        async def revoked(partitions: list[TopicPartition]) -> None:
            await transaction.commit()

        producer = cluster.producer(transactional_id="t")
        async with cluster.consumer(group_id="g", **OWN) as consumer, producer:
            await consumer.subscribe("in", on_revoked=revoked)
            async with producer.transaction(consumer) as transaction:
                for record in await consumer.poll(1.0, max_records=4):
                    producer.send("out", record.value)
                await consumer.unsubscribe()
        assert await group.offsets() == {TP: 4} and len(await values(cluster, "out")) == 4


@in_loop
async def test_commit_fails_and_offsets_are_unchanged_after_the_member_leaves() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster)
        group = cluster.consumer_group("g", ["in"], **OWN)
        async with group.consumer() as consumer, cluster.producer(transactional_id="t") as producer:
            with pytest.raises(CommitFailedError):
                async with producer.transaction(consumer):
                    await consumer.poll(1.0)
                    producer.send("out", b"never")
                    await consumer.unsubscribe()
        assert await values(cluster, "out") == [] and sum((await group.lag()).values()) == 10
