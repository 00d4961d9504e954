"""`get`, `items` and `in` on declared tables."""

import asyncio
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import pydantic
import pytest

import streamlog
from streamlog import Record, aio, serde
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.topics import hidden_writes, table_replica
from streamlog.client.topics.stored_rows import StoredRows
from streamlog.errors import (
    DeserializationError,
    SerializationError,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
    UnsupportedOperationError,
)
from tests.laws.rivals import before_next_call
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.named_warnings import warnings_as_errors
from tests.support.open_transactions import OtherTransaction

NOON = datetime(2026, 1, 5, 12, tzinfo=UTC)


@dataclass(frozen=True)
class Seat:
    row: int
    letter: str


def declare(cluster, key=str, value=int, **options):
    return cluster.declare_topic("t", key=key, value=value, table=True, partitions=2, **options)


def fill(cluster, numbers, value=b"1"):
    with cluster.producer() as producer:
        producer.send_many("t", [(b"%07d" % number, value) for number in numbers])


@pytest.mark.parametrize("kind", KINDS)
def test_lookups_follow_writes_and_a_recreated_topic(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster, warnings_as_errors():
        table = declare(cluster)
        assert (table.get("a"), table.get("a", 5), table.get(None), table.items()) == (None, 5, None, [])
        table.write(0, key="a")
        snapshot = table.items()
        assert table.get("a", 5) == 0 and "a" in table and table[1] in table
        table.write(None, key="a")
        table.write(2, key="")
        assert ("a" in table, table.get(""), table.items(), snapshot) == (False, 2, [("", 2)], [("a", 0)])
        table.delete()
        declare(cluster).write(3, key="a")
        assert table.items() == [("a", 3)]
        table.delete()
        with pytest.raises(UnknownTopicOrPartitionError):
            table.get("a")


@pytest.mark.exclusive("opens a directory for writing and for reading")
@pytest.mark.parametrize("brokers", [1, 3])
def test_reader_sees_each_acknowledged_write(tmp_path, brokers):
    with streamlog.open(tmp_path, brokers=brokers, sync="off") as owner:
        table = declare(owner, replication_factor=brokers)
        with streamlog.open(tmp_path, mode="r") as reader:
            copy = declare(reader)
            for number in range(4):
                table.write(number, key="a")
                assert copy.get("a") == number


def test_deleted_table_is_freed_when_another_is_loaded(cluster):
    other = cluster.declare_topic("other", table=True)
    other.get(b"a")
    other.delete()
    declare(cluster).get("a")
    assert table_replica.replica_of(cluster, "other")._rows is None


@pytest.mark.parametrize(
    ("is_table", "key", "error"), [(True, "7", SerializationError), (False, 7, UnsupportedOperationError)]
)
def test_in_raises_what_get_raises(cluster, is_table, key, error):
    topic = cluster.declare_topic("t", key=int, value=int, table=is_table, partitions=2)
    topic.write(1, key=7)
    for lookup in topic.get, topic.__contains__:
        with pytest.raises(error):
            lookup(key)
    with nullcontext() if is_table else pytest.raises(error):  # only the key can differ between records
        cluster.consumer_group("g", [topic]).run(lambda _: key in topic, on_error="skip", stop_at_end=True)
    assert topic[1] in topic


@pytest.mark.parametrize("operation", [len, iter, list, reversed, sorted])
def test_table_is_no_sequence(cluster, operation):
    async def main():
        async with aio.open(":memory:") as other:
            check(await other.declare_topic("t", table=True, partitions=2))

    def check(table):
        with pytest.raises(TypeError, match=r"items\(\).*partitions"):
            operation(table)
        assert table and [partition.number for partition in table.partitions] == [0, table[1].number]

    asyncio.run(main())
    check(table := cluster.declare_topic("t", table=True, partitions=2))
    assert len(cluster.topic("t")) == 2
    table.write(b"1", key=b"a")
    with pytest.raises(TypeError):
        cluster.consumer_group("g", [table]).run(
            lambda _: operation(table), on_error="skip", stop_at_end=True
        )


def test_imported_rows_are_read_through_their_class(cluster):
    table = declare(cluster, value=Seat)
    cluster.topic("t").write(b'{"ROW":"1","letter":"a"}', b"k", {"file": b"seats.csv"})
    assert table.get("k") == table.items()[0][1] == next(table.read()).value == Seat(1, "a")


def test_mistakes_are_reported(cluster):
    table = declare(cluster)
    for topic in (cluster.create_topic("plain"), cluster.declare_topic("events", key=str)):
        with pytest.raises(UnsupportedOperationError, match=r"read\("):
            topic.get("a")
        with pytest.raises(UnsupportedOperationError, match=r"read\("):
            topic.items()
    with pytest.raises(SerializationError, match="expected str"):
        table.get(7)
    table.write(1, key="good")
    cluster.topic("t").write(b"x", key=b"bad")
    assert table.get("good") == 1 and "bad" in table
    for read in (table.items, lambda: table.get("bad")):
        with pytest.raises(DeserializationError, match=r"b'bad'.*None to delete"):
            read()
    skipped = []
    assert (
        table.items(on_error="skip")
        == table.items(on_error=lambda row, _: skipped.append(row.key))
        == [("good", 1)]
    )
    assert skipped == [b"bad"]
    table.write(None, key="bad")
    assert table.items() == [("good", 1)]


@pytest.mark.parametrize(
    ("key", "stored"),
    [
        (42, b"042"),
        (UUID(int=5), b'"%b"' % str(UUID(int=5)).encode()),
        (date(2026, 1, 5), b'"2026-01-05"'),
        (Seat(1, "a"), b'{"row": 1, "letter": "a"}'),
        (Decimal("1.5"), b'"1.50"'),
        (NOON, b'"2026-01-05T14:00:00+02:00"'),
    ],
)
def test_keys_are_compared_by_value(cluster, key, stored):
    table = declare(cluster, type(key))
    raw = cluster.topic("t")
    with warnings_as_errors():
        raw.write(b"1", key=stored, timestamp=1)
        assert (table.get(key), table.items()) == (1, [(key, 1)])
    with warnings_as_errors():
        table.write(2, key=key, timestamp=2)
        assert (table.get(key), table.items()) == (2, [(key, 2)])
    streamlog.pitfalls.take()
    with warnings_as_errors():
        raw.write(None, key=stored, timestamp=3)
        table.write(2, key=key)
        assert table.get(key) == 2 and list(cluster.sql("SELECT value FROM t")) == [(2,)]


@dataclass(frozen=True)
class Fare:
    price: Decimal
    at: datetime


class FareModel(pydantic.BaseModel, frozen=True):
    price: Decimal
    at: datetime


@pytest.mark.parametrize("cls", [Fare, FareModel])
@pytest.mark.parametrize(
    ("price", "at", "is_equal"),
    [
        ("9.5", "2026-01-05T12:00:00Z", True),
        ("9.50", "2026-01-05T14:00:00+02:00", True),
        ("9.51", "2026-01-05T12:00:00Z", False),
        ("9.50", "2026-01-05T12:00:00+02:00", False),
        ("9.50", "2026-01-05T12:00:00", False),
    ],
)
def test_decimals_and_times_in_a_key_are_compared_by_value(cluster, price, at, is_equal, cls):
    stored = cls(price=Decimal("9.50"), at=NOON)
    key = cls(price=Decimal(price), at=datetime.fromisoformat(at))
    table = declare(cluster, cls)
    table.write(1, key=stored, timestamp=1)
    assert table.get(key) == (1 if is_equal else None)
    assert [record.value for record in table.read(key=key)] == [1] * is_equal
    table.write(2, key=key, timestamp=2)
    assert len(table.items()) == (1 if is_equal else 2)
    assert dict(table.items()) == ({key: 2} if is_equal else {stored: 1, key: 2})


@pytest.mark.parametrize("id_in", ["prefix", "header"])
def test_registered_schemas(cluster, id_in):
    pytest.importorskip("fastavro")
    table = declare(cluster, serde.avro(Seat, id_in=id_in), serde.avro(Seat, id_in=id_in))
    old = Seat(1, "a")
    new = Seat(2, "b")
    table.write(new, key=old)
    assert (table.get(old), table.get(new), table.items()) == (new, None, [(old, new)])
    assert [record.value for record in table.read(key=old)] == [new]


@pytest.mark.parametrize("writer", ["write", "send", "transaction", "many"])
def test_lookup_on_kafka_waits_for_a_write_of_its_process(writer, kafka, monkeypatch):
    monkeypatch.setattr("streamlog.backends.kafka.own_commits.VISIBILITY_WAIT_MS_MAX", 0)
    monkeypatch.setattr("streamlog.backends.kafka.own_commits.ROWS_MAX", 1 if writer == "many" else 10)
    table = declare(kafka)
    table.write(1, key="a")
    table.write(2, key="b", partition=(partition := table.write(1, key="a").partition))
    with OtherTransaction(kafka) as other:
        other.send(table, 2, "a")
        if writer == "write":
            table.write(3, key="b", partition=partition)
        else:
            name = "q" if writer == "transaction" else None
            with (
                kafka.producer(transactional_id=name) as producer,
                producer.transaction() if name else nullcontext(),
            ):
                for key in "bcd" if writer == "many" else "b":
                    producer.send(table, 3, key=key, partition=partition)
        with monkeypatch.context() as patches:
            patches.setattr(hidden_writes, "DEFAULT_TIMEOUT_MS", 0)
            assert writer == "many" or table.get("a") == 1
            for lookup in (
                lambda: table.get("b"),
                table.items,
                lambda: kafka.sql("SELECT * FROM t WHERE key = 'b'"),
            ):
                with pytest.raises(StreamlogTimeoutError, match="still open"):
                    lookup()
        before_next_call(monkeypatch, hidden_writes, "pause", lambda: other.end(False))
        assert table.get("b") == 3


@pytest.mark.parametrize("kind", KINDS)
def test_process_handler_sees_its_pending_outputs(kind, tmp_path):
    def add(record):
        assert dict(table.items()).get(record.key) == table.get(record.key)
        return Record(key=record.key, value=table.get(record.key, 0) + record.value or None)

    with cluster_of_kind(kind, tmp_path) as cluster, warnings_as_errors():
        table = declare(cluster, int)
        amounts = cluster.declare_topic("in", key=int, value=int, partitions=2)
        for key, amount in [(1, 2), (1, 3), (4, 1), (4, -1), (1, 4), (4, 7), (1, 1)]:
            amounts.write(amount, key=key)
        cluster.process(
            cluster.consumer_group("sum", [amounts], max_poll_records=3), add, to=table, stop_at_end=True
        )
        assert dict(table.items()) == {1: 10, 4: 7}


@pytest.mark.parametrize("key", [str, int])
def test_process_handler_sees_its_yields_unless_it_fails(cluster, key):
    def add(record):
        for amount in record.value:
            yield None
            yield Record(other, key=record.key, value=1_000)
            yield table.get(record.key, 0) + 10 // amount
            assert table.items() == [(record.key, table.get(record.key))]

    table = declare(cluster, key)
    amounts = cluster.declare_topic("in", key=key, value=list[int])
    other = cluster.declare_topic("other", key=key, value=int)
    errors = []
    for value in [1, 2], [1, 1, 0], [5, 10]:
        amounts.write(value, key=key(7))
    options = {"to": table, "stop_at_end": True, "on_error": lambda _, error: errors.append(type(error))}
    cluster.process(cluster.consumer_group("sum", [amounts]), add, **options)
    assert ([record.value for record in table.read()], errors) == ([10, 15, 17, 18], [ZeroDivisionError])


@pytest.fixture
def kafka(tmp_path):
    with cluster_of_kind("kafka", tmp_path) as cluster:
        yield cluster


def test_process_handler_waits_for_its_hidden_outputs_on_kafka(kafka, monkeypatch):
    monkeypatch.setattr("streamlog.backends.kafka.own_commits.VISIBILITY_WAIT_MS_MAX", 0)
    table = declare(kafka)
    amounts = kafka.declare_topic("in", key=str, value=int, partitions=2)
    for _ in range(2):
        amounts.write(1, key="a")
    with OtherTransaction(kafka) as other:
        other.send(table, 0, "d")
        before_next_call(monkeypatch, hidden_writes, "pause", lambda: other.end(False))
        group = kafka.consumer_group("sum", [amounts], max_poll_records=1)
        kafka.process(group, lambda _: ("e", table.get("e", 0) + 1), to=table, stop_at_end=True)
        assert other._transaction is None and table.get("e") == 2


@pytest.mark.parametrize("yields", [False, True])
def test_asyncio(yields):
    async def main():
        async def add(record):
            return await table.get(record.key, 0) + record.value

        async def add_in_steps(record):
            for _ in range(record.value):
                yield await table.get(record.key, 0) + 1

        async with aio.open(":memory:") as cluster:
            table = await declare(cluster)
            amounts = await cluster.declare_topic("in", key=str, value=int, partitions=2)
            for amount in (1, 2, 3):
                await amounts.write(amount, key="a")
            group = cluster.consumer_group("sum", [amounts], max_poll_records=3)
            await cluster.process(group, add_in_steps if yields else add, to=table, stop_at_end=True)
            assert await table.items() == [("a", 6)] and "a" in table and table[0] in table
            await cluster.topic("t").write(b"x", key=b"bad")
            skipped = asyncio.Queue()
            assert await table.items(on_error=lambda row, _: skipped.put(row.key)) == [("a", 6)]
            assert skipped.get_nowait() == b"bad"

    asyncio.run(main())


@pytest.mark.parametrize("shared", [False, True])
def test_each_thread_reads_its_writes(tmp_path, shared):
    def count(key):
        for _ in range(50):
            table.write(table.get(key, 0) + 1, key=key)

    with streamlog.open(tmp_path, shared=shared, sync="off") as cluster, ThreadPoolExecutor(4) as pool:
        table = declare(cluster)
        list(pool.map(count, "abcd"))
        assert dict(table.items()) == dict.fromkeys("abcd", 50)


@pytest.mark.parametrize(("limit", "warnings"), [("1", ["table-too-large"]), ("0", []), ("8", [])])
def test_table_above_the_memory_limit_is_scanned(cluster, monkeypatch, limit, warnings):
    monkeypatch.setenv("STREAMLOG_TABLE_MEMORY_MB", limit)
    table = declare(cluster, int, bytes)
    assert table.get(7) is None
    fill(cluster, range(2000), b"x" * 1000)
    fill(cluster, [8], None)
    with warnings_as_errors(*warnings):
        assert (table.get(7), table.get(8), len(table.items())) == (b"x" * 1000, None, 1999)
    assert (table_replica.replica_of(cluster, "t")._rows is None) == (limit != "8")


def test_memory_of_a_row(cluster):
    table = declare(cluster)
    count = 11_500  # just after the dicts have grown
    table.get("a")
    fill(cluster, [0])
    table.get("a")
    fill(cluster, range(count))
    tracemalloc.start()
    try:
        assert table.get("0000007") == 1
        assert tracemalloc.get_traced_memory()[0] / count < 8 + 200
    finally:
        tracemalloc.stop()


def test_expired_rows_are_freed(cluster):
    table = declare(cluster, value=bytes, retention_ms="1d")
    for start in range(0, 5000, 500):
        for partition in table.partitions:
            partition.delete_records(-1)
        fill(cluster, range(start, start + 500), b"x" * 1000)
        assert len(table.items()) == 500
        assert table_replica.replica_of(cluster, "t")._rows.size_bytes < 2_500_000


def test_interrupted_lookup_can_be_repeated(cluster, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    table = declare(cluster)
    table.get("a")
    table.write(1, key="a")
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(StoredRows, "add", interrupt)
        table.get("a")
    assert table.get("a") == 1


def test_copy_drops_a_row_whose_tombstone_was_removed_before_the_retention_grew(cluster):
    table = declare(cluster, delete_retention_ms=0, min_cleanable_dirty_ratio=0)
    table.write(1, key="a")
    assert table.get("a") == 1
    table.write(None, key="a")
    for _ in range(2):
        admin_of(cluster).compact("t")
    assert list(table.read()) == []
    table.alter_config(delete_retention_ms="1d")
    assert table.get("a") is None
