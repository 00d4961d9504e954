"""A loop over a poll's list that is left early releases its current job."""

from contextlib import suppress

import pytest

import streamlog


@pytest.fixture
def consumer():
    with streamlog.open(":memory:") as cluster:
        jobs = cluster.declare_topic("jobs", value=int, partitions=2)
        for number in range(3):
            jobs.write(number, partition=0)
        with cluster.share_group("g", [jobs]).consumer(stop_at_end=True) as consumer:
            yield consumer


def rest(consumer):
    return sorted((job.value, job.delivery_count) for job in consumer)


@pytest.mark.parametrize("commits", [False, True])
@pytest.mark.parametrize("failing", range(3))
def test_job_that_raised_is_released(consumer, failing, commits):
    with suppress(ZeroDivisionError):
        for job in consumer.poll(10):
            assert 1 / (job.value != failing)
    if commits:
        consumer.commit()
    assert rest(consumer) == [(number, 1 + (number == failing)) for number in range(failing, 3)]


def test_finished_loop_accepts_all_jobs_despite_a_search(consumer):
    jobs = consumer.poll(10)
    assert any(job.value == 2 for job in jobs) and [job.value for job in jobs] == [0, 1, 2]
    assert any(job.value == 0 for job in jobs) and rest(consumer) == []


def test_commit_within_the_loop_accepts_its_job(consumer):
    for _ in consumer.poll(10):
        consumer.commit()
    assert rest(consumer) == []
