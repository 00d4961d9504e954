"""`drain`, blocking and with asyncio."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

import streamlog
import streamlog.aio
from streamlog import Reject, Retry
from streamlog.errors import ConfigError, DeserializationError
from streamlog.testing import aio, assert_records, drain
from tests.support.backend_kinds import KINDS, cluster_of_kind, skip_without_kafka_queues
from tests.support.named_warnings import warnings_as_errors


def queue_in(cluster, **options):
    emails = cluster.declare_topic("emails", value=str, partitions=3)
    return emails, cluster.share_group("mailers", [emails], dead_letters="dead", **options)


@pytest.mark.parametrize("kind", KINDS)
def test_runs_added_and_retried_jobs_in_this_thread(kind, tmp_path):
    if kind == "kafka":
        skip_without_kafka_queues()
    with cluster_of_kind(kind, tmp_path) as cluster, closing(sqlite3.connect(":memory:")) as database:
        (emails, jobs), producer = queue_in(cluster, stop_at_end=True), cluster.producer(linger_ms=20_000)
        database.execute("CREATE TABLE calls (job)")

        def handle(job):
            database.execute("INSERT INTO calls VALUES (?)", [job.value])
            if job.value == "first":
                emails.write("written")
            elif job.value == "written":
                producer.send(emails, "sent")
            elif job.value == "sent":
                jobs.schedule(emails, "due", delay=0)
                jobs.schedule(emails, "later", delay="1h")
            elif job.delivery_count == 1:
                raise Retry(after="1h")

        emails.write("first")
        assert drain(jobs, handle, retries=1).records == 4
        assert [job for (job,) in database.execute("SELECT * FROM calls")] == [
            "first",
            "written",
            "sent",
            "due",
            "due",
        ]
        assert [job.value for job in jobs.scheduled()] == ["later"]
        assert drain(jobs, handle).records == 0


@pytest.mark.parametrize("retries", [0, 7])
@pytest.mark.parametrize("error", [Retry(after="1h"), Reject("invalid"), KeyError("a"), StopIteration()])
def test_failures(cluster, error, retries):
    (emails, jobs), attempts = queue_in(cluster), []

    def fail(job):
        attempts.append(job)
        raise error

    emails.write("a")
    if isinstance(error, (Retry, Reject)):
        drain(jobs, fail, retries)
        assert_records(cluster, "dead", ["a"])
    else:
        with pytest.raises(type(error)):
            drain(jobs, fail, retries)
        assert drain(jobs, bool).records == 1
        assert_records(cluster, "dead", [])
    assert len(attempts) == (1 if isinstance(error, Reject) else retries + 1)
    assert jobs.status().members == 0


def test_endless_queue_fails(cluster):
    emails, jobs = queue_in(cluster)
    emails.write("a")
    with pytest.raises(AssertionError, match="not empty after 20 jobs"):
        drain(jobs, lambda job: emails.write("again"), max_jobs=20)
    assert drain(jobs, bool, max_jobs=1).records == 1


def test_stops_at_an_open_transaction(cluster):
    emails, jobs = queue_in(cluster)
    with cluster.producer(transactional_id="checkout") as producer, producer.transaction():
        producer.send(emails, "a").result()
        with warnings_as_errors("jobs-after-open-transaction"):
            assert drain(jobs, bool).records == 0
    assert drain(jobs, bool).records == 1


def test_bad_input(cluster):
    emails, jobs = queue_in(cluster)
    emails.write("a")
    for arguments in (emails, bool), (jobs, None), (jobs, bool, -1), (jobs, asyncio.sleep):
        with pytest.raises(ConfigError):
            drain(*arguments)
    cluster.topic("emails").write(b"\xff")
    with pytest.raises(DeserializationError):
        drain(jobs, bool)


def test_asyncio_runs_jobs_in_this_task_and_can_be_cancelled():
    async def main():
        async with streamlog.aio.open(":memory:") as cluster, cluster.producer(linger_ms=20_000) as producer:
            emails = await cluster.declare_topic("emails", value=str, partitions=3)
            jobs, calls, started = cluster.share_group("mailers", [emails]), [], asyncio.Event()

            async def hang(job):
                started.set()
                await asyncio.Event().wait()

            async def handle(job):
                calls.append((job.value, asyncio.current_task()))
                if job.value == "second":
                    raise KeyError
                await producer.send(emails, "second")

            await emails.write("first")
            hanging = asyncio.ensure_future(aio.drain(jobs, hang))
            await started.wait()
            hanging.cancel()
            await asyncio.wait([hanging])
            with pytest.raises(KeyError):
                await aio.drain(jobs, handle, retries=1)
            assert calls == [(value, asyncio.current_task()) for value in ("first", "second", "second")]
            assert (await aio.drain(jobs, bool)).records == 1

    asyncio.run(main())
