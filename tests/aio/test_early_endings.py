"""A call ends if a function in its thread raises StopIteration, and a run if it is stopped before it has begun."""

import asyncio

import pytest

from streamlog import Streams, aio, serde
from streamlog.errors import StreamlogError


class Exhausted(StopIteration):
    """An `await` would take this for a result."""


async def declare(cluster, name="rows", value=int):
    return await cluster.declare_topic(name, key=str, value=value, table=True, partitions=2)


async def with_serde(cluster, function):
    return await declare(cluster, "custom", serde.Serde(function, function, "custom"))


async def in_transact(cluster, rows, function):
    await cluster.transact(function)


async def in_update(cluster, rows, function):
    await rows.update("a", function)


async def in_serializer(cluster, rows, function):
    await (await with_serde(cluster, function)).write(1, key="a")


async def in_deserializer(cluster, rows, function):
    custom = await with_serde(cluster, function)
    await cluster.topic("custom").write(b"1", key=b"a")
    await custom.get("a")


async def in_events(cluster, rows, function):
    class Events:
        __iter__ = function

    await (await cluster.event_store("log")).append(b"a", Events())


async def in_process(cluster, rows, function):
    await cluster.process(cluster.consumer_group("g", [rows]), function, stop_at_end=True)


async def in_application(cluster, rows, function):
    app = Streams(cluster, "app")
    app.stream(rows).map(function).to("out")
    await cluster.run(app, stop_at_end=True)


async def in_partitioner(cluster, rows, function):
    group = cluster.consumer_group("g", [rows])
    out = await declare(cluster, "out")
    await cluster.process(group, lambda record: 1, out, stop_at_end=True, producer={"partitioner": function})


@pytest.mark.parametrize("kind", [StopIteration, Exhausted])
@pytest.mark.parametrize(
    "route",
    [
        in_transact,
        in_update,
        in_serializer,
        in_deserializer,
        in_events,
        in_process,
        in_application,
        in_partitioner,
    ],
)
def test_stop_iteration_reaches_the_task_as_an_error(route, kind):
    def function(*arguments):
        raise kind

    async def main():
        async with aio.open(":memory:") as cluster:
            rows = await declare(cluster)
            await rows.write(1, key="a")
            task = asyncio.create_task(route(cluster, rows, function))
            assert (await asyncio.wait([task], timeout=5))[0]
            return task.exception()

    error = asyncio.run(main())
    assert isinstance(error, (RuntimeError, StreamlogError))
    while not isinstance(error, kind) and "raised StopIteration" not in str(error):
        error = error.__cause__


RUNS = {
    "queue": ("share_group", lambda cluster, group: group.run),
    "group": ("consumer_group", lambda cluster, group: group.run),
    "batches": ("consumer_group", lambda cluster, group: group.run_batches),
    "process": ("consumer_group", lambda cluster, group: lambda *a, **k: cluster.process(group, *a, **k)),
}


@pytest.mark.parametrize("steps", [0, 1])
@pytest.mark.parametrize("name", RUNS)
def test_stop_ends_the_run_of_an_earlier_task_but_no_later_one(name, steps):
    async def main():
        async with aio.open(":memory:") as cluster:
            rows = await declare(cluster)
            group = getattr(cluster, RUNS[name][0])("g", [rows])
            run, handled = RUNS[name][1](cluster, group), []
            task = asyncio.create_task(run(handled.append))
            for _ in range(steps):
                await asyncio.sleep(0)
            group.stop()
            assert (await asyncio.wait([task], timeout=5))[0]
            task.result()
            for count, start in enumerate([lambda call: call, asyncio.create_task], 1):
                await rows.write(count, key="a")
                group.stop()
                await start(run(handled.append, stop_at_end=True))
                assert len(handled) == count

    asyncio.run(main())
