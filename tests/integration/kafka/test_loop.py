"""`streamlog.aio` on a real Kafka. `tests/backends/kafka/test_loop.py` tests the same through a listener."""

import asyncio
import time

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog.aio
from streamlog import TopicPartition
from streamlog.errors import UnknownTopicOrPartitionError
from tests.aio.loops import in_loop, until

FAST = {"heartbeat_interval_ms": 100, "fetch_max_wait_ms": 50}
OWN = {**FAST, "enable_auto_commit": False}


async def fill(cluster: streamlog.aio.Cluster, name: str, count: int, partitions: int = 1) -> None:
    await cluster.create_topic(name, partitions=partitions)
    async with cluster.producer() as producer:
        for number in range(count):
            producer.send(name, b"%d" % number, partition=number % partitions)


async def values(cluster: streamlog.aio.Cluster, name: str) -> list[bytes | None]:
    async with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        await reader.assign((name, 0))
        return [record.value async for record in reader]


@in_loop
async def test_unawaited_sends_arrive_in_order(url: str, name: str) -> None:
    async with streamlog.aio.connect(url) as cluster:
        await cluster.create_topic(name)
        async with cluster.producer(buffer_memory=100_000) as producer:  # most sends wait for buffer space
            for number in range(10_000):
                producer.send(name, b"%d" % number)
            with pytest.raises(UnknownTopicOrPartitionError):
                await producer.send(f"{name}-nowhere", b"x")
        assert await values(cluster, name) == [b"%d" % number for number in range(10_000)]


@in_loop
async def test_cancelled_polls_lose_nothing_and_repeat_nothing(url: str, name: str) -> None:
    async with streamlog.aio.connect(url) as cluster:
        await fill(cluster, name, 600)
        seen: list[int] = []
        cancelled = 0
        async with cluster.consumer_group(name, [name], **OWN).consumer() as consumer:
            while len(seen) < 600:
                polling = asyncio.ensure_future(consumer.poll(5, max_records=20))
                await asyncio.wait([polling], timeout=0.001 * (len(seen) // 20 % 4 + cancelled % 3))
                polling.cancel()
                try:
                    seen += [record.offset for record in await polling]
                except asyncio.CancelledError:
                    cancelled += 1
                await consumer.commit()
        assert cancelled and seen == list(range(600))
        assert await cluster.consumer_group(name).offsets() == {TopicPartition(name, 0): 600}


@in_loop
async def test_a_rebalance_awaits_its_listeners(url: str, name: str) -> None:
    async with streamlog.aio.connect(url) as cluster:
        await fill(cluster, name, 20, partitions=2)
        group = cluster.consumer_group(name, [name], **OWN)
        told: list[tuple[str, int]] = []

        async def revoked(partitions: list[TopicPartition]) -> None:
            await one.commit()
            told.append(("revoked", sum((await group.offsets()).values())))

        async def assigned(partitions: list[TopicPartition]) -> None:
            await asyncio.sleep(0)
            told.append(("assigned", len(partitions)))

        async def read(consumer: streamlog.aio.Consumer) -> None:
            while True:
                await consumer.poll(25)

        async with group.consumer(on_assigned=assigned, on_revoked=revoked) as one:
            count = 0
            while count < 20:
                count += len(await one.poll(25))
            async with group.consumer() as two:
                reading = [asyncio.ensure_future(read(consumer)) for consumer in (one, two)]
                await until(lambda: len(one.assignment) == 1 == len(two.assignment))
                for task in reading:
                    task.cancel()
                await asyncio.wait(reading)
        assert told[:3] == [("assigned", 2), ("revoked", 20), ("assigned", 1)]


@in_loop
async def test_read_process_write_is_exactly_once(url: str, name: str) -> None:
    output = f"{name}-output"
    async with streamlog.aio.connect(url) as cluster:
        await fill(cluster, name, 30)
        await cluster.create_topic(output)
        group = cluster.consumer_group(name, [name], **OWN)
        rounds = 0
        async with group.consumer() as consumer, cluster.producer(transactional_id=name) as producer:
            while await group.lag() != {TopicPartition(name, 0): 0}:
                rounds += 1
                try:
                    async with producer.transaction(consumer):
                        for record in await consumer.poll(25, max_records=10):
                            producer.send(output, record.value)
                        if rounds % 2:
                            raise LookupError
                except LookupError:
                    pass
        assert rounds >= 6 and await values(cluster, output) == [b"%d" % number for number in range(30)]


@pytest.mark.long
@in_loop
async def test_slow_handler_stays_a_member_while_it_calls_note_alive(url: str, name: str) -> None:
    """librdkafka drops a member that has not polled for `max_poll_interval_ms`, which is at least 6 s."""
    async with streamlog.aio.connect(url) as cluster:
        await fill(cluster, name, 1)
        group = cluster.consumer_group(
            name, [name], max_poll_interval_ms=6_000, session_timeout_ms=6_000, **OWN
        )
        async with group.consumer() as consumer:
            assert len(await consumer.poll(25)) == 1
            begun = time.monotonic()
            while time.monotonic() < begun + 9:
                await asyncio.sleep(0.1)
                consumer.note_alive()
            await consumer.commit()
        assert await group.offsets() == {TopicPartition(name, 0): 1}
