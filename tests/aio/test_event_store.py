"""The asyncio version of event stores."""

import asyncio
from contextvars import Context

import pytest

import streamlog.aio
from streamlog.errors import IllegalStateError, VersionConflictError


def test_one_of_several_tasks_wins():
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            store = await cluster.event_store("accounts", key="str", value="json", partitions=2)
            first = await store.append("a", [100], expected=0)
            withdrawals = [store.append("a", [-70], expected=first) for _ in range(5)]
            results = await asyncio.gather(*withdrawals, return_exceptions=True)
            history = await store.read("a", after=first)
            assert [event.value for event in history] == [-70]
            assert await store.last("a") == history[0]
            assert results.count(history.version) == 1
            assert sum(isinstance(result, VersionConflictError) for result in results) == 4

    asyncio.run(main())


def test_waiting_appends_leave_a_thread_for_the_end_of_the_transaction():
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            store = await cluster.event_store("accounts", partitions=2)
            async with cluster.producer(transactional_id="t") as producer:
                async with producer.transaction():
                    await producer.send("accounts", b"first", key=b"a")
                    appends = [
                        Context().run(asyncio.ensure_future, store.append(b"a", [b"later"], timeout=20))
                        for _ in range(40)
                    ]
                    await asyncio.sleep(0)
                await asyncio.gather(*appends)
            assert [event.value for event in await store.read(b"a")] == [b"first", *[b"later"] * 40]

    asyncio.run(main())


def test_only_the_task_with_the_transaction_is_rejected(caplog):
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            store = await cluster.event_store("accounts", partitions=2)
            has_begun = asyncio.Event()

            async def other_request():
                await has_begun.wait()
                await asyncio.gather(*[store.append(b"b", [b"1"]) for _ in range(20)])

            other = asyncio.create_task(other_request())
            async with cluster.producer(transactional_id="t") as producer, producer.transaction():
                has_begun.set()
                await other
                with pytest.raises(IllegalStateError):
                    await store.append(b"a", [b"1"])
            assert not caplog.text

    asyncio.run(main())
