"""Transactions on a real Kafka: fencing, lost partitions, failed records and multiple connections."""

import threading
import time
from contextlib import suppress

import pytest

import streamlog
from streamlog import Cluster
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import (
    CommitFailedError,
    ConfigError,
    IllegalStateError,
    ProducerFencedError,
    TransactionAbortableError,
)
from tests.support.waiting import until

FAST = {"heartbeat_interval_ms": 100, "fetch_max_wait_ms": 50}


def values(cluster: Cluster, name: str) -> list[bytes]:
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign((name, 0))
        return [record.value for record in consumer]


def fill(cluster: Cluster, name: str, count: int) -> None:
    cluster.create_topic(name)
    with cluster.producer() as producer:
        producer.send_many(name, [(None, b"%d" % number) for number in range(count)])


def test_committed_transaction_is_readable_immediately(connected: Cluster, name: str) -> None:
    fill(connected, name, 1)
    group = connected.consumer_group(name, [name], enable_auto_commit=False, **FAST)
    with connected.producer(transactional_id=name) as producer, group.consumer() as consumer:
        for number in range(1, 10):
            with producer.transaction(consumer):
                assert len(consumer.poll(10)) == 1
                producer.send(name, b"%d" % number)
            assert values(connected, name)[-1] == b"%d" % number
            assert group.offsets() == {tp: consumer.position(tp) for tp in consumer.assignment}


def test_producer_on_another_connection_fences_the_old_one(url: str, connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    with connected.producer(transactional_id=name) as old, streamlog.connect(url) as elsewhere:
        newer = "fenced by a newer producer with transactional_id"
        with pytest.raises(ProducerFencedError, match=newer) as caught, old.transaction():
            old.send(name, b"old").result()
            with elsewhere.producer(transactional_id=name) as new, new.transaction():
                new.send(name, b"new")
        assert caught.value.fatal and values(elsewhere, name) == [
            b"new"
        ]  # the committing connection can read it immediately
        assert repr(old) == f"<KafkaProducer transactional_id='{name}' fenced>"


@pytest.mark.long
def test_timed_out_transaction_is_aborted_and_the_next_succeeds(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    options = {"transaction_timeout_ms": 5_000, "request_timeout_ms": 4_000, "delivery_timeout_ms": 4_500}
    with connected.producer(transactional_id=name, **options) as producer:
        too_long = pytest.raises(TransactionAbortableError, match="longer than transaction_timeout_ms=5000")
        with too_long, producer.transaction():
            producer.send(name, b"late").result()
            until(lambda: connected.topic(name)[0].high_watermark == 2)  # the abort marker
        while not values(connected, name):
            with suppress(TransactionAbortableError), producer.transaction():  # slow on a loaded machine
                producer.send(name, b"in time")
    assert values(connected, name) == [b"in time"]


def test_failed_record_aborts_the_transaction(connected: Cluster, name: str) -> None:
    connected.create_topic(name, config={"cleanup.policy": "compact"})
    with connected.producer(transactional_id=name) as producer:
        with pytest.raises(TransactionAbortableError, match="could not be written"), producer.transaction():
            producer.send(name, b"good", key=b"k").result()
            producer.send(name, b"without a key")
        with producer.transaction():
            producer.send(name, b"after", key=b"k")
    assert values(connected, name) == [b"after"]


def test_losing_partitions_aborts_the_transaction(connected: Cluster, name: str) -> None:
    fill(connected, name, 4)
    group = connected.consumer_group(name, [name], enable_auto_commit=False, **FAST)
    with (
        connected.producer(transactional_id=name) as producer,
        group.consumer() as consumer,
        pytest.raises(CommitFailedError, match="reassigned to another member"),
        producer.transaction(consumer),
    ):
        assert len(consumer.poll(10)) == 4
        producer.send(name, b"twice")
        engine_of(consumer).assignment.on_lost(sorted(consumer.assignment))  # as after max_poll_interval_ms
    assert len(values(connected, name)) == 4 and group.offsets() == {}


def test_invalid_transaction_usage_is_rejected(connected: Cluster, name: str) -> None:
    fill(connected, name, 1)
    automatic = connected.consumer_group(name, [name]).consumer()
    with (
        connected.producer(transactional_id=name) as producer,
        automatic,
        streamlog.open(":memory:") as other,
    ):
        with pytest.raises(ConfigError, match="enable_auto_commit=False"):
            producer.transaction(automatic)
        with pytest.raises(IllegalStateError, match="can only send inside a transaction"):
            producer.send_many(name, [(None, b"")])
        in_process = other.consumer(group_id="g", enable_auto_commit=False)
        with pytest.raises(ConfigError, match="different cluster"), producer.transaction(in_process):
            pass


@pytest.mark.long
def test_processes_share_the_work_exactly_once(url: str, connected: Cluster, name: str) -> None:
    """Two connections run the same handler, as two processes would, and one stops midway."""
    connected.create_topic(name, partitions=4)
    connected.create_topic(f"{name}-out")
    with connected.producer() as producer:
        producer.send_many(name, [(b"%d" % number, b"%d" % number) for number in range(2_000)])
    with streamlog.connect(url) as one, streamlog.connect(url) as two:
        groups = [
            cluster.consumer_group(name, [name], max_poll_records=100, **FAST) for cluster in (one, two)
        ]

        def work(cluster: Cluster, group: streamlog.ConsumerGroup) -> None:
            cluster.process(group, lambda record: record.value, to=f"{name}-out", workers=2)

        threads = [threading.Thread(target=work, args=pair) for pair in zip((one, two), groups, strict=True)]
        for thread in threads:
            thread.start()
        time.sleep(0.5)  # stop at an arbitrary point
        groups[0].stop()
        deadline = time.monotonic() + 60
        lagging = connected.consumer_group(name, [name])
        while sum(lagging.lag().values()):
            assert time.monotonic() < deadline
            time.sleep(0.05)
        groups[1].stop()
        for thread in threads:
            thread.join(60)
    assert sorted(values(connected, f"{name}-out"), key=int) == [b"%d" % number for number in range(2_000)]
