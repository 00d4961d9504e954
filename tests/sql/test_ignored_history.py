"""Ignoring `query-reads-history` changes no result."""

import asyncio

import pytest

import streamlog
import streamlog.aio
from streamlog.cli import main

NAME = "query-reads-history"
SUM = "SELECT SUM(value) AS total FROM stock"
OF_ROWS = 20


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


QUERIES = [pull_query, lookup, persistent_query]


@pytest.mark.parametrize("query", QUERIES)
@pytest.mark.parametrize("shared", [False, True])
def test_cluster_that_names_it_reads_rows(path, query, shared):
    with streamlog.open(path, sync="off", shared=shared, ignore_warnings=[NAME]) as cluster:
        assert query(cluster) == OF_ROWS


def test_read_only_and_asyncio_clusters_that_name_it_read_rows(path):
    async def total():
        async with streamlog.aio.open(path, ignore_warnings=[NAME]) as cluster:
            return (await cluster.sql(SUM))[0].total

    assert asyncio.run(total()) == OF_ROWS
    with streamlog.open(path, mode="r", ignore_warnings=[NAME]) as cluster:
        assert pull_query(cluster) == OF_ROWS


@pytest.mark.parametrize(
    "statements",
    [SUM, "CREATE TABLE t AS SELECT key, SUM(value) AS total FROM stock GROUP BY key; SELECT total FROM t"],
    ids=["reading", "writing"],
)
def test_command_that_names_it_reads_rows(path, capsys, statements):
    assert main(["sql", statements, "--dir", str(path), "--ignore-warnings", NAME]) == 0
    assert str(OF_ROWS) in capsys.readouterr().out.split()
