"""Clients that assume a recent broker and use fixed API versions."""

from collections.abc import Iterator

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
