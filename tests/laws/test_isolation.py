"""A table shows every committed row that has not expired, to each reader, whatever other writers do."""

import random
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

import streamlog
from streamlog import DELETE
from streamlog.client.topics.stored_rows import StoredRows
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from tests.laws.cells import cells
from tests.support.open_transactions import OtherTransaction

KEYS = ["a", "b", "c", "d", "e"]


@dataclass
class Row:
    version: int


def declare(cluster, value=Row, **options):
    return cluster.declare_topic("rows", key=str, value=value, table=True, partitions=2, **options)


def query(text):
    def read(cluster, table):
        result = cluster.sql(text)
        assert len(result) == len({row[0] for row in result})
        return dict(map(tuple, result))

    return read


def defined_table(cluster, table):
    cluster.sql(
        "CREATE TABLE IF NOT EXISTS defined (id STRING PRIMARY KEY, version BIGINT) "
        "WITH (kafka_topic='rows', value_format='JSON')"
    )
    return query("SELECT id, version FROM defined WHERE rowtime > 5")(cluster, table)


def arrow(export):
    def read(cluster, table):
        pytest.importorskip("pyarrow")
        return {row["key"]: row["version"] for row in export(table).to_pylist()}

    return read


def read_only(cluster, table):
    with streamlog.open("data", mode="r") as reader:
        return READERS["items"](reader, declare(reader))


READERS = {
    "get": lambda cluster, table: {key: row.version for key in KEYS if (row := table.get(key))},
    "in": lambda cluster, table: {key: table.get(key).version for key in KEYS if key in table},
    "items": lambda cluster, table: {key: row.version for key, row in table.items()},
    "sql_key": query(f'SELECT key, version FROM "rows" WHERE key IN {tuple(KEYS)}'),
    "sql_scan": query('SELECT key, version FROM "rows"'),
    "sql_group": query('SELECT key, SUM(version) FROM "rows" GROUP BY key'),
    "sql_join": query('SELECT x.key, y.version FROM "rows" x JOIN "rows" y ON x.key = y.key'),
    "sql_defined": defined_table,
    "arrow": arrow(lambda table: table.to_arrow(latest=True)),
    "arrow_batches": arrow(lambda table: table.arrow_batches(latest=True).read_all()),
    "read_only": read_only,
}


def in_a_directory(backend, **names):
    return backend != "kafka"


class History:
    """Random steps of several writers, and the test's own list of what they have written."""

    def __init__(self, cluster, seed, resources):
        self.cluster = cluster
        self.table = declare(cluster, min_cleanable_dirty_ratio=0, delete_retention_ms=seed % 2 * 10**8)
        self.random = random.Random(seed)
        self.writers = [resources.enter_context(OtherTransaction(cluster, name)) for name in "pqr"]
        self.pending = {writer: [] for writer in self.writers}
        self.committed = []
        self.version = 0

    def change(self, keys=KEYS):
        self.version += 1
        return (
            self.version,
            self.random.choice(keys),
            Row(self.version) if self.random.random() < 0.8 else None,
        )

    def write(self):
        _, key, row = change = self.change()
        self.table.write(row, key=key)
        self.committed.append(change)

    def update(self):
        busy = {key for changes in self.pending.values() for _, key, _ in changes}
        if free := [key for key in KEYS if key not in busy]:
            _, key, row = change = self.change(free)
            seen = []
            assert (
                self.table.update(key, lambda old: seen.append(old and old.version) or row or DELETE) == row
            )
            assert seen == [self.rows().get(key)]
            self.committed.append(change)

    def send(self):
        writer = self.random.choice(self.writers)
        _, key, row = change = self.change()
        writer.send(self.table, row, key)
        self.pending[writer].append(change)

    def end(self):
        writer = self.random.choice(self.writers)
        commits = self.random.random() < 0.6
        writer.end(commits)
        if commits:
            self.committed += self.pending[writer]
        self.pending[writer] = []

    def step(self):
        self.random.choices(
            [self.write, self.update, self.send, self.end, self.cluster.clean], [2, 2, 5, 3, 1]
        )[0]()

    def rows(self):
        latest = {key: row for _, key, row in sorted(self.committed)}
        return {key: row.version for key, row in latest.items() if row}


@cells(
    read=READERS,
    memory={"in_memory": "512", "scanned": "0"},
    seed={f"seed{seed}": seed for seed in range(6)},
    where=in_a_directory,
    sample=20,
)
def test_reader_sees_the_committed_rows(cluster, read, memory, seed, monkeypatch):
    monkeypatch.setenv("STREAMLOG_TABLE_MEMORY_MB", memory)
    with ExitStack() as resources:
        history = History(cluster, seed, resources)
        for _ in range(70):
            history.step()
            if history.random.random() < 0.4:
                assert read(cluster, history.table) == history.rows()


@cells(value={"class": Row, "dict": dict}, where=in_a_directory)
def test_only_current_rows_pass_an_open_transaction(cluster, value):
    table = declare(cluster, value)
    with OtherTransaction(cluster) as other:
        other.send(table, value(version=1), "a")
        table.write(value(version=2), key="a")
        assert list(cluster.sql('SELECT * FROM "rows"')) == [("a", 2)]
        assert list(cluster.sql('SELECT COUNT(*) FROM "rows"')) == [(1,)]
        assert list(cluster.sql("SELECT COUNT(*) FROM TOPIC 'rows'")) == [(0,)]
        assert list(table.read()) == list(table.read(last=1)) == []


def test_bounds_of_an_export_apply_after_an_open_transaction(cluster):
    pytest.importorskip("pyarrow")
    table = declare(cluster)
    with OtherTransaction(cluster) as other:
        other.send(table, Row(0), "a")
        with cluster.producer() as producer:
            producer.send_many(table, [("a", Row(version)) for version in (1, 2, 3)])
        assert table.to_arrow(latest=True, start=2, end=3)["version"].to_pylist() == [2]
        assert len(table.to_arrow(latest=True, start=4)) == len(table.to_arrow(latest=False)) == 0


def test_row_that_is_compacted_during_a_lookup_is_found(cluster, monkeypatch, pytestconfig):
    if pytestconfig.option.with_index:
        pytest.skip(
            "it interrupts the loading of a copy; test_indexed_lookups.py has the same case for an index"
        )

    def compact_meanwhile(rows, *arguments):
        monkeypatch.undo()
        table.write(Row(2), key="a", partition=1)
        table.write(Row(3), key="c", partition=1)
        cluster.clean()
        rows.add(*arguments)

    table = declare(cluster, min_cleanable_dirty_ratio=0)
    table.write(Row(0), key="b", partition=0)
    table.write(Row(1), key="a", partition=1)
    monkeypatch.setattr(StoredRows, "add", compact_meanwhile)
    assert table.get("a") == Row(2)


# The options that a table gets after its rows, and whether a row from 1970 has then expired.
RETENTIONS = {
    "own": ({"cleanup_policy": "compact,delete", "retention_ms": "1h"}, True),
    "not_compacted": ({"cleanup_policy": "delete", "retention_ms": "1h"}, True),
    "only_compacted": ({"retention_ms": "1h"}, False),
    "of_the_cluster": ({"cleanup_policy": "compact,delete", "retention_ms": None}, False),
}


@cells(read=READERS, retention=RETENTIONS, sample=24, where=lambda read, **names: read != "read_only")
def test_expired_row_is_absent(cluster, read, retention):
    options, expires = retention
    table = declare(cluster)
    table.write(Row(1), key="a")  # an older version, which has not expired
    table.write(Row(2), key="a", timestamp=1_000)
    table.write(Row(3), key="b")
    assert read(cluster, table) == {"a": 2, "b": 3}
    table.alter_config(**options)
    assert read(cluster, table) == ({"b": 3} if expires else {"a": 2, "b": 3})


def test_row_expires_without_a_write_and_an_update_renews_it():
    clock = ManualClock()
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock)) as cluster:
        table = declare(cluster, int, retention_ms=1_000)
        for pause_ms, count in (0, 1), (1_000, 2), (1_000, 3), (1_001, 1):
            clock.advance(pause_ms)
            assert (
                len(cluster.sql('SELECT * FROM "rows" WHERE key = ?', "a")) == ("a" in table) == (count > 1)
            )
            assert table.update("a", lambda old: old + 1, default=0) == count
