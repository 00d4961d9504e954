"""A correct application. Type checkers must infer the asserted types, and report nothing."""

import json
import pickle
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, assert_type

import streamlog
import streamlog.aio
from streamlog import Consumer, ConsumerGroup, Job, Producer, Record, TopicPartition, serde


@dataclass
class Order:
    customer: str
    cents: int


@dataclass
class Invoice:
    cents: int


ORDER = serde.json(Order)
INVOICE = serde.json(Invoice)
NOW = datetime.now(UTC)


def bill(record: Record[str, Order]) -> Invoice:
    return Invoice(record.value.cents)  # no test for a tombstone is needed


def split(record: Record[str, Order]) -> Iterator[tuple[str, Invoice]]:
    yield record.key, Invoice(1)


def route(record: Record[str, Order]) -> Record[str, Invoice] | None:
    return Record("invoices", key=record.key, value=Invoice(1), headers={"a": "b"}, timestamp=NOW)


def insert(records: list[Record[str, Order]]) -> None: ...


def mail(job: Job[Any, Order]) -> None: ...


def untyped(record: Record) -> None:
    assert_type(record.key, Any)
    assert_type(record.value, Any)


def producing(cluster: streamlog.Cluster) -> None:
    with cluster.producer(key_serializer="str", value_serializer=ORDER, linger_ms="20ms") as producer:
        assert_type(producer, Producer[str, Order])
        producer.send("orders", Order("a", 1), key="a", headers={"a": "b", "c": b"d"}, timestamp=NOW)
        producer.send("orders", None, key="a", headers=[("a", b"b"), ("c", None)]).result(timeout="5s")
        producer.send_many("orders", [("a", Order("a", 1)), (None, Order("b", 2)), ("c", None)])
        producer.send_many("orders", [Record(key="a", value=Order("a", 1)), Record(key="b")])
        producer.flush(timedelta(seconds=1))
    assert_type(cluster.producer(key_serializer="int64", value_serializer="str"), Producer[int, str])
    assert_type(cluster.producer(value_serializer=serde.avro(Order)), Producer[Any, Order])
    assert_type(cluster.producer(value_serializer=serde.avro('"string"')), Producer[Any, Any])
    assert_type(cluster.producer(value_serializer="json"), Producer[Any, Any])
    assert_type(cluster.producer(), Producer[Any, Any])
    cluster.producer(value_serializer="bytes").send("orders", bytearray(1))
    cluster.producer(value_serializer=lambda value: json.dumps(value).encode()).send("orders", {"a": 1})
    cluster.producer(key_serializer=str.encode, value_serializer=pickle.dumps).send("orders", 1, key="a")


def consuming(cluster: streamlog.Cluster) -> None:
    with cluster.consumer(key_deserializer="int64", value_deserializer=serde.json(list[int])) as consumer:
        assert_type(consumer.poll("1s"), list[Record[int, list[int]]])
        consumer.seek_to_timestamp(TopicPartition("orders", 0), NOW)
    assert_type(cluster.consumer(value_deserializer=bytes.decode, group_id="g"), Consumer[Any, str])
    assert_type(cluster.consumer(key_deserializer="bytes", value_deserializer="json"), Consumer[bytes, Any])
    with streamlog.open("data", mode="r") as reader:
        assert_type(reader.consumer(value_deserializer=ORDER), Consumer[Any, Order])


def groups(cluster: streamlog.Cluster) -> None:
    group = cluster.consumer_group("billing", ["orders"], key_deserializer="str", value_deserializer=ORDER)
    assert_type(group, ConsumerGroup[str, Order])
    with group.consumer(stop_at_end=True) as consumer:
        for record in consumer:
            assert_type(record, Record[str, Order])
            assert_type(record.value.cents, int)
    assert_type(group.consumer(value_deserializer=INVOICE), Consumer[str, Invoice])
    group.run(bill, workers=4, retries=3, backoff="2s", max_poll_records=10, stop_at_end=True)
    group.run(untyped, on_error=lambda record, error: None)
    group.run(print)
    group.run(lambda record: record.value.customer)
    group.run(lambda record: record.value.cents, value_deserializer=INVOICE)
    group.run_batches(insert, dead_letters="orders.dead")
    group.reset_offsets(NOW)
    cluster.process(group, bill, to="invoices", key_serializer="str", value_serializer=INVOICE)
    cluster.process(group, split, to="invoices", key_serializer="str", value_serializer=INVOICE)
    cluster.process(group, route, key_serializer="str", value_serializer=INVOICE)
    cluster.process(group, lambda record: [Invoice(record.value.cents)], "invoices", value_serializer=INVOICE)
    cluster.process(group, lambda record: record.value.customer, "copies", value_serializer="json")
    cluster.process(group, bill, to="invoices", producer={"value_serializer": "json"})


def queues(cluster: streamlog.Cluster) -> None:
    jobs = cluster.share_group(
        "mailers", ["orders"], value_serializer=ORDER, value_deserializer=ORDER, dead_letters=None
    )
    jobs.schedule("orders", Order("a", 1), delay="1h", headers={"a": "b"})
    jobs.run(mail, workers=2)
    jobs.run(lambda job: job.value.customer)
    with jobs.consumer(acknowledgement_mode="explicit") as consumer:
        assert_type(consumer.poll(), list[Job[Any, Order]])
        for job in consumer:
            assert_type(job.value, Order)
            consumer.acknowledge(job, "accept")


def options(settings: dict[str, Any], name: str) -> None:
    with streamlog.open("data", log_retention_ms="30d", auto_create_topics=True) as cluster:
        cluster.create_topic("a", retention_ms=timedelta(days=30), cleanup_policy=["compact", "delete"])
        cluster.create_topic("b", segment_bytes=1 << 20, compression_type=name, **settings)
        cluster.producer(acks="all", client_id="shop", compression_type="zstd", value_serializer=name)
        cluster.producer(**settings).send("a", Order("a", 1), key=1)
        cluster.consumer_group("g", "a", **settings).run(bill, **settings)
        unparameterized: Producer = cluster.producer(value_serializer=ORDER)
        unparameterized.send("a", Invoice(1))


async def bill_later(record: Record[str, Order]) -> Invoice:
    return Invoice(record.value.cents)


async def split_later(record: Record[str, Order]) -> AsyncIterator[Invoice]:
    yield Invoice(record.value.cents)


async def in_event_loop() -> None:
    async with streamlog.aio.open("data", shared=True, num_partitions=2) as cluster:
        await cluster.create_topic("orders", retention_ms="30d")
        async with cluster.producer(key_serializer="str", value_serializer=ORDER) as producer:
            assert_type(producer, streamlog.aio.Producer[str, Order])
            await producer.send("orders", Order("a", 1), key="a", headers={"a": "b"}, timestamp=NOW)
        group = cluster.consumer_group("billing", "orders", key_deserializer="str", value_deserializer=ORDER)
        async with group.consumer() as consumer:
            assert_type(await consumer.poll(), list[Record[str, Order]])
            async for record in consumer:
                assert_type(record, Record[str, Order])
        assert_type(await group.run(bill_later), streamlog.Report)
        await group.run_batches(lambda records: records[0].value.customer)
        await cluster.process(group, bill_later, "invoices", key_serializer="str", value_serializer=INVOICE)
        await cluster.process(group, split_later, "invoices", key_serializer="str", value_serializer=INVOICE)
        jobs = cluster.share_group("mailers", "orders", value_deserializer=ORDER)
        await jobs.run(mail)
        async for job in jobs.consumer():
            assert_type(job, Job[Any, Order])


async def event_stores(cluster: streamlog.Cluster, asynchronous: streamlog.aio.Cluster) -> None:
    orders = cluster.event_store("orders", key="str", value=ORDER, partitions=4, min_insync_replicas=1)
    history = orders.read("alice")
    assert_type(history[0].value, Order)
    assert_type(orders.last("alice"), Record[str, Order] | None)
    assert_type(orders.append("alice", [Order("alice", 1)], expected=history.version), int)
    untyped = await asynchronous.event_store("orders", key="int64", value="json")
    assert_type(await untyped.read(7), streamlog.History[int, Any])


def declared_topics(cluster: streamlog.Cluster) -> None:
    orders = cluster.declare_topic("orders", key=str, value=Order, partitions=4, retention_ms="30d")
    invoices = cluster.declare_topic("invoices", key="str", value=INVOICE)
    totals = cluster.declare_topic("totals", key=int, value=Invoice, table=True)
    assert_type(orders, streamlog.Topic[str, Order])
    assert_type(invoices, streamlog.Topic[str, Invoice])
    assert_type(totals, streamlog.Topic[int, Invoice | None])
    assert_type(cluster.declare_topic("raw"), streamlog.Topic[bytes, bytes])
    assert_type(cluster.declare_topic("any", key=int, value="json"), streamlog.Topic[int, Any])
    assert_type(next(orders.read()), Record[str, Order])
    assert_type(orders.get("a"), Order | None)
    assert_type(orders.get("a", len("")), Order | int)
    assert_type(dict(orders.items()), dict[str, Order])
    totals.write(None, key=1)
    cluster.producer().send(orders, Order("a", 1), key="a")
    group = cluster.consumer_group("billing", [orders])
    assert_type(group, ConsumerGroup[str, Order])
    assert_type(
        cluster.consumer_group("billing", orders, value_deserializer=INVOICE).consumer().poll()[0].value,
        Invoice,
    )
    cluster.consumer_group("audit", [orders, invoices, "raw"]).run(print, dead_letters=cluster.topic("dead"))
    cluster.process(group, bill, to=invoices)
    assert_type(cluster.share_group("mailers", [orders]).consumer().poll()[0], Job[str, Order])
    app = streamlog.Streams(cluster, "app")
    app.stream(orders).map(lambda order: Invoice(order.cents)).to(invoices)


def unions(cluster: streamlog.Cluster) -> None:
    events = cluster.declare_topic("events", key=str, value=Order | Invoice)
    assert_type(events, streamlog.Topic[str, Order | Invoice])
    store = cluster.event_store("events", key="str", value=serde.json(Order | Invoice))
    assert_type(store.read("a")[0], Record[str, Order | Invoice])


async def declared_with_asyncio(cluster: streamlog.aio.Cluster) -> None:
    orders = await cluster.declare_topic("orders", key=str, value=Order)
    await orders.write(Order("a", 1), key="a")
    async for record in cluster.consumer_group("billing", [orders]).consumer():
        assert_type(record, Record[str, Order])


def table_rows(cluster: streamlog.Cluster) -> None:
    stock = cluster.declare_topic("stock", key=str, value=int, table=True)
    seats = cluster.declare_topic("seats", key=str, value=str, table=True)

    def sell(transaction: streamlog.TableTransaction) -> int:
        assert_type(transaction.get(stock, "tea"), int | None)
        assert_type(transaction.items(stock), list[tuple[str, int]])
        transaction.write(seats, None, key="12A")
        return assert_type(transaction.get(stock, "tea", 0), int)

    assert_type(cluster.transact(sell), int)
    assert_type(stock.get("tea"), int | None)
    assert_type(stock.get("tea", 0), int)
    assert_type(stock.items(on_error="skip"), list[tuple[str, int]])
    assert_type(stock.update("tea", lambda count: count - 1, default=0), int)
    assert_type(stock.update("tea", lambda count: count - 1 or streamlog.DELETE, default=0), int | None)
    assert_type(seats.update("12A", lambda holder: holder or "alice"), str)
    assert_type(seats.update("12A", lambda holder: streamlog.DELETE), str | None)
    assert_type(seats.update("12A", lambda holder: holder.upper() if holder else None), str | None)


async def table_rows_in_asyncio(cluster: streamlog.aio.Cluster) -> None:
    async def sell(count: int) -> int:
        return count - 1

    stock = await cluster.declare_topic("stock", key=str, value=int, table=True)
    assert_type(await stock.get("tea", 0), int)
    assert_type(await stock.items(), list[tuple[str, int]])
    assert_type(await stock.update("tea", sell, default=0), int)
    assert_type(await stock.update("tea", lambda count: count - 1, default=0), int)
