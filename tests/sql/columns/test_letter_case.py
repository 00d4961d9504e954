"""Columns whose names differ only in case stay distinct."""

import pytest

from streamlog.errors import SqlError
from tests.sql.typed_records import memory_cluster, rows, store_old_entry, write


@pytest.fixture(params=["inferred", "declared"])
def cluster(request):
    with memory_cluster() as cluster:
        cluster.create_topic("t", partitions=2)
        write(
            cluster,
            "t",
            ("a", '{"s":"x","q":1,"Q":200}'),
            ("b", '{"s":"x","q":2,"Q":100}'),
            ("d", '{"s":"y","q":3}'),
        )
        if request.param == "declared":
            cluster.sql('CREATE STREAM t (s STRING, "q" BIGINT, "Q" BIGINT)')
        yield cluster


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ('SELECT SUM("q"), SUM("Q"), COUNT(Q), MAX(q) + MAX(Q) FROM t', [(6, 300, 2, 203)]),
        ("SELECT DISTINCT q, Q FROM t ORDER BY q", [(1, 200), (2, 100), (3, None)]),
        ("SELECT q FROM t ORDER BY Q", [(2,), (1,), (3,)]),
        ("SELECT Q, q FROM t GROUP BY q, Q ORDER BY Q LIMIT 1", [(100, 2)]),
        ("SELECT s FROM t GROUP BY S HAVING SUM(Q) > SUM(q)", [("x",)]),
        ("SELECT Q FROM (SELECT DISTINCT * FROM t) WHERE q = 1", [(200,)]),
        ("WITH u AS (SELECT q AS n, Q AS N FROM t) SELECT N FROM u WHERE n = 2", [(100,)]),
        ("SELECT 1 IN (SELECT q FROM t), 1 IN (SELECT Q FROM t)", [(True, None)]),
        ("SELECT (SELECT MAX(q) FROM t), (SELECT MAX(Q) FROM t)", [(3, 200)]),
        ("SELECT Q FROM t JOIN (SELECT 2 AS q) u USING (q)", [(100,)]),
        ("SELECT STRUCT(q := q, Q := Q)->q FROM t WHERE Q = 100", [(2,)]),
        ("SELECT EXPLODE(ARRAY[q]) + EXPLODE(ARRAY[Q]) FROM t WHERE q = 1", [(201,)]),
    ],
)
def test_pull_query(cluster, query, expected):
    assert rows(cluster, query) == expected


@pytest.mark.parametrize(
    ("kind", "query"),
    [
        ("STREAM", "SELECT * FROM t"),
        ("STREAM", "SELECT s, Q, q FROM t PARTITION BY Q"),
        ("STREAM", "SELECT * FROM (SELECT s, q, Q FROM t)"),
        ("TABLE", "SELECT s, SUM(q) AS q, SUM(Q) + 1 AS Q FROM t WHERE s = 'x' GROUP BY s"),
        ("TABLE", "SELECT q, MAX(Q) AS Q FROM t GROUP BY q"),
        ("TABLE", "SELECT MAX(q) AS q, MAX(Q) AS Q FROM (SELECT * FROM t)"),
        ("TABLE", "SELECT SUM(q) OVER (PARTITION BY s) AS q, SUM(Q) OVER (PARTITION BY s) AS Q FROM t"),
    ],
)
def test_persistent_query(cluster, kind, query):
    cluster.sql(f"CREATE {kind} kept AS {query}")
    for outer in ("SELECT q, Q FROM {} ORDER BY 1, 2", "SELECT q FROM {} WHERE Q = 100"):
        assert rows(cluster, outer.format("kept")) == rows(
            cluster, outer.format(f"({query.removesuffix(' PARTITION BY Q')})")
        )


def test_stored_query_keeps_its_columns(cluster):
    query = "SELECT q, Q, TIMESTAMPDIFF(DAY, -1, 1) FROM t WHERE q = 1"
    create = "CREATE STREAM old (q BIGINT, Q_2 BIGINT, timestampdiff BIGINT)"
    store_old_entry(cluster, "old", create, query, semantics=2)
    assert rows(cluster, "SELECT q, Q_2, timestampdiff FROM old") == [(1, 200, 0)]
    assert "differ only in case were confused" in str(rows(cluster, "EXPLAIN old"))


def test_result_names(cluster):
    (row,) = cluster.sql("SELECT q, Q FROM t WHERE q = 1")
    assert (row.q, row.Q) == (1, 200)
    assert cluster.sql("SELECT * FROM (SELECT 1 AS id) a, (SELECT 2 AS ID) b").columns == ("id", "ID_2")


def test_insert_names_each_column():
    with memory_cluster() as cluster:
        cluster.sql(
            'CREATE STREAM t ("ab" INT, "AB" INT); INSERT INTO t (AB) VALUES (2); INSERT INTO t (ab) VALUES (1)'
        )
        assert rows(cluster, "SELECT ab, AB FROM t") == [(None, 2), (1, None)]
        with pytest.raises(SqlError, match=r"ambiguous: write t\.ab or t\.AB"):
            cluster.sql("SELECT Ab FROM t")


def test_quoted_name_finds_a_field_that_the_sample_lacks():
    with memory_cluster() as cluster:
        write(cluster, "t", *['{"q":1}'] * 1_100, '{"q":1,"Q":50}')
        assert rows(cluster, 'SELECT SUM("Q") FROM t') == [(50,)]
