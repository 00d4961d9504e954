"""The arguments and errors of `update`, and its progress under contention and faults. See also `tests/laws`."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

import streamlog
from streamlog import aio
from streamlog.broker.requests.commits import Commit, RowConditions, TableRead
from streamlog.client.services.conflict_lines import Place
from streamlog.client.services.internals import backend_of
from streamlog.client.topics.topic import records_of
from streamlog.errors import (
    ConfigError,
    IllegalStateError,
    ReadOnlyError,
    RecordTooLargeError,
    SerializationError,
    StreamlogTimeoutError,
    UnsupportedOperationError,
    VersionConflictError,
)
from streamlog.format.batch import seal_one
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from tests.support.backend_kinds import cluster_of_kind
from tests.support.named_warnings import warnings_as_errors
from tests.support.open_transactions import OtherTransaction
from tests.support.waiting import all_others_wait, ignore_threads_of_others, until


def declare(cluster, value=int, key=str, **options):
    return cluster.declare_topic("t", key=key, value=value, table=True, partitions=2, **options)


def increment(count):
    return count + 1


def test_delete_removes_the_row_and_a_failure_writes_nothing(cluster):
    table = declare(cluster, str, max_message_bytes=1_000)
    assert [table.update("a", lambda old, new=new: old or new) for new in "xy"] == ["x", "x"]
    for key, function, error in [
        ("a", lambda _: 1 / 0, ZeroDivisionError),
        ("a", lambda _: 7, SerializationError),
        ("a", lambda _: "x" * 2_000, RecordTooLargeError),
        ("a", lambda _: asyncio.sleep(0), ConfigError),
        ("a", "y", ConfigError),
        (7, str, SerializationError),
        (None, str, SerializationError),
    ]:
        with pytest.raises(error):
            table.update(key, function)
    assert table.update("a", lambda _: streamlog.DELETE) is None and "a" not in table
    assert [record.value for record in table.read()] == ["x", None]
    with pytest.raises(UnsupportedOperationError, match="table=True"):
        cluster.topic("t").update(b"a", bytes)


@pytest.mark.parametrize(("renew", "message"), [(False, "LogAppendTime"), (0, "True, False or None")])
def test_invalid_renew_writes_nothing(cluster, renew, message):
    table = declare(cluster, message_timestamp_type="LogAppendTime")
    with pytest.raises(ConfigError, match=message):
        table.update("a", increment, default=0, renew=renew)
    assert table.update("a", increment, default=0, renew=True) == 1


def test_each_attempt_gets_a_new_default(cluster):
    def append(names):
        if not list(table.read()):
            table.write(["rival"], key="a")
        elif names:
            table.write(None, key="a")
        names.append("mine")
        return names

    table = declare(cluster, list[str])
    assert table.update("a", append, default=[]) == ["mine"]


@pytest.mark.parametrize(
    "options", [{}, {"compression_type": "gzip"}, {"message_timestamp_type": "LogAppendTime"}]
)
def test_copy_of_the_table_has_the_stored_record(cluster, options):
    table = declare(cluster, **options)
    table.update("a", increment, default=0)
    assert [records_of(table).rows.for_update(b"a").row] == list(cluster.topic("t").read())


@pytest.mark.parametrize("partition", [0, 1])
def test_new_row_replaces_one_from_the_future_in_another_spelling(cluster, partition):
    table = declare(cluster, key=int)
    later_ms = table.write(0, key=1).timestamp + 60_000
    cluster.topic("t").write(b"10", key=b"07", partition=partition, timestamp=later_ms)
    with warnings_as_errors():
        assert table.update(7, increment) == table.get(7) == 11
    assert min(record.timestamp for record in table.read(key=7)) == later_ms


def test_kafka_names_the_alternative(tmp_path):
    with (
        cluster_of_kind("kafka", tmp_path) as cluster,
        pytest.raises(UnsupportedOperationError, match="process"),
    ):
        declare(cluster).update("a", increment)


@pytest.mark.exclusive("it opens a directory for reading")
def test_read_only_cluster(tmp_path):
    with streamlog.open(tmp_path, sync="off") as owner:
        declare(owner)
    with streamlog.open(tmp_path, mode="r") as reader, pytest.raises(ReadOnlyError):
        declare(reader).update("a", increment)


@pytest.mark.exclusive("it puts a request into the broker's inbox")
@pytest.mark.parametrize(
    ("epoch", "errors"), [(0, [type(None), VersionConflictError]), (1, [VersionConflictError] * 2)]
)
def test_leader_compares_the_epoch_and_the_records_of_its_turn(cluster, epoch, errors):
    rows = RowConditions([TableRead("t", declare(cluster).topic_id, 2, [(0, epoch, 0)], [b"a"])], [], (0, 0))
    broker = backend_of(cluster).broker
    commits = [broker.enqueue(Commit([("t", 0, seal_one(b"a", b"1", None, 1))], rows=rows)) for _ in range(2)]
    broker.wait(commits[1])
    assert [type(pending.result()[0].error) for pending in commits] == errors


@pytest.fixture
def stopped():
    """Yield a cluster, and its clock, which moves only when the test advances it."""
    clock = ManualClock(10**12)
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock)) as cluster:
        yield cluster, clock


def test_wait_for_a_transaction_ends_at_the_delivery_timeout(stopped):
    def slow(count):
        clock.advance(120_000)
        other.send(table, 5, "a")
        return count

    cluster, clock = stopped
    table = declare(cluster)
    with (
        OtherTransaction(cluster) as other,
        pytest.raises(StreamlogTimeoutError, match="still open") as raised,
    ):
        table.update("a", slow, default=0)
    assert not raised.value.indefinite and "a" not in table


class Impatient:
    def wait(self, timeout_ms):
        raise TimeoutError


@pytest.mark.parametrize("fails", [False, True])
def test_caller_that_keeps_losing_goes_first(stopped, fails):
    def slow(count):
        clock.advance(1)
        try:
            records_of(table).updating("a", increment, 0, None, Place(Impatient())).run()
        except TimeoutError:
            if fails:
                raise LookupError from None
        assert count < 10
        return count + 100

    cluster, clock = stopped
    table = declare(cluster)
    if fails:
        with pytest.raises(LookupError):
            table.update("a", slow, default=0)
    else:
        table.update("a", slow, default=0)
    assert table.update("a", increment) == (3 if fails else 103)


@pytest.mark.exclusive("it crashes brokers")
def test_updates_are_applied_once_across_elections():
    def count():
        results = []
        while not is_done.is_set():
            results.append(table.update("a", increment))
        return results

    is_done = Event()
    with streamlog.open(":memory:", brokers=3) as cluster, ThreadPoolExecutor() as pool:
        table = declare(cluster, replication_factor=3, min_insync_replicas=2)
        partition = table[table.write(0, key="a").partition]
        callers = [pool.submit(count) for _ in range(3)]
        results = []
        try:
            for _ in range(4):
                leader = cluster.brokers[partition.leader]
                leader.crash()
                leader.start()
                results += [table.update("a", increment) for _ in range(5)]
        finally:
            is_done.set()
        results += [result for caller in callers for result in caller.result()]
        assert sorted(results) == list(range(1, table.get("a") + 1))


@pytest.mark.exclusive("it cuts a link between brokers")
@pytest.mark.parametrize("partitions", [2, 5])
def test_unreplicated_update_is_not_overwritten_even_if_the_key_moves(partitions):
    ignore_threads_of_others()
    with streamlog.open(":memory:", brokers=3) as cluster, ThreadPoolExecutor() as pool:
        table = declare(cluster, replication_factor=3)
        partition = table[table.write(0, key="a").partition]
        cluster.network.drop(partition.leader, partition.replicas[-1])
        first = pool.submit(table.update, "a", increment)
        until(lambda: partition.log_end_offset == 2)
        if partitions > 2:
            table.add_partitions(partitions)
        called = Event()
        result = pool.submit(table.update, "a", lambda count: called.set() or count + 1)
        until(lambda: called.is_set() and all_others_wait())
        cluster.network.heal()
        assert (first.result(), result.result(), table.get("a")) == (1, 2, 2)
        assert len({record.partition for record in table.read()}) == 1 + (partitions > 2)


def test_handler_cannot_update_its_pending_output(cluster):
    def handle(record):
        yield 1
        table.update("a", increment, default=0)

    table = declare(cluster)
    inputs = cluster.declare_topic("in", key=str, value=int, partitions=2)
    inputs.write(1, key="a")
    with pytest.raises(IllegalStateError, match="before that yield"):
        cluster.process(
            cluster.consumer_group("g", [inputs]), handle, table, exactly_once=False, stop_at_end=True
        )


def test_waiting_tasks_leave_threads_for_the_transaction():
    async def main():
        async def add():
            await has_sent.wait()
            return await table.update("a", increment)

        async with aio.open(":memory:") as cluster, cluster.producer(transactional_id="p") as producer:
            table = await declare(cluster)
            has_sent = asyncio.Event()
            tasks = [asyncio.create_task(add()) for _ in range(100)]
            async with producer.transaction():
                await producer.send(table, 10, key="a")
                await producer.flush()
                has_sent.set()
                with pytest.raises(IllegalStateError):
                    await table.update("a", increment)
            assert sorted(await asyncio.gather(*tasks)) == list(range(11, 111))

    asyncio.run(main())
