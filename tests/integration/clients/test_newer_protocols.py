"""Clients that assume a recent broker: fixed API versions and unsupported group protocols."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any

import pytest

import streamlog

pytestmark = pytest.mark.integration


@pytest.fixture
def address() -> Iterator[str]:
    with streamlog.open(":memory:", sync="off") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send("orders", b"1")
        yield listener.bootstrap_servers


@pytest.mark.parametrize("version", [(3, 9), (4, 0), (4, 1), (4, 2), (4, 3)])
def test_client_with_a_fixed_api_version_consumes_in_a_group(address: str, version: tuple[int, int]) -> None:
    """kafka-python then skips version negotiation and uses the newest versions of that release."""
    kafka = pytest.importorskip("kafka", minversion="3")
    consumer = kafka.KafkaConsumer(
        "orders",
        bootstrap_servers=address,
        api_version=version,
        group_id="billing",
        auto_offset_reset="earliest",
        consumer_timeout_ms=30_000,
    )
    try:
        assert next(consumer).value == b"1"
    finally:
        consumer.close(autocommit=False)


def first_error(consumer: Any) -> Any:
    """Subscribe and return the first error that the consumer reports."""
    import confluent_kafka

    consumer.subscribe(["orders"])
    end = time.monotonic() + 30
    while time.monotonic() < end:
        try:
            found = consumer.poll(1)
        except confluent_kafka.KafkaException as error:
            return error.args[0]
        if found:
            return found.error()
    return None


def test_librdkafka_reports_that_share_groups_are_unsupported(address: str) -> None:
    confluent_kafka = pytest.importorskip("confluent_kafka")
    if not hasattr(confluent_kafka, "ShareConsumer"):
        pytest.skip("confluent-kafka has no consumers that share")
    error = first_error(confluent_kafka.ShareConsumer({"bootstrap.servers": address, "group.id": "billing"}))
    assert "version not supported" in error.str()
