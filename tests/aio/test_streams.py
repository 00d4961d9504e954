"""Tests for running Streams applications from an event loop."""

import asyncio

import pytest

import streamlog.aio
from streamlog.errors import IllegalStateError, StreamProcessingError
from streamlog.streams import Streams
from tests.aio.loops import in_loop


def counting(cluster):
    app = Streams(cluster, "app")
    app.stream("in", value="json").group_by(lambda value: str(10 // value)).count("counts")
    return app


@in_loop
async def test_application_runs_alongside_the_loop_until_cancelled():
    async with streamlog.aio.open(":memory:") as cluster, cluster.producer() as producer:
        await cluster.create_topic("in")
        app = counting(cluster)
        running = asyncio.create_task(cluster.run(app))
        assert app.store("counts").get("2") is None  # the task has not even started
        await producer.send("in", b"5")
        while "2" not in app.store("counts"):
            await asyncio.sleep(0.001)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        assert sum((await cluster.consumer_group("app", ["in"]).lag()).values()) == 0
        assert app.store("counts")["2"] == 1


@in_loop
async def test_application_cancelled_before_startup_does_not_run():
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("in")
        app = counting(cluster)
        running = asyncio.create_task(cluster.run(app))
        await asyncio.sleep(0)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        assert app.program.run.engine is None


@in_loop
async def test_run_stops_at_end_and_propagates_errors():
    async with streamlog.aio.open(":memory:") as cluster, cluster.producer() as producer:
        await cluster.create_topic("in")
        await producer.send("in", b"5")
        await cluster.run(counting(cluster), stop_at_end=True)
        await producer.send("in", b"0")
        with pytest.raises(StreamProcessingError, match=r"ZeroDivisionError"):
            await cluster.run(counting(cluster), stop_at_end=True)


@in_loop
async def test_async_with_runs_async_steps_in_the_loop_where_they_can_read_stores():
    async with streamlog.aio.open(":memory:") as cluster, cluster.producer() as producer:
        await cluster.create_topic("in")
        app, seen = counting(cluster), asyncio.Queue()

        async def report(value):
            seen.put_nowait((asyncio.get_running_loop(), app.store("counts").get("2", 0)))
            return value

        app.stream("in", value="json").map(report).to("out")
        for count in range(2):
            async with app:
                assert app.store("counts").get("2", 0) == count
                await producer.send("in", b"5")
                assert await seen.get() == (asyncio.get_running_loop(), count)
            assert app.program.run.engine is None


@in_loop
async def test_async_with_raises_the_failure_when_the_block_is_left():
    async with streamlog.aio.open(":memory:") as cluster, cluster.producer() as producer:
        await cluster.create_topic("in")
        await producer.send("in", b"0")
        with pytest.raises(StreamProcessingError, match="ZeroDivisionError"):
            async with counting(cluster) as app:
                while app.program.run.failure is None:
                    await asyncio.sleep(0.001)
                with pytest.raises(IllegalStateError, match="has failed"):
                    len(app.store("counts"))


@in_loop
async def test_cancellation_while_entering_stops_the_application():
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("in")
        app = counting(cluster)

        async def serve():
            async with app:
                await asyncio.Event().wait()

        serving = asyncio.create_task(serve())
        await asyncio.sleep(0)
        serving.cancel()
        with pytest.raises(asyncio.CancelledError):
            await serving
        assert app.program.run.engine is None
