"""Tests for deferred sends, which wait to be added to a batch. `test_producer.py` covers most cases."""

import asyncio
import threading
from typing import Any

import pytest

import streamlog
import streamlog.aio
from streamlog.aio.deferred import PORTION_BYTES_MAX, PORTION_RECORDS_MAX, portion_of
from streamlog.backends.local.accumulator import RecordAccumulator
from streamlog.errors import DeliveryError, IllegalStateError, InvalidTopicError
from tests.aio.loops import in_loop


def test_a_portion_is_bounded_by_count_and_bytes() -> None:
    assert len(portion_of([(None, b"")] * 5_000)) == PORTION_RECORDS_MAX
    assert len(portion_of([(None, b"")] * 5_000, 4_990)) == 10
    large = [(None, b"x" * (PORTION_BYTES_MAX // 4))] * 10
    assert len(portion_of(large)) == 4
    assert len(portion_of([streamlog.Record("t", value=value) for _, value in large])) == 4
    assert len(portion_of([(None, b"x" * 2 * PORTION_BYTES_MAX)] * 2)) == 1


@in_loop
async def test_deferred_records_are_sent_even_if_all_tasks_are_cancelled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    is_cancelled, look_up = threading.Event(), RecordAccumulator.look_up
    monkeypatch.setattr(RecordAccumulator, "look_up", lambda *given: is_cancelled.wait() and look_up(*given))
    async with streamlog.aio.open(":memory:", auto_create_topics=True) as cluster:
        async with cluster.producer() as producer:
            before = asyncio.all_tasks()
            late = [producer.send("new", b"%d" % number) for number in range(3)]
            await asyncio.sleep(0)
            others = asyncio.all_tasks() - before
            for task in others:
                task.cancel()
            is_cancelled.set()
            assert others
        assert [record.value for record in await cluster.topic("new")[0].read()] == [b"0", b"1", b"2"]
        assert [(await future).offset for future in late] == [0, 1, 2]


@in_loop
async def test_deferred_send_error_is_reported_once() -> None:
    async with (
        streamlog.aio.open(":memory:", auto_create_topics=True) as cluster,
        cluster.producer() as producer,
    ):
        with pytest.raises(InvalidTopicError):
            await producer.send("not/a name", b"x")
        await producer.flush()
        producer.send("not/a name", b"x")
        with pytest.raises(DeliveryError):
            await producer.flush()
        await producer.flush()


@in_loop
async def test_batching_many_deferred_records_yields_to_the_loop() -> None:
    async with (
        streamlog.aio.open(":memory:", auto_create_topics=True) as cluster,
        cluster.producer() as producer,
    ):
        turned, placed_in = 0, set()

        async def turn() -> None:
            nonlocal turned
            while True:
                turned += 1
                await asyncio.sleep(0)

        turning = asyncio.ensure_future(turn())
        for _ in range(4 * PORTION_RECORDS_MAX):
            late: Any = producer.send("new", b"x")
            late.batching.add_done_callback(lambda _: placed_in.add(turned))
        await producer.drain()
        turning.cancel()
        assert len(placed_in) >= 4


@in_loop
async def test_deferred_futures_behave_like_other_futures() -> None:
    async with (
        streamlog.aio.open(":memory:", auto_create_topics=True) as cluster,
        cluster.producer() as producer,
    ):
        late: Any = producer.send("new", b"x", partition=0)
        for method in (late.result, late.exception):
            with pytest.raises(IllegalStateError, match="await the future"):
                method()
        await producer.flush()
        assert late.done() and late.result().offset == 0 and late.exception() is None
        wrong: Any = producer.send("not/a name", b"x")
        await producer.drain()
        assert isinstance(wrong.exception(), InvalidTopicError)
        with pytest.raises(InvalidTopicError):
            wrong.result()
        await producer.flush()  # the error was already retrieved, so flush does not raise it
