"""Joins, windows and subqueries in pull queries."""

import pytest

import streamlog
from streamlog.errors import SqlError


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:", config={"log.retention.ms": -1}) as cluster:
        cluster.sql("""
            CREATE STREAM orders (id INT KEY, customer STRING, cents INT) WITH (partitions=2);
            CREATE STREAM payments (order_id INT, cents INT);
            CREATE TABLE customers (id STRING PRIMARY KEY, city STRING);
            INSERT INTO customers (id, city, rowtime) VALUES
                ('ann', 'Oulu', 1), ('bob', 'Turku', 1), ('eve', 'Espoo', 1), ('ann', 'Turku', 2);
            INSERT INTO orders (id, customer, cents, rowtime) VALUES
                (1, 'ann', 700, 1000), (2, 'bob', 250, 30000), (3, 'ann', 100, 61000), (4, 'joe', 50, 62000),
                (5, NULL, 10, 190000);
            INSERT INTO payments (order_id, cents, rowtime) VALUES (1, 700, 5000), (3, 60, 62000), (3, 40, 190000);
        """)
        yield cluster


QUERIES = {
    "SELECT o.id, city FROM orders o JOIN customers c ON o.customer = c.id": [
        (1, "Turku"), (2, "Turku"), (3, "Turku"),
    ],
    "SELECT o.id, city FROM orders o LEFT JOIN customers c ON o.customer = c.id WHERE city IS NULL": [
        (4, None), (5, None),
    ],
    "SELECT o.id, c.id FROM orders o RIGHT JOIN customers c ON o.customer = c.id WHERE c.id <> 'ann'": [
        (2, "bob"), (None, "eve"),
    ],
    "SELECT o.id, c.id FROM orders o FULL JOIN customers c ON o.customer = c.id WHERE o.id > 3 OR o.id IS NULL": [
        (4, None), (5, None), (None, "eve"),
    ],
    "SELECT o.id, p.cents FROM orders o LEFT JOIN payments p ON o.id = p.order_id AND p.cents < o.cents WHERE o.id < 4": [
        (1, None), (2, None), (3, 40), (3, 60),
    ],
    "SELECT o.id, p.cents FROM orders o JOIN payments p WITHIN 10 SECONDS ON o.id = p.order_id": [(1, 700), (3, 60)],
    "SELECT o.id, city, p.cents FROM orders o JOIN customers c ON customer = c.id JOIN payments p ON order_id = o.id": [
        (1, "Turku", 700), (3, "Turku", 40), (3, "Turku", 60),
    ],
    "SELECT id, a.n, b.n FROM (SELECT 1 id, 2 n) a JOIN (SELECT 1 id, 3 n) b USING (id)": [(1, 2, 3)],
    "SELECT id, b.n FROM (SELECT 1 id, 2 n) a FULL JOIN (SELECT 4 id, 3 n) b USING (id)": [(1, None), (4, 3)],
    "SELECT COUNT(*) FROM orders a CROSS JOIN orders b": [(25,)],
    "SELECT a.id FROM orders a JOIN orders b ON a.cents > b.cents AND b.id = 1": [],
    "SELECT city, MAX(cents) FROM orders JOIN customers c ON customer = c.id GROUP BY c.city": [("Turku", 700)],
    "SELECT o.id FROM orders o JOIN payments p ON o.id = order_id AND o.cents = p.cents + 0": [(1,)],
    # windows
    "SELECT COUNT(*) AS n FROM orders WINDOW TUMBLING (SIZE 1 MINUTE)": [
        (1, 180_000, 240_000), (2, 0, 60_000), (2, 60_000, 120_000),
    ],
    "SELECT customer, SUM(cents) FROM orders WINDOW TUMBLING (SIZE 1 HOUR) WHERE cents > 50 GROUP BY customer": [
        ("ann", 800, 0, 3_600_000), ("bob", 250, 0, 3_600_000),
    ],
    "SELECT windowstart, COUNT(*) AS n FROM orders WINDOW HOPPING (SIZE 1 MINUTE, ADVANCE BY 30 SECONDS) "
    "WHERE id < 3 GROUP BY 1 = 1": [(0, 2, 60_000), (30_000, 1, 90_000)],
    "SELECT COUNT(*) AS n FROM orders WINDOW SESSION (1 MINUTE)": [(1, 190_000, 190_000), (4, 1_000, 62_000)],
    "SELECT customer, COUNT(*) AS n FROM orders WINDOW SESSION (1 MINUTE) GROUP BY customer HAVING customer = 'ann'": [
        ("ann", 2, 1_000, 61_000),
    ],
    "SELECT city, COUNT(*) FROM orders JOIN customers c ON customer = c.id WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY 1": [
        ("Turku", 1, 60_000, 120_000), ("Turku", 2, 0, 60_000),
    ],
    "SELECT o.windowstart, o.windowend, COUNT(*) FROM orders o WINDOW TUMBLING (SIZE 1 HOUR)": [(0, 3_600_000, 5)],
    # subqueries
    "SELECT id FROM orders WHERE cents > (SELECT AVG(cents) FROM orders)": [(1,), (2,)],
    "SELECT id FROM orders WHERE id NOT IN (SELECT order_id FROM payments)": [(2,), (4,), (5,)],
    "SELECT id FROM orders WHERE id NOT IN (SELECT NULL)": [],
    "SELECT (SELECT id FROM orders WHERE cents > 9000) AS none": [(None,)],
    "WITH big AS (SELECT * FROM orders WHERE cents > 249) SELECT a.id FROM big a JOIN big b ON a.id = b.id": [(1,), (2,)],
    "SELECT id FROM orders WHERE id < 3 UNION SELECT 2 UNION ALL SELECT 2": [(1,), (2,), (2,)],
    "SELECT id FROM orders EXCEPT SELECT order_id FROM payments INTERSECT SELECT 3": [(1,), (2,), (4,), (5,)],
    "SELECT 1 AS x EXCEPT SELECT 2 ORDER BY x": [(1,)],
    "SELECT 1 WHERE 1 = 2": [],
    "SELECT id FROM orders WHERE id IN (SELECT id FROM orders WHERE id > 9)": [],
    "SELECT id FROM orders WHERE id < 3 AND id NOT IN (SELECT id FROM orders WHERE id > 9)": [(1,), (2,)],
    # lambda parameters are not columns
    "SELECT id, TRANSFORM(ARRAY[7], id => id + 1)[1] FROM orders WHERE id < 3": [(1, 8), (2, 8)],
    "SELECT TRANSFORM(COLLECT_LIST(id), x => x * 2) FROM orders WHERE id < 3": [([2, 4],)],
    "SELECT SUM(10) FILTER (WHERE id < 3) FROM orders": [(20,)],
    # window functions
    "SELECT *, ROW_NUMBER() OVER (ORDER BY cents DESC) AS n FROM orders WHERE id < 3": [
        (1, "ann", 700, 1), (2, "bob", 250, 2),
    ],
    "SELECT id, LAG(cents, 1, 0) OVER (PARTITION BY customer ORDER BY id) FROM orders WHERE customer = 'ann'": [
        (1, 0), (3, 700),
    ],
    "SELECT customer, RANK() OVER (ORDER BY COUNT(*) DESC) FROM orders GROUP BY customer": [
        ("ann", 1), ("bob", 2), ("joe", 2), (None, 2),
    ],
    "SELECT id, SUM(cents) OVER (ORDER BY id ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING) FROM orders": [
        (1, 950), (2, 1050), (3, 400), (4, 160), (5, 60),
    ],
    "SELECT id, NTILE(2) OVER (ORDER BY id), LAST_VALUE(id) OVER (ORDER BY id > 3) FROM orders": [
        (1, 1, 3), (2, 1, 3), (3, 1, 3), (4, 2, 5), (5, 2, 5),
    ],
    # EXPLODE
    "SELECT id, EXPLODE(ARRAY[customer, 'all']) AS who FROM orders WHERE id < 3 ORDER BY who DESC, id LIMIT 3": [
        (1, "all"), (1, "ann"), (2, "bob"),
    ],
    "SELECT n, COUNT(*) FROM (SELECT EXPLODE(GENERATE_SERIES(1, id)) AS n FROM orders) WHERE n > 3 GROUP BY n": [
        (4, 2), (5, 1),
    ],
    # ORDER BY, LIMIT and DISTINCT
    "SELECT id FROM orders ORDER BY customer DESC NULLS FIRST, id LIMIT 2 OFFSET 1": [(2,), (4,)],
    "SELECT DISTINCT * FROM (SELECT cents > 60 AS big FROM orders)": [(False,), (True,)],
}  # fmt: skip


@pytest.mark.parametrize("query", QUERIES)
def test_query_result(cluster, query):
    assert sorted(map(tuple, cluster.sql(query)), key=str) == QUERIES[query]


def test_join_keeps_the_order_of_the_first_source(cluster):
    found = cluster.sql(
        "SELECT o.id, p.cents FROM orders o LEFT JOIN payments p ON o.id = order_id WHERE o.id IN (1, 3, 5)"
    )
    expected = [row.id for row in cluster.sql("SELECT id FROM orders WHERE id IN (1, 3, 5)")]
    assert list(dict.fromkeys(row.id for row in found)) == expected


def test_star_expands_to_the_columns_of_all_sources(cluster):
    assert cluster.sql("SELECT * FROM orders o JOIN customers c ON customer = c.id").columns == (
        *("id", "customer", "cents"),
        *("id_2", "city"),
    )
    assert cluster.sql("SELECT * FROM (SELECT 1 a, 2 b) x JOIN (SELECT 1 a, 3 c) y USING (a)").columns == (
        "a",
        "b",
        "c",
    )


@pytest.mark.parametrize(
    ("query", "message"),
    [
        (
            "SELECT id FROM orders o JOIN customers c ON customer = c.id",
            "id is ambiguous: write o.id or c.id",
        ),
        ("SELECT 1 FROM orders JOIN orders ON 1 = 1", "two sources are named orders"),
        ("SELECT 1 FROM orders o JOIN customers c ON o.town = c.id", "column 'town'"),
        ("SELECT id FROM orders WINDOW TUMBLING (SIZE 1 MINUTE)", "WINDOW requires GROUP BY"),
        (
            "SELECT COUNT(*) FROM (SELECT 1 a) WINDOW TUMBLING (SIZE 1 MINUTE)",
            "WINDOW requires a stream",
        ),
        ("SELECT * orders", "expected , or FROM"),
        (
            "SELECT EXPLODE(ARRAY[id]), ROW_NUMBER() OVER () FROM orders",
            "EXPLODE cannot be combined with OVER",
        ),
        (
            "SELECT EXPLODE(ARRAY[id]), COUNT(*) FROM orders GROUP BY 1",
            "EXPLODE ",
        ),
        ("SELECT id FROM orders PARTITION BY id", "PARTITION BY requires a persistent query"),
        (
            "SELECT id FROM orders WHERE id = (SELECT id FROM orders)",
            "must return at most one row, not 5",
        ),
        (
            "SELECT id FROM orders WHERE id IN (SELECT * FROM orders)",
            "must return one column, not 3",
        ),
        (
            "SELECT id FROM orders UNION SELECT * FROM orders",
            "both sides of UNION must have the same number of columns, not 1 and 3",
        ),
        (
            "SELECT RNK() OVER (ORDER BY id) FROM orders",
            "did you mean RANK?",
        ),
        (
            "SELECT SUM(id) OVER (ORDER BY id RANGE id PRECEDING) FROM orders",
            "non-negative number",
        ),
        ("SELECT LEN(DISTINCT customer) FROM orders", "COUNT, SUM"),
        ("SELECT PERCENTILE(cents) FROM orders", "PERCENTILE takes 2 arguments, not 1"),
        ("SELECT PERCENTILE(cents, 9) OVER () FROM orders", "expected a fraction from 0 to 1"),
        ("SELECT ARG_MIN(id) OVER (ORDER BY id) FROM orders", "ARG_MIN takes 2 arguments"),
        ("SELECT NTILE(0) OVER (ORDER BY id) FROM orders", "must be at least 1"),
        ("SELECT LAG(id, 1.5) OVER (ORDER BY id) FROM orders", "expected an integer"),
        (f"SELECT {'1' * 5_000}", "5,000 characters"),
        (
            "SELECT PERCENTILE(cents, 95) FROM orders",
            "this argument of PERCENTILE must be",
        ),
        (
            "SELECT id FROM orders WHERE NOW() > 'yesterday'",
            "'yesterday' is not a valid date or timestamp; write it as '2026-01-05 10:00:00'",
        ),
    ],
)
def test_invalid_query_is_rejected(cluster, query, message):
    with pytest.raises(SqlError) as raised:
        cluster.sql(query)
    assert message in str(raised.value) and "^" in str(raised.value)
