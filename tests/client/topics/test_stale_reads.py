"""Reads that lack the results of a stopped query, or the pending outputs of a `process` worker."""

import asyncio
from dataclasses import dataclass
from uuid import UUID

import pytest

import streamlog
from streamlog import Record, aio
from streamlog.client.topics import stale_reads
from streamlog.sql.persistent.workers.query_group import QueryGroup
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.named_warnings import warnings_as_errors

QUERY = "CREATE TABLE t AS SELECT key, COUNT(*) AS n FROM clicks GROUP BY key"
SELECT = "SELECT n FROM t WHERE key = ?"
OMITS = "read-omits-pending-outputs"
READS = {
    "get": lambda _, table, key: table.get(key, Count(0)).n,
    "items": lambda _, table, key: dict(table.items()).get(key, Count(0)).n,
    "read": lambda _, table, key: sum(record.value.n for record in table.read(key=key, last=1)),
    "sql": lambda cluster, _, key: sum(row.n for row in cluster.sql(SELECT, key)),
}


@dataclass
class Count:
    n: int


def declare(cluster, key=str):
    return (
        cluster.declare_topic("clicks", key=key, value=int, partitions=2),
        cluster.declare_topic("t", key=key, value=Count, table=True, partitions=2),
    )


@pytest.mark.parametrize("route", ["get", "items", "read"])
def test_query_that_is_stopped_after_a_restart(tmp_path, monkeypatch, route):
    monkeypatch.setattr(stale_reads, "CHECK_SECONDS", 0)
    with streamlog.open(tmp_path) as cluster:
        declare(cluster)[0].write(1, key="a")
        cluster.sql(QUERY)
        cluster.sql.run(stop_at_end=True)
    with streamlog.open(tmp_path) as cluster:
        clicks, table = declare(cluster)
        with warnings_as_errors():
            assert READS[route](cluster, table, "a") == 1
        clicks.write(1, key="a")
        with warnings_as_errors("query-behind"):
            assert READS[route](cluster, table, "a") == 1
        cluster.sql.run(stop_at_end=True)
        assert READS[route](cluster, table, "a") == 2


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


@pytest.mark.parametrize("route", ["read", "sql"])
@pytest.mark.parametrize("key", [str, int, UUID])
def test_handler_is_warned_only_if_it_misses_an_output(cluster, route, key):
    clicks, table = declare(cluster, key)
    keys = [UUID(int=number) if key is UUID else key(number) for number in range(4)]

    def count(keys, route, **options):
        for one in keys:
            clicks.write(1, key=one)
        group = cluster.consumer_group("count", [clicks])
        options |= {"to": table, "stop_at_end": True}
        cluster.process(group, lambda record: Count(READS[route](cluster, table, record.key) + 1), **options)

    with warnings_as_errors():
        count(keys, route)
        count(keys[:1] * 3, route, max_poll_records=1)
        count(keys[:1] * 3, "get")
    assert table.get(keys[0]) == Count(7)
    with warnings_as_errors(OMITS):
        count(keys[:1] * 20, route)


@pytest.mark.parametrize("options, names", [({"last": 1}, [OMITS]), ({"last": 0}, []), ({"since": "1h"}, [])])
def test_read_without_a_key(cluster, options, names):
    def handle(_):
        list(table.read(**options))
        return Record(key="a", value=Count(1), timestamp=1_600_000_000_000)

    clicks, table = declare(cluster)
    for _ in range(20):
        clicks.write(1, key="a")
    with warnings_as_errors(*names):
        cluster.process(cluster.consumer_group("count", [clicks]), handle, to=table, stop_at_end=True)


@pytest.mark.parametrize("route", ["read", "sql"])
def test_asyncio_handler_is_warned(route):
    async def main():
        async def handle(_):
            rows = (
                await cluster.sql(SELECT, "a")
                if route == "sql"
                else [one async for one in table.read(key="a")]
            )
            return Count(len(rows))

        async with aio.open(":memory:") as cluster:
            clicks, table = await asyncio.gather(*declare(cluster))
            for _ in range(20):
                await clicks.write(1, key="a")
            await cluster.process(
                cluster.consumer_group("count", [clicks]), handle, to=table, stop_at_end=True
            )

    with warnings_as_errors(OMITS):
        asyncio.run(main())
