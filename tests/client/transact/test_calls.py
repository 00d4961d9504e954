"""The arguments, limits and errors of `transact`, and its progress under contention. See also `tests/laws`."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from threading import Barrier, Event

import pytest

import streamlog
from streamlog import aio
from streamlog.aio.waiting import WAITING_THREADS_MAX
from streamlog.broker.partitions.drafts import PartitionDraft
from streamlog.client.producing.committer import Committer
from streamlog.client.services import conflict_lines
from streamlog.errors import (
    ConfigError,
    DiskFullError,
    IllegalStateError,
    ReadOnlyError,
    RecordTooLargeError,
    SerializationError,
    StreamlogTimeoutError,
    UnsupportedOperationError,
)
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from tests.laws.rivals import before_next_call
from tests.support.waiting import all_others_wait, ignore_threads_of_others, until


def declare(cluster, name="rows", value=int, **options):
    return cluster.declare_topic(name, key=str, value=value, table=True, partitions=2, **options)


def writing(*writes):
    return lambda transaction: [transaction.write(*write) for write in writes]


def test_reads_repeat_and_include_own_writes(cluster):
    rows = declare(cluster, value=list[int])
    rows.write([1], key="a")

    def rename(transaction):
        transaction.get(rows, "a").append(9)
        value = transaction.get(rows, "a")
        transaction.write(rows, value, key="b")
        value.append(9)
        transaction.write(rows, None, key="a")
        return transaction.get(rows, "a", "gone"), transaction.items(rows), Context().run(rows.items)

    assert cluster.transact(rename) == ("gone", [("b", [1])], [("a", [1])])
    assert rows.items() == [("b", [1])]


def test_records_keep_their_order_and_headers(cluster):
    events = cluster.declare_topic("events", key=str, value=int, partitions=2)
    cluster.create_topic("plain")
    cluster.transact(writing(*[(events, n, "a", {"n": str(n)}) for n in range(3)], ("plain", b"x")))
    assert [(one.value, one.headers) for one in events.read()] == [(n, (("n", b"%d" % n),)) for n in range(3)]
    assert [record.value for record in cluster.topic("plain").read()] == [b"x"]


def test_row_that_was_read_keeps_the_fields_of_another_class(cluster):
    @dataclass
    class Old:
        name: str

    @dataclass
    class New:
        name: str
        city: str = ""

    old, new = declare(cluster, value=Old), declare(cluster, value=New)
    new.write(New("a", "Oslo"), key="a")
    cluster.transact(
        lambda transaction: transaction.write(old, Old(transaction.get(old, "a").name + "b"), "a")
    )
    assert new.get("a") == New("ab", "Oslo")


def test_topics_and_schemas_can_be_declared_in_the_function(cluster):
    def create(transaction):
        queue = cluster.share_group("q", [cluster.declare_topic("jobs", value=str)], dead_letters="dead")
        transaction.schedule(queue, "jobs", b"job", delay="1h")
        transaction.write(declare(cluster), 1, key="a")

    cluster.transact(create)
    assert declare(cluster).get("a") == 1


def test_rejected_record_stores_nothing(cluster):
    rows, texts = declare(cluster), declare(cluster, "texts", str, max_message_bytes=1_000)
    large = declare(cluster, "large", bytes)
    with streamlog.open(":memory:") as other:
        for writes, error in [
            ([(texts, "x" * 2_000, "a")], RecordTooLargeError),
            ([(texts, "x", "a")] * 10_000, RecordTooLargeError),
            ([(large, bytes(1_000_000), "a")] * 9, RecordTooLargeError),
            ([(texts, 7, "a")], SerializationError),
            ([(texts, "x")], SerializationError),
            ([(declare(other), 1, "a")], ConfigError),
        ]:
            with pytest.raises(error):
                cluster.transact(writing((rows, 1, "a"), *writes))
    assert rows.items() == texts.items() == large.items() == []
    cluster.transact(writing(*[(texts, "x" * 700, "a")] * 10_000))  # each fits, but no two would together
    assert sum(partition.high_watermark for partition in texts.partitions) == 10_000


def test_function_must_be_plain_and_keep_its_transaction(cluster):
    rows = declare(cluster)

    async def coroutine(transaction): ...

    def generator(transaction):
        yield

    for function in (coroutine, generator, "text"):
        with pytest.raises(ConfigError, match="function"):
            cluster.transact(function)
    with pytest.raises(IllegalStateError, match="has ended"):
        cluster.transact(lambda transaction: transaction).get(rows, "a")


def test_other_transactions_refuse_it_and_name_it(cluster):
    rows = declare(cluster)
    with cluster.producer(transactional_id="t") as producer, producer.transaction():
        with pytest.raises(IllegalStateError, match="open transaction of 't'"):
            cluster.transact(pytest.fail)
        with pytest.raises(IllegalStateError, match=r"replace the block with cluster.transact\(\)"):
            rows.write(1, key="a")
    rows.write(1, key="a")
    with pytest.raises(IllegalStateError, match="process"):
        group = cluster.consumer_group("g", [rows])
        cluster.process(group, lambda record: cluster.transact(pytest.fail), stop_at_end=True)


def test_it_needs_one_writable_broker(tmp_path, monkeypatch):
    with streamlog.open(tmp_path, sync="off") as cluster:
        rows = declare(cluster)
        cluster.brokers[0].fill_disk()
        with pytest.raises(DiskFullError):
            cluster.transact(writing((rows, 1, "a"), (rows, 1, "d")))
        assert rows.items() == []
        cluster.brokers[0].fill_disk(False)
        cluster.transact(writing((rows, 2, "a")))
        with streamlog.open(tmp_path, mode="r") as reader, pytest.raises(ReadOnlyError):
            reader.transact(pytest.fail)
        before_next_call(monkeypatch, Committer, "commit", cluster.add_broker)
        for function in (writing((rows, 3, "a")), pytest.fail):
            with pytest.raises(UnsupportedOperationError, match="one broker"):
                cluster.transact(function)
        assert rows.items() == [("a", 2)]


def test_row_that_expires_meanwhile_is_a_conflict():
    clock = ManualClock()
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock=clock)) as cluster:
        locks, rows = declare(cluster, "locks", retention_ms="10s"), declare(cluster)
        locks.write(1, key="a")

        def copy(transaction):
            transaction.write(rows, transaction.get(locks, "a", 0), key="a")
            clock.advance(11_000)

        cluster.transact(copy)
        assert rows.get("a") == 0


def test_it_gives_up_after_200_calls(cluster):
    rows = declare(cluster)
    calls = []

    def lose(transaction):
        calls.append(transaction.write(rows, -1, key="a"))
        Context().run(rows.write, len(calls), key="a")

    with pytest.raises(StreamlogTimeoutError, match="200 conflicts") as caught:
        cluster.transact(lose)
    assert (len(calls), rows.get("a"), caught.value.indefinite) == (200, 200, False)


@pytest.mark.parametrize("read", ["get", "items"])
@pytest.mark.parametrize("rival", ["update", "transact"])
def test_loser_goes_before_younger_calls(read, rival):
    ignore_threads_of_others()
    clock = ManualClock()
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock=clock)) as cluster:
        rows = declare(cluster)
        seen, younger = [], []

        def add(transaction):
            transaction.write(rows, transaction.get(rows, "a", 0) + 1, key="a")

        def change():
            return cluster.transact(add) if rival == "transact" else rows.update("a", lambda n: n + 1, 0)

        def copy(transaction):
            seen.append(
                transaction.get(rows, "a", 0) if read == "get" else dict(transaction.items(rows)).get("a", 0)
            )
            transaction.write(rows, seen[-1], key="b")
            clock.advance(1_000)  # the claim lasts twice as long as this call
            if len(seen) <= 2:
                pool.submit(change).result()
            else:
                younger.append(pool.submit(change))
                until(lambda: younger[0].running() and all_others_wait())

        with ThreadPoolExecutor(1, "streamlog-test") as pool:
            cluster.transact(copy)
        assert (seen, rows.get("a"), rows.get("b")) == ([0, 1, 2], 3, 2)


@pytest.mark.exclusive("`all_others_wait` does not recognize the threads that wait for a socket")
def test_reader_of_one_record_finds_all_rows(cluster, monkeypatch):
    ignore_threads_of_others()
    events, rows = cluster.declare_topic("events", value=str), declare(cluster)
    rows.get("a")
    is_published, may_finish = Event(), Event()
    apply = PartitionDraft.apply

    def slowly(draft, turn):
        apply(draft, turn)
        is_published.set()
        may_finish.wait()

    monkeypatch.setattr(PartitionDraft, "apply", slowly)
    with ThreadPoolExecutor(2, "streamlog-test") as pool:
        pool.submit(cluster.transact, writing((events, "created"), (rows, 1, "a")))
        is_published.wait()
        end = events[0].high_watermark
        row = pool.submit(rows.get, "a")
        try:
            until(lambda: (row.running() or row.done()) and all_others_wait())
        finally:
            may_finish.set()
    assert (end, row.result()) == (1, 1)


def test_jobs_are_scheduled_and_cancelled_with_the_rows(cluster):
    rows, timers = declare(cluster), cluster.declare_topic("timers", value=int, partitions=2)
    queue = cluster.share_group("reminders", [timers])

    def create(transaction):
        assert not transaction.cancel(queue, "later")
        transaction.schedule(queue, timers, 1, delay=0)
        transaction.schedule(queue, timers, 2, id="later", delay="1h")
        transaction.schedule(queue, timers, 3, id="never", delay=0)
        assert transaction.cancel(queue, "never") and not transaction.cancel(queue, "never")
        transaction.write(rows, 1, key="a")

    with pytest.raises(ZeroDivisionError):
        cluster.transact(lambda transaction: (create(transaction), 1 / 0))
    assert list(queue.scheduled()) == []
    cluster.transact(create)
    handled = []
    queue.run(lambda job: handled.append(job.value), stop_at_end=True)
    assert (handled, [job.id for job in queue.scheduled()]) == ([1], ["later"])
    assert cluster.transact(lambda transaction: transaction.cancel(queue, "later"))
    assert list(queue.scheduled()) == []


def test_cancel_loses_to_a_job_that_is_enqueued_before_the_commit(cluster, monkeypatch):
    rows, timers = declare(cluster, value=bool), cluster.declare_topic("timers", value=int, partitions=2)
    queue = cluster.share_group("reminders", [timers])
    queue.schedule(timers, 1, id="job", delay=0)
    handled = []
    before_next_call(monkeypatch, Committer, "commit", lambda: queue.run(handled.append, stop_at_end=True))
    cluster.transact(
        lambda transaction: transaction.write(rows, transaction.cancel(queue, "job"), "cancelled")
    )
    assert (len(handled), rows.get("cancelled")) == (1, False)


def test_tasks_use_the_topics_and_queues_of_asyncio():
    async def main():
        async with aio.open(":memory:") as cluster:
            rows, timers = await declare(cluster), await cluster.declare_topic("timers", value=int)
            queue = cluster.share_group("reminders", [timers])

            def create(transaction):
                number = transaction.get(rows, "count", 0) + 1
                transaction.write(rows, number, key="count")
                transaction.schedule(queue, timers, number, delay="1h")
                return number

            numbers = await asyncio.gather(*[cluster.transact(create) for _ in range(50)])
            return sorted(numbers), sorted([job.value async for job in queue.scheduled()])

    assert asyncio.run(main()) == (list(range(1, 51)),) * 2


class Loser:
    """A function that loses its first call to a plain write, and runs `retry` in its second."""

    def __init__(self, rows, key, retry=lambda: None):
        self.rows, self.key, self.retry, self.calls = getattr(rows, "_blocking", rows), key, retry, 0

    def __call__(self, transaction):
        self.calls += 1
        transaction.write(self.rows, transaction.get(self.rows, self.key, 0) + 1, key=self.key)
        if self.calls == 1:
            Context().run(self.rows.write, 0, key=self.key)
        elif self.calls == 2:
            self.retry()


async def wait_for(condition):
    await asyncio.to_thread(until, condition)


def test_losers_hold_up_no_call_on_other_rows(monkeypatch):
    monkeypatch.setattr(conflict_lines, "PATIENCE_MS", 60_000)
    may_finish, together = Event(), Barrier(2)

    async def main():
        async with aio.open(":memory:") as cluster:
            rows = await declare(cluster)
            losers = [Loser(rows, "a", partial(may_finish.wait, 25)) for _ in range(2 * WAITING_THREADS_MAX)]
            tasks = [asyncio.create_task(cluster.transact(losers[0]))]
            await wait_for(lambda: losers[0].calls == 2)
            tasks += [asyncio.create_task(cluster.transact(loser)) for loser in losers[1:]]
            await wait_for(lambda: all(loser.calls for loser in losers))
            await asyncio.gather(
                *[cluster.transact(Loser(rows, key, partial(together.wait, 25))) for key in "bc"]
            )
            assert {loser.calls for loser in losers[1:]} == {1}
            for task in tasks[1:-1]:
                task.cancel()
            may_finish.set()
            await asyncio.gather(tasks[0], tasks[-1])
            return dict(await rows.items())

    assert asyncio.run(main()) == {"a": 2, "b": 1, "c": 1}


def test_running_functions_leave_threads_for_other_calls():
    may_finish, begun = Event(), []

    async def main():
        async with aio.open(":memory:") as cluster:
            rows = await declare(cluster)
            calls = [cluster.transact(lambda _: begun.append(1) or may_finish.wait(5)) for _ in range(40)]
            results = asyncio.gather(*calls)
            await wait_for(lambda: len(begun) >= WAITING_THREADS_MAX)
            await rows.update("a", abs, 1)
            may_finish.set()
            return await results

    assert all(asyncio.run(main()))


def test_stuck_function_holds_up_other_losers_only_briefly(cluster, monkeypatch):
    monkeypatch.setattr(conflict_lines, "PATIENCE_MS", 10)
    rows = declare(cluster)
    with ThreadPoolExecutor(1) as pool:
        cluster.transact(Loser(rows, "a", lambda: pool.submit(cluster.transact, Loser(rows, "a")).result(25)))
    assert rows.get("a") == 2


def test_row_that_was_read_can_be_deleted_and_written_again(cluster):
    emails = cluster.declare_topic("emails", key=str, value=dict, table=True, partitions=2)
    emails.write({"customer": 1}, key="a@example.com")

    def save(transaction):
        row = transaction.get(emails, "a@example.com")
        transaction.write(emails, None, key="a@example.com")
        transaction.write(emails, {**row, "is_confirmed": True}, key="a@example.com")

    cluster.transact(save)
    assert emails.items() == [("a@example.com", {"customer": 1, "is_confirmed": True})]
