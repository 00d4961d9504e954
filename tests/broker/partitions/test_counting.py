"""Counting records in logs that have more offsets than records."""

from collections.abc import Iterator

import pytest

import streamlog
from streamlog import Cluster
from streamlog.broker.partitions import counting
from streamlog.client.topics.topic import record_counts


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with streamlog.open(":memory:") as cluster:
        yield cluster


@pytest.mark.parametrize("batches_max", [1, 2, counting._BATCHES_MAX])
def test_transaction_markers_are_not_counted(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, batches_max: int
) -> None:
    """The count is correct for any number of batches per snapshot and any log start offset."""
    monkeypatch.setattr(counting, "_BATCHES_MAX", batches_max)
    topic = cluster.create_topic("orders")
    with cluster.producer(transactional_id="t") as producer:
        for _ in range(3):
            with producer.transaction():
                producer.send_many("orders", [(None, b"1"), (None, b"2")])
    assert topic[0].high_watermark == 9
    assert record_counts(topic) == {0: 6}
    topic[0].delete_records(4)
    assert record_counts(topic) == {0: 3}
    topic[0].delete_records(-1)
    assert record_counts(topic) == {0: 0}


def test_records_removed_by_compaction_are_not_counted(cluster: Cluster) -> None:
    topic = cluster.create_topic("prices", cleanup_policy="compact")
    with cluster.producer() as producer:
        for number in range(20):
            producer.send("prices", b"%d" % number, b"%d" % (number % 2)).result()
    assert record_counts(topic) == {0: 20}
    cluster.clean()
    assert record_counts(topic) == {0: len(topic[0].read())} and len(topic[0].read()) < 20
    topic.alter_config(cleanup_policy="delete")
    assert record_counts(topic) == {0: len(topic[0].read())}, "the holes stay"


def test_no_batch_is_read_if_the_offsets_give_the_count(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = cluster.create_topic("logs")
    with cluster.producer() as producer:
        producer.send_many("logs", [(None, b"x")] * 100)
    monkeypatch.delattr(counting.log, "iterate_values")
    assert record_counts(topic) == {0: 100}
