"""A cluster with one broker after the fault injection API was used on it."""

import subprocess
import sys

import pytest

import streamlog


def send(cluster, topic, value):
    with cluster.producer() as producer:
        producer.send(topic, value).result(20)


def assert_verifies(path):
    command = [sys.executable, "-m", "streamlog", "verify", "--dir", path]
    verified = subprocess.run(command, capture_output=True, text=True, check=False)
    assert verified.returncode == 0, verified.stdout


@pytest.mark.parametrize("restarts_again", [True, False])
@pytest.mark.parametrize("is_left_down", [True, False])
def test_broker_leads_and_records_its_epochs_after_reopening(tmp_path, is_left_down, restarts_again):
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("t")
        cluster.create_topic("idle")
        send(cluster, "idle", b"a")
        broker = cluster.brokers[0]
        broker.crash()
        broker.start()
        send(cluster, "t", b"a")
        broker.stop()
        if not is_left_down:
            broker.start()
    with streamlog.open(tmp_path, sync="off") as cluster:
        assert cluster.topic("t")[0].leader == 0
        send(cluster, "t", b"b")
        cluster.create_topic("new")
        send(cluster, "new", b"c")
        send(cluster, "idle", b"b")
        if restarts_again:
            cluster.brokers[0].stop()
            cluster.brokers[0].start()
            for topic in cluster.topics:
                send(cluster, topic, b"d")
    assert_verifies(tmp_path)


def test_single_restart_leaves_idle_and_empty_partitions_consistent(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("idle")
        cluster.create_topic("empty")
        cluster.brokers[0].pause()  # starts replication, so the first write records epoch 0
        cluster.brokers[0].resume()
        send(cluster, "idle", b"a")
        cluster.brokers[0].stop()
        cluster.brokers[0].start()
    with streamlog.open(tmp_path, sync="off") as cluster:
        send(cluster, "idle", b"b")
        cluster.brokers[0].stop()
    streamlog.open(tmp_path, sync="off").close()
    assert_verifies(tmp_path)


def test_broker_keeps_running_when_the_network_is_accessed():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t")
        cluster.network.heal()
        send(cluster, "t", b"a")
