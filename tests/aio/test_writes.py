"""Concurrent calls of the asyncio `write` share commits, and each has the outcome of a blocking `write`."""

import asyncio
import threading
from unittest import mock

import pytest

from streamlog import aio, serde
from streamlog.aio import writes
from streamlog.backends.local.accumulator import RecordAccumulator
from streamlog.broker.turns.turn import RequestHandler
from streamlog.errors import ClosedError, IllegalStateError, StreamlogTimeoutError
from streamlog.testing.aio import drain
from tests.aio.clusters import DIRECTORIES, both_apis, outcome, outcome_of
from tests.aio.loops import SECONDS_MAX, in_loop, watched

TIME_MS = 1_700_000_000_000


async def together(calls, before_start=bool):
    """Start the first writes of a cluster so that they are taken together, and return their tasks."""
    queued = threading.Event()
    serve = writes.WriteQueue._serve
    with mock.patch.object(
        writes.WriteQueue, "_serve", lambda queue: queued.wait(SECONDS_MAX) and serve(queue)
    ):
        tasks = list(map(asyncio.ensure_future, calls))
        await asyncio.sleep(0)
    before_start(tasks)
    queued.set()
    return tasks


def declare(cluster, name="t", **options):
    return cluster.declare_topic(name, **{"key": int, "value": str, "partitions": 2} | options)


@pytest.mark.parametrize("bytes_max", [200, 5_000])
@pytest.mark.parametrize("kind", DIRECTORIES)
@in_loop
async def test_outcomes_equal_those_of_blocking_writes(kind, bytes_max, tmp_path, monkeypatch):
    unusual = [
        {"headers": {"trace": "1"}},
        {"partition": 1},
        {"partition": 9},
        {"value": 5},
        {"timestamp": "noon"},
        {"value": "x" * 6_000, "partition": 0},
        {"value": "x" * 2_000_000},
        {"key": None, "partition": 0},  # only the broker rejects this
    ]
    calls = [
        {"value": f"v{number}", "key": number, "timestamp": TIME_MS + number} | changes
        for number, changes in enumerate([{}] * 6 + unusual + [{}] * 6)
    ]
    options = {"cleanup_policy": "compact", "max_message_bytes": bytes_max}
    async with both_apis(kind, tmp_path) as (cluster, blocking):
        plain = declare(blocking, **options)
        expected = [outcome_of(plain.write, **call) for call in calls]
        stored = set(plain.read())
        plain.delete()
        topic = await declare(cluster, **options)
        with monkeypatch.context() as patches, watched(patches):
            tasks = await together(topic.write(**call) for call in calls)
            results = await asyncio.gather(*tasks, return_exceptions=True)
        records = {(record.partition, record.offset): record async for record in topic.read()}
    assert len(records) == len(stored) == 14
    for result, plain_result, call in zip(results, expected, calls, strict=True):
        if isinstance(result, Exception):
            assert outcome(result) == plain_result
        else:
            assert (result.partition, result.timestamp) == (plain_result.partition, plain_result.timestamp)
            assert records[result.partition, result.offset].key == call["key"]
    assert set(map(contents, records.values())) == set(map(contents, stored))


def contents(record):
    return record.partition, record.timestamp, record.key, record.value, record.headers


@pytest.mark.exclusive("counts the broker's commits")
@in_loop
async def test_one_commit_and_one_wake_up_keep_the_order_and_spread_records():
    loop = asyncio.get_running_loop()
    async with aio.open(":memory:") as cluster:
        topics = [await declare(cluster, name) for name in "ab"]
        with (
            mock.patch.object(loop, "call_soon_threadsafe", wraps=loop.call_soon_threadsafe) as wake,
            mock.patch.object(
                RequestHandler, "_commit", autospec=True, side_effect=RequestHandler._commit
            ) as commit,
        ):
            tasks = await together(topics[number % 2].write(str(number)) for number in range(40))
            written = await asyncio.gather(*tasks)
        assert wake.call_count == 1
        assert 1 <= commit.call_count < 5  # housekeeping can commit too
        assert len({(place.topic, place.partition) for place in written}) == 4
        handled = []
        await drain(cluster.consumer_group("g", topics), lambda record: handled.append(int(record.value)))
        assert handled == list(range(40))


@in_loop
async def test_cancellation_affects_only_its_own_write():
    async with aio.open(":memory:") as cluster:
        topic = await declare(cluster)
        await asyncio.wait(await together(map(topic.write, "abc"), lambda tasks: tasks[1].cancel()))
        assert sorted([record.value async for record in topic.read()]) == ["a", "c"]


@pytest.mark.parametrize("kind", DIRECTORIES)
@in_loop
async def test_closing_ends_every_write(kind, tmp_path):
    async with both_apis(kind, tmp_path) as (cluster, blocking):
        topic = await declare(cluster)
        tasks = await together(map(topic.write, "abc"), lambda tasks: blocking.close())
        assert set(map(type, await asyncio.gather(*tasks, return_exceptions=True))) == {ClosedError}
    with pytest.raises(ClosedError):
        await topic.write("d")


@in_loop
async def test_a_timeout_is_indefinite_and_is_not_waited_for_again():
    async with aio.open(":memory:") as cluster:
        topic = await declare(cluster)
        with (
            mock.patch.object(writes, "LINGER_MS", 60_000),
            mock.patch.object(RecordAccumulator, "await_batches", side_effect=StreamlogTimeoutError("late")),
        ):
            tasks = await together(topic.write("a", partition=number) for number in range(2))
            errors = await asyncio.gather(*tasks, return_exceptions=True)
        assert [(error.partition, error.indefinite) for error in errors] == [(0, True), (1, True)]


@pytest.mark.exclusive("pauses a broker")
@in_loop
async def test_a_paused_leader_delays_only_its_own_partition():
    async with aio.open(":memory:", brokers=3) as cluster:
        topic = await declare(cluster, replication_factor=1)
        leader = cluster.brokers[topic[0].leader]
        leader.pause()
        stuck, free = await together(topic.write("a", partition=number) for number in range(2))
        await free
        await topic.write("b", partition=1)
        assert not stuck.done()
        leader.resume()
        assert (await stuck).offset == 0


@in_loop
async def test_custom_serdes_run_concurrently():
    barrier = threading.Barrier(2)

    def encode(text):
        barrier.wait(SECONDS_MAX)
        return text.encode()

    async with aio.open(":memory:") as cluster:
        topic = await declare(cluster, value=serde.Serde(encode, bytes.decode))
        await asyncio.gather(*map(topic.write, "ab"))


@in_loop
async def test_checks_see_the_callers_transaction():
    async with aio.open(":memory:") as cluster, cluster.producer(transactional_id="t") as producer:
        topic = await declare(cluster)
        with pytest.raises(IllegalStateError):
            async with producer.transaction():
                await asyncio.gather(*await together(map(topic.write, "ab")))
