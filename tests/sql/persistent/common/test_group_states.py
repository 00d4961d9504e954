"""Aggregates over changing tables match DuckDB, and stored distinct counts of earlier releases continue."""

import random
from datetime import date
from decimal import Decimal
from math import inf

import pytest

import streamlog
from streamlog.errors import SqlError
from streamlog.sql.functions import accumulators

COLUMNS = "g STRING, n BIGINT, x DOUBLE, price DECIMAL(6, 2), name STRING, day DATE"
CALLS = {
    "MIN(n)": None,
    "MAX(x)": None,
    "MAX(price)": None,
    "MIN(name)": None,
    "MAX(day)": None,
    "COUNT(DISTINCT name)": None,
    "COUNT(DISTINCT price)": None,
    "COUNT(DISTINCT day) FILTER (WHERE n > 2)": None,
    "SUM(n)": None,
    "SUM(x)": None,
    "AVG(x)": None,
    "SUM(price)": None,
    "SUM(DISTINCT n)": None,
    "SUM(DISTINCT price)": None,
    "MEDIAN(n)": None,
    "PERCENTILE_DISC(price, 0.5)": "QUANTILE_DISC(price, 0.5)",
    "ARG_MAX(n * 2, n)": None,
    "TOPK(price, 2)": "COALESCE(MAX(price, 2), [])",
    "TOPKDISTINCT(n, 2)": "LIST_REVERSE_SORT(LIST_DISTINCT(LIST(n)))[:2]",
    "TOPK(n, n + 1, 2)": "COALESCE(MAX_BY({'sort_col': n, 'col0': n + 1}, n, 2), [])",
    "ARRAY_SORT(COLLECT_SET(name))": "LIST_SORT(LIST_DISTINCT(LIST(name)))",
}
"""Each call, and DuckDB's form of it if that differs."""


def random_row(rng):
    choices = (
        [0, 1, 2, 3, 7],
        [0.5, -2.0, 4.25],
        [Decimal("9.50"), Decimal("12.35"), Decimal("-1.00")],
        ["", "ann", "bob"],
        [date(2026, 1, 2), date(2025, 12, 31)],
    )
    return (rng.choice("abcd"), *(rng.choice([None, *some]) for some in choices))


def send(cluster, changes):
    names = [column.split()[0] for column in COLUMNS.replace(", 2", "").split(", ")]
    with cluster.producer(key_serializer="str", value_serializer="json") as producer:
        for key, row in changes:
            producer.send("items", row and dict(zip(names, row, strict=True)), key=key)


@pytest.mark.parametrize("partitions", [1, 4])
def test_aggregates_over_a_changing_table_match_duckdb(tmp_path, partitions):
    duckdb = pytest.importorskip("duckdb")
    rng, current = random.Random(partitions), {}
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("items", partitions=partitions)
        cluster.sql(f"CREATE TABLE items (id STRING PRIMARY KEY, {COLUMNS})")
        calls = ", ".join(f"{call} AS c{number}" for number, call in enumerate(CALLS))
        cluster.sql(f"CREATE TABLE result AS SELECT g, {calls} FROM items GROUP BY g")
    for deleted in (0.1, 0.3, 0.8):
        with streamlog.open(tmp_path, sync="off") as cluster, duckdb.connect() as oracle:
            for _ in range(2):
                changes = [
                    (f"k{rng.randrange(16)}", None if rng.random() < deleted else random_row(rng))
                    for _ in range(20)
                ]
                send(cluster, changes)
                current.update(changes)
                oracle.execute(f"CREATE OR REPLACE TABLE items ({COLUMNS})")
                for row in filter(None, current.values()):
                    oracle.execute("INSERT INTO items VALUES (?, ?, ?, ?, ?, ?)", row)
                calls = ", ".join(other or call for call, other in CALLS.items())
                expected = oracle.execute(f"SELECT g, {calls} FROM items GROUP BY g ORDER BY g").fetchall()
                assert [tuple(row) for row in cluster.sql("SELECT * FROM result ORDER BY g")] == expected


@pytest.mark.parametrize("outlier", [1e30, inf])
def test_a_retracted_outlier_does_not_affect_a_sum(outlier):
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE TABLE items (id STRING PRIMARY KEY, x DOUBLE) WITH (partitions=1)")
        cluster.sql("CREATE TABLE result AS SELECT SUM(x) AS total, MAX(x) AS high FROM items")
        for key, value, expected in (("a", 0.25, 0.25), ("b", outlier, outlier), ("b", None, 0.25)):
            cluster.sql("INSERT INTO items VALUES (?, ?)", key, value)
            assert [tuple(row) for row in cluster.sql("SELECT total, high FROM result")] == [(expected,) * 2]


def test_an_aggregate_that_depends_on_order_is_rejected_on_a_table():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE TABLE items (id STRING PRIMARY KEY, x DOUBLE) WITH (partitions=1)")
        with pytest.raises(SqlError, match="depends on the order of the rows"):
            cluster.sql("CREATE TABLE result AS SELECT EARLIEST_BY_OFFSET(x) AS x FROM items")


@pytest.mark.parametrize("window", ["", "WINDOW TUMBLING (SIZE 100000 DAYS)"])
def test_distinct_counts_that_were_stored_as_lists_continue(tmp_path, monkeypatch, window):
    rng, rows = random.Random(1), []
    query = (
        "SELECT g, COUNT(DISTINCT n) AS a, COUNT(DISTINCT price) AS b, COUNT(DISTINCT day) AS c, "
        f"COUNT(DISTINCT name) FILTER (WHERE x > 0) AS d FROM items {window} GROUP BY g"
    )
    for is_old in (True, False, False):
        with monkeypatch.context() as patch, streamlog.open(tmp_path, sync="off") as cluster:
            if is_old:
                patch.setattr(accumulators.CountDistinct, "with_members", lambda self, is_table: self)
                patch.setattr("streamlog.streams.deployment.lifecycle.upgrade_forms", lambda *_: [])
                cluster.sql(f"CREATE STREAM items ({COLUMNS}) WITH (partitions=2)")
                cluster.sql(f"CREATE TABLE result AS {query}")
            new = [random_row(rng) for _ in range(12 if is_old else 5)]
            send(cluster, [(None, row) for row in new])
            rows += new
            expected = [
                (
                    g,
                    *(len({row[index] for row in rows if row[0] == g} - {None}) for index in (1, 3, 5)),
                    len({row[4] for row in rows if row[0] == g and (row[2] or 0) > 0} - {None}),
                )
                for g in sorted({row[0] for row in rows})
            ]
            assert [
                tuple(row) for row in cluster.sql("SELECT g, a, b, c, d FROM result ORDER BY g")
            ] == expected
