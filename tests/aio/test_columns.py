"""Tests for the asyncio column API: sends do not block the loop, and cancelled polls lose no columns."""

import asyncio
from typing import Any

import pytest

import streamlog.aio
from streamlog import TopicPartition
from streamlog.errors import DeliveryError, SerializationError
from tests.aio.loops import in_loop, watched


def column(count: int) -> list[bytes | None]:
    return [b"%d" % number for number in range(count)]


@in_loop
async def test_columns_are_sent_in_order_and_nothing_runs_in_the_loops_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("t")
        with watched(monkeypatch):
            async with cluster.producer(buffer_memory=200_000) as producer:
                first = producer.send_columns("t", column(10), timestamps=5)
                # larger than the buffer, so it is sent in portions
                large = producer.send_columns("t", column(60_000))
                values = column(10)
                last = producer.send_columns("t", values, column(10))
                values.clear()
                assert [metadata.offset for metadata in (await first).result()] == list(range(10))
                assert [metadata.offset for metadata in (await large).result()] == list(range(10, 60_010))
                assert len(await last) == 10
        async with cluster.consumer(stop_at_end=True) as consumer:
            await consumer.assign([("t", 0)])
            found = []
            while polled := await consumer.poll_columns(fields=["value"]):
                found += [value for columns in polled for value in columns.values or ()]
    assert found == column(10) + column(60_000) + column(10)


@in_loop
async def test_send_columns_auto_creates_topics_and_reports_errors() -> None:
    async with (
        streamlog.aio.open(":memory:", auto_create_topics=True) as cluster,
        cluster.producer() as producer,
    ):
        assert len(await producer.send_columns("made", column(3))) == 3
        with pytest.raises(SerializationError):
            producer.send_columns("made", ["text"])  # type: ignore[list-item]
        with pytest.raises(SerializationError):
            await producer.send_columns("other", ["text"])  # type: ignore[list-item]
        producer.send_columns("third", ["text"])  # type: ignore[list-item]
        with pytest.raises(DeliveryError, match="1 record could not be sent"):
            await producer.flush()


@in_loop
async def test_columns_of_a_cancelled_poll_are_returned_again() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("t")
        async with cluster.producer() as producer:
            await producer.send_columns("t", column(100))
        async with cluster.consumer() as consumer:
            await consumer.assign([("t", 0)])
            assert sum(map(len, await consumer.poll_columns(max_records=10))) == 10
            for steps in range(12):
                polling = asyncio.ensure_future(consumer.poll_columns(max_records=5))
                for _ in range(steps):
                    await asyncio.sleep(0)
                polling.cancel()
                try:
                    got = await polling
                    await consumer.seek(("t", 0), got[0].offsets[0])
                except asyncio.CancelledError:
                    pass
            [columns] = await consumer.poll_columns(max_records=5)
            assert columns.offsets == range(10, 15)


@in_loop
async def test_a_transaction_commits_chosen_offsets() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("t")
        async with cluster.producer() as plain:
            await plain.send_columns("t", column(10))
        group: Any = cluster.consumer_group("g", ["t"], enable_auto_commit=False)
        async with group.consumer() as consumer, cluster.producer(transactional_id="x") as producer:
            await consumer.poll_columns(10)
            async with producer.transaction() as transaction:
                await transaction.commit_offsets(consumer, {TopicPartition("t", 0): 4})
            assert await consumer.committed(("t", 0)) == 4


@in_loop
async def test_to_arrow_runs_outside_the_loop_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    pytest.importorskip("pyarrow", reason="needs the extra `arrow`")
    async with streamlog.aio.open(":memory:") as cluster:
        topic = await cluster.create_topic("t")
        async with cluster.producer() as producer:
            await producer.send_columns("t", column(5))
        with watched(monkeypatch):
            table = await topic.to_arrow(end=3)
        assert table.column("value").to_pylist() == [0, 1, 2]
