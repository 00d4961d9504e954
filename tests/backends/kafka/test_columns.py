"""Columnar APIs and state stores on a `kafka://` connection."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from streamlog import TopicPartition
from streamlog.errors import ConfigError, IllegalStateError, InvalidTimestampError, SerializationError

IN = TopicPartition("in", 0)


@pytest.fixture
def connected() -> Iterator[Any]:
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        cluster.create_topic("in")
        cluster.create_topic("orders", partitions=3)
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected:
            yield connected


def test_columns_round_trip(connected: Any) -> None:
    count = 2_500
    keys, values = [b"k%d" % (n % 7) for n in range(count)], [b"%d" % n for n in range(count)]
    headers = [(("n", b"%d" % n),) if n % 100 == 0 else () for n in range(count)]
    times = [1_000 + n for n in range(count)]
    with connected.producer(value_serializer="json") as producer:
        sent = producer.send_columns("orders", values, keys, timestamps=times, headers=headers)
        results = sent.result()
        assert len(producer.send_columns("orders", [])) == 0
        producer.send_columns("in", [b"here"], partition=0)
    found: dict[tuple[int, int], tuple[Any, ...]] = {}
    with connected.consumer(stop_at_end=True) as consumer:
        consumer.assign([("orders", number) for number in range(3)])
        while polled := consumer.poll_columns(30, 700, ("key", "value", "timestamp", "headers")):
            assert sum(map(len, polled)) <= 700
            for columns in polled:
                for offset, *record in zip(
                    columns.offsets,
                    columns.keys,
                    columns.values,
                    columns.timestamps,
                    columns.headers,
                    strict=True,
                ):
                    found[columns.partition, offset] = tuple(record)
    assert [found[metadata.partition, metadata.offset] for metadata in results] == list(
        zip(keys, values, times, headers, strict=True)
    )
    assert len(found) == count


def test_mixing_poll_and_poll_columns_returns_each_record_once(connected: Any) -> None:
    with connected.producer() as producer:
        producer.send_columns("in", [b"%d" % number for number in range(3_000)]).result()
    with connected.consumer(stop_at_end=True) as consumer:
        consumer.assign([IN])
        seen = [record.value for record in consumer.poll(30, 10)]
        seen += [record.value for _, record in zip(range(5), consumer, strict=False)]
        while not consumer.at_end:
            for columns in consumer.poll_columns(30, 450, ["value"]):
                assert columns.keys is None
                seen += columns.values
            seen += [record.value for record in consumer.poll(30, 10)]
    assert seen == [b"%d" % number for number in range(3_000)]


def test_invalid_columns_raise_and_nothing_is_sent(connected: Any) -> None:
    with connected.producer() as producer:
        for error, arguments in (
            (SerializationError, {"values": [b"a", 3]}),
            (ConfigError, {"values": [b"a"], "keys": [b"a", b"b"]}),
            (InvalidTimestampError, {"values": [b"a", b"b"], "timestamps": [5, 0]}),
        ):
            with pytest.raises(error):
                producer.send_columns("in", **arguments)
        assert producer.pending_records == 0


def test_transaction_commits_explicit_offsets(connected: Any) -> None:
    with connected.producer() as producer:
        producer.send_columns("in", [b"x"] * 10).result()
    group = connected.consumer_group("g", ["in"], enable_auto_commit=False, auto_offset_reset="earliest")
    with group.consumer() as consumer, connected.producer(transactional_id="t") as producer:
        with pytest.raises(IllegalStateError):
            producer.send_columns("orders", [b"outside"])
        assert sum(map(len, consumer.poll_columns(60, 6))) == 6
        with producer.transaction() as transaction:
            producer.send_columns("orders", [b"y"], partition=0)
            transaction.commit_offsets(consumer, {IN: 4})
        assert consumer.committed(IN) == 4
    with connected.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
        reader.assign([("orders", 0)])
        assert [columns.values for columns in reader.poll_columns(30)] == [[b"y"]]


def test_state_store_requires_and_uses_an_explicit_directory(connected: Any, tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="directory="):
        connected.state_store("shop")
    with connected.state_store("shop", directory=tmp_path / "state") as store:
        store.write([(b"a", b"1")])
    assert (tmp_path / "state/shop/data.mdb").exists()
    with connected.state_store("shop", directory=tmp_path / "state") as store:
        assert store.get(b"a") == b"1"


def test_kafka_topic_converts_to_an_arrow_table(connected: Any) -> None:
    pytest.importorskip("pyarrow", reason="needs the extra `arrow`")
    with connected.producer() as producer:
        producer.send_columns("orders", [b'{"n":%d}' % number for number in range(3_000)]).result()
    orders = connected.topic("orders")
    assert sorted(orders.to_arrow().column("n").to_pylist()) == list(range(3_000))
    assert orders.arrow_batches(start=0, end=10).read_all().num_rows <= 30
