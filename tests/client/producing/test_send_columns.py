"""Tests that `send_columns` partitions like `send` and validates its input before sending anything."""

import random
from typing import Any

import pytest

from streamlog import Cluster, Record, Topic
from streamlog.backends.local.admin import brokers_of
from streamlog.errors import (
    ConfigError,
    IllegalStateError,
    InvalidTimestampError,
    RecordTooLargeError,
    SerializationError,
    UnknownTopicOrPartitionError,
)


def records(topic: Topic) -> list[Record]:
    return [record for partition in topic for record in partition.read(0, 100_000)]


@pytest.mark.parametrize("seed", range(8))
def test_columns_are_partitioned_like_individual_records(cluster: Cluster, seed: int) -> None:
    rng = random.Random(seed)
    one, many = cluster.create_topic("one", partitions=3), cluster.create_topic("many", partitions=3)
    count = rng.choice([1, 50, 3_500])
    values: list[bytes | None] = [rng.choice([None, b"v" * rng.randrange(200)]) for _ in range(count)]
    keys: list[bytes | None] = [b"k%d" % rng.randrange(40) for _ in range(count)]
    timestamps: Any = rng.choice([1_000, [1_000 + rng.randrange(50) for _ in range(count)]])
    headers: Any = rng.choice([None, [(("h", b"%d" % n),) if n % 5 == 0 else () for n in range(count)]])
    partition = rng.choice([None, 1])
    with cluster.producer(batch_size=rng.choice([1_000, 131_072])) as producer:
        for index in range(count):
            producer.send(
                "one",
                values[index],
                keys[index],
                headers and headers[index],
                partition,
                timestamps if isinstance(timestamps, int) else timestamps[index],
            )
        sent = producer.send_columns(
            "many", values, keys, timestamps=timestamps, headers=headers, partition=partition
        )
        results = sent.result()
    assert [(r.partition, r.offset, r.timestamp, r.key, r.value, r.headers) for r in records(many)] == [
        (r.partition, r.offset, r.timestamp, r.key, r.value, r.headers) for r in records(one)
    ]
    found = {(record.partition, record.offset): record for record in records(many)}
    assert [found[metadata.partition, metadata.offset].key for metadata in results] == keys
    assert [metadata.timestamp for metadata in results] == [
        found[metadata.partition, metadata.offset].timestamp for metadata in results
    ]


def test_keyless_columns_reach_all_partitions_and_default_to_the_current_time(
    cluster: Cluster, orders: Topic
) -> None:
    before = brokers_of(cluster).runtime.clock.wall_ms()
    with cluster.producer(batch_size=1_000) as producer:
        assert len(producer.send_columns("orders", [b"x" * 50] * 20_000)) == 20_000
        assert len(producer.send_columns("orders", [])) == 0
    assert all(partition.high_watermark > 0 for partition in orders)
    assert all(before <= record.timestamp <= before + 60_000 for record in records(orders))


def test_columns_stay_in_order_with_single_sends(cluster: Cluster, single: Topic) -> None:
    with cluster.producer(linger_ms=10_000) as producer:
        producer.send("single", b"1")
        producer.send_columns("single", [b"2", b"3"])
        producer.send("single", b"4")
    assert [record.value for record in records(single)] == [b"1", b"2", b"3", b"4"]


def test_caller_can_modify_its_lists_after_sending(cluster: Cluster, single: Topic) -> None:
    values: list[Any] = [b"1", bytearray(b"2"), memoryview(b"3")]
    with cluster.producer(linger_ms=10_000) as producer:
        producer.send_columns("single", values)
        values[1][0] = 0
        values.clear()
    assert [record.value for record in records(single)] == [b"1", b"2", b"3"]


WRONG: list[tuple[type[Exception], str, dict[str, Any]]] = [
    (SerializationError, r"values\[1\]: .*, got str 'b'", {"values": [b"a", "b"]}),
    (SerializationError, r"keys\[0\]: .*, got int 1", {"values": [b"a", b"b"], "keys": [1, b"k"]}),
    (SerializationError, "values=b'ab'", {"values": b"ab"}),
    (SerializationError, "values=None", {"values": None}),
    (ConfigError, "2 values and 1 keys", {"values": [b"a", b"b"], "keys": [b"k"]}),
    (ConfigError, "2 values and 3 timestamps", {"values": [b"a", b"b"], "timestamps": [1, 2, 3]}),
    (ConfigError, "2 values and 1 headers", {"values": [b"a", b"b"], "headers": [()]}),
    (SerializationError, r"timestamps\[1\]: .*, got float", {"values": [b"a", b"b"], "timestamps": [1, 2.5]}),
    (InvalidTimestampError, "-1", {"values": [b"a", b"b"], "timestamps": [1, -1]}),
    (InvalidTimestampError, "True", {"values": [b"a"], "timestamps": True}),
    (SerializationError, "a header must be a .* pair", {"values": [b"a"], "headers": [[("h", 3)]]}),
    (SerializationError, "headers=3", {"values": [b"a"], "headers": 3}),
    (UnknownTopicOrPartitionError, "no partition 9", {"values": [b"a"], "partition": 9}),
    (TypeError, "'key'", {"values": [b"a"], "key": [b"a"]}),
]


@pytest.mark.parametrize(("error", "match", "arguments"), WRONG, ids=[match for _, match, _ in WRONG])
def test_invalid_columns_raise_and_nothing_is_sent(
    cluster: Cluster, single: Topic, error: type[Exception], match: str, arguments: dict[str, Any]
) -> None:
    with cluster.producer() as producer:
        with pytest.raises(error, match=match):
            producer.send_columns("single", **arguments)
        assert producer.pending_records == 0
    assert single[0].high_watermark == 0


def test_small_records_fill_their_batches(cluster: Cluster, single: Topic) -> None:
    with cluster.producer(batch_size=100_000, linger_ms=10_000) as producer:
        sent = producer.send_columns(
            "single", [b"%032d" % n for n in range(50_000)]
        )  # 2 MB, at 40 bytes each
        assert 20 <= len({id(future.batch) for future in sent}) <= 24


def test_oversized_record_is_rejected(cluster: Cluster, single: Topic) -> None:
    with cluster.producer(max_request_size=1_000) as producer:
        with pytest.raises(RecordTooLargeError):
            producer.send_columns("single", [b"x" * 1_001, b"y"])
        producer.send_columns("single", [b"x" * 900] * 5)
    assert single[0].high_watermark == 5


def test_large_records_are_split_into_batches_within_the_topic_limit(cluster: Cluster) -> None:
    topic = cluster.create_topic("small", config={"max.message.bytes": 5_000})
    values: list[bytes | None] = [b"%d" % number * 300 for number in range(100)]
    with cluster.producer() as producer:
        producer.send_columns("small", values).result()
    assert [record.value for record in records(topic)] == values


def test_columns_in_a_transaction_are_atomic(cluster: Cluster, single: Topic) -> None:
    with cluster.producer(transactional_id="t") as producer:
        with pytest.raises(IllegalStateError):
            producer.send_columns("single", [b"a"])
        with producer.transaction() as transaction:
            producer.send_columns("single", [b"no"] * 2_000)
            transaction.abort()
        with producer.transaction():
            producer.send_columns("single", [b"yes"] * 2_000)
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign([("single", 0)])
        assert [record.value for record in consumer] == [b"yes"] * 2_000
