"""The asyncio `get` equals the blocking one, and needs a thread only if it would block."""

import asyncio
import random
import threading
from dataclasses import dataclass, make_dataclass
from unittest import mock

import pytest

from streamlog import aio, serde
from streamlog.aio.topic_reading import READ_RECORDS
from streamlog.aio.waiting import QUICK_CALLS_MAX
from streamlog.client.topics.table_replica import replica_of
from streamlog.errors import ClosedError, IllegalStateError, UnknownTopicOrPartitionError
from tests.aio.clusters import DIRECTORIES, both_apis, outcome, outcome_of
from tests.aio.loops import in_loop, watched


@dataclass
class Item:
    count: int


def declare(cluster, name="t", value=Item, **options):
    return cluster.declare_topic(name, key=int, value=value, table=True, partitions=2, **options)


async def uses_thread(table):
    with mock.patch.object(table._workers, "submit", wraps=table._workers.submit) as submit:
        await table.get(1)
    return submit.called


async def warm_up(table):
    """Look a row up until the loop does so itself. Periodic checks need a thread now and then."""
    assert not all([await uses_thread(table) for _ in range(20)])


@pytest.mark.parametrize("kind", [*DIRECTORIES, "kafka"])
@in_loop
async def test_results_equal_those_of_blocking_lookups(kind, tmp_path, monkeypatch):
    rng = random.Random(1)
    async with both_apis(kind, tmp_path) as (cluster, blocking):
        table = await declare(cluster)
        plain = declare(blocking)
        raw = blocking.topic("t")
        other = declare(blocking, "other")
        changes = [
            lambda key: plain.write(Item(rng.randrange(100)), key=key),
            lambda key: plain.write(None, key=key),
            lambda key: raw.write(b"unreadable", key=b"%d" % key),
            lambda key: raw.write(b'{"count":1,"type":"Unknown"}', key=b"%d" % key),
            lambda key: other.write(Item(0), key=key),
        ]
        for change in rng.sample(changes * 2, 10):
            key = rng.randrange(2)
            change(key)
            keys = [key, key, 1 - key, None, "wrong"]
            results = []
            with monkeypatch.context() as patches, watched(patches):
                for key in keys:
                    results += await asyncio.gather(table.get(key, "none"), return_exceptions=True)
            assert list(map(outcome, results)) == [outcome_of(plain.get, key, "none") for key in keys]
        plain.delete()
        with pytest.raises(UnknownTopicOrPartitionError):
            await table.get(1)
    with pytest.raises(ClosedError):
        await table.get(1)


@pytest.mark.parametrize("kind", DIRECTORIES)
@in_loop
async def test_loop_runs_other_tasks_and_does_not_wait_for_the_lock(kind, tmp_path):
    async with both_apis(kind, tmp_path) as (cluster, blocking):
        table = await declare(cluster)
        await table.write(Item(1), key=1)
        await warm_up(table)
        other_task = asyncio.Event()
        asyncio.get_running_loop().call_soon(other_task.set)
        for _ in range(QUICK_CALLS_MAX):
            await table.get(1)
        assert other_task.is_set()
        with replica_of(blocking, "t")._lock:
            lookup = asyncio.ensure_future(table.get(1))
            for _ in range(3):
                await asyncio.sleep(0)
            assert not lookup.done()
        assert await lookup == Item(1)


@pytest.mark.exclusive("only an owner has the offsets in memory")
@in_loop
async def test_owner_needs_no_thread_after_writes_to_other_topics_but_sees_new_options(tmp_path):
    async with both_apis("shared", tmp_path) as (cluster, _):
        table = await declare(cluster)
        other = await declare(cluster, "other")
        await table.write(Item(1), key=1, timestamp=1_700_000_000_000)
        assert not all([await other.write(Item(0), key=0) and await uses_thread(table) for _ in range(20)])
        await table.alter_config(cleanup_policy="compact,delete", retention_ms=60_000)
        assert await table.get(1) is None


@in_loop
async def test_custom_serde_stays_out_of_the_loop():
    async with aio.open(":memory:") as cluster:
        table = await declare(cluster, value=serde.Serde(str.encode, lambda data: threading.get_ident()))
        await table.write("a", key=1)
        assert threading.get_ident() not in [await table.get(1) for _ in range(5)]


@in_loop
async def test_validator_that_fails_in_the_loop_gets_a_thread():
    here = threading.get_ident()

    class Checked(Item):
        def __post_init__(self):
            assert threading.get_ident() != here

    async with aio.open(":memory:") as cluster:
        table = await declare(cluster, value=Checked)
        await cluster.topic("t").write(b'{"count":1}', key=b"1")
        assert [(await table.get(1)).count for _ in range(5)] == [1] * 5


@pytest.mark.parametrize("route", ["process", "transaction"])
@in_loop
async def test_checks_of_lost_updates_do_not_block_the_loop(route, monkeypatch):
    async def incremented(record=None):
        return Item((await table.get(1)).count + 1)

    async with aio.open(":memory:") as cluster, cluster.producer(transactional_id="t") as producer:
        table = await declare(cluster)
        wider = make_dataclass("Item", [("count", int), ("note", str, "")])
        await (await declare(cluster, value=wider)).write(wider(1, "kept"), key=1)
        inputs = await declare(cluster, "inputs")
        await inputs.write(Item(0), key=1)
        await table.get(2)
        with monkeypatch.context() as patches, watched(patches):
            if route == "process":
                await cluster.process(
                    cluster.consumer_group("g", [inputs]), incremented, table, stop_at_end=True
                )
            else:
                with pytest.raises(IllegalStateError):
                    async with producer.transaction():
                        for _ in range(2):
                            producer.send(table, await incremented(), key=1)
        assert await (await declare(cluster, value=wider)).get(1) == wider(1 + (route == "process"), "kept")


@in_loop
async def test_read_equals_the_blocking_read_across_batches(tmp_path):
    async with both_apis("owner", tmp_path) as (cluster, blocking):
        table = await declare(cluster)
        values = [b'{"count":%d}' % number for number in range(2 * READ_RECORDS + 9)]
        values[READ_RECORDS + 3] = b"unreadable"
        with blocking.producer() as producer:
            producer.send_columns("t", values, [b"%d" % number for number in range(len(values))], partition=1)
        records = [record async for record in table.read(on_error="skip")]
        assert len(records) == len(values) - 1
        assert records == list(declare(blocking).read(on_error="skip"))
