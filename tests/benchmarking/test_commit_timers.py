"""A command that commits on a timer gets only the figures that the benchmark has observed."""

import sys
from math import inf

import pytest

import streamlog
from streamlog.benchmarking import commit_timers, figures
from streamlog.benchmarking.commit_timers import backlog_end, is_on_tick, may_be_timer
from streamlog.errors import BenchmarkError
from streamlog.testing import benchmark_pipeline

FILTER = """
import sys
from confluent_kafka import Consumer, Producer
servers = {"bootstrap.servers": sys.argv[1]}
consumer, producer = Consumer({**servers, "group.id": "g", "auto.commit.interval.ms": 2000}), Producer(servers)
consumer.subscribe(["in"])
while True:
    if (record := consumer.poll(0.1)) is not None and int(record.value()) % 2:
        producer.produce("odd", record.value())
"""


def measure(**options):
    pytest.importorskip("confluent_kafka")
    command = [sys.executable, "-c", FILTER, "{bootstrap}"]
    return benchmark_pipeline(
        command, str, topic="in", warmup=2, repeats=1, setup=lambda c: c.create_topic("odd"), **options
    )


@pytest.fixture(autouse=True)
def any_driver_delay(monkeypatch):
    monkeypatch.setattr(figures, "JITTER_SECONDS", inf)


@pytest.mark.long
def test_backlog_of_an_auto_commit_client_ends_at_its_last_write():
    assert "measured up to the last write" in str(measure(backlog=20))


@pytest.mark.long
def test_latency_of_an_auto_commit_client_needs_an_output():
    with pytest.raises(BenchmarkError, match=r"commits on a timer.*set output"):
        measure(rate=20, seconds=0.5)


@pytest.mark.parametrize(
    ("committed", "fetched", "written", "end"),
    [(5, 0.1, 0.7, 0.7), (10, 0.1, 7, 7), (5, 0.1, 6, 6), (60, 58, -inf, 60), (60, 1, 2, 60)],
)
def test_end_of_a_backlog(committed, fetched, written, end):
    assert backlog_end(5, committed, fetched, written) == end


@pytest.mark.parametrize(
    ("committed", "fetched", "written"),
    [(5, 0.1, -inf), (5, 0.8, 0.7), (15, 0.1, 0.7)],
    ids=["no write", "fetch after the write", "work after the write"],
)
def test_unobserved_end_of_a_backlog_is_an_error(committed, fetched, written):
    with pytest.raises(BenchmarkError, match="use a backlog that takes 50 s, set output"):
        backlog_end(5, committed, fetched, written)


@pytest.mark.parametrize(
    ("commits", "writes", "expected"),
    [
        ([0, 1, 2, 3], [], True),
        ([0, 1, 2, 3], [0.1, 0.2], True),
        ([0, 1, 2, 3], [0.98, 1.99, 2.99], False),
        ([0, 0.1, 0.2, 0.3, 0.4, 1.4, 2.4], [], False),
    ],
    ids=["no writes", "early writes", "writes before each commit", "full batches"],
)
def test_loop_that_collects_batches_is_no_timer(commits, writes, expected):
    assert may_be_timer(1, commits, writes) == expected


def test_slow_handler_misses_the_tick():
    assert [is_on_tick(seconds, 5) for seconds in (5.1, 9.9, 8, inf)] == [True, True, False, False]


def test_write_is_only_known_to_follow_the_previous_observation(monkeypatch):
    with streamlog.open(":memory:") as cluster:
        output = cluster.create_topic("out", 2)
        activity = commit_timers.Activity(cluster, "in")
        monkeypatch.setattr(commit_timers, "monotonic_seconds", iter([1, 2, 3]).__next__)
        activity.observe()
        output.write(b"")
        activity.observe()
        activity.observe()
    assert (activity.before_last_write, activity.writes.times[-1]) == (1, 2)
