"""Running tests against an external cluster. A streamlog listener replaces Kafka for fast startup."""

import pytest

import streamlog
from streamlog.testing.real_kafka import parity, split_node_id
from tests.testing.conftest import Run

# Import the admin classes now, or pytester would import them again for each run.
pytest.importorskip("confluent_kafka.admin", reason="requires the 'kafka' extra: pip install -e '.[kafka]'")
pytest_plugins = ["pytester"]

TESTS = """
import asyncio

import pytest

from streamlog.testing import settle, wait_for_records

@pytest.mark.parametrize("value", [b"one", b"two"])
def test_orders(streamlog_cluster, kafka_bootstrap, value):
    streamlog_cluster.create_topic("orders")
    with streamlog_cluster.producer() as producer:
        producer.send("orders", value)
    assert [record.value for record in wait_for_records(streamlog_cluster, "orders")] == [value]
    streamlog_cluster.consumer_group("billing", ["orders"]).run(lambda record: None, stop_at_end=True)
    settle(streamlog_cluster)

def test_in_a_loop(streamlog_aio_cluster):
    async def main():
        await streamlog_aio_cluster.create_topic("orders")
        async with streamlog_aio_cluster.producer() as producer:
            await producer.send("orders", b"one")
        group = streamlog_aio_cluster.consumer_group("billing", ["orders"])
        async with group.consumer() as consumer:
            assert len(await consumer.poll(10)) == 1
    asyncio.run(main())

def test_directory(streamlog_cluster):
    assert streamlog_cluster.path

def test_time(streamlog_cluster, streamlog_clock):
    streamlog_clock.advance(1)

def test_faults(streamlog_cluster, streamlog_faults):
    pass

@pytest.mark.streamlog(brokers=2)
def test_brokers(streamlog_cluster):
    pass

def test_nothing():
    pass
"""


def test_each_test_runs_on_streamlog_and_on_kafka(run: Run) -> None:
    with streamlog.open(":memory:", sync="off") as kafka, kafka.listen() as listener:
        result = run(TESTS, f"--streamlog-real={listener.bootstrap_servers}")
        assert (kafka.topics, kafka.groups) == ([], []), "the tests' topics and groups are deleted"
    result.assert_outcomes(passed=11, failed=1, skipped=3)
    result.stdout.fnmatch_lines(
        [
            "*= streamlog and Kafka =*",
            "3 tests with the same outcome, 1 with a different outcome, 3 skipped on Kafka",
            "streamlog  kafka      test",
            "passed     failed     *::test_directory",
            "passed     skipped    *::test_time",
            "passed     skipped    *::test_faults",
            "passed     skipped    *::test_brokers",
        ]
    )


def test_cluster_with_existing_topics_is_rejected(run: Run) -> None:
    with streamlog.open(":memory:", sync="off") as kafka, kafka.listen() as listener:
        kafka.create_topic("precious")
        result = run("def test_it(streamlog_cluster): pass", f"--streamlog-real={listener.bootstrap_servers}")
        assert kafka.topics == ["precious"]
    result.assert_outcomes(passed=1, errors=1)
    result.stdout.fnmatch_lines(["*is not empty (precious), and the tests would delete*"])


@pytest.mark.parametrize(
    ("node_id", "parts"),
    [
        ("a.py::test[on-kafka]", ("a.py::test", "kafka")),
        ("a.py::test[on-streamlog-1]", ("a.py::test[1]", "streamlog")),
        ("a.py::test[1-on-kafka]", ("a.py::test[1]", "kafka")),
        ("a.py::test[1-on-kafka-2]", ("a.py::test[1-2]", "kafka")),
        ("a.py::test[1]", None),
        ("a.py::test_on-kafka", None),
    ],
)
def test_test_has_the_same_name_on_both_backends(node_id: str, parts: tuple[str, str] | None) -> None:
    assert split_node_id(node_id) == parts


def test_parity_table_requires_results_from_both_backends() -> None:
    assert parity([("a.py::test", "passed")]) == []
    assert parity([("t[on-kafka]", "passed"), ("t[on-streamlog]", "passed"), ("t[on-kafka]", "error")])[
        2:
    ] == ["passed     error      t"]
