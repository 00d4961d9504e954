"""Reads of the results of a stopped query, and of the pending outputs of a `process` worker."""

import asyncio
from dataclasses import dataclass
from itertools import product
from uuid import UUID

import pytest

import streamlog
from streamlog import Record, aio
from streamlog.client.groups import row_claims
from streamlog.client.topics import stale_reads
from streamlog.errors import IllegalStateError
from streamlog.sql.functions.registry import FUNCTIONS
from streamlog.sql.persistent.workers.query_group import QueryGroup
from tests.laws.rivals import before_next_call
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.named_warnings import warnings_as_errors
from tests.support.open_transactions import OtherTransaction
from tests.support.waiting import until

QUERY = "CREATE TABLE t AS SELECT key, COUNT(*) AS n FROM clicks GROUP BY key"
SELECT = "SELECT n FROM t WHERE key = ?"
READS = {
    "get": lambda _, table, key: table.get(key, Count(0)).n,
    "items": lambda _, table, key: dict(table.items()).get(key, Count(0)).n,
    "read": lambda _, table, key: sum(record.value.n for record in table.read(key=key, last=1)),
    "sql": lambda cluster, _, key: sum(row.n for row in cluster.sql(SELECT, key)),
    "history": lambda _, table, key: sum(record.key == key for record in table.read()),
    "scan": lambda cluster, _, key: sum(
        row.n for row in cluster.sql("SELECT * FROM t") if row.key == str(key)
    ),
    "count": lambda cluster, _, key: cluster.sql("SELECT COUNT(*) FROM TOPIC 't'")[0][0],
}


@dataclass
class Count:
    n: int


def declare(cluster, key=str):
    return (
        cluster.declare_topic("clicks", key=key, value=int, partitions=2),
        cluster.declare_topic("t", key=key, value=Count, table=True, partitions=2),
    )


def stop_view(path, query=QUERY):
    """Leave a view that no process runs, and that has counted one of two clicks."""
    with streamlog.open(path, sync="off") as cluster:
        clicks = declare(cluster)[0]
        clicks.write(1, key="a")
        cluster.sql(query)
        cluster.sql("SELECT * FROM t")
    with streamlog.open(path, sync="off") as cluster:
        declare(cluster)[0].write(1, key="a")


@pytest.fixture
def function():
    """The name of a SQL function that the test registers."""
    yield "checked_key"
    FUNCTIONS.pop("CHECKED_KEY", None)


@pytest.mark.parametrize(
    ("kind", "route"), [("owner", "items"), ("owner", "read"), ("owner", "arrow"), *product(KINDS, ["get"])]
)
def test_read_starts_a_stopped_query(tmp_path, monkeypatch, kind, route):
    if route == "arrow":
        pytest.importorskip("pyarrow")
    read = READS.get(route, lambda _, table, key: sum(table.to_arrow()["n"].to_pylist()))
    stop_view(tmp_path)
    with cluster_of_kind(kind, tmp_path) as cluster, warnings_as_errors():
        clicks, table = declare(cluster)
        assert read(cluster, table, "a") == 2
        monkeypatch.setattr(stale_reads.QueryCheck, "run_if_due", lambda _: None)
        clicks.write(1, key="a")
        until(lambda: table.get("a") == Count(3))


def test_concurrent_lookups_all_wait_for_a_stopped_query(tmp_path):
    async def main():
        async with aio.open(tmp_path) as cluster:
            _, table = await asyncio.gather(*declare(cluster))
            assert await asyncio.gather(*(table.get("a") for _ in range(4))) == [Count(2)] * 4

    stop_view(tmp_path)
    asyncio.run(main())


@pytest.mark.parametrize("caller", ["process", "transact", "transaction", "application"])
def test_stopped_query_runs_outside_the_callers_work(tmp_path, caller):
    stop_view(tmp_path)
    with streamlog.open(tmp_path) as cluster, warnings_as_errors():
        clicks, table = declare(cluster)
        copies = cluster.declare_topic("copies", key=str, value=Count, table=True, partitions=2)
        if caller == "process":
            group = cluster.consumer_group("copy", [clicks])
            cluster.process(group, lambda record: table.get(record.key), copies, stop_at_end=True)
        elif caller == "transact":
            cluster.transact(lambda work: work.write(copies, dict(work.items(table))["a"], key="a"))
        elif caller == "transaction":
            with cluster.producer(transactional_id="copy") as producer, producer.transaction():
                producer.send(copies, table.get("a"), key="a")
        else:
            app = streamlog.Streams(cluster, "copy")
            app.stream(clicks).map(lambda _: table.get("a")).to(copies)
            app.run(stop_at_end=True)
        assert copies.items() == [("a", Count(2))]


@pytest.mark.exclusive("opens a directory for reading")
def test_read_only_cluster_warns_of_a_stopped_query(tmp_path):
    stop_view(tmp_path)
    with streamlog.open(tmp_path, mode="r") as cluster, warnings_as_errors("query-behind"):
        assert declare(cluster)[1].get("a") == Count(1)


@pytest.mark.parametrize("action", ["reads", "raises"])
def test_lookups_run_the_function_of_a_query_once(tmp_path, monkeypatch, function, action):
    """A query does not wait for itself, and one that has failed is not started again and again."""

    def check(key):
        for table in tables:
            calls.append(table.get(key) if action == "reads" else None)
            if action == "raises":
                raise MemoryError
        return key

    monkeypatch.setattr(stale_reads, "CHECK_SECONDS", 0)
    tables, calls = [], []
    with streamlog.open(":memory:") as cluster:
        cluster.sql.function(check, name=function, returns="STRING")
    stop_view(tmp_path, QUERY.replace("GROUP", f"WHERE {function}(key) = 'a' GROUP"))
    with streamlog.open(tmp_path) as cluster:
        tables.append(table := declare(cluster)[1])
        with warnings_as_errors(*["query-behind"] * (action == "raises")):
            assert table.get("a") == Count(2 if action == "reads" else 1)
            first_calls = len(calls)
            table.get("a")
        assert len(calls) == first_calls > 0


@pytest.mark.parametrize("kind", KINDS)
def test_starting_query_is_silent_and_paused_one_is_not(kind, tmp_path, monkeypatch):
    monkeypatch.setattr(stale_reads, "CHECK_SECONDS", 0)
    with cluster_of_kind(kind, tmp_path) as cluster:
        clicks, table = declare(cluster)
        cluster.sql(QUERY)
        with warnings_as_errors(), monkeypatch.context() as patch:
            patch.setattr(QueryGroup, "runners", lambda _: [])
            clicks.write(1, key="a")
            table.get("a")
        cluster.sql("PAUSE t")
        clicks.write(1, key="a")
        with warnings_as_errors("query-behind"):
            table.get("a")


def count(cluster, keys, handler, key=str, **options):
    clicks, table = declare(cluster, key)
    for one in keys:
        clicks.write(1, key=one)
    with warnings_as_errors():
        cluster.process(
            cluster.consumer_group("count", [clicks]), handler, table, stop_at_end=True, **options
        )
    return {key: row.n for key, row in table.items()}


def swallowing(read):
    try:
        return read()
    except BaseException:
        return -1


def wrapping(read):
    try:
        return read()
    except BaseException as error:
        raise ValueError from error


@pytest.mark.parametrize("exactly_once", [True, False])
@pytest.mark.parametrize("route", READS)
def test_handler_reads_its_earlier_outputs(cluster, route, exactly_once):
    def handle(record):
        calls.append(record)
        return Count(READS[route](cluster, table, record.key) + 1)

    calls, table = [], declare(cluster)[1]
    assert count(cluster, "a" * 20, handle, exactly_once=exactly_once) == {"a": 20}
    assert len(calls) <= 21


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("route", ["read", "sql"])
def test_workers_read_their_outputs_despite_open_transactions(kind, route, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        table = declare(cluster)[1]
        rows = count(
            cluster, "ad" * 6, lambda one: Count(READS[route](cluster, table, one.key) + 1), workers=2
        )
        assert rows == {"a": 6, "d": 6}


def test_read_waits_for_an_output_that_follows_an_open_transaction(cluster, monkeypatch):
    table = declare(cluster)[1]
    with OtherTransaction(cluster) as other:
        other.send(table, Count(100), "a")
        before_next_call(monkeypatch, row_claims, "pause", lambda: other.end(False))
        assert count(cluster, "aaa", lambda _: Count(READS["read"](cluster, table, "a") + 1)) == {"a": 3}


@pytest.mark.parametrize("guard", [swallowing, wrapping])
def test_handler_cannot_suppress_its_rerun(cluster, guard):
    table = declare(cluster)[1]
    assert count(cluster, "aaa", lambda _: Count(guard(lambda: READS["read"](cluster, table, "a")) + 1)) == {
        "a": 3
    }


@pytest.mark.parametrize("route", ["read", "sql"])
@pytest.mark.parametrize("key", [str, int, UUID])
def test_handler_runs_once_if_it_misses_no_output(cluster, route, key):
    def handle(record):
        calls.append(record.key)
        assert list(table.read(last=0)) == list(table.read(since="1h")) == []
        row = Count(READS[route](cluster, table, record.key) + 1)
        return Record(key=record.key, value=row, timestamp=1_600_000_000_000)

    calls, table = [], declare(cluster, key)[1]
    keys = [UUID(int=number) if key is UUID else key(number) for number in range(4)]
    assert count(cluster, keys, handle, key) == dict.fromkeys(keys, 1)
    assert sorted(calls) == keys


def test_update_follows_the_earlier_outputs(cluster):
    def handle(record):
        return Count(table.update("a", lambda row: Count(row.n + 10), default=Count(0)).n + 1)

    table = declare(cluster)[1]
    assert count(cluster, "aaa", handle, exactly_once=False) == {"a": 33}


@pytest.mark.parametrize("route", ["read", "sql", "scan"])
def test_read_after_a_yield_of_the_same_call_is_rejected(cluster, route):
    def handle(record):
        yield Count(1)
        yield Count(READS[route](cluster, table, "a") + 1)

    table = declare(cluster)[1]
    with pytest.raises(IllegalStateError, match=r"get\(\)"):
        count(cluster, "a", handle, on_error="skip")
    route = "get"
    assert count(cluster, "", handle) == {"a": 2}


@pytest.mark.parametrize(
    "route", ["read", "sql", "gather", "task_left_behind", *["task_group"] * hasattr(asyncio, "TaskGroup")]
)
def test_asyncio_handler_reads_its_earlier_outputs(route):
    async def main():
        async def read():
            if route == "sql":
                return sum(row.n for row in await cluster.sql(SELECT, "a"))
            return len([one async for one in table.read(key="a")])

        async def handle(_):
            if route == "gather":
                [total] = await asyncio.gather(read(), return_exceptions=True)
                return Count(total + 1 if isinstance(total, int) else -1)
            if route == "task_group":
                async with asyncio.TaskGroup() as group:
                    task = group.create_task(read())
                return Count(task.result() + 1)
            if route == "task_left_behind":
                await asyncio.gather(*tasks)
                tasks.append(asyncio.create_task(read()))
                return Count(len(tasks))
            return Count(await read() + 1)

        tasks = []
        async with aio.open(":memory:") as cluster:
            clicks, table = await asyncio.gather(*declare(cluster))
            for _ in range(20):
                await clicks.write(1, key="a")
            await cluster.process(cluster.consumer_group("count", [clicks]), handle, table, stop_at_end=True)
            await asyncio.gather(*tasks)
            assert await table.get("a") == Count(20)

    asyncio.run(main())
