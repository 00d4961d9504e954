"""A `process` worker that stays in the loop gives the results of a blocking one, and never blocks the loop."""

import asyncio
import threading
from contextvars import ContextVar
from unittest import mock

import pytest

from streamlog import Record, aio, serde
from streamlog.aio.handover import Handover
from streamlog.aio.processing import LoopProcessWorker
from tests.aio.clusters import both_apis
from tests.aio.loops import in_loop, watched
from tests.support.backend_kinds import KINDS
from tests.support.named_warnings import warnings_as_errors

COUNT = 48


def declare(cluster, name, value=int, **options):
    return cluster.declare_topic(name, key=int, value=value, partitions=2, **options)


async def filled(cluster):
    inputs = await declare(cluster, "in")
    async with cluster.producer() as producer:
        producer.send_many(inputs, [(number % 6, number) for number in range(COUNT)])
    return cluster.consumer_group("g", [inputs])


async def values(topic):
    return sorted([record.value async for record in topic.read()])


def varied_handler(other):
    failed = set()

    def flaky(number):
        if number not in failed:
            failed.add(number)
            raise LookupError
        return number

    shapes = [
        lambda number: number,
        lambda number: None,
        lambda number: (7, number),
        lambda number: Record(other, key=1, value=number, headers=iter([("a", b"b")])),
        lambda number: iter([number, Record(other, key=1, value=number)]),
        lambda number: [number, Record(other, key=1, value=number, headers={"a": "b"})],
        lambda number: (value for value in (number, -number)),
        lambda number: [number, "no integer"],
        lambda number: Record(other, 9, key=1, value=number),
        lambda number: number / 0,
        flaky,
    ]
    return lambda record: shapes[record.value % len(shapes)](record.value)


@pytest.mark.parametrize("kind", KINDS)
@in_loop
async def test_results_equal_those_of_a_blocking_worker(kind, tmp_path, monkeypatch):
    def arguments(name):
        handler = varied_handler(declare(blocking, f"{name}-other"))
        options = {"retries": 1, "backoff": 0.001, "dead_letters": f"{name}-letters", "stop_at_end": True}
        return {"handler": handler, "to": declare(blocking, name), **options}

    def results(name):
        outputs = [
            sorted((record.key, record.value, record.headers) for record in blocking.topic(topic).read())
            for topic in (name, f"{name}-other")
        ]
        return [*outputs, sorted(record.value for record in blocking.topic(f"{name}-letters").read())]

    async with both_apis(kind, tmp_path) as (cluster, blocking):
        group = await filled(cluster)
        blocking.process(blocking.consumer_group("plain", [declare(blocking, "in")]), **arguments("plain"))
        options = arguments("loop")
        with monkeypatch.context() as patches, watched(patches):
            await cluster.process(group, **options)
        assert results("loop") == results("plain")
        assert all(results("loop"))


@pytest.mark.parametrize("yields", [False, True])
@pytest.mark.parametrize("kind", ["shared", "guest"])
@in_loop
async def test_counter_sees_its_pending_outputs(kind, yields, tmp_path, monkeypatch):
    async def returning(record):
        return await counts.get(record.key, 0) + 2

    async def yielding(record):
        for _ in range(2):
            yield await counts.get(record.key, 0) + 1

    async with both_apis(kind, tmp_path) as (cluster, _):
        group = await filled(cluster)
        counts = await declare(cluster, "counts", table=True)
        handler = yielding if yields else returning
        with warnings_as_errors(), monkeypatch.context() as patches, watched(patches):
            await cluster.process(group, handler, counts, stop_at_end=True, max_poll_records=10)
        assert dict(await counts.items()) == dict.fromkeys(range(6), COUNT // 3)


@pytest.mark.parametrize("factory", dict.fromkeys([None, getattr(asyncio, "eager_task_factory", None)]))
@in_loop
async def test_records_share_a_switch_but_no_task_or_context(factory):
    loop = asyncio.get_running_loop()
    variable = ContextVar("variable")
    tasks = set()
    callbacks = []

    def handler(record):
        assert variable.get() == "caller"
        assert len(callbacks) == len(tasks)  # the loop has run since the last record
        variable.set("handler")
        tasks.add(asyncio.current_task())
        loop.call_soon(callbacks.append, None)
        return record.value

    async with aio.open(":memory:") as cluster:
        group = await filled(cluster)
        out = await declare(cluster, "out")
        variable.set("caller")
        loop.set_task_factory(factory)
        with mock.patch.object(
            Handover, "_wait_for_loop", autospec=True, side_effect=Handover._wait_for_loop
        ) as switch:
            report = await cluster.process(group, handler, out, stop_at_end=True)
        assert len(tasks) == COUNT
        assert switch.call_count == report.batches < COUNT


@in_loop
async def test_custom_serde_stays_out_of_the_loop():
    async with aio.open(":memory:") as cluster:
        out = await declare(
            cluster, "out", serde.Serde(lambda value: b"%d" % threading.get_ident(), lambda data: int(data))
        )
        await cluster.process(await filled(cluster), lambda record: record.value, out, stop_at_end=True)
        threads = await values(out)
        assert len(threads) == COUNT
        assert threading.get_ident() not in threads


class Interrupt(BaseException):
    """The exception of a signal handler."""


@pytest.mark.parametrize(("owner", "name"), [(LoopProcessWorker, "_accept"), (Handover, "_start")])
@in_loop
async def test_interrupt_in_the_loop_neither_repeats_nor_skips_a_record(owner, name):
    original = getattr(owner, name)

    def interrupted(*arguments):
        original(*arguments)
        if method.call_count == 3:
            raise Interrupt

    async with aio.open(":memory:") as cluster:
        group = await filled(cluster)
        out = await declare(cluster, "out")
        with (
            mock.patch.object(owner, name, autospec=True, side_effect=interrupted) as method,
            pytest.raises(Interrupt),
        ):
            await cluster.process(group, lambda record: record.value, out, stop_at_end=True)
        await cluster.process(group, lambda record: record.value, out, stop_at_end=True)
        assert await values(out) == list(range(COUNT))
