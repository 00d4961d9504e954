"""Tests that `poll_columns` returns the same data as `poll`, for any log content and any mix of reads."""

import random
from collections.abc import Iterator
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Columns, Record, Topic, TopicPartition
from streamlog.broker.requests import api
from streamlog.errors import ConfigError, CorruptRecordError, OffsetOutOfRangeError
from streamlog.format.batch import seal_v2_columns

ALL = ("key", "value", "timestamp", "headers")
PARTITIONS = [TopicPartition("compacted", 0), TopicPartition("plain", 0), TopicPartition("stamped", 0)]


def records_of(polled: list[Columns]) -> list[Record]:
    """Convert columns that were polled with all fields into records."""
    return [
        Record(columns.topic, columns.partition, *fields)
        for columns in polled
        for fields in zip(
            columns.offsets,
            columns.timestamps or (),
            columns.keys or (),
            columns.values or (),
            columns.headers or (),
            strict=True,
        )
    ]


def fill(cluster: Cluster, rng: random.Random) -> None:
    """Write every kind of batch that a log can hold."""
    codecs = ["none", "gzip", "zstd", "lz4", "snappy"]
    transactional = cluster.producer(transactional_id="t", compression=rng.choice(codecs))
    for _ in range(30):
        tp, count = rng.choice(PARTITIONS), rng.choice([1, 2, 30, 300])
        keys = [rng.choice([None, b"k%d" % rng.randrange(9)]) for _ in range(count)]
        if tp == PARTITIONS[0]:  # a compacted topic requires keys
            keys = [key or b"k" for key in keys]
        values = [rng.choice([None, b"v%d" % number, b"v"]) for number in range(count)]
        way = rng.randrange(4)
        if way == 0:
            sealed = seal_v2_columns(keys, values, timestamps=[5_000 + number for number in range(count)])
            assert cluster._backend.broker.call(api.Produce([(*tp, sealed)]))[0].error is None
        elif way == 1:
            with cluster.producer(linger_ms=0) as producer:
                for key, value in zip(keys, values, strict=True):
                    headers = [("h", b"1")] if rng.random() < 0.1 else None
                    producer.send(tp.topic, value, key, headers, tp.partition)
        elif way == 2:
            with cluster.producer(compression=rng.choice(codecs)) as producer:
                producer.send_columns(tp.topic, values, keys, partition=tp.partition)
        else:
            with transactional.transaction() as transaction:
                transactional.send_columns(tp.topic, values, keys, partition=tp.partition)
                if rng.random() < 0.5:
                    transaction.abort()
    transactional.close()


@pytest.fixture(scope="module", params=range(3))
def filled(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("compacted", config={"cleanup.policy": "compact"})
        cluster.create_topic("plain")
        cluster.create_topic("stamped", config={"message.timestamp.type": "LogAppendTime"})
        fill(cluster, random.Random(request.param))
        cluster.clean()
        yield cluster


@pytest.mark.parametrize("isolation_level", ["read_committed", "read_uncommitted"])
@pytest.mark.parametrize("seed", range(4))
def test_any_mix_of_read_methods_returns_each_record_once(
    filled: Cluster, isolation_level: str, seed: int
) -> None:
    rng = random.Random(seed)
    expected = {tp: polled(filled, tp, isolation_level) for tp in PARTITIONS}
    seen: dict[TopicPartition, list[Record]] = {tp: [] for tp in PARTITIONS}
    with filled.consumer(
        stop_at_end=True,
        isolation_level=isolation_level,
        fetch_max_wait_ms=1,
        **rng.choice(
            [
                {"max_partition_fetch_bytes": 1},
                {"max_partition_fetch_bytes": 3_000},
                {"fetch_min_bytes": 500},
                {},
            ]
        ),
    ) as consumer:
        consumer.assign(PARTITIONS)
        while not consumer.at_end:
            count = rng.choice([1, 7, 100, 5_000])
            step = rng.randrange(7)
            found: list[Record] = []
            if step < 3:
                parts = consumer.poll_columns(1, count, ALL)
                assert len({(columns.topic, columns.partition) for columns in parts}) == len(parts)
                found = records_of(parts)
                assert len(found) <= count
            elif step == 3:
                found = consumer.poll(1, count)
            elif step == 4:
                found = [record for _, record in zip(range(rng.randrange(30)), consumer, strict=False)]
            elif step == 5:
                tp = rng.choice(PARTITIONS)
                offset = rng.choice([record.offset for record in expected[tp]])  # into the middle of a batch
                if offset <= consumer.position(tp):
                    consumer.seek(tp, offset)
                    seen[tp] = [record for record in seen[tp] if record.offset < offset]
            else:
                paused = rng.sample(PARTITIONS, 2)
                consumer.pause(*paused)
                for record in records_of(consumer.poll_columns(0, count, ALL)):
                    assert TopicPartition(record.topic, record.partition) not in paused
                    found.append(record)
                consumer.resume(*paused)
            for record in found:
                seen[TopicPartition(record.topic, record.partition)].append(record)
    assert seen == expected


def polled(cluster: Cluster, tp: TopicPartition, isolation_level: str = "read_committed") -> list[Record]:
    with cluster.consumer(stop_at_end=True, isolation_level=isolation_level) as consumer:
        consumer.assign([tp])
        return list(consumer)


@pytest.mark.parametrize("fields", [(), ("value",), ("key", "timestamp"), ("headers",)])
def test_only_requested_fields_are_returned(filled: Cluster, fields: tuple[str, ...]) -> None:
    with filled.consumer(stop_at_end=True) as consumer:
        consumer.assign(PARTITIONS)
        while found := consumer.poll_columns(1, 1_000, fields):
            for columns in found:
                decoded = (columns.keys, columns.values, columns.timestamps, columns.headers)
                assert [column is not None for column in decoded] == [field in fields for field in ALL]
                assert all(len(column) == len(columns) for column in decoded if column is not None)


def test_has_value_reports_which_values_are_present(filled: Cluster) -> None:
    def presence(field: str) -> dict[TopicPartition, list[bool]]:
        found: dict[TopicPartition, list[bool]] = {tp: [] for tp in PARTITIONS}
        with filled.consumer(stop_at_end=True, auto_offset_reset="earliest") as consumer:
            consumer.assign(PARTITIONS)
            while parts := consumer.poll_columns(fields=(field,)):
                for columns in parts:
                    tp = TopicPartition(columns.topic, columns.partition)
                    found[tp] += [value is not None for value in columns.values or ()]
        return found

    decoded = presence("value")
    assert presence("has_value") == decoded
    assert {True, False} == {one for some in decoded.values() for one in some}


def test_value_whose_length_equals_the_nil_byte_is_not_null(cluster: Cluster, single: Topic) -> None:
    """The value's length is encoded as 0xC0, which is also msgpack's nil marker."""
    with cluster.producer() as producer:
        producer.send_columns("single", [b"x" * 0xC0, b"y\xc0", None])
    with cluster.consumer(stop_at_end=True, auto_offset_reset="earliest") as consumer:
        consumer.assign([single[0].topic_partition])
        [columns] = consumer.poll_columns(fields=("has_value",))
        assert [value is None for value in columns.values or ()] == [False, False, True]


def test_offsets_are_a_range_unless_compaction_leaves_gaps(cluster: Cluster) -> None:
    cluster.create_topic("t", config={"cleanup.policy": "compact"})
    with cluster.producer() as producer:
        producer.send_columns("t", [b"1", b"2", b"3", b"5"], [b"a", b"b", b"a", b"a"])
        producer.flush()
        producer.send_columns("t", [b"6"], [b"c"])
    [columns] = read(cluster)
    assert columns.offsets == range(5) and isinstance(columns.offsets, range)
    cluster.clean()
    [columns] = read(cluster)
    assert (columns.offsets, columns.values) == ([1, 3, 4], [b"2", b"5", b"6"])


def read(cluster: Cluster, **options: Any) -> list[Columns]:
    with cluster.consumer(**options) as consumer:
        consumer.assign([("t", 0)])
        return consumer.poll_columns(1)


def test_small_batches_are_merged_and_deserializers_are_not_applied(cluster: Cluster, single: Topic) -> None:
    with cluster.producer(linger_ms=0) as producer:
        for number in range(500):
            producer.send("single", b"%d" % number)
    with cluster.consumer(value_deserializer="json") as consumer:
        consumer.assign([("single", 0)])
        [columns] = consumer.poll_columns()
        assert columns.values == [b"%d" % number for number in range(500)]
        assert consumer.position(("single", 0)) == 500
        assert consumer.poll_columns(0) == []


def test_positions_are_committed_as_with_poll(cluster: Cluster, single: Topic) -> None:
    with cluster.producer() as producer:
        producer.send_many("single", [(None, b"x")] * 100)
    group = cluster.consumer_group("g", ["single"])
    with group.consumer() as consumer:
        assert sum(map(len, consumer.poll_columns(5, 30))) == 30
    with group.consumer() as consumer:
        assert consumer.poll_columns(5, 1)[0].offsets == range(30, 31)


def test_same_columns_are_returned_after_an_abort(cluster: Cluster, single: Topic) -> None:
    with cluster.producer() as producer:
        producer.send_many("single", [(None, b"x")] * 100)
    group = cluster.consumer_group("g", ["single"], enable_auto_commit=False)
    with group.consumer() as consumer, cluster.producer(transactional_id="t") as producer:
        for _ in range(2):
            with producer.transaction(consumer) as transaction:
                assert consumer.poll_columns(5, 40)[0].offsets == range(40)
                assert consumer.poll_columns(5, 40)[0].offsets == range(40, 80)
                transaction.abort()


def test_errors_recur_and_do_not_move_the_position(cluster: Cluster, orders: Topic) -> None:
    with cluster.producer() as producer:
        producer.send_columns("orders", [b"x"] * 10, partition=0)
    with cluster.consumer(auto_offset_reset="none") as consumer:
        consumer.assign([("orders", 0), ("orders", 1)])
        consumer.seek(("orders", 0), 4)
        consumer.seek(("orders", 1), 99)
        found = []
        for _ in range(3):
            try:
                found += consumer.poll_columns(0)
            except OffsetOutOfRangeError:
                found.append(None)
        assert found.count(None) >= 2
        assert [columns.offsets for columns in found if columns is not None] == [range(4, 10)]
        assert consumer.position(("orders", 1)) == 99


def test_corrupt_batch_error_gives_the_offset_to_resume_at(cluster: Cluster, single: Topic) -> None:
    with cluster.producer(linger_ms=0) as producer:
        for _ in range(3):
            producer.send_columns("single", [b"x" * 50] * 2).result()
    hosted = cluster._backend.partition("single", 0)
    from streamlog.storage.keys import pack_key

    transaction = cluster._backend.broker.environment.write()
    stored = bytearray(transaction.get(pack_key(hosted.log_id, 3)) or b"")
    stored[-3] ^= 1
    transaction.put(pack_key(hosted.log_id, 3), bytes(stored))
    transaction.commit()
    with cluster.consumer() as consumer:
        consumer.assign([("single", 0)])
        assert consumer.poll_columns()[0].offsets == range(2)
        for _ in range(2):
            with pytest.raises(CorruptRecordError) as caught:
                consumer.poll_columns()
        consumer.seek(("single", 0), caught.value.next_offset)
        assert consumer.poll_columns()[0].offsets == range(4, 6)


@pytest.mark.parametrize(
    "arguments",
    [{"fields": "value"}, {"fields": ["x"]}, {"max_records": 0}, {"timeout": "1"}, {"columns": ["key"]}],
)
def test_invalid_arguments_are_rejected(cluster: Cluster, single: Topic, arguments: dict[str, Any]) -> None:
    with cluster.consumer() as consumer:
        consumer.assign([("single", 0)])
        with pytest.raises(ConfigError):
            consumer.poll_columns(**arguments)
