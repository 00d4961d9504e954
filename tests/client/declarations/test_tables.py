"""Arrow, lookups, SQL and the file sinks agree on which topics are tables."""

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal

import pytest

import streamlog
from streamlog import Streams, aio, connectors
from streamlog.errors import UnsupportedOperationError
from streamlog.testing import MovingClock
from tests.support.backend_kinds import KINDS, cluster_of_kind

pytest.importorskip("pyarrow", reason="needs the extra `arrow`")

CHANGES = [(b"ann", 100), (b"bob", 500), (b"ann", 70), (b"bob", None), (b"eve", 5)]
ROWS = {b"ann": b'{"cents":70}', b"eve": b'{"cents":5}'}
COLUMNS = "(id STRING PRIMARY KEY, cents BIGINT)"


@dataclass
class Account:
    cents: int


def fill(topic):
    for key, cents in CHANGES:
        topic.write(None if cents is None else b'{"cents":%d}' % cents, key=key)


def declared(cluster, **options):
    return cluster.declare_topic("t", key=str, value=Account, table=True, partitions=2, **options)


def created_in_sql(cluster):
    cluster.sql(f"CREATE TABLE t {COLUMNS} WITH (partitions=2)")


def existing_in_sql(cluster):
    cluster.create_topic("t", partitions=2)
    cluster.sql(f"CREATE TABLE t {COLUMNS}")


def compacted(cluster, **options):
    cluster.create_topic("t", partitions=2, **{"cleanup_policy": "compact", **options})


def streams_table(cluster):
    app = Streams(cluster, "copy")
    app.table(cluster.declare_topic("input", key=str, value=Account, table=True, partitions=2)).to("t")
    app.run(stop_at_end=True)


def cents(table):
    return sorted(filter(None, table.column("cents").to_pylist()))


@pytest.mark.parametrize("create", [declared, created_in_sql, existing_in_sql, compacted, streams_table])
def test_all_readers_get_the_current_rows(cluster, tmp_path, create):
    create(cluster)
    fill(topic := cluster.topic("t"))
    with connectors.Worker(cluster) as worker:
        worker.sink("copy", connectors.file(tmp_path / "t.jsonl"), "t")
        worker.run(stop_at_end=True)
    assert len((tmp_path / "t.jsonl").read_text().splitlines()) == len(ROWS)
    assert sorted(row.cents for row in cluster.sql("SELECT cents FROM t")) == [5, 70]
    assert cents(topic.to_arrow()) == cents(topic.arrow_batches().read_all()) == [5, 70]
    assert dict(topic.items()) == ROWS
    assert (topic.get(b"ann"), topic.get(b"bob"), b"eve" in topic) == (ROWS[b"ann"], None, True)


@pytest.mark.parametrize("kind", KINDS)
def test_history_of_a_table_is_on_request(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        table = declared(cluster, min_compaction_lag_ms="1h")
        fill(cluster.topic("t"))
        for topic in table, cluster.topic("t"):
            assert cents(topic.to_arrow()) == [5, 70]
            for history in topic.to_arrow(latest=False), topic.arrow_batches(latest=False).read_all():
                assert (cents(history), history.num_rows) == ([5, 70, 100, 500], len(CHANGES))
        assert dict(cluster.topic("t").items()) == ROWS


def test_asyncio_reads_the_current_rows():
    async def main():
        async with aio.open(":memory:") as cluster:
            await declared(cluster)
            topic = cluster.topic("t")
            for key, value in [(b"ann", b'{"cents":1}'), *ROWS.items()]:
                await topic.write(value, key=key)
            assert cents(await topic.to_arrow()) == [5, 70]
            assert [await topic.get(key) for key in ROWS] == list(ROWS.values())
            assert dict(await topic.items()) == ROWS

    asyncio.run(main())


@pytest.mark.parametrize("is_declared", [False, True])
def test_every_event_is_a_row(cluster, is_declared):
    if is_declared:  # the description decides, although the topic is compacted
        cluster.declare_topic("t", partitions=2, cleanup_policy="compact", min_compaction_lag_ms="1h")
    else:
        cluster.create_topic("t", partitions=2)
    fill(topic := cluster.topic("t"))
    assert cents(topic.to_arrow()) == [5, 70, 100, 500]
    assert cents(topic.to_arrow(latest=True)) == [5, 70]
    with pytest.raises(UnsupportedOperationError, match=r"read\("):
        topic.get(b"ann")


@pytest.mark.parametrize(("append", "expected"), [(False, [2]), (True, [1, 2])])
def test_import_is_a_table_only_if_it_copies_updates(cluster, tmp_path, append, expected):
    source = connectors.query(
        f"sqlite:///{tmp_path}/a.db", "t", column="version", key="name", append=append, settle_ms=0
    )
    with closing(sqlite3.connect(tmp_path / "a.db", autocommit=True)) as database:
        database.execute("CREATE TABLE t (name TEXT, cents INT, version INT)")
        for number in 1, 2:
            database.execute("INSERT INTO t VALUES ('ann', ?, ?)", [number, number])
            with connectors.Worker(cluster) as worker:
                worker.source("import", source, to="t")
                worker.run(stop_at_end=True)
            database.execute("DELETE FROM t")
    assert cents(cluster.topic("t").to_arrow()) == expected
    assert sorted(row.cents for row in cluster.sql("SELECT cents FROM t")) == expected


@pytest.mark.parametrize("create", [declared, compacted])
def test_expired_rows_are_omitted(create):
    clock = MovingClock()
    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
        create(cluster, cleanup_policy="compact,delete", retention_ms="1h")
        topic = cluster.topic("t")
        for key, age_ms in (b"ann", 0), (b"eve", 7_200_000):
            topic.write(ROWS[key], key=key, partition=0, timestamp=clock.wall_ms() - age_ms)
        assert (cents(topic.to_arrow()), topic.get(b"eve")) == ([70], None)


@pytest.mark.parametrize("index", [False, True])
@pytest.mark.parametrize(("key", "old", "new"), [(int, b"007", b"7"), (Decimal, b'"1.50"', b'"1.5"')])
def test_undeclared_handle_compares_keys_by_their_declared_type(cluster, key, old, new, index):
    cluster.declare_topic("t", key=key, value=int, table=True, partitions=2, index=index and key is int)
    topic = cluster.topic("t")
    topic.write(b"1", key=old, partition=0)
    topic.write(b"2", key=new, partition=0)
    assert (topic.get(old), topic.get(new), topic.items()) == (b"2", b"2", [(new, b"2")])
    topic.write(None, key=old, partition=0)
    assert (topic.get(new), topic.items()) == (None, [])


def test_transact_needs_the_declaration(cluster):
    declared(cluster)
    with pytest.raises(UnsupportedOperationError, match="table=True"):
        cluster.transact(lambda transaction: transaction.get(cluster.topic("t"), b"ann"))
