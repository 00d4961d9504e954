"""Ignoring `query-reads-history` changes the results of only the cluster or command that names it."""

import asyncio
from contextlib import contextmanager

import pytest

import streamlog
import streamlog.aio
from streamlog import pitfalls
from streamlog.cli import main

NAME = "query-reads-history"
SUM = "SELECT SUM(value) AS total FROM stock"
OF_ROWS = 20
OF_CHANGES = 21


@pytest.fixture
def path(tmp_path):
    with streamlog.open(tmp_path / "data", sync="off") as cluster:
        stock = cluster.declare_topic("stock", key=str, value=int, table=True, partitions=2)
        stock.write(1, key="tea")
        stock.write(20, key="tea")
    return tmp_path / "data"


def pull_query(cluster):
    return cluster.sql(SUM)[0].total


def lookup(cluster):
    results = [cluster.sql("SELECT value FROM stock WHERE key = ?", "tea") for _ in range(3)]
    [total] = {sum(row.value for row in rows) for rows in results}
    return total


def persistent_query(cluster):
    cluster.sql("CREATE TABLE totals AS SELECT key, SUM(value) AS total FROM stock GROUP BY key")
    return cluster.sql("SELECT total FROM totals")[0].total


@contextmanager
def other_command(path):
    with pitfalls.ignored_by_command(frozenset({NAME})):
        yield


QUERIES = [pull_query, lookup, persistent_query]
OTHERS = {
    "cluster": lambda path: streamlog.open(":memory:", ignore_warnings=[NAME]),
    "handle of the same directory": lambda path: streamlog.open(path, sync="off", ignore_warnings=[NAME]),
    "command": other_command,
}


@pytest.mark.parametrize("query", QUERIES)
@pytest.mark.parametrize("other", OTHERS.values(), ids=OTHERS)
def test_others_do_not_change_a_result(path, query, other):
    with streamlog.open(path, sync="off") as cluster, other(path):
        assert query(cluster) == OF_ROWS


@pytest.mark.parametrize("query", QUERIES)
@pytest.mark.parametrize("shared", [False, True])
def test_cluster_that_names_it_reads_changes(path, query, shared):
    with streamlog.open(path, sync="off", shared=shared, ignore_warnings=[NAME]) as cluster:
        assert query(cluster) == OF_CHANGES


def test_read_only_and_asyncio_clusters_that_name_it_read_changes(path):
    async def total():
        async with streamlog.aio.open(path, ignore_warnings=[NAME]) as cluster:
            return (await cluster.sql(SUM))[0].total

    assert asyncio.run(total()) == OF_CHANGES
    with streamlog.open(path, mode="r", ignore_warnings=[NAME]) as cluster:
        assert pull_query(cluster) == OF_CHANGES


@pytest.mark.parametrize(
    "statements",
    [SUM, "CREATE TABLE t AS SELECT key, SUM(value) AS total FROM stock GROUP BY key; SELECT total FROM t"],
    ids=["reading", "writing"],
)
@pytest.mark.parametrize(("flags", "expected"), [([], OF_ROWS), (["--ignore-warnings", NAME], OF_CHANGES)])
def test_only_a_command_that_names_it_reads_changes(path, capsys, statements, flags, expected):
    with streamlog.open(":memory:", ignore_warnings=[NAME]):
        assert main(["sql", statements, "--dir", str(path), *flags]) == 0
    assert str(expected) in capsys.readouterr().out.split()
