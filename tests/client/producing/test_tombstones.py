"""A producer warns if its tombstones cannot reach the values of their keys."""

import pytest

import streamlog
from streamlog import pitfalls
from tests.support.backend_kinds import committed

KEYS = [b"user-%d" % number for number in range(20)]


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("users", partitions=3, cleanup_policy="compact")
        with cluster.producer(partitioner="murmur2") as producer:
            producer.send_many("users", [(key, b"data") for key in KEYS])
        pitfalls.take()
        yield cluster


def remaining(cluster):
    latest = {(record.partition, record.key): record.value for record in committed(cluster, "users")}
    return sum(value is not None for value in latest.values())


def test_warning_names_the_partitioner_that_deletes_the_values(cluster):
    with cluster.producer() as producer:
        producer.partitions_for("users")
        for key in KEYS:
            producer.send("users", None, key=key)
    (warning,) = pitfalls.take()
    assert remaining(cluster) and 'partitioner="murmur2"' in warning
    with cluster.producer(partitioner="murmur2") as producer:
        producer.send_many("users", [(key, None) for key in KEYS])
    assert (remaining(cluster), pitfalls.take()) == (0, [])


def test_tombstones_reach_values_from_before_added_partitions_if_sent_to_all(cluster):
    cluster.topic("users").add_partitions(4)
    with cluster.producer(partitioner="murmur2") as producer:
        producer.send_many("users", [(key, None) for key in KEYS])
    assert "every partition" in pitfalls.take()[0]
    with cluster.producer() as producer:
        for key in KEYS:
            for partition in range(4):
                producer.send("users", None, key=key, partition=partition)
    assert (remaining(cluster), pitfalls.take()) == (0, [])
