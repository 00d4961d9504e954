"""The waiting time, the timers and the DEBUG messages of a queue."""

import logging
import re

import pytest

import streamlog
from streamlog.testing import MovingClock
from tests.support.backend_kinds import cluster_of_kind


def test_wait_counts_only_while_a_job_is_due():
    clock = MovingClock()

    def hours_after(duration):
        clock.advance(duration)
        values = cluster.metrics()["kafka.coordinator.group:type=Queue,group=g"]
        return [round(values[f"oldest-{name}-seconds"] / 3600) for name in ("wait", "age")]

    def release(delay):
        with jobs.consumer() as consumer:
            [job] = consumer.poll(60)
            assert jobs.status().oldest_wait is None
            consumer.acknowledge(job, "release", delay=delay)

    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster, cluster.producer() as producer:
        cluster.create_topic("jobs", 2)
        jobs = cluster.share_group("g", ["jobs"])
        producer.send("jobs", b"a").result()
        assert hours_after("1h") == [1, 1]
        with pytest.raises(TypeError):  # returns the job without counting the attempt
            jobs.run(int, retries=0, on_error="raise")
        assert hours_after("1h") == [2, 2]
        release("2h")
        assert hours_after("1h") == [0, 3]
        assert hours_after("2h") == [1, 5]
        release(0)
        assert hours_after("1h") == [1, 6]
        jobs.run(id, stop_at_end=True)
        jobs.schedule("jobs", b"b", delay="2h")
        assert hours_after("1h") == [0, 0]
        assert hours_after("2h") == [1, 1]


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_attempts_are_counted_timed_and_logged(kind, tmp_path, caplog):
    caplog.set_level(logging.DEBUG, "streamlog.consumer")
    with cluster_of_kind(kind, tmp_path) as cluster, cluster.producer() as producer:
        cluster.create_topic("jobs", 2)
        for partition, values in enumerate(([b"1", b"2"], [b"bad", b"3"])):
            producer.send_columns("jobs", values, partition=partition).result()
            cluster.share_group("g", ["jobs"]).run(
                lambda job: int(job.value), retries=2, backoff=0, stop_at_end=True
            )
        for outcome, count in {"finished": 3, "retried": 2, "failed": 1}.items():
            timer = cluster.metrics()[f"kafka.consumer:type=Jobs,name=TimeMs,group=g,outcome={outcome}"]
            assert timer["Count"] == count
        assert timer["Max"] > 0
    assert "attempt 1 of job jobs-0@1 started" in caplog.text
    assert re.search(r"attempt 3 of job jobs-1@0 ended after [\d.]+ s \(failed\)", caplog.text)
