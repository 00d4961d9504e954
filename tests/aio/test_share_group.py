"""Tests for asyncio job queues: coroutine handlers, loops that end early, and cancellation."""

import asyncio
import threading
from contextlib import asynccontextmanager, suppress
from itertools import count

import pytest

import streamlog.aio
from streamlog import serde
from streamlog.aio.share_consumer import WAITING_FETCHES_MAX
from streamlog.aio.waiting import WAITING_THREADS_MAX
from streamlog.backends.local import share_membership
from streamlog.backends.local.admin import brokers_of
from streamlog.client.services.internals import blocking_of
from streamlog.errors import ClosedError, IllegalStateError, InvalidRecordStateError
from tests.aio.loops import cancelled_at, in_loop, until, watched


@asynccontextmanager
async def queue(jobs, **options):
    """Yield a cluster and a group with some jobs, and fail if the event loop is blocked."""
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("jobs", partitions=2)
        await send(cluster, range(jobs))
        with pytest.MonkeyPatch.context() as monkeypatch, watched(monkeypatch):
            yield cluster, cluster.share_group("g", ["jobs"], value_deserializer="json", **options)


async def send(cluster, numbers):
    async with cluster.producer(value_serializer="json") as producer:
        for number in numbers:
            producer.send("jobs", number, partition=number % 2)


async def remaining(group):
    """Finish the group's jobs, and return their delivery counts by value."""
    async with group.consumer(stop_at_end=True) as consumer:
        return {job.value: job.delivery_count async for job in consumer}


@in_loop
async def test_group_is_declared_on_first_use():
    async with queue(2, delivery_count_limit=3) as (cluster, group):
        assert await cluster.share_groups() == []
        assert (await group.config()).delivery_count_limit == 3
        assert await cluster.share_groups() == ["g"] and await group.topics() == ["jobs"]
        await group.schedule("jobs", b"7", delay=0)
        await group.schedule("jobs", b"8", delay="1h")
        assert await remaining(group) == {0: 1, 1: 1, 7: 1}
        assert (await group.status()).delayed == 1 and all((await group.offsets()).values())
        await group.delete()
        assert await cluster.share_groups() == []


@in_loop
async def test_tasks_acknowledge_concurrently():
    async with queue(3) as (_, group):
        async with group.consumer(acknowledgement_mode="explicit") as consumer:
            jobs = sorted(await consumer.poll(60), key=lambda job: job.value)
            await asyncio.gather(*map(consumer.acknowledge, jobs, ["accept", "release", "reject"]))
            with pytest.raises(InvalidRecordStateError):
                await consumer.acknowledge(jobs[0])
        assert await remaining(group) == {1: 2}


@in_loop
async def test_waiting_poll_ends_by_timeout_job_wakeup_or_close():
    async with queue(0) as (cluster, group):
        consumer = group.consumer()
        consumer.wakeup()
        assert await consumer.poll(60) == [] and await consumer.poll(0.01) == []
        jobs, _ = await asyncio.gather(consumer.poll(60), send(cluster, [1]))
        assert [job.value for job in jobs] == [1]
        polling = asyncio.ensure_future(consumer.poll(60))
        await asyncio.sleep(0)  # starts the task, which the next call may not do
        await group.status()
        with pytest.raises(IllegalStateError, match="another task"):
            await consumer.poll()
        await consumer.close()
        with pytest.raises(ClosedError):
            await polling


@pytest.mark.parametrize("commits", [False, True])
@in_loop
async def test_exception_in_a_loop_releases_its_job(commits):
    async with queue(5, record_lock_duration_ms=10**6) as (_, group), group.consumer() as consumer:
        seen = []
        with suppress(KeyError):
            async for job in consumer:
                seen.append(job.value)
                if len(seen) == 2:
                    raise KeyError
        if commits:
            await consumer.commit()
        assert await remaining(group) == {**dict.fromkeys({*range(5)} - {*seen}, 1), seen[1]: 2}


@in_loop
async def test_loop_does_not_accept_the_job_of_another_loop():
    async with queue(4) as (_, group):
        async with group.consumer() as consumer:
            first, second = aiter(consumer), aiter(consumer)
            await anext(first), await anext(second)
            with pytest.raises(IllegalStateError, match="one consumer per task"):
                await anext(first)
        assert len(await remaining(group)) == 4


@pytest.mark.parametrize(
    "take", [lambda consumer: consumer.poll(60), lambda consumer: anext(aiter(consumer))]
)
@in_loop
async def test_cancelled_poll_returns_its_jobs(take):
    async with queue(2) as (_, group), group.consumer() as consumer:
        assert await cancelled_at(take(consumer), 1)
        await consumer.commit()
        assert await remaining(group) == {0: 1, 1: 1}


@pytest.mark.parametrize("times", [1, 2])
@in_loop
async def test_cancellation_at_any_point_loses_no_job(times):
    async def consume():
        async with group.consumer(stop_at_end=True) as consumer:
            async for job in consumer:
                await asyncio.sleep(0)
                done.add(job.value)

    async with queue(0, record_lock_duration_ms=10**6) as (cluster, group):
        for point in count(1):
            done = set()
            await send(cluster, range(2))
            if not await cancelled_at(consume(), *range(point, point + times)):
                break
            assert {*done, *await remaining(group)} == {0, 1}
        assert point > 5


@in_loop
async def test_run_retries_and_writes_dead_letters():
    attempts, failed = [], []

    async def handle(job):
        attempts.append(job.value)
        return 1 / job.value

    async def on_error(job, error):
        failed.append(type(error))

    async with queue(3, dead_letters="dead") as (cluster, group):
        await group.run(handle, workers=3, retries=2, backoff=0.001, on_error=on_error, stop_at_end=True)
        assert sorted(attempts) == [0, 0, 0, 1, 2] and failed == [ZeroDivisionError]
        assert [letter.value for letter in await cluster.topic("dead")[0].read()] == [b"0"]


@in_loop
async def test_schemas_are_looked_up_outside_the_loop():
    async with queue(0) as (cluster, _):
        group, seen = cluster.share_group("s", ["jobs"], value_serializer=serde.avro('"int"')), []
        await group.schedule("jobs", 7, delay=0)
        await group.run(seen.append, value_deserializer="schema", stop_at_end=True)
        assert [job.value for job in seen] == [7]


@in_loop
async def test_many_workers_share_a_few_threads():
    started, proceed = [], asyncio.Event()

    async def handle(job):
        started.append(job.value)
        await proceed.wait()

    async with queue(201) as (_, group):
        before = threading.active_count()
        running = asyncio.ensure_future(group.run(handle, workers=200))
        await until(lambda: len(started) == 200 or running.done())
        assert threading.active_count() - before < WAITING_THREADS_MAX + 16
        group.stop()
        proceed.set()
        assert (await running).records == 200
        assert sorted([*started, *await remaining(group)]) == list(range(201))


@in_loop
async def test_cancelled_run_accepts_only_finished_jobs():
    started = []

    async def handle(job):
        started.append(job.value)
        if job.value < 2:
            await asyncio.Event().wait()

    async with queue(6) as (_, group):
        running = asyncio.ensure_future(group.run(handle, workers=5))
        await until(lambda: len(started) == 6)
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        assert (await group.status()).members == 0
        assert await remaining(group) == {0: 1, 1: 1}


@in_loop
async def test_closing_the_cluster_ends_a_run():
    async with queue(2) as (_, group):
        running = asyncio.ensure_future(group.run((seen := []).append, workers=3))
        await until(lambda: len(seen) == 2)
    with suppress(ClosedError):
        await running
    assert "streamlog-locks" not in [thread.name for thread in threading.enumerate()]


@in_loop
async def test_handler_that_awaits_a_cancelled_task_fails_only_its_job():
    async def handle(job):
        if job.value == 0:
            task = asyncio.ensure_future(asyncio.Event().wait())
            task.cancel()
            await task

    async with queue(4) as (_, group):
        report = await group.run(handle, backoff=0, stop_at_end=True)
        assert (report.records, report.skipped) == (4, 1)


@in_loop
async def test_cancelled_release_is_not_an_acceptance():
    async with queue(20) as (_, group), group.consumer() as consumer:
        jobs = await consumer.poll()
        tasks = [asyncio.ensure_future(consumer.acknowledge(job, "release", delay=600)) for job in jobs]
        await asyncio.sleep(0)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        assert await consumer.poll(0) == [] and (await group.status()).delayed == 20


@in_loop
async def test_stopped_run_returns_although_a_handler_raises_cancelled_error():
    async def handle(job):
        group.stop()
        raise asyncio.CancelledError

    async with queue(2) as (_, group):
        assert (await group.run(handle, retries=0)).skipped == 1


def parked_count(cluster):
    return len(brokers_of(blocking_of(cluster)).broker.coordinators.shares._parked)


@pytest.mark.exclusive("inspects the owner")
@in_loop
async def test_cancellation_ends_a_fetch_that_waits_in_the_owner(monkeypatch):
    monkeypatch.setattr(share_membership, "WAIT_MS_MAX", 600_000)
    async with queue(0) as (cluster, group), group.consumer() as consumer:
        poll = asyncio.ensure_future(consumer.poll(60))
        await until(lambda: parked_count(cluster))
        poll.cancel()
        await until(lambda: not parked_count(cluster))
        await send(cluster, [0])
        assert await remaining(group) == {0: 1}


@pytest.mark.exclusive("inspects the owner")
@in_loop
async def test_waiting_fetches_leave_threads_for_other_calls(monkeypatch):
    monkeypatch.setattr(share_membership, "WAIT_MS_MAX", 600_000)
    async with queue(0) as (cluster, group):
        consumers = [group.consumer() for _ in range(WAITING_THREADS_MAX + 1)]
        polls = [asyncio.ensure_future(consumer.poll(60)) for consumer in consumers]
        await until(lambda: parked_count(cluster))
        while (await group.status()).members < len(consumers):
            await asyncio.sleep(0)
        assert parked_count(cluster) <= WAITING_FETCHES_MAX
        for consumer in consumers:
            consumer.wakeup()
        assert not any(await asyncio.gather(*polls))
