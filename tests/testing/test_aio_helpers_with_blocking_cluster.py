"""The asyncio test helpers accept the blocking fixture."""

import asyncio

import pytest

from streamlog.testing import aio


def test_helpers_accept_a_blocking_cluster(streamlog_cluster):
    streamlog_cluster.create_topic("orders", partitions=2)
    with streamlog_cluster.producer() as producer:
        producer.send("orders", b"tea")
    streamlog_cluster.consumer_group("billing", ["orders"]).run(lambda order: None, stop_at_end=True)

    async def check():
        await aio.settle(streamlog_cluster)
        assert [record.value for record in await aio.wait_for_records(streamlog_cluster, "orders")] == [
            b"tea"
        ]
        with pytest.raises(AssertionError):
            await aio.assert_records(streamlog_cluster, "orders", [b"coffee"])

    asyncio.run(check())
