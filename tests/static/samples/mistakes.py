"""Typical mistakes. Type checkers must report exactly the lines that end with "wrong"."""

from datetime import date

from application import INVOICE, ORDER, Invoice, Order, bill, bill_later

import streamlog
import streamlog.aio
from streamlog import Job, Record


def refund(record: Record[str, Invoice]) -> None: ...


def remind(job: Job[str, Invoice]) -> None: ...


def records(cluster: streamlog.Cluster) -> None:
    producer = cluster.producer(key_serializer="str", value_serializer=ORDER)
    producer.send("orders", Invoice(1))  # wrong
    producer.send("orders", {"customer": "a", "cents": 1})  # wrong
    producer.send("orders", Order("a", 1), key=1)  # wrong
    producer.send("orders", Order("a", 1), headers={"attempt": 1})  # wrong
    producer.send("orders", Order("a", 1), timestamp=date.today())  # wrong
    producer.send_many("orders", [(Order("a", 1), "a")])  # wrong
    cluster.consumer(value_deserializer=Order)  # wrong
    group = cluster.consumer_group("billing", "orders", key_deserializer="str", value_deserializer=ORDER)
    for record in group.consumer():
        print(record.value.cent)  # wrong
        print(record.key.decode())  # wrong
    print(group.consumer().poll()[0].value["cents"])  # wrong
    group.run(refund)  # wrong
    group.run(lambda record: print(record.value.cent))  # wrong
    group.run(lambda record: record.value.customer, value_deserializer=INVOICE)  # wrong
    group.run_batches(lambda records: records[0].value.cent)  # wrong
    cluster.process(group, lambda record: record.value.cent, to="copies")  # wrong
    group.run_batches(bill)  # wrong
    cluster.process(group, refund, to="refunds")  # wrong
    cluster.process(group, bill, to="invoices", value_serializer=ORDER)  # wrong
    jobs = cluster.share_group("mailers", "orders", value_serializer=ORDER, value_deserializer=ORDER)
    jobs.run(lambda job: job.value.cent)  # wrong
    jobs.run(remind)  # wrong
    jobs.schedule("orders", Invoice(1), delay="1h")  # wrong


def options(cluster: streamlog.Cluster) -> None:
    streamlog.open("data", auto_create_topic=True)  # wrong
    cluster.create_topic("orders", retention="30d")  # wrong
    cluster.create_topic("orders", retention_bytes="1 GB")  # wrong
    cluster.producer(lingr_ms=5)  # wrong
    cluster.producer(acks="most")  # wrong
    cluster.producer(value_deserializer="json")  # wrong
    cluster.consumer(enable_auto_commit="no")  # wrong
    cluster.consumer_group("billing", "orders", max_poll_records=1.5)  # wrong
    cluster.consumer_group("billing", "orders").run(print, worker=4)  # wrong
    cluster.share_group("mailers", "orders", dead_letter="dead")  # wrong
    cluster.share_group("mailers", "orders").run(print, max_poll_record=1)  # wrong


async def in_event_loop(cluster: streamlog.aio.Cluster) -> None:
    streamlog.aio.open("data", share=True)  # wrong
    await cluster.create_topic("orders", retention_msec=1)  # wrong
    await cluster.producer(value_serializer=INVOICE).send("orders", Order("a", 1))  # wrong
    group = cluster.consumer_group("billing", "orders", key_deserializer="str", value_deserializer=ORDER)
    async for record in group.consumer():
        print(record.value.cent)  # wrong
    await group.run(refund)  # wrong
    await group.run(bill_later, stop_at_ends=True)  # wrong
    await cluster.process(group, bill_later, to="invoices", value_serializer=ORDER)  # wrong


def declared_topics(cluster: streamlog.Cluster) -> None:
    orders = cluster.declare_topic("orders", key=str, value=Order)
    orders.write(Invoice(1))  # wrong
    orders.write(None, key="a")  # wrong
    orders.write(Order("a", 1), key=1)  # wrong
    cluster.producer().send(orders, Invoice(1))  # wrong
    cluster.consumer_group("billing", [orders]).run(refund)  # wrong
    cluster.share_group("mailers", orders).run(remind)  # wrong
    cluster.declare_topic("orders", retention="30d")  # wrong
    for row in cluster.declare_topic("rows", key=str, value=Order, table=True).read():
        print(row.value.cents)  # wrong
    streamlog.Streams(cluster, "app").stream(orders).map(lambda order: order.cent)  # wrong
    stock = cluster.declare_topic("stock", key=str, value=int, table=True)
    stock.update("tea", lambda count: count - 1)  # wrong
    stock.update("tea", lambda count: "none", default=0)  # wrong
    stock.update(7, lambda count: 1)  # wrong
    cluster.transact(lambda transaction: transaction.write(stock, "none", key="tea"))  # wrong
    cluster.transact(lambda transaction: transaction.write(orders, Invoice(1)))  # wrong
    cluster.transact(lambda transaction: transaction.get(stock, 7))  # wrong
    cluster.transact(lambda transaction: transaction.schedule(None, orders, 1, delay=1))  # wrong
