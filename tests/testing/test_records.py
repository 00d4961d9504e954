"""Tests for `read_records` and `wait_for_records`."""

from threading import Timer

import pytest

from streamlog import Cluster
from streamlog.errors import ConfigError
from streamlog.testing.records import RecordsMissingError, read_records, wait_for_records


def values(records: list[object]) -> list[bytes]:
    return [record.value for record in records]  # type: ignore[attr-defined]


def test_records_are_ordered_by_partition_and_offset(cluster: Cluster) -> None:
    with cluster.producer() as producer:
        for partition, value in [(1, b"c"), (0, b"a"), (1, b"d"), (0, b"b")]:
            producer.send("orders", value, partition=partition)
    assert values(read_records(cluster, "orders")) == [b"a", b"b", b"c", b"d"]
    assert values(wait_for_records(cluster, "orders", 4)) == [b"a", b"b", b"c", b"d"]
    assert values(wait_for_records(cluster, "orders", lambda record: record.value > b"b")) == [b"c", b"d"]


def test_wait_returns_when_the_records_arrive(cluster: Cluster) -> None:
    """This also works for a topic that is created during the wait."""
    producer = cluster.producer()

    def send() -> None:
        cluster.create_topic("bills", partitions=3)
        producer.send_many("bills", [(b"%d" % number, b"bill") for number in range(9)])

    timer = Timer(0.05, send)
    timer.start()
    assert len(wait_for_records(cluster, "bills", 9)) == 9
    timer.join()


def test_uncommitted_records_are_not_returned(cluster: Cluster) -> None:
    with cluster.producer(transactional_id="t") as producer, producer.transaction():
        producer.send("orders", b"one")
        producer.flush()
        assert read_records(cluster, "orders") == []
    assert values(read_records(cluster, "orders")) == [b"one"]


def test_timeout_error_describes_the_records_found(cluster: Cluster) -> None:
    with cluster.producer() as producer:
        producer.send("orders", b"one", partition=0)
    with pytest.raises(
        RecordsMissingError, match=r"expected 2 records in topic 'orders' .*has 1 record\n.*b'one'"
    ) as caught:
        wait_for_records(cluster, "orders", 2, timeout=0.01)
    assert values(caught.value.found) == [b"one"]
    with pytest.raises(RecordsMissingError, match="the topic does not exist"):
        wait_for_records(cluster, "ordres", timeout=0)
    with pytest.raises(
        RecordsMissingError, match=r"expected a record matching the predicate .* has 1 record"
    ):
        wait_for_records(cluster, "orders", lambda record: record.key, timeout=0.01)
    with pytest.raises(ConfigError, match="wanted=0"):
        wait_for_records(cluster, "orders", 0)
