"""Tests for the asyncio consumer, which fetches in a worker thread and waits in the event loop."""

import asyncio
import itertools
import signal
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

import streamlog
import streamlog.aio
from streamlog import Record, TopicPartition
from streamlog.aio.cluster import with_blocking
from streamlog.aio.consumer import calls_of
from streamlog.aio.waiting import THREADS_MAX
from streamlog.backends.local.admin import brokers_of
from streamlog.client.consuming.consumer import Consumer as BlockingConsumer
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.groups.consumer_group import ConsumerGroup as BlockingGroup
from streamlog.errors import (
    ClosedError,
    CommitFailedError,
    ConfigError,
    DeserializationError,
    IllegalStateError,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
)
from streamlog.runtime.clock import monotonic_seconds
from tests.aio.consuming import filled, polled
from tests.aio.loops import in_loop, until, watched
from tests.support.remote_member import COOPERATIVE, RemoteMember

TP = TopicPartition("orders", 0)


def values(records: list[Any]) -> list[int]:
    return [int(record.value) for record in records]


@in_loop
async def test_concurrent_close_calls_succeed() -> None:
    """This happens when a worker is cancelled and its cluster is closed before the worker finishes."""
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 1)
        consumer = cluster.consumer_group("g", ["orders"]).consumer()
        await polled(consumer, 1)
        await asyncio.gather(consumer.close(), consumer.close(), cluster.close())


@in_loop
async def test_close_after_cancelled_first_poll_leaves_no_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 1)
        group = cluster.consumer_group("g", ["orders"])
        consumer = group.consumer()
        make, proceed = BlockingGroup.consumer, threading.Event()
        created: list[BlockingConsumer] = []

        def slowly(*arguments: Any, **options: Any) -> BlockingConsumer:
            proceed.wait()
            created.append(make(*arguments, **options))
            return created[0]

        monkeypatch.setattr(BlockingGroup, "consumer", slowly)
        polling = asyncio.ensure_future(consumer.poll(1))
        await asyncio.sleep(0)
        polling.cancel()
        with pytest.raises(asyncio.CancelledError):
            await polling
        closing = asyncio.ensure_future(consumer.close())
        await asyncio.sleep(0)
        proceed.set()
        await closing
        assert created and engine_of(created[0]).is_closed
        assert await group.members() == []


@in_loop
async def test_commit_during_rebalance_includes_reassigned_partitions() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 60, partitions=6)
        group = cluster.consumer_group(
            "g", ["orders"], partition_assignment_strategy="cooperative-sticky", enable_auto_commit=False
        )
        first, second, third = (group.consumer() for _ in range(3))
        while not len(first.assignment) == len(second.assignment) == 3:
            await first.poll(0, max_records=1)
            await second.poll(0, max_records=1)
        await third.poll(0)
        while any([await first.lag(tp) for tp in first.assignment]):
            await first.poll(0)
        await second.poll(0)  # completes the first member's join

        async def others() -> None:
            while True:
                await second.poll(0.01)
                await third.poll(0.01)

        polling = asyncio.ensure_future(others())
        mine = first.assignment
        await first.commit()
        polling.cancel()
        offsets = await group.offsets()
        assert len(first.assignment) == 2 and mine <= offsets.keys()


@in_loop
@pytest.mark.parametrize("leave", [streamlog.aio.Consumer.close, streamlog.aio.Consumer.unsubscribe])
async def test_leaving_while_a_remote_leader_computes_the_assignment_raises_nothing(leave: Any) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 10)
        group = cluster.consumer_group("g", ["orders"], partition_assignment_strategy=COOPERATIVE)
        backend = await with_blocking(cluster, brokers_of)
        backend.ensure_offsets_topic()
        remote = RemoteMember(backend, "g", "orders")
        await until(lambda: remote.has_joined)
        consumer = group.consumer()
        while len(await group.members()) < 2:
            await consumer.poll(0)
        joined = remote.join()
        await until(lambda: joined.done)
        remote.give_others(TP)
        while not await consumer.poll(0.1):
            pass
        joined = remote.join()
        while not joined.done:
            await consumer.poll(0, max_records=1)
            await asyncio.sleep(0.001)
        await leave(consumer)
        assert [member.member_id for member in await group.members()] == ["remote"]


@in_loop
async def test_poll_returns_available_records_up_to_max_records() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 30)
        consumer = cluster.consumer()
        await consumer.assign(("orders", 0))  # a single partition is accepted instead of a list
        assert await consumer.end_offsets(("orders", 0)) == {TP: 30}
        assert values(await consumer.poll(1, max_records=7)) == list(range(7))
        assert values(await consumer.poll()) == list(range(7, 30))
        assert await consumer.poll(0) == [] and await consumer.poll(0.01) == []
        assert await consumer.position(TP) == 30 and await consumer.lag(TP) == 0


@in_loop
async def test_a_waiting_poll_returns_as_soon_as_something_is_written() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 0)
        consumer = cluster.consumer()
        await consumer.assign([TP])
        waiting = asyncio.ensure_future(consumer.poll(25))
        await until(lambda: is_parked(consumer))
        async with cluster.producer() as producer:
            await producer.send("orders", b"1")
        assert values(await waiting) == [1]


@in_loop
async def test_nothing_runs_in_the_loops_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 2_000, partitions=3)
        with watched(monkeypatch):
            group = cluster.consumer_group("g", ["orders"], auto_commit_interval_ms=1, max_poll_records=10)
            async with group.consumer(stop_at_end=True) as consumer:
                first = await consumer.poll()
                await consumer.commit()
                await consumer.seek(TopicPartition("orders", first[0].partition), first[0].offset)
                await consumer.pause(TP)
                await consumer.resume(TP)
                await consumer.end_offsets([TP]), await consumer.committed(TP)
                seen = [record async for record in consumer]
            assert len({(record.partition, record.offset) for record in [*first, *seen]}) == 2_000


@in_loop
async def test_iteration_yields_all_records_in_order_and_advances_the_position() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 3_000)
        consumer = cluster.consumer(stop_at_end=True)
        await consumer.assign([TP])
        seen = []
        async for record in consumer:
            seen.append(record)
            if len(seen) in (1, 2, 700, 2_999):
                assert await consumer.position(TP) == record.offset + 1
        assert values(seen) == list(range(3_000))
        assert [record async for record in consumer] == []


@in_loop
async def test_break_loses_nothing() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 100)
        async with cluster.consumer_group("g", ["orders"]).consumer() as consumer:
            async for record in consumer:
                if record.offset == 41:
                    break
        assert await cluster.consumer_group("g").offsets() == {TP: 42}


@in_loop
async def test_exit_with_exception_does_not_commit() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 100)
        with pytest.raises(LookupError):
            async with cluster.consumer_group("g", ["orders"]).consumer() as consumer:
                await consumer.poll()
                raise LookupError
        assert await cluster.consumer_group("g").offsets() == {}


async def by_polling(consumer: streamlog.aio.Consumer) -> AsyncIterator[Record]:
    while True:
        for record in await consumer.poll(25, max_records=7):
            yield record


async def by_iterating(consumer: streamlog.aio.Consumer) -> AsyncIterator[Record]:
    async for record in consumer:
        yield record


READING = pytest.mark.parametrize("read", [by_polling, by_iterating])
Read = Callable[[streamlog.aio.Consumer], AsyncIterator[Record]]


def is_parked(consumer: streamlog.aio.Consumer) -> bool:
    """Return whether the consumer has a poll that is waiting for records."""
    core = calls_of(consumer).blocking
    return core is not None and bool(engine_of(core).backend.waiting)


@READING
@in_loop
async def test_cancellation_while_waiting_commits_processed_records(read: Read) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 20)
        group = cluster.consumer_group("g", ["orders"])
        consumer, seen = group.consumer(), 0

        async def work() -> None:
            nonlocal seen
            async with consumer:
                async for _ in read(consumer):
                    seen += 1

        task = asyncio.ensure_future(work())
        await until(lambda: seen == 20 and is_parked(consumer))
        assert await group.offsets() == {}
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await group.offsets() == {TP: 20} and await group.members() == []


@in_loop
async def test_cancellation_during_fetch_commits_processed_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """The records that the cancelled fetch found are put back and are not committed."""
    looking, go_on, poll = threading.Event(), threading.Event(), BlockingConsumer.poll

    def slow(consumer: BlockingConsumer, *arguments: Any) -> list[Record]:
        found = poll(consumer, *arguments)
        looking.set()
        assert go_on.wait(60)
        return found

    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 20)
        group = cluster.consumer_group("g", ["orders"])
        consumer = group.consumer()
        assert len(await consumer.poll(max_records=15)) == 15

        async def work() -> None:
            async with consumer:
                await consumer.poll()

        monkeypatch.setattr(BlockingConsumer, "poll", slow)
        task = asyncio.ensure_future(work())
        await until(looking.is_set)
        task.cancel()
        await asyncio.sleep(0)
        go_on.set()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert await group.offsets() == {TP: 15}


@READING
@in_loop
async def test_cancellation_at_any_point_never_commits_unprocessed_records(read: Read) -> None:
    """Cancel after 0, 1, 2, ... loop iterations: before, during and between fetches, and while processing."""
    async with streamlog.aio.open(":memory:", sync="off") as cluster:
        await filled(cluster, 30)
        group = cluster.consumer_group("g", ["orders"])
        finished = before = 0

        async def work() -> None:
            nonlocal finished
            async with group.consumer() as consumer:
                async for record in read(consumer):
                    await asyncio.sleep(0)
                    finished = record.offset + 1

        committed: list[int] = []
        for steps in itertools.chain(range(80), itertools.count(100, 100)):
            if steps >= 100 and 30 in committed:
                break
            task = asyncio.ensure_future(work())
            for _ in range(steps):
                await asyncio.sleep(0 if steps % 2 else 0.0002)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            offset = (await group.offsets()).get(TP, 0)
            assert before <= offset <= finished, steps
            committed.append(offset)
            before = offset
            if offset == 30:
                await group.reset_offsets(0)
                finished = before = 0


@READING
@in_loop
async def test_cancellation_while_processing_a_record_commits_nothing(read: Read) -> None:
    """This holds even after an earlier cancellation during a wait, which the application caught."""
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 20)
        group = cluster.consumer_group("g", ["orders"])
        with pytest.raises(asyncio.CancelledError):
            async with group.consumer() as consumer:
                assert (await consumer.__anext__()).offset == 0  # the others stay in the buffer
                await consumer.pause(TP)
                waiting = asyncio.ensure_future(consumer.poll(25))
                await until(lambda: is_parked(consumer))
                waiting.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await waiting
                await consumer.resume(TP)
                calls_of(consumer).next_attempt_at = monotonic_seconds() + 60  # rule out a timer-driven fetch
                async for record in read(consumer):
                    assert record.offset == 1
                    raise asyncio.CancelledError
        assert await group.offsets() == {}


def test_ctrl_c_while_waiting_commits_processed_records(tmp_path: Path) -> None:
    finished: list[int] = []

    async def main() -> None:
        async with streamlog.aio.open(tmp_path) as cluster:
            await filled(cluster, 20)
            async with cluster.consumer_group("g", ["orders"]).consumer() as consumer:
                interrupting = asyncio.ensure_future(interrupt(consumer))
                async for record in consumer:
                    finished.append(record.offset)
                await interrupting

    async def interrupt(consumer: streamlog.aio.Consumer) -> None:
        await until(lambda: len(finished) == 20 and is_parked(consumer))
        signal.raise_signal(signal.SIGINT)

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            asyncio.run(main())
    finally:
        signal.signal(signal.SIGINT, before)
    with streamlog.open(tmp_path) as cluster:
        assert cluster.consumer_group("g").offsets() == {TP: 20}


@in_loop
async def test_auto_commit_never_passes_the_current_record() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 1_200)
        group = cluster.consumer_group("g", ["orders"], auto_commit_interval_ms=1)
        async with group.consumer(stop_at_end=True) as consumer:
            async for record in consumer:
                if record.offset % 100 == 99:
                    assert (await group.offsets()).get(TP, 0) <= record.offset
        assert await group.offsets() == {TP: 1_200}


@in_loop
async def test_seek_during_iteration_takes_effect() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 100)
        consumer = cluster.consumer(stop_at_end=True)
        await consumer.assign([TP])
        seen = []
        async for record in consumer:
            seen.append(record.offset)
            if record.offset == 4:
                await consumer.seek(TP, 97)
        assert seen == [0, 1, 2, 3, 4, 97, 98, 99]


@in_loop
async def test_poll_cancelled_at_any_point_neither_loses_nor_repeats_records() -> None:
    """Cancel polls after 0, 1, 2, ... loop iterations; the remaining polls return each record once."""
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 2_000, partitions=3)
        group = cluster.consumer_group("g", ["orders"], enable_auto_commit=False)
        seen: list[tuple[int, int]] = []
        async with group.consumer() as consumer:
            steps = cancelled = 0
            while len(seen) < 2_000:
                steps = (steps + 1) % 40
                polling = asyncio.ensure_future(consumer.poll(5, max_records=20))
                for _ in range(steps):
                    await asyncio.sleep(0 if steps % 2 else 0.00005)
                polling.cancel()
                try:
                    seen += [(record.partition, record.offset) for record in await polling]
                except asyncio.CancelledError:
                    cancelled += 1
                await consumer.commit()
                committed = await group.offsets()
                for partition in range(3):
                    got = [offset for number, offset in seen if number == partition]
                    assert got == list(range(len(got)))
                    assert committed.get(TopicPartition("orders", partition), 0) == len(got)
            assert cancelled


@in_loop
async def test_a_cancelled_iteration_loses_nothing() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 300)
        consumer = cluster.consumer(stop_at_end=True)
        await consumer.assign([TP])
        seen: list[int] = []

        async def read() -> None:
            async for record in consumer:
                seen.append(record.offset)
                await asyncio.sleep(0)

        for steps in itertools.count():
            task = asyncio.ensure_future(read())
            for _ in range(steps):
                await asyncio.sleep(0)
            task.cancel()
            try:
                await task
                break
            except asyncio.CancelledError:
                pass
        assert seen == list(range(300))


@in_loop
async def test_other_calls_can_run_while_a_poll_waits() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 10)
        consumer = cluster.consumer()
        await consumer.assign([TP])
        await consumer.poll()
        waiting = asyncio.ensure_future(consumer.poll(25))
        await until(lambda: is_parked(consumer))
        with pytest.raises(IllegalStateError, match="another task is already polling"):
            await consumer.poll(0)
        await consumer.seek(TP, 8)
        assert values(await waiting) == [8, 9]


@in_loop
async def test_wakeup_ends_a_waiting_poll() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 0)
        consumer = cluster.consumer()
        await consumer.assign([TP])
        waiting = asyncio.ensure_future(consumer.poll(25))
        await until(lambda: is_parked(consumer))
        threading.Thread(target=consumer.wakeup).start()
        assert await waiting == []


@in_loop
async def test_closing_ends_a_waiting_poll_with_closed_error() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 0)
        async with cluster.consumer_group("g", ["orders"]).consumer() as consumer:
            waiting = asyncio.ensure_future(consumer.poll(25))
            await until(lambda: is_parked(consumer))
        with pytest.raises(ClosedError):
            await waiting
        for call in (consumer.poll(), consumer.commit(), consumer.position(TP), consumer.__anext__()):
            with pytest.raises(ClosedError):
                await call
        await consumer.close()


@in_loop
async def test_a_thousand_idle_consumers_need_few_threads() -> None:
    async with streamlog.aio.open(":memory:", sync="off") as cluster:
        await filled(cluster, 0)
        before = threading.active_count()
        consumers = [cluster.consumer() for _ in range(1_000)]
        await asyncio.gather(*[consumer.assign([TP]) for consumer in consumers])
        polls = [asyncio.ensure_future(consumer.poll(120)) for consumer in consumers]
        for (
            consumer
        ) in consumers:  # A guest's polls wake periodically, so they are rarely all parked together.
            await until(lambda consumer=consumer: is_parked(consumer))
        assert threading.active_count() <= before + THREADS_MAX
        async with cluster.producer() as producer:
            await producer.send("orders", b"1")
            extra = 1 if cluster.is_owner else 2  # the producer's thread and, in a guest, the dispatcher's
            assert threading.active_count() <= before + THREADS_MAX + extra
        assert [values(records) for records in await asyncio.gather(*polls)] == [[1]] * 1_000


@in_loop
async def test_many_members_share_partitions_through_few_threads() -> None:
    """Rebalances wait for other members' polls and commits wait for rebalances, without holding a thread."""
    async with streamlog.aio.open(":memory:", sync="off") as cluster:
        await filled(cluster, 3_000, partitions=12)
        group = cluster.consumer_group("g", ["orders"], max_poll_records=50)
        seen: set[tuple[int, int]] = set()

        async def member(number: int) -> None:
            async with group.consumer() as consumer:
                while len(seen) < 3_000:
                    for record in await consumer.poll(0.05):
                        seen.add((record.partition, record.offset))
                    try:
                        await consumer.commit()
                    except CommitFailedError:
                        pass

        await asyncio.gather(*[member(number) for number in range(12)])
        assert sum((await group.lag()).values()) == 0


@in_loop
async def test_listeners_run_in_the_loop_and_may_commit() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 20, partitions=2)
        group = cluster.consumer_group("g", ["orders"], enable_auto_commit=False)
        notifications: list[tuple[str, int]] = []

        async def revoked(partitions: list[TopicPartition]) -> None:
            assert threading.current_thread() is threading.main_thread()
            await consumer.commit()
            notifications.append(("revoked", len(partitions)))

        def assigned(partitions: list[TopicPartition]) -> None:
            assert threading.current_thread() is threading.main_thread()
            notifications.append(("assigned", len(partitions)))

        async with group.consumer(on_assigned=assigned, on_revoked=revoked) as consumer:
            assert len(await polled(consumer, 20)) == 20
            async with group.consumer() as other:
                await other.poll(0)
                while not len(consumer.assignment) == 1 == len(other.assignment):
                    await consumer.poll(0.01)
                    await other.poll(0.01)
        assert notifications[:3] == [("assigned", 2), ("revoked", 2), ("assigned", 1)]
        assert await group.offsets() == {
            partition: offset for partition, offset in (await group.offsets()).items() if offset
        }
        assert sum((await group.offsets()).values()) == 20


@in_loop
async def test_listener_exception_propagates_from_poll() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 1)

        async def assigned(partitions: list[TopicPartition]) -> None:
            raise LookupError("mine")

        async with cluster.consumer_group("g", ["orders"]).consumer(on_assigned=assigned) as consumer:
            with pytest.raises(LookupError, match="mine"):
                await consumer.poll()


@in_loop
async def test_a_commit_waits_for_a_rebalance_without_a_thread() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 10, partitions=2)
        group = cluster.consumer_group("g", ["orders"], enable_auto_commit=False)
        async with group.consumer() as first, group.consumer() as second:
            await first.poll()
            await second.poll(0)  # starts a rebalance that needs the first member
            committing = asyncio.ensure_future(second.commit({TP: 3}, timeout=25))
            await asyncio.sleep(0)
            await second.committed(
                TP
            )  # calls are serialized, so the commit has released its worker thread by now
            assert not committing.done()
            while not committing.done():
                await first.poll(0)
            with pytest.raises(CommitFailedError if TP not in second.assignment else AssertionError):
                await committing
                raise AssertionError
            await second.close()
        async with group.consumer() as first, group.consumer() as second:
            await first.poll()
            await second.poll(0)
            with pytest.raises(StreamlogTimeoutError):  # the rebalance stalls because `first` does not poll
                await second.commit({TP: 3}, timeout=0.05)


@in_loop
async def test_offset_lookups_seeking_and_pausing() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await cluster.create_topic("orders", partitions=1)
        async with cluster.producer() as producer:
            for number in range(10):
                producer.send("orders", b"%d" % number, timestamp=1_000 + number)
        consumer = cluster.consumer()
        await consumer.assign([TP])
        assert await consumer.beginning_offsets([TP]) == {TP: 0} and await consumer.end_offsets([TP]) == {
            TP: 10
        }
        found = (await consumer.offsets_for_times({TP: 1_004}))[TP]
        assert found is not None and found.offset == 4
        await consumer.seek_to_timestamp(TP, 1_007)
        assert values(await consumer.poll()) == [7, 8, 9]
        await consumer.seek_to_beginning()
        await consumer.pause(TP)
        assert await consumer.poll(0) == [] and consumer.paused() == {TP}
        await consumer.resume(TP)
        assert len(await consumer.poll()) == 10
        await consumer.seek_to_end()
        assert await consumer.poll(0) == []
        await consumer.unsubscribe()
        assert consumer.assignment == frozenset()


@in_loop
async def test_errors_reach_the_caller_and_the_consumer_stays_usable() -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 3)
        consumer = cluster.consumer(value_deserializer="int64")
        with pytest.raises(UnknownTopicOrPartitionError):
            await consumer.assign([("nowhere", 0)])
        with pytest.raises(ConfigError):
            await consumer.poll(-1)
        with pytest.raises(ConfigError):
            cluster.consumer(group="g")
        await consumer.assign([TP])
        for _ in range(2):
            with pytest.raises(DeserializationError) as bad:
                await consumer.poll()
            with pytest.raises(DeserializationError):
                await consumer.__anext__()
        await consumer.seek(TP, bad.value.next_offset)  # type: ignore[attr-defined]
        assert await consumer.position(TP) == 1


@in_loop
async def test_unused_consumer_creates_no_blocking_consumer(monkeypatch: pytest.MonkeyPatch) -> None:
    async with streamlog.aio.open(":memory:") as cluster:
        await filled(cluster, 0)
        created: list[object] = []
        original = BlockingConsumer.__init__
        monkeypatch.setattr(
            BlockingConsumer, "__init__", lambda self, *rest: (created.append(self), original(self, *rest))[1]
        )
        consumer = cluster.consumer_group("g", ["orders"]).consumer()
        assert consumer.assignment == frozenset() and consumer.subscription == frozenset()
        consumer.wakeup()
        await consumer.close()
        assert not created
