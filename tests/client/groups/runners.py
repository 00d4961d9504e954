"""Run a handler with each kind of runner: groups, sinks and streams, blocking and with asyncio."""

import asyncio
import logging

import streamlog
import streamlog.aio
from streamlog import Streams, connectors
from streamlog.testing import read_records


def send(cluster, count, partitions=(0, 1), **options):
    with cluster.producer() as producer:
        for partition in partitions:
            for number in range(count):
                producer.send("orders", b"%d" % number, b"k", partition=partition, **options)


def opened(runtime=None, **options):
    cluster = streamlog.open(
        ":memory:workers", sync="off", **({"runtime": runtime} if runtime else {}), **options
    )
    cluster.create_topic("orders", partitions=2)
    cluster.create_topic("out", retention_ms=-1)
    return cluster


def run(way, cluster, handler, name="g", **options):
    """Handle the existing records as the group `connect-NAME`. Return the report, or the sink's status."""
    group_id = f"connect-{name}"

    async def run_async():
        async with streamlog.aio.open(":memory:workers", sync="off") as other:
            group = other.consumer_group(group_id, ["orders"])
            if way == "aio run":
                return await group.run(handler, stop_at_end=True, **options)
            return await other.process(group, handler, "out", stop_at_end=True, **options)

    if way.startswith("aio"):
        return asyncio.run(run_async())
    if way == "sink":
        with connectors.Worker(cluster) as worker:
            letters = {"errors_deadletterqueue_topic_name": options["dead_letters"]} if options else {}
            worker.sink(name, len, "orders", transform=lambda record: handler(record) and None, **letters)
            worker.run(stop_at_end=True)
            return worker.status()[0]
    if way == "streams":
        app = Streams(cluster, group_id, **options)
        app.stream("orders").process(handler)
        return app.run(stop_at_end=True)
    group = cluster.consumer_group(group_id, ["orders"])
    if way == "run":
        return group.run(handler, stop_at_end=True, **options)
    return cluster.process(group, handler, "out", stop_at_end=True, **options)


def fail(record):
    raise ValueError("no currency")


def delete_orders(cluster):
    for partition in cluster.topic("orders"):
        partition.delete_records(partition.high_watermark)


def values(cluster, topic):
    return sorted(record.value for record in read_records(cluster, topic))


def put(cluster, topic, value, key=b"ann", partition=1):
    with cluster.producer() as producer:
        producer.send(topic, value, key=key, partition=partition)


DAY_MS = 86_400_000
WAYS = ("run", "process", "sink", "streams", "aio run", "aio process")


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
