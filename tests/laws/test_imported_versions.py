"""Law 11 for imports that change their rows: SQL has the current rows or raises, and never counts a row twice."""

import json
import os

import pytest
from msgspec.structs import replace

import streamlog
from streamlog import Record, connectors
from streamlog.errors import SqlError
from tests.connectors.databases.helpers import run
from tests.connectors.importing import copy

TOTAL = "SELECT SUM(n) AS n FROM {}"


def masked(record):
    return Record(key=record.key, value=record.value and record.value.replace(b"secret", b"***"))


def rekeyed(record):
    return replace(record, key=b"%d" % json.loads(record.value)["id"] + b"0")


def table(url, directory):
    return connectors.tables(url, "t")


def poll(url, directory):
    return connectors.query(url, "t", column="changed", key="id", settle_ms=0)


def statement(url, directory):
    return connectors.query(url, "SELECT * FROM t", column="changed", key="id", settle_ms=0)


def daily_files(url, directory):
    return connectors.files(directory / "in", format="csv", key="id", append=True)


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        yield cluster


@pytest.fixture
def load(cluster, tmp_path):
    """Return a function that sets the column `n` of some rows in a database and in files, and imports them."""
    (tmp_path / "in").mkdir()
    times = iter(range(1, 100))

    def load(source, rows, name="a", **options):
        url, time = f"sqlite:///{tmp_path}/{name}.db", next(times)
        run(
            url,
            "CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY, n INT, note TEXT, changed INT)",
            *(f"REPLACE INTO t VALUES ({id}, {n}, 'secret', {time})" for id, n in rows.items()),
        )
        path = tmp_path / f"in/{time}.csv"
        path.write_text("id,n\n" + "".join(f"{id},{n}\n" for id, n in rows.items()))
        os.utime(path, (1e9 + time,) * 2)
        copy(cluster, source(url, tmp_path), name=name, **options)

    return load


def total(cluster, name="t"):
    return int(cluster.sql(TOTAL.format(name))[0].n)


def assert_declaration_is_needed(cluster, expected):
    for text in TOTAL.format("t"), "CREATE TABLE totals AS " + TOTAL.format("t"):
        with pytest.raises(SqlError, match=r"several versions of a row.*CREATE TABLE.*FROM TOPIC 't'"):
            cluster.sql(text)
    assert total(cluster, "TOPIC 't'") > expected
    cluster.sql("CREATE TABLE current (id BIGINT PRIMARY KEY, n INT) WITH (kafka_topic='t')")
    assert total(cluster, "current") == expected


@pytest.mark.parametrize("source", [table, poll, daily_files])
@pytest.mark.parametrize("first", [masked, None])
def test_transform_that_keeps_the_keys_gives_a_table(cluster, load, source, first):
    options = {"transform": lambda record: replace(masked(record), headers=record.headers)}
    load(source, {1: 10, 2: 20}, **(options if first else {}))
    cluster.sql("CREATE TABLE totals AS " + TOTAL.format("t"))
    load(source, {2: 25}, **options)
    assert total(cluster) == total(cluster, "totals") == 35


def test_transform_without_headers_passes_on_deletes(cluster, load, tmp_path):
    load(table, {1: 10, 2: 20}, transform=masked)
    run(f"sqlite:///{tmp_path}/a.db", "DELETE FROM t WHERE id = 1")
    load(table, {2: 25}, transform=masked)
    assert [(row.id, row.n, row.note) for row in cluster.sql("SELECT * FROM t")] == [(2, 25, "***")]


@pytest.mark.parametrize("source", [table, poll])
def test_transform_that_changes_the_keys_needs_a_declaration_for_changes(cluster, load, source):
    load(source, {1: 10, 2: 20}, transform=rekeyed)
    assert [total(cluster) for _ in range(3)] == [30] * 3  # A repeated query may keep its plan.
    load(source, {2: 25}, transform=rekeyed)
    assert_declaration_is_needed(cluster, 35)


@pytest.mark.parametrize("source", [table, poll, statement])
def test_several_sources_need_a_declaration_for_changes(cluster, load, source):
    load(source, {1: 10})
    load(source, {2: 20}, "b")
    assert total(cluster) == 30
    with pytest.raises(SqlError, match="several versions of a row"):  # It would be wrong after a change.
        cluster.sql("CREATE TABLE totals AS " + TOTAL.format("t"))
    load(source, {2: 25}, "b")
    assert_declaration_is_needed(cluster, 35)


@pytest.mark.parametrize("is_polled", [False, True])
def test_equal_keys_of_two_databases_are_two_rows(cluster, load, is_polled):
    def source(url, directory):
        if is_polled:
            return connectors.query(url, "t", settle_ms=0, append=True)
        return connectors.tables(url, "t", append=True)

    load(source, {1: 10})
    load(source, {1: 20}, "b")
    assert total(cluster) == 30


def test_polled_statement_has_its_current_rows_while_its_keys_are_unique(cluster, load):
    load(statement, {1: 10, 2: 20})
    load(statement, {2: 25})
    assert total(cluster) == 35
    with pytest.raises(SqlError, match="several versions of a row"):  # The keys may yet turn out to repeat.
        cluster.sql("CREATE TABLE totals AS " + TOTAL.format("t"))
    assert len(cluster.sql("CREATE STREAM changes AS SELECT n FROM t; SELECT * FROM changes")) == 3


def test_polled_events_with_one_key_all_count(cluster, load):
    def source(url, directory):
        return connectors.query(url, "t", column="changed", key="note", settle_ms=0)

    load(source, {1: 10})
    load(source, {2: 20})
    cluster.sql("CREATE TABLE totals AS " + TOTAL.format("t"))
    assert total(cluster) == total(cluster, "totals") == 30
