"""Connections, topics and brokers on a real Kafka. `test_same_answers` covers the shared behavior."""

import os
import socket
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

import streamlog
from streamlog import Cluster
from streamlog.errors import (
    BrokerIdNotRegisteredError,
    BrokerNotAvailableError,
    ClosedError,
    ConfigError,
    SaslAuthenticationError,
    UnsupportedOperationError,
)


def test_connection_is_a_cluster_and_raises_after_close(url: str, name: str) -> None:
    with streamlog.connect(url, sync="off", brokers=3) as cluster:  # accepts `open` options
        assert isinstance(cluster, Cluster)
        topic = cluster.create_topic(name)
        producer, consumer = cluster.producer(), cluster.consumer()
        assert repr(cluster).startswith(f"<KafkaCluster '{url}' ")
    assert repr(cluster) == f"<KafkaCluster '{url}' closed>"
    assert repr(topic) == f"<Topic '{name}' of a closed cluster>"
    cluster.close()
    calls: list[Callable[[], Any]] = [
        lambda: cluster.topics,
        lambda: cluster.create_topic(name),
        lambda: producer.send(name, b""),
        lambda: consumer.poll(0),
        lambda: topic.config,
        cluster.producer,
        cluster.consumer,
    ]
    for call in calls:
        with pytest.raises(ClosedError):
            call()


def test_topic_metadata_comes_from_kafka(connected: Cluster, name: str) -> None:
    topic = connected.create_topic(name, partitions=2, config={"segment.bytes": 1_048_576})
    assert topic.config_overrides == {"retention.ms": "-1", "segment.bytes": "1048576"}
    assert topic.config["segment.bytes"] == "1048576" and len(topic.config) > 25
    partition = topic[1]
    leader = partition.leader
    assert leader is not None
    assert (partition.replicas, partition.isr, partition.leader_epoch) == ((leader,), (leader,), 0)
    assert topic.replication_factor == 1 and len(topic.topic_id) == 32
    assert repr(partition) == f"<Partition {name}-1 [0, 0)>"
    with pytest.raises(UnsupportedOperationError, match="kafka-log-dirs"):
        partition.size_bytes  # noqa: B018
    old = topic.topic_id
    topic.delete()
    assert repr(topic) == f"<Topic '{name}' deleted>"
    assert connected.create_topic(name).topic_id != old, "its name is free as soon as delete returns"


def test_partitions_are_usable_as_soon_as_they_are_created(connected: Cluster, name: str) -> None:
    for number in range(10):
        topic = connected.create_topic(f"{name}-{number}", partitions=8)
        assert [partition.high_watermark for partition in topic.partitions] == [0] * 8
        topic.add_partitions(16)
        assert [partition.high_watermark for partition in topic.partitions] == [0] * 16


def test_brokers(connected: Cluster, name: str) -> None:
    leader = connected.create_topic(name)[0].leader
    assert leader is not None
    broker = connected.brokers[leader]
    assert broker.id == leader and broker.is_controller and broker.state == "running"
    with pytest.raises(UnsupportedOperationError, match=r"streamlog\.open\(':memory:', brokers=3\)"):
        broker.crash()
    with pytest.raises(BrokerIdNotRegisteredError, match="valid broker IDs: 1"):
        connected.brokers[0]
    assert connected.config["log.cleaner.threads"] == "1"
    connected.alter_config({"log.cleaner.threads": 2}, broker=leader)
    connected.alter_config({"log_cleaner_threads": None})
    with pytest.raises(ConfigError):
        connected.alter_config({"log.cleaner.threads": "many"})


UNSUPPORTED: dict[str, Callable[[Cluster], Any]] = {
    "path": lambda cluster: cluster.path,
    "network": lambda cluster: cluster.network,
    "add_broker": lambda cluster: cluster.add_broker(),
    "reassign": lambda cluster: cluster.reassign("t", {0: [1]}),
    "listen": lambda cluster: cluster.listen(),
    "clean": lambda cluster: cluster.clean(),
    "backup": lambda cluster: cluster.backup("/tmp/x"),
}


@pytest.mark.parametrize("call", UNSUPPORTED)
def test_unsupported_operation_error_suggests_an_alternative(connected: Cluster, call: str) -> None:
    with pytest.raises(UnsupportedOperationError, match=r"the Kafka cluster at .*; "):
        UNSUPPORTED[call](connected)


def test_every_public_property_works_or_raises_unsupported_operation(connected: Cluster) -> None:
    """No property depends on state that exists only for a local directory."""
    for public in dir(connected):
        if not public.startswith("_") and isinstance(getattr(type(connected), public, None), property):
            try:
                getattr(connected, public)
            except UnsupportedOperationError:
                pass


# -- connection failures -------------------------------------------------------------------------------------


def test_refused_connection_is_reported() -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        url = f"kafka://127.0.0.1:{taken.getsockname()[1]}"
        with pytest.raises(
            BrokerNotAvailableError, match=r"Connection refused.*check the host and port"
        ) as caught:
            streamlog.connect(url, timeout=3)
    assert caught.value.timeout_ms == 3_000


def test_unresponsive_server_times_out() -> None:
    answer = pytest.raises(BrokerNotAvailableError, match="responded within 500 ms")
    with socket.create_server(("127.0.0.1", 0)) as silent, answer:
        streamlog.connect(f"kafka://127.0.0.1:{silent.getsockname()[1]}", timeout=0.5)


def test_authentication_failure_is_raised_immediately(url: str) -> None:
    options = {"sasl_mechanism": "PLAIN", "sasl_username": "alice", "sasl_password": "secret"}
    with pytest.raises(SaslAuthenticationError, match=r"check sasl\.mechanism, sasl\.username") as caught:
        streamlog.connect(url, timeout=60, security_protocol="SASL_PLAINTEXT", **options)
    assert "secret" not in str(caught.value) and isinstance(caught.value, PermissionError)


def test_security_protocol_mismatch_is_reported(url: str) -> None:
    with pytest.raises(BrokerNotAvailableError, match=r"SSL.*security\.protocol"):
        streamlog.connect(url, timeout=3, security_protocol="SSL")


@pytest.mark.parametrize("wrong", ["kafka://", "kafka://host", "kafka://user:secret@host:1", "kafka://a:1,b"])
def test_url_without_a_valid_broker_address_is_rejected(url: str, wrong: str) -> None:
    with pytest.raises(ConfigError, match="kafka://host:port"):
        streamlog.connect(wrong)


def test_librdkafka_config_error_names_the_option(url: str) -> None:
    with pytest.raises(ConfigError, match="rejected an option") as caught:
        streamlog.connect(url, socket_timeout_ms="soon")
    assert (caught.value.option, caught.value.value) == ("socket.timeout.ms", "soon")


def test_forked_child_reconnects(url: str, name: str) -> None:
    with streamlog.connect(url) as cluster:
        cluster.create_topic(name)
        child = os.fork()
        if child == 0:
            try:
                os._exit(7 if name in cluster.topics else 2)
            finally:
                os._exit(1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7


def test_unclosed_producer_is_flushed_at_process_exit(url: str, connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    program = """if True:
        import sys, streamlog
        producer = streamlog.connect(sys.argv[1]).producer(linger_ms=60_000)
        producer.send(sys.argv[2], b"forgotten")
    """
    done = subprocess.run(
        [sys.executable, "-c", program, url, name], capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0 and "was not closed and had 1 record pending" in done.stderr, done.stderr
    assert [record.value for record in connected.topic(name)[0].read()] == [b"forgotten"]
