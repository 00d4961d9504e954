"""The pytest session that `benchmarks.first_record` runs, and configures through the environment.

This module must not import streamlog, because that import is part of the first test's time.
"""

import os
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.kafka_brokers import kafka_brokers

TESTS = int(os.environ["BENCHMARK_TESTS"])
"""The number of tests that assign a partition. One more test follows, which subscribes."""
VALUE = b"v" * 100
TIMEOUT_SECONDS = 30
KAFKA_TEST_OPTIONS = {"group.initial.rebalance.delay.ms": 0, "offsets.topic.num.partitions": 1}
"""The usual settings for tests. By default, a new group waits 3 s and the offsets topic has 50 partitions."""

Server = tuple[Producer, Callable[[], str]]
"""A producer that can write to the test's topic, and a function that returns the address of its server."""


def client_options(bootstrap: str) -> dict[str, Any]:
    return {"bootstrap.servers": bootstrap, "log_level": 0}


@pytest.fixture
def topic(number: int) -> str:
    return f"test-{number}"


@pytest.fixture
def streamlog_listener(kafka_bootstrap: str) -> Server:
    return Producer(client_options(kafka_bootstrap)), lambda: kafka_bootstrap


@pytest.fixture(scope="session")
def running_kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with kafka_brokers(tmp_path_factory.mktemp("kafka"), 1, KAFKA_TEST_OPTIONS) as bootstrap:
        yield bootstrap


@pytest.fixture
def apache_kafka(running_kafka: str, topic: str) -> Server:
    """Create the topic explicitly. On Kafka, that is faster than letting the first record create it."""
    admin = AdminClient(client_options(running_kafka))
    admin.create_topics([NewTopic(topic, 1, 1)])[topic].result(TIMEOUT_SECONDS)
    return Producer(client_options(running_kafka)), lambda: running_kafka


@pytest.fixture
def mock_cluster() -> Server:
    """Start the mock inside the test's producer. Requesting its address before the write would be slower."""
    producer = Producer({"test.mock.num.brokers": 1, "log_level": 0})

    def address() -> str:
        [broker] = producer.list_topics(timeout=TIMEOUT_SECONDS).brokers.values()
        return f"{broker.host}:{broker.port}"

    return producer, address


@pytest.mark.parametrize("number", range(TESTS + 1))
def test_first_record(request: pytest.FixtureRequest, number: int, topic: str) -> None:
    started = time.perf_counter()
    producer, address = request.getfixturevalue(os.environ["BENCHMARK_SERVER"])
    producer.produce(topic, VALUE, partition=0)
    assert producer.flush(TIMEOUT_SECONDS) == 0
    consumer = Consumer({**client_options(address()), "group.id": topic, "auto.offset.reset": "earliest"})
    if number == TESTS:
        consumer.subscribe([topic])
    else:
        consumer.assign([TopicPartition(topic, 0, 0)])
    message = consumer.poll(TIMEOUT_SECONDS)
    elapsed_ms = (time.perf_counter() - started) * 1e3
    consumer.close()
    assert message is not None
    assert message.value() == VALUE
    with open(os.environ["BENCHMARK_TIMES"], "a") as times:
        times.write(f"{elapsed_ms}\n")
