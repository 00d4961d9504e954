"""Processing time, NULL keys in the results of nested queries, and the ways in which Flink users write queries."""

from collections import Counter

import pytest

import streamlog
from streamlog.errors import SqlError

EARLIER = "INSERT INTO bids (item, who, price, rowtime) VALUES (1, 'ann', 5, 9), (1, 'bob', 3, 9), (NULL, 'eve', 4, 9)"
LATER = (
    "INSERT INTO bids (item, who, price, rowtime) VALUES (1, 'eve', 8, 9), (1, 'ann', 1, 9), (2, NULL, 7, 9)"
)


def rows(cluster, query):
    result = cluster.sql(query)
    assert not result.warnings
    return Counter(map(tuple, result))


def result_of(cluster, kind, query):
    """Run a query on two batches of records."""
    cluster.sql(
        f"CREATE {kind} result AS {query}; SELECT * FROM result; PAUSE result; {LATER}; RESUME result"
    )
    return rows(cluster, "SELECT * FROM result")


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1}) as cluster:
        cluster.sql(f"CREATE STREAM bids (item INT, who STRING, price INT); {EARLIER}")
        yield cluster


@pytest.mark.parametrize(
    ("kind", "order", "limit", "prices"),
    [
        ("STREAM", "PROCTIME()", 1, [5]),
        ("TABLE", "PROCTIME() DESC", 1, [1]),
        ("TABLE", "PROCTIME() DESC", 3, [1, 8, 3]),
        ("TABLE", "processed DESC", 1, [1]),
        ("TABLE", "processed", 3, [5, 3, 8]),
        ("TABLE", "rowtime DESC", 3, [1, 8, 3]),
        ("TABLE", "rowtime", 3, [5, 3, 8]),
        ("TABLE", "item DESC", 3, [5, 3, 8]),
    ],
)
def test_rows_with_equal_times_are_ranked_by_arrival(cluster, kind, order, limit, prices):
    query = f"""
        WITH timed AS (SELECT *, rowtime, PROCTIME() AS processed FROM bids WHERE item = 1)
        SELECT n, price FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY item ORDER BY {order}) AS n FROM timed)
        WHERE n <= {limit}"""
    assert result_of(cluster, kind, query) == Counter(enumerate(prices, 1))


def test_over_in_processing_time_is_a_stream_in_order_of_arrival(cluster):
    query = """
        SELECT SUM(price) OVER w, LAG(price) OVER w,
            MAX(price) OVER (PARTITION BY item ORDER BY PROCTIME() ROWS 1 PRECEDING)
        FROM bids WHERE item = 1 WINDOW w AS (PARTITION BY item ORDER BY PROCTIME())"""
    assert result_of(cluster, "STREAM", query) == Counter([(5, None, 5), (8, 5, 5), (16, 3, 8), (17, 8, 8)])


@pytest.mark.parametrize("kind", ["INNER", "LEFT", "RIGHT", "FULL"])
@pytest.mark.parametrize("key", [["item"], ["item", "who"]])
def test_null_keys_of_tables_do_not_match(cluster, kind, key):
    columns, on = ", ".join(key), " AND ".join(f"a.{name} = b.{name}" for name in key)
    for name, aggregate in (("a", "MIN"), ("b", "MAX")):
        cluster.sql(
            f"CREATE TABLE {name} AS SELECT {columns}, {aggregate}(price) AS price FROM (SELECT * FROM bids) "
            f"GROUP BY {columns}"
        )
    query = f"SELECT a.item, a.price, b.price FROM a {kind} JOIN b ON {on}"
    found = result_of(cluster, "TABLE", query)
    assert found == rows(cluster, query)
    assert (None, 4, 4) not in found


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT who, price FROM bids ORDER BY price DESC LIMIT 2", [("eve", 8), (None, 7)]),
        ("SELECT item, SUM(price) AS s FROM bids GROUP BY item ORDER BY s LIMIT 1 OFFSET 1 EMIT CHANGES", [(2, 7)]),
        ("SELECT COUNT(*) FROM (SELECT price FROM bids ORDER BY RANDOM() LIMIT 4)", [(4,)]),
        ("SELECT DISTINCT COUNT(*) FROM bids GROUP BY item", [(1,), (4,)]),
        ("WITH c (i, n) AS (SELECT item, COUNT(*) FROM bids GROUP BY item) SELECT i FROM c WHERE n > 1", [(1,)]),
        ("SELECT t.item FROM (SELECT item, price FROM bids) AS t (price, item) WHERE price = 2", [(7,)]),
        ("WITH u (x) AS (SELECT item FROM bids UNION SELECT price FROM bids) SELECT x FROM u WHERE x < 3", [(1,), (2,)]),
        ("SELECT DISTINCT EPOCH_MS(FLOOR(FROM_UNIXTIME(rowtime + 61000) TO MINUTE)), FLOOR(1.5) FROM bids", [(60000, 1)]),
        (
            "SELECT COUNT(*) FROM TABLE(HOP(DATA => TABLE bids, TIMECOL => DESCRIPTOR(rowtime), "
            "SLIDE => INTERVAL '5' MILLISECOND, SIZE => INTERVAL '10' MILLISECOND)) GROUP BY window_start",
            [(6,), (6,)],
        ),
    ],
)  # fmt: skip
def test_standard_forms(cluster, query, expected):
    assert result_of(cluster, "TABLE", query) == Counter(expected)
    assert rows(cluster, query.removesuffix("EMIT CHANGES")) == Counter(expected)


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("SELECT SUM(price) OVER w FROM bids", "there is no window 'w'"),
        ("SELECT price FROM bids QUALIFY ROW_NUMBER() OVER () = 1 EMIT CHANGES", "QUALIFY is not supported"),
        ("WITH c (a, b) AS (SELECT item FROM bids) SELECT a FROM c", "list of 2 column names"),
        ("SELECT item, LAST_VALUE(price) FROM bids GROUP BY item", "use LATEST_BY_OFFSET"),
        ("SELECT 1 FROM bids a WHERE 1 IN (SELECT 1 FROM bids WHERE item = a.item) EMIT CHANGES", "outer query"),
        ("SELECT LEAD(price) OVER (ORDER BY PROCTIME()) FROM bids EMIT CHANGES", "cannot use later rows"),
        ("SELECT price FROM bids ORDER BY price LIMIT 2 EMIT CHANGES", "ORDER BY is not supported"),
        ("CREATE TABLE t AS SELECT price FROM bids ORDER BY price", "ORDER BY is not supported"),
        ("CREATE STREAM s AS SELECT SUM(price) OVER (ORDER BY item) FROM bids", "OVER gives a stream only"),
        ("CREATE VIEW v AS SELECT * FROM bids", "views are not supported"),
        ("CREATE TABLE t (a INT, PRIMARY KEY (a) NOT ENFORCED)", "after the type"),
        ("CREATE STREAM s (a INT, t AS PROCTIME())", "computed columns"),
        (
            "SELECT * FROM TABLE(HOP(TABLE bids, DESCRIPTOR(rowtime), "
            "SIZE => INTERVAL '1' DAY, SLIDE => INTERVAL '1' DAY))",
            "expected SLIDE",
        ),
    ],
)  # fmt: skip
def test_error_names_the_problem(cluster, statement, message):
    with pytest.raises(SqlError, match=message):
        cluster.sql(statement)
