"""On three brokers, changes are visible everywhere when a call returns, and a dead broker delays nothing.

The checks are one test because starting the cluster takes most of the time.
"""

import asyncio
import os
import signal
from pathlib import Path

import pytest

import streamlog
import streamlog.aio
from streamlog.errors import UnknownTopicOrPartitionError
from tests.wire.wire_client import WireClient

pytestmark = pytest.mark.skipif(not Path("/proc/self/cmdline").exists(), reason="finds a broker in /proc")
ROUNDS = 5


def process_of(properties):
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            if str(properties).encode() in path.read_bytes():
                return int(path.parent.name)
        except OSError:
            continue  # the process has exited
    raise AssertionError(f"no process was started with {properties}")


def known_to_brokers(clients, topic):
    """Return the `retention.ms` of a topic according to each broker, or None where the topic is unknown."""
    resource = {"resource_type": 2, "resource_name": topic, "configuration_keys": ["retention.ms"]}
    for client in clients:
        client.send("DescribeConfigs", 4, resources=[resource])
    results = [client.receive()["results"][0] for client in clients]
    return [None if result["error_code"] else result["configs"][0]["value"] for result in results]


def check_changes_are_visible(cluster, clients):
    producer = cluster.producer()
    for _ in range(ROUNDS):  # from the second round on, the topic is recreated
        topic = cluster.create_topic("changed", partitions=2, retention_ms=1_000_000)
        assert known_to_brokers(clients, "changed") == ["1000000"] * 3
        assert "changed" in cluster.topics and [one.high_watermark for one in topic] == [0, 0]
        topic.add_partitions(4)
        assert {len(cluster.topic("changed")) for _ in range(5)} == {4}
        assert producer.send("changed", b"x", partition=3).result().offset == 0
        assert [record.value for record in topic[3].read()] == [b"x"]
        topic.alter_config({"retention.ms": 2_000_000})
        assert known_to_brokers(clients, "changed") == ["2000000"] * 3
        cluster.delete_topic("changed")
        assert known_to_brokers(clients, "changed") == [None] * 3
        with pytest.raises(UnknownTopicOrPartitionError):
            cluster.topic("changed")


async def check_asyncio(url, clients):
    async with await streamlog.aio.connect(url) as cluster:
        for number in range(ROUNDS):
            name = f"shared-{number}"
            await asyncio.gather(
                *(cluster.create_topic(name, retention_ms=-1, exist_ok=True) for _ in range(3))
            )
            assert known_to_brokers(clients, name) == ["-1"] * 3


def check_dead_broker(cluster, url, process):
    topic = cluster.create_topic("orders", partitions=3, replication_factor=3)
    with cluster.producer() as producer:
        for partition in range(3):
            producer.send("orders", b"x", partition=partition)
    groups = [cluster.consumer_group(f"group-{number}", ["orders"]) for number in range(3)]
    for group in groups:
        group.reset_offsets("earliest")
    os.kill(process, signal.SIGKILL)
    # Until its session expires, the other brokers name the dead one as the controller in a third of their responses.
    for _ in range(15):
        assert len(cluster.topic("orders")) == 3
    with streamlog.connect(url) as another:
        assert "orders" in another.topics
    topic.alter_config({"retention.ms": 2_000_000})
    assert topic.config["retention.ms"] == "2000000"
    assert [sum(group.lag().values()) for group in groups] == [3, 3, 3]
    # Kafka lists a group only after its new coordinator has taken over, which the lookups above waited for.
    assert cluster.groups == [f"group-{number}" for number in range(3)]
    assert "log.retention.hours" in cluster.config
    assert len(cluster.create_topic("later", partitions=3, replication_factor=2)) == 3
    cluster.delete_topic("later")


def test_changes_reach_every_broker_and_calls_survive_a_dead_one(kafka, tmp_path, monkeypatch):
    from benchmarks.kafka_brokers import kafka_brokers

    monkeypatch.setenv("JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1")  # skips the optimizing compiler
    options = {"offsets.topic.num.partitions": 3}
    with kafka_brokers(tmp_path, 3, options) as servers, streamlog.connect(f"kafka://{servers}") as cluster:
        url = f"kafka://{servers}"
        first, second, third = map(WireClient, servers.split(","))
        with first, second, third:
            check_changes_are_visible(cluster, [first, second, third])
            asyncio.run(check_asyncio(url, [first, second, third]))
        check_dead_broker(cluster, url, process_of(tmp_path / "kafka-1.properties"))
