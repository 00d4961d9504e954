"""Steering retries, and timeouts."""

import asyncio
import subprocess
import sys
import threading

import pytest

import streamlog
import streamlog.aio
from streamlog import Reject, Retry, errors
from streamlog.client.groups.error_policy import ErrorPolicy
from streamlog.client.queues.failed_jobs import described_failure, failed_jobs


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster, cluster.producer() as producer:
        cluster.create_topic("jobs", 2)
        for partition, value in enumerate((b"a", b"b")):
            producer.send("jobs", value, partition=partition).result()
        yield cluster


def failures(cluster):
    return {letter.value: described_failure(letter) for letter in failed_jobs(cluster, "g", "dead")}


def test_policy_follows_the_handler_and_max_backoff():
    policy = ErrorPolicy("skip", 20, "1s", max_backoff="1h")
    assert [policy.retry_delay_ms(ValueError(), attempts) for attempts in (1, 8, 20)] == [
        1000,
        128_000,
        3_600_000,
    ]
    steering = Retry(after="2h"), Retry(after=0), Retry(after=-5), Retry(), Reject("no")
    assert [policy.retry_delay_ms(error, 2) for error in steering] == [7_200_000, 0, 0, 2000, None]
    assert policy.retry_delay_ms(Retry(after=1), 21) is None


@pytest.mark.parametrize("kind", ["share_group", "consumer_group"])
def test_retry_and_reject_mean_the_same_in_both_kinds_of_group(cluster, kind):
    def handle(job):
        raise Retry(after=0) if job.value == b"a" else Reject("no such user")

    group = getattr(cluster, kind)("g", ["jobs"])
    group.run(handle, retries=10, backoff="1h", max_backoff="2h", dead_letters="dead", stop_at_end=True)
    assert {value: (job["attempts"], job["error"]) for value, job in failures(cluster).items()} == {
        b"a": (11, "Retry: the handler requested a retry"),
        b"b": (1, "Reject: no such user"),
    }


def test_retries_may_not_contradict_an_explicit_limit(cluster):
    with pytest.raises(errors.ConfigError, match="delivery_count_limit of 3"):
        cluster.share_group("g", ["jobs"], delivery_count_limit=3).run(print, retries=3)


def test_job_that_hangs_fails_and_its_worker_continues(cluster, caplog):
    released, done = threading.Event(), []

    def wait_for_the_server():
        released.wait()

    def handle(job):
        wait_for_the_server() if job.value == b"a" else done.append(job.value)

    try:
        cluster.share_group("g", ["jobs"], dead_letters="dead").run(
            handle, retries=0, timeout=0.5, stop_at_end=True
        )
    finally:
        released.set()
    [failure] = failures(cluster).values()
    assert (done, failure["error"]) == (
        [b"b"],
        "TimeoutError: the handler did not finish within its timeout of 500ms",
    )
    assert "in wait_for_the_server" in failure["traceback"] and "in wait_for_the_server" in caplog.text


@pytest.mark.parametrize("suppresses", [False, True])
def test_async_job_that_hangs_is_cancelled(caplog, suppresses):
    attempts = []

    async def wait_for_the_server():
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            attempts.append("cancelled")
            if not suppresses:
                raise

    async def handle(job):
        attempts.append(job.delivery_count)
        if job.delivery_count == 1:
            await wait_for_the_server()

    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            await cluster.create_topic("jobs", 2)
            jobs = cluster.share_group("g", ["jobs"])
            await jobs.schedule("jobs", b"a", id="now", delay=-1)
            await jobs.schedule("jobs", b"b", id="nightly", cron="0 3 1 1 *")
            assert [job.id async for job in jobs.scheduled()] == ["now", "nightly"]
            assert await jobs.cancel("nightly")
            await jobs.run(handle, timeout="50ms", backoff=0, stop_at_end=True)

    asyncio.run(main())
    assert attempts == [1, "cancelled", 2]
    assert "in wait_for_the_server" in caplog.text


@pytest.mark.parametrize("backoff", [0, 0.1])
@pytest.mark.parametrize("after", [None, 0, -5, "Sun, 06 Nov 1994 08:49:37 GMT"])
def test_uncounted_retry_always_pauses(backoff, after):
    error = Retry(after=after, counts=False)
    assert ErrorPolicy("skip", 0, backoff).retry_delay_ms(error, 1, wall_ms=2**41) == 100


@pytest.mark.parametrize(
    ("kind", "method"), [("share_group", "run"), ("consumer_group", "run"), ("consumer_group", "run_batches")]
)
def test_deliberate_retry_logs_no_traceback(cluster, caplog, kind, method):
    raised = [ValueError("bug"), Retry("busy", after=0)]

    def handle(job):
        if raised:
            raise raised.pop()

    getattr(getattr(cluster, kind)("g", ["jobs"]), method)(handle, retries=2, backoff=0, stop_at_end=True)
    assert "busy" in caplog.text and caplog.text.count("Traceback") == 1


def run_blocking(path, handler, **options):
    with streamlog.open(path, sync="off") as cluster:
        cluster.share_group("g", ["jobs"], value_deserializer="str").run(handler, stop_at_end=True, **options)


def run_async(path, handler, **options):
    async def main():
        async with streamlog.aio.open(path, sync="off") as cluster:
            jobs = cluster.share_group("g", ["jobs"], value_deserializer="str")
            await jobs.run(handler, stop_at_end=True, **options)

    asyncio.run(main())


def enqueue_one(path, **options):
    with streamlog.open(path, sync="off") as cluster, cluster.producer() as producer:
        cluster.create_topic("jobs", 2)
        cluster.share_group("g", ["jobs"], **options)
        producer.send("jobs", b"a", partition=1)


def kill_worker(path):
    program = (
        "import os, sys, streamlog; die = lambda *_: os._exit(9); "
        "streamlog.open(sys.argv[1]).share_group('g', ['jobs']).run(die, on_error=die, stop_at_end=True)"
    )
    assert subprocess.run([sys.executable, "-c", program, path], check=False).returncode == 9


@pytest.mark.parametrize("run", [run_blocking, run_async])
def test_exit_is_logged_and_reaches_on_error_at_the_limit(tmp_path, caplog, run):
    enqueue_one(tmp_path, delivery_count_limit=2, dead_letters="dead")
    seen = []
    for _ in range(2):
        with pytest.raises(SystemExit, match="3"):
            run(
                tmp_path, lambda job: sys.exit(3), on_error=lambda job, error: seen.append(job.delivery_count)
            )
    assert seen == [2]
    assert caplog.text.count("job jobs-1@0 raised SystemExit: 3, which ends the run") == 2
    with streamlog.open(tmp_path) as cluster:
        assert "sys.exit(3)" in failures(cluster)[b"a"]["traceback"]


@pytest.mark.parametrize(("run", "letters"), [(run_blocking, None), (run_async, "dead")])
def test_job_that_kills_its_process_reaches_on_error(tmp_path, run, letters):
    enqueue_one(tmp_path, delivery_count_limit=1, dead_letters=letters)
    kill_worker(tmp_path)
    seen = []
    with pytest.raises(ZeroDivisionError):
        run(tmp_path, seen.append, on_error=lambda job, error: 1 / 0)
    for _ in range(2):
        run(tmp_path, seen.append, on_error=lambda job, error: seen.append((job.value, str(error))))
    assert seen == [("a", "its worker's process died at the delivery limit of 1")]
    with streamlog.open(tmp_path) as cluster:
        assert (cluster.share_group("g").status().dead, len(failures(cluster))) == (1, bool(letters))


def test_on_error_that_kills_its_process_is_not_called_again(tmp_path, caplog):
    enqueue_one(tmp_path, delivery_count_limit=1)
    kill_worker(tmp_path)
    kill_worker(tmp_path)
    run_blocking(tmp_path, pytest.fail, on_error=lambda job, error: pytest.fail("called again"))
    assert "a process died while giving it up" in caplog.text
