"""Producers of a Kafka cluster that stalls or has lost a topic. The listener acts as the cluster."""

import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from streamlog import Cluster
from streamlog.client.producing.producer import backend_of
from streamlog.errors import ClosedError, StreamlogTimeoutError, UnknownTopicOrPartitionError
from streamlog.testing import Faults
from tests.support.waiting import until

FOREVER_MS = 3_600_000


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders", partitions=4, config={"retention.ms": 5_000_000})
        yield cluster


@pytest.fixture
def connected(cluster: Cluster) -> Iterator[Cluster]:
    with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected:
        yield connected


def test_record_in_flight_at_close_may_have_been_written(cluster: Cluster, connected: Cluster) -> None:
    producer = connected.producer(linger_ms=0, max_in_flight_requests_per_connection=1)
    producer.send("orders", b"0", partition=0).result()
    fault = Faults(cluster).delay("Produce", FOREVER_MS)
    in_flight = producer.send("orders", b"1", partition=0)
    until(lambda: fault.met)
    queued = producer.send("orders", b"2", partition=0)
    with pytest.raises(StreamlogTimeoutError):
        producer.close(timeout=0.01)
    for future, is_indefinite in ((in_flight, True), (queued, False)):
        error: Any = future.exception()
        assert isinstance(error, ClosedError) and error.indefinite is is_indefinite


def test_interrupted_close_completes_on_the_next_call(
    cluster: Cluster, connected: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    producer = connected.producer(linger_ms=60_000)
    producer.send("orders", b"lingers", partition=0)

    def interrupt(timeout_ms: int) -> None:
        monkeypatch.undo()
        raise KeyboardInterrupt

    monkeypatch.setattr(backend_of(producer), "flush", interrupt)
    with pytest.raises(KeyboardInterrupt):
        producer.close()
    producer.close()
    assert cluster.topic("orders")[0].high_watermark == 1
    with pytest.raises(ClosedError):
        producer.send("orders", b"late")


@pytest.mark.parametrize("api", ["Produce", "EndTxn"])
def test_unresponsive_connection_is_replaced(cluster: Cluster, connected: Cluster, api: str) -> None:
    faults = Faults(cluster)
    with connected.producer(transactional_id="billing", request_timeout_ms=1_000) as producer:
        with producer.transaction():
            producer.send("orders", b"0", partition=0)
        fault = faults.delay(api, FOREVER_MS)

        def let_others_through() -> None:
            until(lambda: fault.met)
            faults.clear()

        threading.Thread(target=let_others_through).start()
        begun = time.monotonic()
        with producer.transaction():
            producer.send("orders", b"1", partition=0)
        assert time.monotonic() - begun < 30  # librdkafka's own timeout is 60 s
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
        reader.assign(("orders", 0))
        assert [record.value for record in reader] == [b"0", b"1"]


def test_sending_does_not_recreate_a_deleted_topic(cluster: Cluster, connected: Cluster) -> None:
    options = {"topic_metadata_propagation_max_ms": 0, "topic_metadata_refresh_interval_ms": 100}
    with connected.producer(options) as producer:
        producer.send("orders", b"1").result()
        cluster.delete_topic("orders")
        with pytest.raises(UnknownTopicOrPartitionError):
            producer.send("orders", b"2").result()
        with pytest.raises(UnknownTopicOrPartitionError, match="topic 'orders' does not exist"):
            producer.send("orders", b"3")
        assert cluster.topics == []
        cluster.create_topic("orders")
        assert producer.send("orders", b"4").result().offset == 0


def test_failed_lookup_discards_the_partitions_of_a_deleted_topic(cluster, connected):
    with connected.producer(max_block_ms=1_000) as producer:
        backend = backend_of(producer)
        assert backend.buffer_of("orders").count > 1
        cluster.delete_topic("orders")
        with pytest.raises(UnknownTopicOrPartitionError):
            backend._look_up("orders", 0)
        cluster.create_topic("orders")
        assert backend.buffer_of("orders").count == 1
