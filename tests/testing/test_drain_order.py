"""`drain` gives one order for any number of partitions, in queues and in consumer groups."""

import asyncio
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

import streamlog
import streamlog.aio
from streamlog import Retry
from streamlog.client.producing.write_hooks import unobserved
from streamlog.connectors import dead_letters
from streamlog.errors import ConfigError
from streamlog.testing import aio, assert_records, drain
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.named_warnings import warnings_as_errors

both = pytest.mark.parametrize("reader", ["share_group", "consumer_group"])


def declare(cluster, name="tasks", partitions=4):
    return cluster.declare_topic(name, key=int, value=int, partitions=partitions)


def drained(group, then=bool, **options):
    values = []

    def handle(job):
        values.append(job.value)
        then(job)

    drain(group, handle, **options)
    return values


@both
@pytest.mark.parametrize("partitions", [1, 5])
@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_every_writer_keeps_its_order(kind, tmp_path, reader, partitions):
    with cluster_of_kind(kind, tmp_path) as cluster:
        topics = [declare(cluster, name, partitions) for name in "ab"]
        for number in range(10):
            topics[number % 2].write(number, timestamp=1_700_000_000_000 - number)
        with cluster.producer(transactional_id="t") as producer, producer.transaction():
            producer.send_many(topics[1], [(number, number) for number in range(10, 20)])
        with cluster.producer(linger_ms=20_000) as producer:
            column = [b"%d" % number for number in range(20, 30)]
            producer.send_columns("a", column, column)
            for number in range(30, 40):
                producer.send("ab"[number % 2], b"%d" % number, b"%d" % number)

            def add(job):
                if job.value < 10:
                    producer.send(topics[0], job.value + 40, job.value)

            group = getattr(cluster, reader)("work", topics)
            assert drained(group, add) == list(range(50))
            assert drained(group) == []


@pytest.mark.parametrize("options", [{}, {"partition_max_record_locks": 2}, {"delivery_count_limit": 1}])
def test_scheduled_jobs_follow_by_due_time(streamlog_cluster, streamlog_clock, options):
    tasks = declare(streamlog_cluster)
    jobs = streamlog_cluster.share_group("work", [tasks], **options)
    for number in reversed(range(20, 30)):
        jobs.schedule(tasks, number, delay=f"{number}d")
    streamlog_clock.advance("31d")
    for number in range(20):
        tasks.write(number, partition=number // 7)

    def add(job):
        if job.value == 29 and not options:
            for number in 32, 31:
                jobs.schedule(tasks, number, at=datetime(2020, 1, 1, tzinfo=UTC) + timedelta(number))
            tasks.write(30)

    assert drained(jobs, add) == list(range(30 if options else 33))


@both
def test_order_outlasts_reopening_and_a_failed_drain(tmp_path, reader):
    for number in range(6):
        with streamlog.open(tmp_path, sync="off") as cluster:
            declare(cluster).write(number, timestamp=1_700_000_000_000)
    with streamlog.open(tmp_path, sync="off") as cluster:
        group = getattr(cluster, reader)("work", [declare(cluster)])
        with pytest.raises(ZeroDivisionError):
            drained(group, lambda job: 1 / (job.value - 2))
        assert drained(group, lambda job: 1 / (job.value - 3), retries=1, on_error="skip") == [2, 3, 3, 4, 5]


def test_retry_keeps_its_place_in_a_partition_without_free_locks(cluster):
    tasks = declare(cluster, partitions=2)
    for number in range(4):
        tasks.write(number, partition=1)
    jobs = cluster.share_group("work", [tasks], dead_letters="dead", partition_max_record_locks=2)
    assert drained(jobs, lambda job: 1 / job.value, retries=3, on_error="skip") == [0, 0, 0, 0, 1, 2, 3]


@both
def test_records_of_other_clients_are_merged_by_timestamp(cluster, reader):
    tasks = declare(cluster)
    with unobserved():
        for number, (partition, ms) in enumerate([(3, 1), (0, 5), (0, 0), (2, 7)]):
            tasks.write(number, partition=partition, timestamp=1_700_000_000_000 + ms)
    assert drained(getattr(cluster, reader)("work", [tasks])) == [0, 1, 2, 3]


@both
def test_handler_may_advance_the_clock(streamlog_cluster, streamlog_clock, reader):
    tasks = declare(streamlog_cluster)
    for number in range(6):
        tasks.write(number)
    group = getattr(streamlog_cluster, reader)("work", [tasks])
    assert drained(group, lambda job: streamlog_clock.advance(20)) == list(range(6))


@both
def test_uncounted_retry_is_left_until_it_is_due(streamlog_cluster, streamlog_clock, reader):
    tasks = declare(streamlog_cluster)
    for number in range(3):
        tasks.write(number, partition=number % 2)
    group = getattr(streamlog_cluster, reader)("work", [tasks])

    def limit(job):
        if job.value == 0:
            raise Retry(after="1h", counts=False)

    is_queue = reader == "share_group"
    assert drained(group, limit) == ([0, 1, 2] if is_queue else [0, 1])
    assert drained(group) == []
    streamlog_clock.advance("1h")
    assert drained(group) == ([0] if is_queue else [0, 2])


@both
def test_on_error_gives_dead_letters(cluster, reader):
    tasks = declare(cluster)
    tasks.write(0)
    cluster.topic("tasks").write(b"tea")
    tasks.write(1)
    if reader == "share_group":
        group = cluster.share_group("work", [tasks], dead_letters="dead")
        on_error = "skip"
    else:
        group = cluster.consumer_group("work", [tasks])
        on_error = dead_letters(cluster, "dead")
    assert drained(group, lambda job: 1 / job.value, on_error=on_error) == [0, 1]
    assert_records(cluster, "dead", ["0", "tea"])
    assert drained(group) == []


@both
@pytest.mark.parametrize(
    "run", [drain, lambda *arguments, **options: asyncio.run(aio.drain(*arguments, **options))]
)
def test_dead_letters_as_in_run(cluster, reader, run):
    tasks = declare(cluster)
    tasks.write(0)
    cluster.topic("tasks").write(b"tea")
    tasks.write(1)
    group = getattr(cluster, reader)("work", [tasks])
    values = []
    run(group, lambda job: values.append(job.value) or 1 / job.value, retries=1, dead_letters="dead")
    assert values == [0, 0, 1]
    assert_records(cluster, "dead", ["0", "tea"], ordered=False)
    assert drained(group) == []
    with pytest.raises(ConfigError, match="reads that topic"):
        run(group, bool, dead_letters=tasks)


@pytest.mark.parametrize("kind", KINDS)
def test_group_runs_in_this_thread_and_commits(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster, closing(sqlite3.connect(":memory:")) as database:
        tasks = declare(cluster, partitions=2)
        with cluster.producer(transactional_id="t") as producer, producer.transaction():
            producer.send_many(tasks, [(number, number) for number in range(6)])
        group = cluster.consumer_group("work", [tasks], stop_at_end=True)
        assert drain(group, lambda record: database.execute("SELECT 1")).records == 6
        assert (sum(group.lag().values()), group.members()) == (0, [])


def test_group_that_is_blocked_or_endless(cluster):
    tasks = declare(cluster)
    group = cluster.consumer_group("work", [tasks])
    with cluster.producer(transactional_id="t") as producer, producer.transaction():
        producer.send(tasks, 0).result()
        with warnings_as_errors("jobs-after-open-transaction"):
            assert drained(group) == []
    with pytest.raises(AssertionError, match="not empty after 5 jobs"):
        drained(group, lambda record: tasks.write(record.value + 1), max_jobs=5)
    assert drained(group) == [5]


@both
def test_asyncio(reader):
    calls = []

    async def handle(job):
        calls.append(job.value)
        assert job.value != 9

    async def on_error(job, error):
        calls.append(asyncio.current_task())

    async def main():
        async with streamlog.aio.open(":memory:") as cluster, cluster.producer() as producer:
            tasks = await declare(cluster)
            for number in range(5):
                await tasks.write(number)
            for number in range(5, 10):
                producer.send(tasks, number, number)
            await aio.drain(getattr(cluster, reader)("work", [tasks]), handle, on_error=on_error)
            assert calls == [*range(10), asyncio.current_task()]

    asyncio.run(main())
