"""A scheduled job is not part of the transaction around it."""

import asyncio

import streamlog
from streamlog import aio, pitfalls


def test_schedule_warns_only_inside_a_transaction():
    pitfalls.take()
    with streamlog.open(":memory:") as cluster, cluster.producer(transactional_id="t") as producer:
        emails = cluster.declare_topic("emails", value=str, partitions=2)
        jobs = cluster.share_group("mailers", [emails])
        with producer.transaction():
            jobs.schedule(emails, "inside", delay="1d")
        [warning] = pitfalls.take()
        assert "schedule() is not part of the open transaction" in warning
        jobs.schedule(emails, "outside", delay="1d")
        assert pitfalls.take() == []


def test_schedule_warns_in_asyncio():
    async def schedule():
        async with aio.open(":memory:") as cluster, cluster.producer(transactional_id="t") as producer:
            emails = await cluster.declare_topic("emails", value=str, partitions=2)
            async with producer.transaction():
                await cluster.share_group("mailers", [emails]).schedule(emails, "inside", delay="1d")

    pitfalls.take()
    asyncio.run(schedule())
    [warning] = pitfalls.take()
    assert warning.endswith("[write-outside-transaction]")
