"""`ShareGroup.jobs`, the names of jobs, and discarding chosen ones."""

import logging
import os
from datetime import UTC, datetime, timedelta

import pytest

import streamlog
from streamlog import Reject, Retry
from streamlog.backends.local import share_backlog
from streamlog.errors import ConfigError, GroupIdNotFoundError, UnsupportedOperationError
from streamlog.testing import Simulation, drain
from tests.support.backend_kinds import cluster_of_kind, skip_without_kafka_queues
from tests.support.waiting import until


def declare(cluster):
    tasks = cluster.declare_topic("tasks", key=int, value=str, partitions=2)
    return tasks, cluster.share_group("work", [tasks], dead_letters="dead")


def handle(job):
    if job.value == "bad":
        raise Reject("no address")
    if job.value == "limited":
        raise Retry(after="1h", counts=False)


def fill(cluster):
    """Leave a failed, a retrying, a scheduled and two waiting jobs."""
    tasks, jobs = declare(cluster)
    tasks.write("bad", key=1, partition=1)
    tasks.write("limited", key=2, partition=1)
    drain(jobs, handle)
    tasks.write("first", key=3, partition=0, headers={"from": "web"})
    tasks.write("second", key=4, partition=0)
    jobs.schedule(tasks, "later", 5, id="reminder", delay="7200.5")
    return jobs


def names(jobs):
    return [
        job.name for listed in (jobs.jobs("waiting"), jobs.jobs("delayed"), jobs.failed()) for job in listed
    ]


ALL = ["tasks-0@0", "tasks-0@1", "tasks-1@1", "reminder", "tasks-1@0"]


@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_each_state_is_listed_with_its_facts(kind, brokers, tmp_path):
    before = datetime.now(UTC) - timedelta(milliseconds=1)
    with cluster_of_kind(kind, tmp_path, brokers=brokers) as cluster:
        jobs = fill(cluster)
        until(lambda: names(jobs) == ALL)
        with jobs.consumer() as consumer:
            consumer.poll(60, 1)
            [running] = jobs.jobs("running")
            [waiting] = jobs.jobs("waiting")
            retrying, scheduled = jobs.jobs("delayed")
    after = datetime.now(UTC)
    assert (running.name, running.key, running.value, running.attempts) == ("tasks-0@0", 3, "first", 1)
    assert (running.pid, running.headers, running.due) == (os.getpid(), (("from", b"web"),), None)
    assert before <= running.started <= after
    assert waiting == streamlog.QueuedJob("tasks-0@1", "tasks", "second", 4)
    assert (retrying.key, retrying.attempts, retrying.uncounted_retries) == (2, 0, 1)
    assert before <= retrying.due - timedelta(hours=1) <= after
    assert (scheduled.key, scheduled.value, scheduled.is_scheduled) == (5, "later", True)
    assert before <= scheduled.due - timedelta(seconds=7200.5) <= after


def test_listing_writes_nothing_and_reads_only_what_it_yields(cluster, monkeypatch):
    tasks, jobs = declare(cluster)
    with cluster.producer() as producer:
        producer.send_many(tasks, [(number, "x" * 100) for number in range(20_000)])
    counts = []
    read_block = share_backlog.read_block

    def counting(*arguments):
        records, end = read_block(*arguments)
        counts.append(len(records))
        return records, end

    def written():
        return [partition.high_watermark for partition in cluster.topic("__share_group_state")]

    monkeypatch.setattr(share_backlog, "read_block", counting)
    before = written()
    listed = jobs.jobs("waiting")
    next(listed)
    assert len(counts) == 1 and sum(counts) < 10_000
    assert 1 + sum(1 for _ in listed) == sum(counts) == 20_000
    assert written() == before


def test_listing_continues_after_its_next_jobs_were_deleted(cluster):
    tasks, jobs = declare(cluster)
    for number in range(5):
        tasks.write("job", key=number, partition=1)
    listed = jobs.jobs("waiting")
    next(listed)
    tasks[1].delete_records(3)
    assert [job.key for job in listed] == [3, 4]


def test_invalid_listings(cluster):
    with pytest.raises(ConfigError, match=r"use failed\(\)"):
        declare(cluster)[1].jobs("failed")
    with pytest.raises(GroupIdNotFoundError):
        list(cluster.share_group("wrok").jobs("waiting"))


def test_log_has_the_name_and_the_key_of_the_listings(cluster, caplog):
    caplog.set_level(logging.DEBUG, "streamlog.consumer")
    tasks, jobs = declare(cluster)
    tasks.write("text", key=42, partition=1)
    jobs.run(lambda job: int(job.value), retries=1, backoff=0, stop_at_end=True)
    [job] = jobs.failed()
    messages = [record.getMessage() for record in caplog.records if " job " in record.getMessage()]
    assert (job.name, job.id) == ("tasks-1@0", "0@0")
    assert len(messages) == 6 and all("job tasks-1@0 (key 42)" in message for message in messages)


@pytest.mark.parametrize("by_name", [False, True])
@pytest.mark.parametrize("index", range(len(ALL)), ids=ALL)
def test_only_the_chosen_job_is_discarded(cluster, index, by_name):
    jobs = fill(cluster)
    job = [*jobs.jobs("waiting"), *jobs.jobs("delayed"), *jobs.failed()][index]
    assert jobs.purge(jobs=[job.name] * 2 if by_name else job) == 1
    assert names(jobs) == ALL[:index] + ALL[index + 1 :]


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_selection_skips_running_jobs_and_rejects_unknown_ones(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        jobs = fill(cluster)
        assert jobs.purge(jobs=[]) == jobs.purge(jobs=iter(()), waiting=True) == 0
        with jobs.consumer() as consumer:
            consumer.poll(60, 1)
            assert jobs.purge(jobs=["tasks-0@0", *jobs.jobs("running")]) == 0
            for other in ("tasks-0@99", "tasks-7@0", "other-0@0", "0@9", "", 7):
                with pytest.raises(ConfigError, match="nothing was discarded"):
                    jobs.purge(jobs=[*ALL[1:], other])
            with pytest.raises(ConfigError, match="a failed job"):
                jobs.purge(jobs=ALL[1:], failed=True)
            assert names(jobs) == ALL[1:]
            listed = [*jobs.jobs("waiting"), *jobs.jobs("delayed"), *jobs.failed()]
            assert jobs.purge(jobs=ALL) == 4
            jobs.purge(failed=True)
            assert jobs.purge(jobs=listed) == 0


def test_id_that_is_also_the_name_of_another_job_needs_its_kind(cluster):
    jobs = fill(cluster)
    jobs.schedule("tasks", b"odd", id="0@0", delay="1d")
    with pytest.raises(ConfigError, match="scheduled=True"):
        jobs.purge(jobs="0@0")
    assert jobs.purge(jobs="0@0", scheduled=True) == 1
    assert names(jobs) == ALL


def test_kafka_rejects_what_it_cannot_know_or_do(tmp_path):
    skip_without_kafka_queues()
    with cluster_of_kind("kafka", tmp_path) as cluster:
        jobs = fill(cluster)
        for state in ("running", "waiting", "delayed"):
            with pytest.raises(UnsupportedOperationError, match="Kafka"):
                list(jobs.jobs(state))
        with pytest.raises(UnsupportedOperationError, match="no job was discarded"):
            jobs.purge(jobs=["reminder", "tasks-1@0", "tasks-0@0"])
        assert jobs.status().failed == 1
        assert jobs.purge(jobs=["reminder", "tasks-1@0"]) == 2
        assert jobs.status().failed == 0


@pytest.mark.parametrize("topic", ["dead", "connect-resent-dead"])
def test_failed_is_unknown_while_the_letters_have_no_leader(topic):
    with streamlog.open(":memory:", brokers=3, runtime=(simulation := Simulation())) as cluster:
        cluster.create_topic("tasks", 2, 3, {"retention.ms": -1})
        cluster.create_topic(topic, 1, 1, {"cleanup.policy": "compact"} if topic != "dead" else {})
        jobs = fill(cluster)
        assert jobs.status().failed == 1
        cluster.brokers[cluster.topic(topic)[0].leader].crash()
        simulation.sleep(60)
        before_ms = simulation.now_ms
        assert (jobs.status().waiting, jobs.status().failed) == (2, None)
        assert simulation.now_ms - before_ms < 1_000
        assert "failed" not in cluster.metrics()["kafka.coordinator.group:type=Queue,group=work"]
