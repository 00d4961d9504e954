"""`update_all` changes each row once, loses no other change, and can be run again after a kill."""

import asyncio
import random
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from dataclasses import dataclass, replace
from threading import Event

import pytest

import streamlog
from streamlog import DELETE, aio
from streamlog.client.producing.committer import Committer
from streamlog.client.topics import table_update
from streamlog.client.topics.row_update import RowUpdate
from streamlog.errors import (
    ConfigError,
    IllegalStateError,
    ReadOnlyError,
    RecordTooLargeError,
    SerializationError,
    SqlError,
    UnsupportedOperationError,
)
from tests.laws.rivals import before_next_call
from tests.support.backend_kinds import cluster_of_kind
from tests.support.open_transactions import OtherTransaction


@dataclass
class Row:
    count: int = 0
    version: int = 1


def declare(cluster, value=Row, partitions=2, **options):
    return cluster.declare_topic("t", key=int, value=value, table=True, partitions=partitions, **options)


def filled(cluster, count=10, **options):
    table = declare(cluster, **options)
    with cluster.producer() as producer:
        producer.send_many(table, [(key, Row()) for key in range(count)])
    return table


def bump(key, row):
    return replace(row, version=row.version + 1)


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(table_update, "CHUNK_ROWS", 4)


@pytest.fixture(params=["owner", "guest", "replicas", "index"])
def cluster(request, tmp_path):
    options = {"brokers": 3, "default_replication_factor": 3} if request.param == "replicas" else {}
    with cluster_of_kind("guest" if request.param == "guest" else "owner", tmp_path, **options) as opened:
        declare(opened, index=request.param == "index")
        yield opened


def test_rows_are_written_deleted_or_left_and_keep_their_timestamps(cluster):
    table = declare(cluster)
    for key in range(9):
        table.write(Row(), key=key, timestamp=1_000 + key)
    table.write(None, key=0)
    assert table.update_all(lambda key, row: (DELETE, row, bump(key, row))[key % 3]) == 5
    assert dict(table.items()) == {key: Row(0, key % 3) for key in range(9) if key % 3}
    assert {row.timestamp - row.key for row in table.read() if row.value} == {1_000}
    assert len(list(table.read())) == 15


def test_equal_row_is_written_if_it_lacks_a_field_and_keeps_newer_ones(cluster):
    @dataclass
    class Newer(Row):
        note: str = "new"

    table = filled(cluster)
    newer = declare(cluster, Newer)
    assert [newer.update_all(lambda key, row: row) for _ in range(2)] == [10, 0]
    newer.write(Newer(note="kept"), key=1)
    assert (table.update_all(lambda key, row: row), table.update_all(bump)) == (0, 10)
    assert newer.get(1) == Newer(0, 2, "kept")


RIVALS = {
    "write": (lambda table: table.write(Row(5), key=1), Row(5, 2)),
    "update": (lambda table: table.update(1, lambda row: Row(5, row.version)), Row(5, 2)),
    "delete": (lambda table: table.write(None, key=1), None),
}


@pytest.mark.parametrize(("interfere", "expected"), RIVALS.values(), ids=RIVALS)
@pytest.mark.parametrize(
    "stage", [(table_update.TableUpdate, "propose"), (Committer, "commit")], ids=["call", "send"]
)
def test_concurrent_change_is_kept(cluster, interfere, expected, stage, monkeypatch):
    table, calls = filled(cluster, 4), Counter()
    before_next_call(monkeypatch, *stage, lambda: Context().run(interfere, table))
    assert table.update_all(lambda key, row: calls.update([key]) or bump(key, row)) == 3 + bool(expected)
    assert [table.get(key) for key in range(4)] == [Row(0, 2), expected, Row(0, 2), Row(0, 2)]
    assert calls == {0: 1, 1: 1 + bool(expected), 2: 1, 3: 1}


def test_row_that_needed_no_change_is_visited_again_if_it_changes(cluster, monkeypatch):
    table = filled(cluster, 4)
    before_next_call(monkeypatch, table_update.TableUpdate, "propose", lambda: table.write(Row(-1), key=1))
    assert table.update_all(lambda key, row: Row(abs(row.count))) == 1
    assert table.get(1) == Row(1)


@pytest.mark.parametrize("commits", [True, False])
def test_open_transaction_on_a_row_is_waited_for(cluster, commits, monkeypatch):
    table = filled(cluster, 4)
    with OtherTransaction(cluster) as other:
        other.send(table, Row(5), 1)
        before_next_call(monkeypatch, RowUpdate, "pause", lambda: other.end(commits))
        assert table.update_all(bump) == 4
    assert table.get(1) == Row(5 * commits, 2)


@pytest.mark.parametrize("is_during", [False, True])
def test_added_partitions(cluster, is_during, monkeypatch):
    table = filled(cluster)
    if is_during:
        before_next_call(monkeypatch, Committer, "commit", lambda: table.add_partitions(3))
    else:
        table.add_partitions(3)
    assert table.update_all(bump) == 10
    assert dict(table.items()) == dict.fromkeys(range(10), Row(0, 2))


def test_rows_that_the_function_adds_are_not_visited(streamlog_cluster):
    table = filled(streamlog_cluster)
    assert table.update_all(lambda key, row: table.write(row, key=key + 100) and bump(key, row)) == 10
    assert Counter(row.version for _, row in table.items()) == {1: 10, 2: 10}


def test_rows_keep_their_expiry(streamlog_cluster, streamlog_clock):
    table = filled(streamlog_cluster, retention_ms="1h")
    streamlog_clock.advance("40m")
    assert table.update_all(bump) == 10
    streamlog_clock.advance("40m")
    assert (table.items(), table.update_all(pytest.fail)) == ([], 0)


def test_commits_have_many_rows_and_fit_the_topic(streamlog_cluster, monkeypatch):
    monkeypatch.setattr(table_update, "CHUNK_ROWS", 1_000)
    table = declare(streamlog_cluster, str, max_message_bytes=10_000)
    for key in range(100):
        table.write("", key=key)
    sizes, commit = [], Committer.commit
    monkeypatch.setattr(
        Committer, "commit", lambda *given: sizes.append(len(given[1].rows.written)) or commit(*given)
    )
    assert table.update_all(lambda key, row: str(key) * 200) == sum(sizes) == 100
    assert len(sizes) < 15
    with pytest.raises(RecordTooLargeError):
        table.update_all(lambda key, row: row * 100)


def test_mistakes(streamlog_cluster):
    async def asynchronous(key, row):
        return row

    table = filled(streamlog_cluster)
    for function, message in (
        (None, "key and value"),
        (lambda key, row: None, "DELETE"),
        (asynchronous, "not async"),
    ):
        with pytest.raises(ConfigError, match=message):
            table.update_all(function)
    with pytest.raises(IllegalStateError, match="update_all"):
        streamlog_cluster.transact(lambda transaction: table.update_all(bump))
    with pytest.raises(UnsupportedOperationError, match="table=True"):
        streamlog_cluster.declare_topic("events").update_all(bump)
    for statement in "UPDATE t SET count = 1", "DELETE FROM t":
        with pytest.raises(SqlError, match="update_all"):
            streamlog_cluster.sql(statement)
    assert len(list(table.read())) == 10


def test_log_append_time_is_refused_only_if_rows_expire(streamlog_cluster):
    table = filled(streamlog_cluster, message_timestamp_type="LogAppendTime")
    assert table.update_all(bump) == 10
    table.alter_config(retention_ms="1d", cleanup_policy="compact,delete")
    with pytest.raises(ConfigError, match="CreateTime"):
        table.update_all(bump)


def test_kafka_and_readers_refuse_it(tmp_path):
    with (
        cluster_of_kind("kafka", tmp_path) as remote,
        pytest.raises(UnsupportedOperationError, match="process"),
    ):
        declare(remote).update_all(bump)
    with streamlog.open(tmp_path, mode="r") as reader, pytest.raises(ReadOnlyError):
        declare(reader).update_all(bump)


def test_asyncio_calls_the_function_in_the_loop():
    async def main():
        async with aio.open(":memory:") as cluster:
            table = await declare(cluster)
            for key in range(6):
                await table.write(Row(), key=key)

            async def slow_bump(key, row):
                if key == 1 and row.count == 0:
                    await table.write(Row(5), key=1)
                return bump(key, row)

            return await table.update_all(slow_bump), await table.update_all(bump), await table.find(count=5)

    assert asyncio.run(main()) == (6, 6, [(1, Row(5, 3))])


MIGRATION = """
import os, sys
from dataclasses import dataclass, replace
import streamlog
from streamlog.client.topics import table_update

@dataclass
class Row:
    count: int = 0
    version: int = 1

def migrate(key, row):
    calls.append(key)
    if len(calls) == int(sys.argv[2]):
        os.kill(os.getpid(), 9)
    return replace(row, version=2)

calls, table_update.CHUNK_ROWS = [], 16
with streamlog.open(sys.argv[1], shared=True, sync="off") as cluster:
    cluster.declare_topic("t", key=int, value=Row, table=True, partitions=2).update_all(migrate)
"""


@pytest.mark.posix("SIGKILL")
@pytest.mark.exclusive("it opens a shared directory itself")
def test_killed_migration_with_concurrent_writers_and_compaction_equals_a_model(tmp_path):
    def add(row, amount):
        return replace(row, count=row.count + amount)

    def move(transaction, source, target):
        for key, amount in (source, -1), (target, 1):
            transaction.write(table, add(transaction.get(table, key), amount), key=key)

    def update(rng, changes):
        table.update(key := rng.randrange(150), lambda row: add(row, 1))
        changes[key] += 1

    def transact(rng, changes):
        source, target = rng.sample(range(150), 2)
        cluster.transact(lambda transaction: move(transaction, source, target))
        changes.update({source: -1, target: 1})

    def write(rng, changes):  # only this thread writes these rows, and it has the new version
        key = rng.randrange(150, 200)
        changes[key] += 1
        table.write(Row(changes[key], 2), key=key)

    def repeat(step):
        rng, changes = random.Random(step.__name__), Counter()
        while not is_done.is_set():
            step(rng, changes)
        return changes

    def compact(rng, changes):
        cluster.clean()
        is_done.wait(0.02)

    is_done, model = Event(), Counter()
    with streamlog.open(tmp_path, shared=True, sync="off") as cluster, ThreadPoolExecutor(4) as pool:
        table = filled(cluster, 200, min_cleanable_dirty_ratio=0)
        writers = [pool.submit(repeat, step) for step in (update, transact, write, compact)]
        try:
            assert subprocess.run([sys.executable, "-c", MIGRATION, tmp_path, "100"]).returncode == -9
            assert {row.version for key, row in table.items() if key < 150} == {1, 2}
            subprocess.run([sys.executable, "-c", MIGRATION, tmp_path, "0"], check=True)
            assert table.update_all(bump) == 200
        finally:
            is_done.set()
        for writer in writers:
            model.update(writer.result())
        rows = dict(table.items())
    assert {key: row.count for key, row in rows.items()} == {key: model[key] for key in range(200)}
    assert {rows[key].version for key in range(150)} == {3}


def test_order_of_a_set_is_no_change_but_that_of_a_list_or_dict_is(cluster):
    row_type = tuple[set[int], list[int], dict[str, int]]
    table = cluster.declare_topic("sets", key=int, value=row_type, table=True, partitions=2)
    cluster.topic("sets").write(b'[[3,2,1],[1,2],{"a":1,"b":2}]', b"1")
    assert table.update_all(lambda key, row: row) == 0
    assert table.update_all(lambda key, row: (row[0], [2, 1], row[2])) == 1
    assert table.update_all(lambda key, row: (*row[:2], {"b": 2, "a": 1})) == 1


def test_exception_of_the_function_names_the_row(cluster):
    with pytest.raises(ZeroDivisionError, match=r"update_all.* row 7 of 't'"):
        filled(cluster).update_all(lambda key, row: Row(1 // (key - 7)))


def test_write_of_delete_suggests_none(cluster):
    table = filled(cluster, 1)
    with pytest.raises(SerializationError, match="write None"):
        table.write(DELETE, key=0)


def test_exception_of_a_coroutine_names_its_row():
    async def fail(key, row):
        raise KeyError("currency")

    async def main():
        async with aio.open(":memory:") as cluster:
            table = await cluster.declare_topic("t", key=str, value=int, table=True, partitions=2)
            await table.write(1, key="a")
            with pytest.raises(KeyError, match="at the row 'a' of 't'"):
                await table.update_all(fail)

    asyncio.run(main())
