"""Helpers for the tests of asyncio transactions."""

from typing import Any

OWN: dict[str, Any] = {"enable_auto_commit": False}


async def values(cluster: Any, topic: str, level: str = "read_committed") -> list[bytes]:
    async with cluster.consumer(isolation_level=level, stop_at_end=True) as reader:
        await reader.assign([(topic, number) for number in range(len(cluster.topic(topic).partitions))])
        return [record.value async for record in reader]


async def open_producers(cluster: Any) -> int:
    """Count the open producers, each of which has metrics until it is closed."""
    return sum("type=producer-metrics" in name for name in await cluster.metrics())


async def filled(cluster: Any, count: int = 10) -> None:
    await cluster.create_topic("in")
    await cluster.create_topic("out")
    async with cluster.producer() as producer:
        await producer.send_many("in", [(b"k", b"%d" % number) for number in range(count)])
