"""Tests for tasks that share one transactional producer."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest

import streamlog.aio
from streamlog.errors import ClosedError, ProducerBusyError, TransactionAbortableError
from tests.aio.loops import in_loop
from tests.aio.transacting import OWN, filled, values


@asynccontextmanager
async def opened(is_kafka: bool = False) -> AsyncIterator[Any]:
    if not is_kafka:
        async with streamlog.aio.open(":memory:") as cluster:
            await filled(cluster)
            yield cluster
        return
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
    with streamlog.open(":memory:") as owner, owner.listen() as listener:
        async with streamlog.aio.connect(f"kafka://{listener.bootstrap_servers}") as cluster:
            await filled(cluster)
            yield cluster


async def transact(producer: Any, value: bytes, consumer: Any = None) -> None:
    async with producer.transaction(consumer):
        producer.send("out", value)


async def start_waiting(producer: Any, value: bytes, consumer: Any = None) -> asyncio.Task[None]:
    task = asyncio.create_task(transact(producer, value, consumer))
    await asyncio.sleep(0)
    return task


@pytest.mark.parametrize("is_kafka", [False, True])
@in_loop
async def test_each_block_is_stored_whole_or_not_at_all(is_kafka: bool) -> None:
    """More tasks wait than the cluster has threads."""
    rng, confirmed = random.Random(1), []

    async def transfer(name: bytes) -> None:
        with suppress(LookupError):
            async with producer.transaction():
                await producer.send("entries", name, partition=0)
                if rng.random() < 0.2:
                    raise LookupError
                producer.send("entries", name, partition=1)
            confirmed.append(name)

    async with opened(is_kafka) as cluster:
        await cluster.create_topic("entries", partitions=2)
        async with cluster.producer(transactional_id="t") as producer:
            await asyncio.gather(*(transfer(b"%02d" % number) for number in range(40)))
        assert confirmed == sorted(confirmed) and 20 < len(confirmed) < 40
        assert sorted(await values(cluster, "entries")) == sorted(2 * confirmed)


@pytest.mark.parametrize("is_cancelled", [False, True])
@in_loop
async def test_task_that_stops_waiting_rewinds_its_consumer(is_cancelled: bool) -> None:
    async with opened() as cluster, cluster.consumer_group("g", ["in"], **OWN).consumer() as consumer:
        async with cluster.producer(
            transactional_id="t", max_block_ms=60_000 if is_cancelled else 20
        ) as producer:
            assert len(await consumer.poll(20, max_records=4)) == 4
            async with producer.transaction():
                waiting = await start_waiting(producer, b"never", consumer)
                if is_cancelled:
                    waiting.cancel()
                with pytest.raises(asyncio.CancelledError if is_cancelled else ProducerBusyError):
                    await waiting
                producer.send("out", b"1")
            await transact(producer, b"2")
        assert await consumer.position(("in", 0)) == 0 and await values(cluster, "out") == [b"1", b"2"]


@pytest.mark.parametrize("steps", range(8))
@in_loop
async def test_cancelled_task_passes_its_position_on(steps: int) -> None:
    async with opened() as cluster, cluster.producer(transactional_id="t") as producer:
        async with producer.transaction():
            cancelled, last = await start_waiting(producer, b"maybe"), await start_waiting(producer, b"last")
        for _ in range(steps):
            await asyncio.sleep(0)
        cancelled.cancel()
        await last
        assert await values(cluster, "out") in ([b"last"], [b"maybe", b"last"])


@in_loop
async def test_close_fails_the_open_block_and_the_waiting_ones() -> None:
    async with opened() as cluster:
        producer = cluster.producer(transactional_id="t")
        with pytest.raises(ClosedError, match="transaction was aborted"):
            async with producer.transaction():
                await producer.send("out", b"never")
                waiting = [await start_waiting(producer, b"never") for _ in range(2)]
                await asyncio.create_task(producer.close())
        errors = await asyncio.gather(*waiting, return_exceptions=True)
        assert [type(error) for error in errors] == [ClosedError] * 2 and await values(cluster, "out") == []


@pytest.mark.parametrize("method", ["send", "send_many", "send_columns"])
@in_loop
async def test_subtask_of_an_aborted_block_cannot_send_in_the_next_one(method: str) -> None:
    """When one of its tasks fails, `gather` raises and leaves the others running."""
    is_next_open = asyncio.Event()
    argument = {"send": b"credit", "send_many": [(None, b"credit")], "send_columns": [b"credit"]}[method]
    subtasks: list[asyncio.Task[None]] = []

    async def credit() -> None:
        await is_next_open.wait()
        getattr(producer, method)("out", argument)

    async def fail() -> None:
        async with producer.transaction():
            subtasks.append(asyncio.create_task(credit()))
            raise LookupError

    async def succeed() -> None:
        async with producer.transaction():
            is_next_open.set()
            with pytest.raises(TransactionAbortableError, match="belongs to another task"):
                await subtasks[0]
            producer.send("out", b"next")

    async with opened() as cluster, cluster.producer(transactional_id="t") as producer:
        results = await asyncio.gather(fail(), succeed(), return_exceptions=True)
        assert [type(result) for result in results] == [LookupError, type(None)]
        assert await values(cluster, "out") == [b"next"]


@in_loop
async def test_task_can_help_another_after_its_own_block_was_aborted() -> None:
    is_open, has_helped = asyncio.Event(), asyncio.Event()

    async def other() -> None:
        async with producer.transaction():
            is_open.set()
            await has_helped.wait()

    async with opened() as cluster, cluster.producer(transactional_id="t") as producer:
        async with producer.transaction() as transaction:
            await transaction.abort()
        task = asyncio.create_task(other())
        await is_open.wait()
        producer.send("out", b"help")
        has_helped.set()
        await task
        assert await values(cluster, "out") == [b"help"]
