"""Tests that records that were returned but not committed are redelivered after a transaction aborts."""

from collections.abc import Iterator
from typing import Any

import pytest

import streamlog
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import CommitFailedError

COUNT = 12


@pytest.fixture
def cluster() -> Iterator[Any]:
    with streamlog.open(":memory:") as opened:
        opened.create_topic("in")
        opened.create_topic("out")
        with opened.producer() as producer:
            producer.send_many("in", [(None, b"%02d" % number) for number in range(COUNT)])
        yield opened


def read(cluster: Any) -> list[bytes]:
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign([("out", 0)])
        return [record.value for record in reader]


def group_of(cluster: Any) -> Any:
    return cluster.consumer_group("g", ["in"], enable_auto_commit=False)


@pytest.mark.parametrize("deserializer", ["bytes", "str"])
@pytest.mark.parametrize("failing", [0, 2, COUNT - 1])
def test_one_transaction_per_iterated_record_is_exactly_once(
    cluster: Any, failing: int, deserializer: str
) -> None:
    left = [failing]
    with (
        group_of(cluster).consumer(stop_at_end=True, value_deserializer=deserializer) as consumer,
        cluster.producer(transactional_id="t", value_serializer=deserializer) as producer,
    ):
        while not consumer.at_end:
            for record in consumer:
                try:
                    with producer.transaction(consumer):
                        producer.send("out", record.value)
                        if record.offset in left:
                            left.clear()
                            raise LookupError
                except LookupError:
                    pass
    assert read(cluster) == [b"%02d" % number for number in range(COUNT)]


@pytest.mark.parametrize("taken", [1, 5, COUNT])
def test_abort_rewinds_past_all_iterated_records(cluster: Any, taken: int) -> None:
    with group_of(cluster).consumer() as consumer, cluster.producer(transactional_id="t") as producer:
        for fails in (True, False):
            try:
                with producer.transaction(consumer):
                    for _, record in zip(range(taken), consumer, strict=False):
                        producer.send("out", record.value)
                    if fails:
                        raise LookupError
            except LookupError:
                assert consumer.position(("in", 0)) == 0
    assert read(cluster) == [b"%02d" % number for number in range(taken)]


def test_revoked_partition_with_no_uncommitted_records_is_not_lost(cluster: Any) -> None:
    """This holds even with records left in the buffer; a lost partition would abort the next transaction."""
    group = group_of(cluster)
    with group.consumer() as consumer, cluster.producer(transactional_id="t") as producer:
        iterator = iter(consumer)
        with producer.transaction(consumer):
            next(iterator)
        consumer.unsubscribe()
        assert engine_of(consumer).commits.lost == set()
        consumer.subscribe("in")
        next(iter(consumer))
        consumer.unsubscribe()
        with pytest.raises(CommitFailedError), producer.transaction(consumer):
            pass
