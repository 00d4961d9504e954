"""EXISTS and correlated subqueries agree with DuckDB, run once, and are rejected with advice in other forms."""

import random

import pytest

from streamlog.errors import SqlError
from tests.sql.pull.oracle import databases, random_rows
from tests.sql.typed_records import memory_cluster, rows, write

CORRELATIONS = [
    "b.k = a.k", "a.n = b.n", "b.k = a.k AND b.s = a.s", "b.n + 1 = a.n * 2", "b.x = a.k", "b.d = a.x", "b.day = a.t",
    "b.k = a.k AND b.n > 10", "b.k = a.k AND a.n > 10", "a.k = 1", "b.n > 20", "b.n > 99",
    "b.k = a.k AND EXISTS (SELECT 1 FROM b c WHERE c.n = b.id)",
    "b.n = (SELECT MAX(c.n) FROM b c WHERE c.k = b.k) AND b.s = a.s",
]  # fmt: skip
SUBQUERIES = [
    "EXISTS (SELECT * FROM b WHERE {})",
    "NOT EXISTS (SELECT a.id FROM b WHERE {})",
    "EXISTS (SELECT COUNT(*) FROM b WHERE {})",
    "EXISTS (SELECT 1 FROM b WHERE {} LIMIT 1 OFFSET 2)",
    "EXISTS (SELECT b.s FROM b WHERE {} GROUP BY b.s HAVING COUNT(*) > 1)",
    "EXISTS (SELECT 1 FROM b JOIN a other ON other.id = b.id WHERE {})",
    "a.n IN (SELECT b.n FROM b WHERE {})",
    "a.n NOT IN (SELECT b.n FROM b WHERE {})",
    "a.k NOT IN (SELECT COUNT(*) FROM b WHERE {})",
    "a.s IN (SELECT DISTINCT b.s FROM b WHERE {} ORDER BY 1 LIMIT 2)",
    "(SELECT COUNT(*) FROM b WHERE {}) = 0",
    "(SELECT COUNT(DISTINCT b.s) + 1 FROM b WHERE {}) > a.k",
    "(SELECT COUNT(*) FROM b WHERE {} HAVING COUNT(*) < 2) IS NULL",
    "(SELECT COALESCE(SUM(b.n), -1) FROM b WHERE {}) < a.n",
    "(SELECT AVG(b.n) FROM b WHERE {}) >= a.n",
    "(SELECT MAX(b.t) FROM b WHERE {}) > a.t",
    "(SELECT b.s FROM b WHERE {} ORDER BY b.id DESC LIMIT 1) < a.s",
    "(SELECT SUM(b.n) OVER (ORDER BY b.id) FROM b WHERE {} ORDER BY b.id LIMIT 1 OFFSET 1) > a.n",
]
QUERIES = [
    "SELECT id, {} FROM a",
    "SELECT id FROM a WHERE {}",
    "SELECT id FROM a WHERE k = 2 OR NOT ({})",
    "SELECT k, COUNT(*) FILTER (WHERE {}) FROM a GROUP BY k",
    "SELECT a.id, j.n FROM a LEFT JOIN b j ON j.id = a.id WHERE {}",
]


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 40))]
)
def test_subqueries_agree_with_duckdb(seed):
    rng = random.Random(seed)
    outer, inner = [(25, 30), (25, 5), (6, 0), (0, 6)][seed % 4]
    with databases(a=random_rows(rng, outer), b=random_rows(rng, inner)) as compare:
        for subquery in SUBQUERIES * (3 if outer and inner else 1):
            compare(rng.choice(QUERIES).format(subquery.format(rng.choice(CORRELATIONS))))


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        cluster.sql("""
            CREATE STREAM orders (id INT, total INT) WITH (partitions=2);
            CREATE STREAM payments (order_id INT, cents INT) WITH (partitions=2);
            INSERT INTO orders VALUES (1, 70), (2, 5), (3, 9);
            INSERT INTO payments VALUES (1, 30), (1, 40), (3, 1), (NULL, 5);
        """)
        yield cluster


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT id FROM orders WHERE total = (SELECT SUM(cents) FROM payments WHERE order_id = id)", [(1,)]),
        ("SELECT (SELECT cents FROM payments WHERE order_id = id) FROM orders WHERE id > 1 ORDER BY id", [(None,), (1,)]),
        ("SELECT id FROM orders ORDER BY (SELECT COUNT(*) FROM payments WHERE order_id = id)", [(2,), (3,), (1,)]),
        (
            "SELECT (SELECT COUNT(*) AS n FROM payments WHERE order_id = id HAVING n < 2) FROM orders ORDER BY id",
            [(None,), (0,), (1,)],
        ),
        ("SELECT id FROM orders ORDER BY (SELECT 7), id DESC", [(3,), (2,), (1,)]),
        ("SELECT id FROM orders GROUP BY id HAVING EXISTS (SELECT 1 FROM payments WHERE cents = SUM(total))", [(2,)]),
        (
            "SELECT EXISTS (SELECT 1 FROM payments WHERE order_id = id), COUNT(*) FROM orders "
            "GROUP BY EXISTS (SELECT 1 FROM payments WHERE order_id = id) ORDER BY 2",
            [(False, 1), (True, 2)],
        ),
        ("SELECT id FROM orders a JOIN orders b USING (id) WHERE id = (SELECT MAX(id) FROM orders)", [(3,)]),
    ],
)  # fmt: skip
def test_subquery_in_each_clause(cluster, query, expected):
    assert rows(cluster, query) == expected


def test_subquery_reads_its_source_once(cluster):
    seen = []
    cluster.sql.function(lambda cents: seen.append(cents) or cents, name="noted_cents")
    cluster.sql("SELECT (SELECT SUM(noted_cents(cents)) FROM payments WHERE order_id = id) FROM orders")
    assert sorted(seen) == [1, 5, 30, 40]


def test_keys_of_undeclared_topics_are_compared_as_in_a_join(cluster):
    write(cluster, "events", '{"ref":"1","v":2}', '{"ref":1.0,"v":0.5}', '{"ref":"x"}', '{"ref":[1]}')
    query = "SELECT id, (SELECT SUM(v) / 2 FROM events WHERE ref = id) FROM orders ORDER BY id"
    assert rows(cluster, query) == [(1, 1.25), (2, None), (3, None)]


def test_rare_field_of_the_subquery_hides_the_outer_column(cluster):
    write(cluster, "events", *['{"ref":1}'] * 1_100, '{"ref":8,"id":8}')
    assert rows(
        cluster, "SELECT COUNT(*) FROM orders WHERE EXISTS (SELECT 1 FROM events WHERE ref = id)"
    ) == [(3,)]


@pytest.mark.parametrize(
    ("subquery", "message"),
    [
        ("(SELECT cents FROM payments WHERE order_id = o.id)", "at most one row, not 2"),
        ("(SELECT * FROM payments WHERE order_id = o.id)", "one column, not 2"),
        ("EXISTS (SELECT 1 FROM payments WHERE order_id > o.id)", "JOIN the sources"),
        ("EXISTS (SELECT 1 FROM payments WHERE order_id = o.id OR cents = 5)", "JOIN the sources"),
        ("EXISTS (SELECT 1 FROM payments WHERE orderid = o.id)", "did you mean order_id"),
        ("EXISTS (SELECT 1 FROM payments WHERE CAST(cents AS STRING) = o.id)", "cannot be compared"),
        ("(SELECT SUM(cents) - o.total FROM payments WHERE order_id = o.id)", "out of the subquery"),
        ("EXISTS (SELECT 1 FROM (SELECT * FROM payments WHERE order_id = o.id))", "its own WHERE"),
        ("EXISTS (SELECT 1 FROM payments WHERE order_id = o.id) FROM orders EMIT CHANGES --", "LEFT JOIN"),
    ],
)
def test_other_correlations_are_rejected(cluster, subquery, message):
    with pytest.raises(SqlError, match=message):
        cluster.sql(f"SELECT {subquery} FROM orders o")
