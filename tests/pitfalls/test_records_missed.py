"""Every loss that the user has configured is reported as `records-missed`."""

import pytest

import streamlog
from streamlog import Retry
from streamlog.testing import MovingClock
from tests.streams.scenes import warned


@pytest.fixture
def clock():
    return MovingClock()


@pytest.fixture
def cluster(tmp_path, clock):
    with streamlog.open(
        tmp_path, sync="off", runtime=clock.runtime(), offsets_retention_minutes=60
    ) as cluster:
        yield cluster


def deleted_jobs(cluster, clock):
    jobs = cluster.declare_topic("jobs", value=int, partitions=2)
    queue = cluster.share_group("workers", [jobs])
    queue.run(print, stop_at_end=True)
    jobs.write(1, partition=0)
    jobs[0].delete_records(1)
    queue.run(print, stop_at_end=True)


def compacted_job(cluster, clock):
    jobs = cluster.create_topic("jobs", partitions=2, cleanup_policy="compact")
    queue = cluster.share_group("workers", [jobs])

    def fail(job):
        queue.stop()
        raise Retry(after="1m")

    jobs.write(b"1", key=b"k")
    queue.run(fail)
    for value in b"2", b"3":
        jobs.write(value, key=b"k")
    cluster.clean()
    clock.advance("2m")
    queue.run(print, stop_at_end=True)


def expired_offsets(cluster, clock):
    source, target = (cluster.declare_topic(name, value=int, partitions=2) for name in ("source", "target"))

    def copy():
        group = cluster.consumer_group("copy", [source])
        cluster.process(group, lambda record: record.value, to=target, stop_at_end=True)

    source.write(1, partition=0)
    copy()
    source.write(2, partition=0)
    clock.advance("2h")
    cluster.clean()
    source[0].delete_records(2)
    copy()


@pytest.mark.parametrize(
    ("lose", "words"),
    [
        (deleted_jobs, "deleted before they were acknowledged"),
        (compacted_job, "compaction removed 1 job that had failed"),
        (expired_offsets, "its committed offset has expired"),
    ],
)
def test_loss_is_reported(cluster, clock, lose, words):
    lose(cluster, clock)
    messages = warned()
    assert list(messages) == ["records-missed"] and words in messages["records-missed"]
