"""The group option `delete_finished`."""

import pytest

import streamlog
from streamlog import Retry, TopicPartition
from streamlog.testing import MovingClock
from tests.support.waiting import until


@pytest.fixture
def clock():
    return MovingClock()


@pytest.fixture
def cluster(clock):
    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster, cluster.producer() as producer:
        cluster.create_topic("jobs", 2, retention_ms=-1)
        for number in range(10):
            producer.send("jobs", b"%d" % number, partition=number % 2).result()
        yield cluster


def starts(cluster):
    return [partition.log_start_offset for partition in cluster.topic("jobs")]


def test_running_worker_deletes_up_to_the_first_unfinished_job(cluster, clock):
    jobs = cluster.share_group("g", ["jobs"], delete_finished=True)

    def handle(job):
        if job.value == b"4":
            raise Retry(after="1d")
        if job.value == b"last":
            until(lambda: clock.advance(1) or starts(cluster)[0] == 2)
            jobs.stop()

    jobs.schedule("jobs", b"last", partition=1, delay=0.3)
    jobs.run(handle)
    assert (starts(cluster)[0], jobs.status().delayed) == (2, 1)


def test_records_that_other_groups_need_are_kept(cluster):
    jobs, other = (
        cluster.share_group("g", ["jobs"], delete_finished=True),
        cluster.share_group("other", ["jobs"]),
    )
    audit = cluster.consumer_group("audit", ["jobs"])
    audit.reset_offsets({TopicPartition("jobs", 0): 3, TopicPartition("jobs", 1): 1})
    jobs.run(bool, stop_at_end=True)
    assert starts(cluster) == [0, 0]
    other.run(bool, stop_at_end=True)
    assert starts(cluster) == [0, 0]  # that group does not have the option
    jobs.run(bool, stop_at_end=True)
    assert starts(cluster) == [3, 1]
    audit.delete()
    cluster.share_group("g", ["jobs"]).run(bool, stop_at_end=True)
    assert starts(cluster) == [5, 5]


def letters(cluster, topic="dead"):
    return [record.value for record in cluster.topic(topic).read()]


def test_purged_and_retried_jobs_leave_the_disk_with_their_marks(cluster):
    jobs = cluster.share_group("g", ["jobs"], dead_letters="dead", delete_finished=True)
    jobs.run(lambda job: 1 / 0, retries=0, stop_at_end=True)
    failed = list(jobs.failed())
    jobs.purge(jobs=failed[:3] + failed[5:])
    assert letters(cluster) == [job.value for job in failed[3:]] and jobs.status().failed == 2
    assert jobs.retry_failed() == 2
    assert (letters(cluster), jobs.status().failed, jobs.purge(jobs=failed)) == ([], 0, 0)
    assert cluster.topic("connect-resent-dead").items() == []
    seen = []
    jobs.run(lambda job: seen.append(job.value), stop_at_end=True)
    assert sorted(seen) == sorted(job.value for job in failed[3:5])


@pytest.mark.parametrize("reason", ["no option", "other queue", "reader"])
def test_letters_that_are_not_the_queues_to_delete_stay(cluster, reason):
    if reason == "other queue":
        other = cluster.share_group("other", ["jobs"], dead_letters="dead")
        other.run(lambda job: 1 / 0, retries=0, stop_at_end=True)
        other.purge(failed=True)
    jobs = cluster.share_group("g", ["jobs"], dead_letters="dead", delete_finished=reason != "no option")
    jobs.run(lambda job: 1 / 0, retries=0, stop_at_end=True)
    if reason == "reader":
        cluster.consumer_group("alerts", ["dead"]).reset_offsets("earliest")
    before = letters(cluster)
    assert jobs.purge(failed=True) == 10 and letters(cluster) == before
