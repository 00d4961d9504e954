"""Tests for `await cluster.process(...)`, which matches the blocking API but runs handlers in the loop."""

import asyncio
import threading
from typing import Any

import pytest

import streamlog.aio
from streamlog import Record
from streamlog.errors import ConfigError
from tests.aio.loops import in_loop, until
from tests.support.waiting import SECONDS_MAX


async def filled(cluster: Any, count: int = 60) -> Any:
    await cluster.create_topic("in", partitions=2)
    await cluster.create_topic("out", partitions=1)
    async with cluster.producer() as producer:
        await producer.send_many("in", [(b"%d" % number, b"%02d" % number) for number in range(count)])
    return cluster.consumer_group("g", ["in"])


async def values(cluster: Any) -> list[bytes]:
    async with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        await reader.assign([("out", 0)])
        return sorted([record.value async for record in reader])


@in_loop
async def test_coroutine_handlers_run_in_the_loop() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        group = await filled(cluster)
        here = threading.get_ident()

        async def handler(record: Record) -> bytes:
            assert threading.get_ident() == here
            await asyncio.sleep(0)
            return record.value

        await cluster.process(group, handler, "out", workers=2, stop_at_end=True)
        assert await values(cluster) == [b"%02d" % number for number in range(60)]
        assert sum((await group.lag()).values()) == 0


@in_loop
async def test_output_record_selects_its_topic() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        group = await filled(cluster)
        with pytest.raises(ConfigError, match="output without a topic"):
            await cluster.process(group, lambda record: record.value)

        async def handler(record: Record) -> Record:
            return Record("out", value=record.value)

        await cluster.process(group, handler, stop_at_end=True)
        assert len(await values(cluster)) == 60


@in_loop
async def test_plain_handlers_and_errors() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        group = await filled(cluster)
        judged: list[bytes] = []

        def handler(record: Record) -> bytes:
            if record.value == b"07":
                raise LookupError("seven")
            return record.value

        async def judge(record: Record, error: Exception) -> None:
            judged.append(record.value)

        with pytest.raises(LookupError, match="seven"):
            await cluster.process(group, handler, "out")
        await cluster.process(group, handler, "out", on_error=judge, stop_at_end=True)
        assert judged == [b"07"] and len(await values(cluster)) == 59


@in_loop
async def test_cancellation_finishes_records_in_progress() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        group = await filled(cluster)
        seen: list[Record] = []

        async def handler(record: Record) -> bytes:
            seen.append(record)
            await asyncio.sleep(0.001)
            return record.value

        running = asyncio.ensure_future(cluster.process(group, handler, "out", max_poll_records=5))
        await until(lambda: len(seen) > 12)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        assert await group.members() == []
        assert len(await values(cluster)) == 60 - sum((await group.lag()).values()) < 60
        await cluster.process(group, handler, "out", stop_at_end=True)
        assert await values(cluster) == [b"%02d" % number for number in range(60)]


@in_loop
async def test_cancellation_at_startup_does_not_stop_other_runs_of_the_group() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        group = await filled(cluster)
        other = asyncio.ensure_future(cluster.process(group, lambda record: record.value, "out"))
        for _ in range(5):
            running = asyncio.ensure_future(cluster.process(group, lambda record: record.value, "out"))
            await asyncio.sleep(0)
            running.cancel()
            done, _ = await asyncio.wait([running], timeout=SECONDS_MAX)
            assert done == {running} and not other.done()
        other.cancel()
        await asyncio.wait([other])
        assert await group.members() == []


@in_loop
async def test_group_stop_ends_processing() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        group = await filled(cluster)
        seen: list[Record] = []
        running = asyncio.ensure_future(cluster.process(group, seen.append, "out"))
        await until(lambda: len(seen) == 60)
        group.stop()
        await asyncio.wait_for(running, SECONDS_MAX)
        assert sum((await group.lag()).values()) == 0


@in_loop
async def test_a_handler_cancelled_with_all_other_tasks_does_not_skip_its_record() -> None:
    """This mimics the shutdown of `asyncio.run`, which cancels each task separately."""
    of_the_test = asyncio.all_tasks()
    async with streamlog.aio.open(":memory:") as cluster:
        group = await filled(cluster, 1)
        is_handling, proceed = asyncio.Event(), asyncio.Event()

        async def handler(record: Record) -> bytes:
            is_handling.set()
            await proceed.wait()
            return record.value

        running = asyncio.ensure_future(cluster.process(group, handler, "out", on_error="skip"))
        await is_handling.wait()
        for task in asyncio.all_tasks() - of_the_test:
            task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        proceed.set()
        await cluster.process(group, handler, "out", stop_at_end=True)
        assert await values(cluster) == [b"00"]


@in_loop
async def test_invalid_arguments_are_named_in_the_error() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        group = await filled(cluster)
        with pytest.raises(ConfigError, match="group="):
            await cluster.process("g", lambda record: None, "out")
        with pytest.raises(ConfigError, match="handler"):
            await cluster.process(group, None, "out")
