"""Polls whose timeout is longer than the limit of a single attempt."""

import asyncio
from typing import Any

import pytest

import streamlog.aio
from streamlog import TopicPartition
from streamlog.aio.consumer import calls_of
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.consuming.engine import ConsumerEngine
from tests.aio.loops import in_loop, until

TP = TopicPartition("t", 0)
pytestmark = pytest.mark.filterwarnings("ignore:poll.*did you mean")


@pytest.fixture
def empty_polls(monkeypatch: pytest.MonkeyPatch) -> list[None]:
    """Count the attempts that return no records, and fail at the second one."""
    polls: list[None] = []
    original = ConsumerEngine.poll

    def poll(*arguments: Any) -> list[Any]:
        found = original(*arguments)
        if not found:
            polls.append(None)
            assert len(polls) == 1, "the poll continued after an attempt had ended it"
        return found

    monkeypatch.setattr(ConsumerEngine, "poll", poll)
    return polls


@pytest.mark.parametrize("method", ["poll", "poll_columns"])
@in_loop
async def test_long_poll_returns_at_the_end(method: str, empty_polls: list[None]) -> None:
    async with streamlog.aio.open(":memory:", sync="off") as cluster:
        await cluster.create_topic("t")
        async with cluster.consumer(stop_at_end=True) as consumer:
            await consumer.assign([TP])
            assert await getattr(consumer, method)(600) == []
            assert len(empty_polls) == 1


@pytest.mark.parametrize("method", ["poll", "poll_columns"])
@in_loop
async def test_wakeup_ends_a_long_poll(method: str, empty_polls: list[None]) -> None:
    async with streamlog.aio.open(":memory:", sync="off") as cluster:
        await cluster.create_topic("t")
        async with cluster.consumer() as consumer:
            await consumer.assign([TP])
            calls = calls_of(consumer)
            polling = asyncio.ensure_future(getattr(consumer, method)(600))
            await until(lambda: calls.waiter._sleeper is not None)
            consumer.wakeup()
            await until(lambda: polling.done() or (bool(empty_polls) and not calls.call_lock.locked()))
            assert polling.done() and polling.result() == []


@in_loop
async def test_long_poll_continues_after_an_attempt_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async with streamlog.aio.open(":memory:", sync="off") as cluster:
        await cluster.create_topic("t")
        async with cluster.consumer() as consumer:
            await consumer.assign([TP])
            calls, now_ms, results = calls_of(consumer), [0], [[], ["record"]]

            class Clock:
                def monotonic_ms(self) -> int:
                    return now_ms[0]

            def slow_attempt(_: object, seconds: float) -> list[str]:
                now_ms[0] += int(seconds * 1000)
                return results.pop(0)

            with monkeypatch.context() as patch:
                patch.setattr(engine_of(calls.blocking), "clock", Clock())
                assert await calls.poll(600_000, slow_attempt) == ["record"]
