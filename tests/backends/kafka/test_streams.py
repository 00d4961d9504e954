"""Processes or connections share a streams application's tasks while members join, leave or are killed."""

import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from tests.streams import three_programs
from tests.streams.three_programs import INPUT, PARTITIONS, expected, fill, found, make_topics, program
from tests.support.waiting import until

SECONDS = 120


@pytest.fixture
def served():
    """A cluster with the topics of the three programs, and its URL."""
    with streamlog.open(":memory:", sync="off") as cluster, cluster.listen() as listener:
        make_topics(cluster)
        for topic in ("windows", "pairs", "words"):
            cluster.create_topic(topic, partitions=PARTITIONS, retention_ms=-1)
        yield cluster, f"kafka://{listener.bootstrap_servers}"


def await_members(cluster, count):
    """Wait until `count` members have partitions, and check that the joined topics are co-partitioned."""

    def shares():
        members = cluster.consumer_group("three", INPUT).members()
        return [member.assignment for member in members if member.assignment]

    until(lambda: len(shares()) == count, lambda: str(shares()), SECONDS)
    for share in shares():
        numbers = {topic: {tp.partition for tp in share if tp.topic == topic} for topic in INPUT}
        assert numbers["orders"] == numbers["payments"]


def await_results(cluster, numbers):
    wanted = expected(numbers)
    until(
        lambda: found(cluster) == wanted,
        "the results never became those of an undisturbed run",
        seconds=SECONDS / 10,
    )


def test_tasks_are_shared_as_members_join_and_leave(served):
    cluster, url = served
    with ExitStack() as first, ExitStack() as second:
        for stack in (first, second):
            stack.enter_context(program(stack.enter_context(streamlog.connect(url)), is_live=True))
            fill(cluster, range(1, 100) if stack is first else range(100, 200))
        await_members(cluster, 2)
        fill(cluster, range(200, 250))
        first.close()
        fill(cluster, range(250, 300))
        await_results(cluster, range(1, 300))


@contextmanager
def worker(url):
    command = [sys.executable, "-m", three_programs.__name__, url, "live"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    try:
        assert process.stdout.readline() == "step\n"
        yield process
    finally:
        process.kill()
        process.communicate()


@pytest.mark.long
def test_results_are_exactly_once_when_a_process_is_killed(served):
    cluster, url = served
    with worker(url) as killed, worker(url):
        await_members(cluster, 2)
        fill(cluster, range(1, 400))
        for _ in range(4):
            killed.stdout.readline()  # so that it is killed while processing
        killed.kill()
        with worker(url):
            fill(cluster, range(400, 500))
            await_results(cluster, range(1, 500))
