"""Blocking calls that end after their timeout."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import streamlog
from streamlog.testing import MovingClock
from tests.support.backend_kinds import cluster_of_kind, skip_without_kafka_queues
from tests.support.waiting import until


def queue(cluster):
    cluster.create_topic("jobs", 2)
    with cluster.producer() as producer:
        producer.send("jobs", b"slow", partition=1)
    return cluster.share_group("g", ["jobs"], dead_letters="dead")


@pytest.mark.parametrize("kind", ["owner", "guest", "kafka"])
def test_success_during_the_backoff_finishes_the_job(kind, tmp_path, caplog):
    if kind == "kafka":
        skip_without_kafka_queues()
    with cluster_of_kind(kind, tmp_path) as cluster, ThreadPoolExecutor(1) as pool:
        jobs = queue(cluster)

        def handle(job):
            until(lambda: jobs.status().delayed, seconds=60)

        running = pool.submit(jobs.run, handle, timeout=0.01, backoff="1h", stop_at_end=True)
        try:
            report = running.result(60)
        finally:
            jobs.stop()
        assert (report.records, report.skipped, jobs.status().delayed) == (1, 0, 0)
    assert "job jobs-1@0 had timed out, and its call succeeded" in caplog.text
    assert "the job is accepted" in caplog.text


@pytest.mark.parametrize(
    ("retries", "fails", "message", "delayed", "dead"),
    [(1, False, "is accepted", 0, 0), (1, True, "OSError: refused", 1, 0), (0, False, "given up", 0, 1)],
)
def test_call_that_outlasts_its_run_is_logged(tmp_path, caplog, retries, fails, message, delayed, dead):
    has_stopped, clock = threading.Event(), MovingClock()

    def handle(job):
        jobs.stop()
        clock.advance("21s")
        has_stopped.wait()
        if fails:
            raise OSError("refused")

    with streamlog.open(tmp_path, sync="off", runtime=clock.runtime()) as cluster:
        jobs = queue(cluster)
        jobs.run(handle, timeout="20s", retries=retries, backoff="1h")
        has_stopped.set()
        until(lambda: message in caplog.text)
    with streamlog.open(tmp_path) as cluster:
        status = cluster.share_group("g").status()
    assert (status.waiting, status.delayed, status.dead) == (0, delayed, dead)


def test_success_during_the_retry_prevents_further_attempts(caplog):
    clock, attempts = MovingClock(), []

    def handle(job):
        attempts.append(job.delivery_count)
        if job.delivery_count == 1:
            clock.advance("21s")
            until(lambda: len(attempts) > 1)
        else:
            until(lambda: "call succeeded" in caplog.text)
            raise OSError("already sent")

    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
        report = queue(cluster).run(handle, timeout="20s", backoff=0, stop_at_end=True)
    assert (attempts, report.records, report.skipped) == ([1, 2], 1, 0)
