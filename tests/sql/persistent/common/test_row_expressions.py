"""Undeclared columns in persistent queries, whose types are known only as records arrive."""

import pytest

import streamlog

COUNT = "SELECT a, COUNT(*) AS n FROM x GROUP BY a"
TWO = "SELECT a, rowpartition AS p, COUNT(*) AS n FROM x GROUP BY a, rowpartition"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("x")
        yield cluster


def add(cluster, *values):
    with cluster.producer(value_serializer="json") as producer:
        for value in values:
            producer.send("x", {"a": value}).result()


@pytest.mark.parametrize(
    ("values", "groups"),
    [
        ([5, 5.0, 5, 5.5], {"5": 3, "5.5": 1}),
        ([5.5, 5, 5.0], {"5.0": 2, "5.5": 1}),
        ([1, 2.5, True, 1.0], {"1": 3, "2.5": 1}),
        (["x", 5, 5.0], {"5": 2, "x": 1}),
        ([5, "5", "5.5", 5.5], {"5": 2, "5.5": 2}),
        (["5", 5, "5.0"], {"5": 2, "5.0": 1}),
        ([[1], [1.0], [2]], {"[1]": 2, "[2]": 1}),
    ],
)
def test_equal_numbers_form_one_group_across_batches(cluster, values, groups):
    add(cluster, values[0])
    cluster.sql(f"CREATE TABLE one AS {COUNT}; CREATE TABLE two AS {TWO}")
    for value in values[1:]:
        add(cluster, value)
        cluster.sql("SELECT * FROM one")  # Process each record in its own batch.
    for table in ("one", "two"):
        assert {str(row.a): row.n for row in cluster.sql(f"SELECT * FROM {table}")} == groups
    assert sorted(row.n for row in cluster.sql(COUNT)) == sorted(groups.values())


def test_inferred_integer_column_accepts_fractions(cluster):
    add(cluster, 5)
    cluster.sql("CREATE TABLE t AS SELECT SUM(a) AS s, MAX(a) AS m, COLLECT_LIST(a) AS l FROM x")
    cluster.sql("CREATE STREAM twice AS SELECT a * 2 AS a FROM x")
    add(cluster, 5.25)
    assert [tuple(row) for row in cluster.sql("SELECT s, m, l FROM t")] == [(10.25, 5.25, [5, 5.25])]
    assert [row.a for row in cluster.sql("SELECT a FROM twice")] == [10, 10.5]


def test_aggregates_omit_a_record_with_a_string_among_numbers(cluster):
    add(cluster, 5)
    cluster.sql("CREATE TABLE t AS SELECT SUM(a) AS s, MAX(a) AS m, AVG(a) AS mean, COUNT(*) AS n FROM x")
    add(cluster, "n/a", 7)
    assert [tuple(row) for row in cluster.sql("SELECT s, m, mean, n FROM t")] == [(12, 7, 6.0, 2)]
