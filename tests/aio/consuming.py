"""Helpers that fill topics and poll asyncio consumers."""

import streamlog
import streamlog.aio
from streamlog import Record


async def filled(cluster: streamlog.aio.Cluster, count: int, partitions: int = 1) -> streamlog.aio.Topic:
    topic = await cluster.create_topic("orders", partitions=partitions)
    async with cluster.producer() as producer:
        await producer.send_many("orders", [(b"%d" % number, b"%d" % number) for number in range(count)])
    return topic


async def polled(consumer: streamlog.aio.Consumer, count: int) -> list[Record]:
    """Poll until at least `count` records have arrived; partitions may respond one at a time."""
    records: list[Record] = []
    while len(records) < count:
        records += await consumer.poll(25)
    return records
