"""`declare_topic`, its stored description, and its handles in producers, groups and queues."""

import asyncio
import enum
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime
from decimal import Decimal
from itertools import permutations
from uuid import UUID

import pytest

import streamlog
from streamlog import Record, aio, pitfalls, serde
from streamlog.client.declarations import descriptions
from streamlog.client.declarations.descriptions import describe, description_of
from streamlog.client.queues import listings
from streamlog.client.reading.log_follower import LogFollower
from streamlog.errors import AuthorizationError, ConfigError, SerializationError, TopicAlreadyExistsError
from streamlog.values.descriptions import TEXT, Description, Encoding
from tests.support.backend_kinds import KINDS, cluster_of_kind, committed


@dataclass
class Order:
    id: int
    total: Decimal


@dataclass
class Refund:
    id: int


class Color(enum.Enum):
    RED = "red"


ORDER = Order(1, Decimal("9.50"))


@pytest.fixture
def cluster():
    pitfalls.take()
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        yield cluster
    assert pitfalls.take() == []


@pytest.fixture
def orders(cluster):
    return cluster.declare_topic("orders", key=str, value=Order)


def pairs(records):
    return sorted(((record.key, record.value) for record in records), key=repr)


def warned():
    return [message.rpartition("[")[2][:-1] for message in pitfalls.take()]


def columns(cluster, topic="orders"):
    return {column.name: column.shape.kind for column in description_of(cluster, topic).columns}


@pytest.mark.parametrize("kind", KINDS)
def test_declared_topic_is_written_read_and_described(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        for _ in range(2):
            orders = cluster.declare_topic("orders", key=str, value=Order, partitions=2)
        assert cluster.topic("_streamlog_flow")[0].high_watermark == 1
        position, handled = orders.write(ORDER, key="alice"), []
        cluster.consumer_group("billing", orders).run(handled.append, stop_at_end=True)
        assert pairs(handled) == pairs(orders.read()) == [("alice", ORDER)]
        assert (position.partition, position.offset) == (handled[0].partition, 0)
        assert pairs(cluster.topic("orders").read()) == [(b"alice", b'{"id":1,"total":"9.50"}')]
        assert orders.config["retention.ms"] == "-1"
        assert columns(cluster) == {"id": "long", "total": "decimal"}


@pytest.mark.parametrize(
    ("key", "text", "wrong"),
    [
        (-42, b"-42", True),
        (UUID(int=1), b"00000000-0000-0000-0000-000000000001", "1"),
        (date(2026, 1, 2), b"2026-01-02", datetime(2026, 1, 2)),
        (Color.RED, b"red", "blue"),
    ],
)
def test_keys_are_plain_text(cluster, key, text, wrong):
    topic = cluster.declare_topic("t", key=type(key))
    topic.write(b"", key)
    assert (pairs(committed(cluster, "t")), pairs(topic.read())) == ([(text, b"")], [(key, b"")])
    with pytest.raises(SerializationError, match="expected"):
        topic.write(b"", wrong)


@pytest.mark.parametrize("format", [Order | Refund, serde.msgpack(Order | Refund)])
def test_union_of_dataclasses_keeps_the_classes(cluster, format):
    events = cluster.declare_topic("events", value=format)
    events.write(ORDER)
    events.write(Refund(1))
    assert pairs(events.read()) == [(None, ORDER), (None, Refund(1))]
    assert columns(cluster, "events") == {"type": "string", "id": "long", "total": "decimal"}


def test_union_writes_the_class_name_in_type():
    assert serde.json(Order | Refund).serialize(Refund(1)) == b'{"type":"Refund","id":1}'
    with pytest.raises(ConfigError, match=r"Payment\.type must be renamed"):
        serde.json(Order | make_dataclass("Payment", [("type", str)]))


@pytest.mark.parametrize("value", [Order("one", Decimal(1)), {"id": 1, "total": "1"}, Refund(1), None])
def test_write_rejects_what_could_not_be_read_back(orders, value):
    with pytest.raises(SerializationError):
        orders.write(value, "alice")
    assert list(orders.read()) == []


def test_table_is_compacted_and_needs_keys(cluster):
    table = cluster.declare_topic("t", key=int, value=Order, table=True)
    table.write(None, key=1)
    assert (table.config["cleanup.policy"], pairs(table.read())) == ("compact", [(1, None)])
    with pytest.raises(SerializationError, match="needs a key"):
        table.write(ORDER)
    assert "delete" in cluster.declare_topic("u", table=True, retention_ms="1d").config["cleanup.policy"]


def test_existing_topic_keeps_its_options(cluster):
    cluster.create_topic("t")
    topic = cluster.declare_topic("t")
    assert (topic.config_overrides, warned()) == ({}, [])
    cluster.declare_topic("t", retention_ms="7d")
    topic.alter_config(retention_ms=-1)
    cluster.declare_topic("t")
    with pytest.raises(TopicAlreadyExistsError, match="partitions=2, not 3"):
        cluster.declare_topic("t", partitions=3)


VERSIONS = [
    make_dataclass("Order", [("n", int), ("old", str, "")]),
    make_dataclass("Order", [("n", Decimal)]),
    make_dataclass("Order", [("n", Decimal), ("at", datetime, field(default_factory=datetime.now))]),
]


def test_versions_of_a_class_are_declared_in_any_order(cluster):
    for number, versions in enumerate(permutations(VERSIONS)):
        for version in versions:
            cluster.declare_topic(f"t{number}", value=version)
        assert columns(cluster, f"t{number}") == {"n": "decimal", "old": "string", "at": "timestamp"}


def test_new_field_without_a_default_raises_until_the_advice_is_followed(cluster):
    cluster.declare_topic("t", value=Refund).write(Refund(1))
    with pytest.raises(TopicAlreadyExistsError, match=r"`total`.*default.*replace=True"):
        cluster.declare_topic("t", value=Order)
    with_default = make_dataclass("Order", [("id", int), ("total", Decimal, Decimal(0))])
    assert pairs(cluster.declare_topic("t", value=with_default).read()) == [(None, with_default(1))]
    cluster.declare_topic("t", value=Order, replace=True)
    cluster.declare_topic("t", value=Order)


def test_optional_date_from_the_clock_is_a_varying_default(cluster):
    cluster.declare_topic("t", value=Refund).write(Refund(1))
    dated = make_dataclass("Refund", [("id", int), ("day", date | None, field(default_factory=date.today))])
    with pytest.raises(TopicAlreadyExistsError, match="lacks 'day'"):
        cluster.declare_topic("t", value=dated)


@pytest.mark.parametrize("unreadable", ["jobs", "records"])
def test_narrower_class_needs_to_read_the_records_but_not_the_queues(cluster, monkeypatch, unreadable):
    def deny(*arguments):
        raise AuthorizationError("denied")

    topic = cluster.declare_topic("t", value=Refund)
    cluster.share_group("work", [topic]).run(bool, stop_at_end=True)
    monkeypatch.setattr(
        *{"jobs": (listings, "queue_names"), "records": (LogFollower, "read")}[unreadable], deny
    )
    error = pytest.raises(TopicAlreadyExistsError, match=r"could not be checked: denied.*replace=True")
    with error if unreadable == "records" else nullcontext():
        cluster.declare_topic("t", value=Order)


@pytest.mark.parametrize(
    ("change", "difference"),
    [
        ({"key": int}, r"keys as text, not text \(integer\)"),
        ({"table": True}, "table=False, not table=True"),
        ({"value": "msgpack"}, "values as json, not msgpack"),
        ({"value": make_dataclass("Order", [("total", float)])}, "'total' of type decimal, not double"),
    ],
)
def test_contradiction_is_rejected_unless_it_replaces(cluster, orders, change, difference):
    orders.write(ORDER, "alice")
    before, arguments = description_of(cluster, "orders"), {"key": str, "value": Order, **change}
    with pytest.raises(TopicAlreadyExistsError, match=difference):
        cluster.declare_topic("orders", **arguments)
    assert description_of(cluster, "orders") == before
    cluster.declare_topic("orders", **arguments, replace=True)
    cluster.declare_topic("orders", **arguments)
    assert description_of(cluster, "orders") != before
    assert len(committed(cluster, "orders")) == 1


def test_later_of_two_concurrent_declarations_is_withdrawn(cluster, monkeypatch):
    def write_after_another(*arguments):
        monkeypatch.undo()
        cluster.declare_topic("t", key=str)
        descriptions.write_values(*arguments)

    monkeypatch.setattr(descriptions, "write_values", write_after_another)
    with pytest.raises(TopicAlreadyExistsError):
        cluster.declare_topic("t", key="int64")
    assert description_of(cluster, "t").key == TEXT


def test_another_writer_that_disagrees_makes_that_part_unknown(cluster, orders):
    describe(cluster, "orders", Description(key=Encoding("row"), value=Encoding("json")))
    cluster.declare_topic("orders", key=str, value=Order)
    description = description_of(cluster, "orders")
    assert (description.key, description.kind, len(description.columns)) == (None, "events", 2)


def test_description_is_in_backups_and_ends_with_its_topic(cluster, orders, tmp_path):
    orders.write(ORDER, "alice")
    cluster.backup(tmp_path / "copy")
    with streamlog.open(tmp_path / "copy", mode="r") as copy:
        assert description_of(copy, "orders") == description_of(cluster, "orders") is not None
        assert pairs(copy.declare_topic("orders", key=str, value=Refund).read()) == [("alice", Refund(1))]
    cluster.delete_topic(orders)
    cluster.create_topic("orders")
    assert description_of(cluster, "orders") is None


def test_one_producer_and_one_group_serve_several_formats(cluster, orders):
    refunds = cluster.declare_topic("refunds", key=int, value=serde.avro(Refund))
    raw, handled = cluster.create_topic("raw"), []
    with cluster.producer() as producer:
        producer.send(orders, ORDER, "alice")
        producer.send_many(refunds, [(1, Refund(1))])
        producer.send_columns(raw, [b"x"])
    cluster.consumer_group("all", [orders, refunds, "raw"]).run(handled.append, stop_at_end=True)
    assert pairs(handled) == [("alice", ORDER), (1, Refund(1)), (None, b"x")]
    cluster.share_group("jobs", [orders, refunds, raw]).run(handled.append, stop_at_end=True)
    assert pairs(handled[3:]) == pairs(handled[:3])


def test_explicit_serde_takes_precedence(cluster, orders):
    with cluster.producer(value_serializer="json") as producer:
        producer.send(orders, {"id": 2}, "bob")
    with cluster.consumer(group_id="g", value_deserializer="bytes", stop_at_end=True) as consumer:
        consumer.subscribe(orders)
        assert pairs(consumer) == [("bob", b'{"id":2}')]


def test_handles_read_committed_records(cluster, orders):
    with cluster.producer(transactional_id="t") as producer, pytest.raises(KeyError), producer.transaction():
        producer.send(orders, ORDER, "aborted").result()
        raise KeyError
    orders.write(ORDER, "alice")
    with cluster.consumer_group("g", [orders]).consumer(stop_at_end=True) as consumer:
        assert pairs(consumer) == pairs(orders.read()) == [("alice", ORDER)]
    group = cluster.consumer_group("h", [orders], config={"isolation.level": "read_uncommitted"})
    assert group.config.isolation_level == "read_uncommitted"


def test_process_and_schedule_write_in_the_formats_of_their_topics(cluster, orders):
    refunds = cluster.declare_topic("refunds", key=str, value=Refund)
    notes, jobs = cluster.declare_topic("notes", value=str), []
    queue = cluster.share_group("queue", orders, dead_letters=cluster.declare_topic("failed"))
    queue.schedule(orders, ORDER, "alice", delay=0)
    queue.run(jobs.append, stop_at_end=True)
    assert pairs(jobs) == [("alice", ORDER)]
    cluster.process(
        cluster.consumer_group("g", orders),
        lambda record: [Refund(record.value.id), Record(notes, value="refunded")],
        to=refunds,
        stop_at_end=True,
    )
    assert (pairs(refunds.read()), pairs(notes.read())) == ([("alice", Refund(1))], [(None, "refunded")])


def test_threads_write_through_one_handle(cluster):
    numbers = cluster.declare_topic("numbers", value=int)
    with ThreadPoolExecutor(4) as pool:
        positions = list(pool.map(numbers.write, range(100)))
    stored = {(record.partition, record.offset): record.value for record in numbers.read()}
    assert [stored[position.partition, position.offset] for position in positions] == list(range(100))


@pytest.mark.posix("fork")
@pytest.mark.exclusive("it opens a shared directory itself")
def test_write_works_in_a_forked_child(tmp_path):
    with streamlog.open(tmp_path, shared=True) as cluster:
        names = cluster.declare_topic("names", value=str)
        names.write("parent")
        if (child := os.fork()) == 0:
            try:
                names.write("child")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert [record.value for record in names.read()] == ["parent", "child"]


@pytest.mark.parametrize("format", [Refund, serde.avro(Refund)])
def test_asyncio(format):
    async def main():
        async with aio.open(":memory:") as cluster:
            refunds, handled = await cluster.declare_topic("refunds", key=int, value=format, partitions=2), []
            async with cluster.producer() as producer:
                await producer.send(refunds, Refund(1), 1)
                await producer.send_many(refunds, [(2, Refund(2))])
            await refunds.write(Refund(3), key=3)
            await cluster.consumer_group("g", [refunds]).run(handled.append, stop_at_end=True)
            return pairs(handled), pairs([record async for record in refunds.read()])

    assert asyncio.run(main()) == ([(number, Refund(number)) for number in (1, 2, 3)],) * 2


def test_transaction_of_a_closed_producer_causes_no_warning(cluster, orders):
    with cluster.producer(transactional_id="t") as producer:
        producer.transaction().__enter__()
    orders.write(ORDER, "alice")
    assert warned() == []
