"""Subqueries, window table functions and general joins in persistent and push queries."""

from collections import Counter
from contextlib import closing
from datetime import datetime, timedelta

import pytest

import streamlog
from streamlog.errors import SqlError
from streamlog.sql.functions.registry import FUNCTIONS

START = datetime(2026, 1, 1)
DECLARATIONS = """
CREATE STREAM bids (item INT, who STRING, price INT, t TIMESTAMP, WATERMARK FOR t AS t - INTERVAL '2' SECOND);
CREATE STREAM items (id INT, kind STRING, ends TIMESTAMP, t TIMESTAMP, WATERMARK FOR t AS t - INTERVAL '2' SECOND);
CREATE TABLE people (name STRING PRIMARY KEY, city STRING);
"""
TEN = "INTERVAL '10' SECOND"
TUMBLE = f"TABLE(TUMBLE(TABLE bids, DESCRIPTOR(t), {TEN}))"
COUNTS = "SELECT item, COUNT(*) AS n FROM bids GROUP BY item"


def at(seconds):
    return START + timedelta(seconds=seconds)


def bid(cluster, item, who, price, seconds):
    cluster.sql("INSERT INTO bids VALUES (?, ?, ?, ?)", item, who, price, at(seconds))


def rows(cluster, query):
    return Counter(map(tuple, cluster.sql(query)))


def plan(cluster, query):
    return "\n".join(row.plan for row in cluster.sql(f"EXPLAIN {query}"))


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1}) as cluster:
        cluster.sql(DECLARATIONS)
        cluster.sql("INSERT INTO people (name, city, rowtime) VALUES ('ann', 'Oulu', 1), ('bob', 'Turku', 1)")
        cluster.sql("INSERT INTO items VALUES (1, 'a', ?, ?), (2, 'b', ?, ?)", at(12), at(0), at(30), at(2))
        for row in [
            (1, "ann", 5, 1),
            (2, "bob", 9, 4),
            (1, "eve", 7, 3),
            (1, "bob", 8, 13),
            (None, None, 2, 14),
        ]:
            bid(cluster, *row)
        yield cluster


@pytest.mark.parametrize(
    ("kind", "query"),
    [
        ("STREAM", "SELECT DISTINCT item FROM bids"),
        (
            "STREAM",
            "SELECT item, who FROM bids UNION ALL SELECT id, NULL FROM items UNION ALL (SELECT 0, 'x' FROM items)",
        ),
        ("TABLE", "SELECT item FROM bids UNION ALL SELECT item FROM bids"),
        ("STREAM", "SELECT x * 2 AS y FROM (SELECT EXPLODE(ARRAY[price, item]) AS x FROM bids) WHERE x > 1"),
        ("STREAM", "SELECT * FROM (SELECT id AS item, kind FROM items) i JOIN bids USING (item)"),
        ("STREAM", "SELECT price, kind FROM items i, bids b WHERE id = item AND b.t BETWEEN i.t AND ends"),
        ("STREAM", "SELECT price, kind FROM items i JOIN bids b WITHIN 2 SECONDS ON id = item AND price > 5"),
        ("STREAM", "SELECT price, city FROM bids LEFT JOIN people ON who = name AND city <> 'Oulu'"),
        (
            "STREAM",
            "SELECT price, city FROM (SELECT *, PROCTIME() AS now FROM bids) b "
            "JOIN people FOR SYSTEM_TIME AS OF b.now AS p ON who = name",
        ),
        ("TABLE", "SELECT price, city FROM bids FULL JOIN (SELECT * FROM people) p ON who = name"),
        ("TABLE", "SELECT a.name, b.name FROM people a JOIN people b ON a.city <= b.city"),
        ("TABLE", f"SELECT n, COUNT(*) AS items FROM ({COUNTS}) GROUP BY n"),
        ("TABLE", f"SELECT * FROM ({COUNTS} ORDER BY n DESC, item LIMIT 2 OFFSET 1)"),
        ("TABLE", "SELECT item, RANK() OVER (ORDER BY SUM(price)) AS place FROM bids GROUP BY item"),
        ("TABLE", "SELECT price FROM bids WHERE price > (SELECT AVG(price) FROM bids)"),
        ("STREAM", "SELECT price FROM bids WHERE item IN (SELECT id FROM items WHERE kind = 'a')"),
        (
            "STREAM",
            "SELECT price FROM (SELECT price, rowtime FROM bids) WHERE rowtime > '2026-01-01 00:00:03'",
        ),
        (
            "TABLE",
            "SELECT item, SUM(price) AS total FROM (SELECT item, price, rowtime FROM bids) "
            "WINDOW HOPPING (SIZE 10 SECONDS, ADVANCE BY 5 SECONDS) GROUP BY item",
        ),
        (
            "TABLE",
            f"SELECT window_start, COUNT(*) AS n FROM TUMBLE(TABLE items, DESCRIPTOR(ends), {TEN}) GROUP BY window_start",
        ),
        (
            "TABLE",
            "SELECT item, window_start, window_end, COUNT(*) AS n FROM TABLE(SESSION(TABLE bids PARTITION BY item, "
            "DESCRIPTOR(t), INTERVAL '3' SECOND)) GROUP BY item, window_start, window_end",
        ),
        (
            "TABLE",
            f"SELECT who, b.price FROM bids b JOIN (SELECT MAX(price) AS most, window_end AS e FROM {TUMBLE} "
            f"GROUP BY window_start, window_end) m ON price = most WHERE t BETWEEN e - {TEN} AND e",
        ),
    ],
)
def test_result_follows_the_pull_query(cluster, kind, query):
    cluster.sql(f"CREATE {kind} result AS {query}")
    assert rows(cluster, "SELECT * FROM result") == rows(cluster, query) != Counter()
    for row in [(2, "ann", 30, 15), (2, "ann", 1, 14), (3, "bob", 30, 26)]:
        bid(cluster, *row)
    assert rows(cluster, "SELECT * FROM result") == rows(cluster, query)


def test_final_windows_close_through_a_filter_and_a_second_aggregation(cluster):
    counts = f"SELECT item, window_end, COUNT(*) AS n FROM {TUMBLE} WHERE price > 0 GROUP BY item, window_end"
    cluster.sql(
        f"CREATE STREAM most AS SELECT window_end, MAX(n) FROM ({counts}) GROUP BY window_end EMIT FINAL"
    )
    assert list(cluster.sql("SELECT * FROM most")) == [(at(10), 2)]
    bid(cluster, 1, "ann", 0, 21)
    assert list(cluster.sql("SELECT * FROM most")) == [(at(10), 2)]
    bid(cluster, 1, "ann", 0, 23)
    assert list(cluster.sql("SELECT * FROM most")) == [(at(10), 2), (at(20), 1)]


@pytest.mark.parametrize("partitions", [1, 3])
def test_join_waits_for_the_windows_of_an_idle_input(partitions):
    counts = f"(SELECT TUMBLE_END(t, {TEN}) AS e, COUNT(*) AS n FROM {{}} GROUP BY TUMBLE(t, {TEN}))"
    with streamlog.open(":memory:", sync="off") as cluster:
        for name in "ab":
            cluster.sql(
                f"CREATE STREAM {name} (t BIGINT, WATERMARK FOR t AS t) WITH (partitions={partitions})"
            )
        cluster.sql("INSERT INTO a VALUES (1000), (50000); INSERT INTO b VALUES (2000), (3000)")
        joined = f"{counts.format('a')} x JOIN {counts.format('b')} y ON x.e = y.e"
        cluster.sql(f"CREATE STREAM result AS SELECT x.n, y.n FROM {joined} EMIT FINAL")
        assert list(cluster.sql("SELECT * FROM result")) == []
        cluster.sql("INSERT INTO b VALUES (10000)")
        assert list(cluster.sql("SELECT * FROM result")) == [(1, 2)]


def test_error_policy_applies_to_a_window_that_closes_without_a_record(monkeypatch):
    monkeypatch.setitem(FUNCTIONS, "INVERSE", None)  # Unregisters the function afterwards.
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.sql.function(lambda count: 1 // (count - 1), name="inverse")
        cluster.sql("CREATE STREAM s (t BIGINT, WATERMARK FOR t AS t) WITH (partitions=2)")
        cluster.sql("INSERT INTO s VALUES (1), (1500), (1600), (5000)")
        query = "SELECT inverse(COUNT(*)) FROM s GROUP BY TUMBLE(t, INTERVAL 1 SECOND) EMIT FINAL"
        cluster.sql(f"CREATE STREAM result WITH (on_error='skip') AS {query}")
        result = cluster.sql("SELECT * FROM result")
        assert list(result) == [(1,)] and "ZeroDivisionError" in result.warnings[0].message


def test_watermark_and_statement_set_the_grace_period_of_a_window_clause(cluster):
    query = "SELECT COUNT(*) AS n FROM bids WINDOW TUMBLING (SIZE 10 SECONDS)"
    cluster.sql(f"CREATE TABLE soon AS {query} EMIT FINAL")
    cluster.sql(f"CREATE TABLE later AS {query} GRACE PERIOD 5 SECONDS EMIT FINAL")
    assert list(cluster.sql("SELECT n FROM soon")) == [(3,)]
    assert list(cluster.sql("SELECT n FROM later")) == []


def test_late_records_are_reported_with_the_result(cluster):
    cluster.sql(f"CREATE TABLE counts AS SELECT COUNT(*) AS n FROM bids GROUP BY TUMBLE(t, {TEN})")
    assert not cluster.sql("SELECT * FROM counts").warnings
    bid(cluster, 1, "ann", 1, 5)
    result = cluster.sql("SELECT * FROM counts ORDER BY n")
    assert list(result) == [(2,), (3,)] and "1 record that arrived too late" in result.warnings[0].message


def test_result_table_can_be_looked_up_by_its_key(cluster):
    cluster.sql(
        "CREATE TABLE totals AS SELECT who, SUM(price) AS total FROM (SELECT * FROM bids) GROUP BY who"
    )
    cluster.sql("CREATE TABLE both AS SELECT city, total FROM people JOIN totals ON name = who")
    assert rows(cluster, "SELECT * FROM both") == Counter([("Oulu", 5), ("Turku", 17)])
    assert list(cluster.sql("SELECT total FROM totals WHERE who IS NULL")) == [(2,)]


def test_key_format_applies_to_a_result_table(cluster):
    query = "SELECT who, SUM(price) AS total FROM (SELECT * FROM bids) GROUP BY who"
    cluster.sql(f"CREATE TABLE totals WITH (key_format='JSON') AS {query}")
    assert rows(cluster, "SELECT * FROM totals") == rows(cluster, query)
    assert list(cluster.sql("SELECT rowkey, rowvalue FROM totals WHERE total = 5")) == [
        ('"ann"', {"total": 5})
    ]


def test_insert_and_partition_by_write_keys(cluster):
    cluster.sql("CREATE STREAM target (who STRING KEY, price INT)")
    cluster.sql("INSERT INTO target WITH b AS (SELECT * FROM bids WHERE price > 8) SELECT who, price FROM b")
    cluster.sql(
        "CREATE STREAM keyed AS SELECT who, price FROM (SELECT * FROM bids) WHERE price > 8 PARTITION BY who"
    )
    for name in ("target", "keyed"):
        assert list(cluster.sql(f"SELECT rowkey, who, price FROM {name}")) == [("bob", "bob", 9)]


def test_stars_keep_their_columns_when_a_source_gains_more(cluster):
    cluster.sql(
        "CREATE STREAM s (a INT);"
        "CREATE STREAM u AS SELECT DISTINCT * FROM (SELECT * FROM s UNION ALL SELECT item FROM bids)"
    )
    cluster.sql("PAUSE u; ALTER STREAM s ADD COLUMN b INT; INSERT INTO s VALUES (7, 1), (7, 2); RESUME u")
    assert rows(cluster, "SELECT * FROM u") == Counter([(1,), (2,), (None,), (7,)])
    with pytest.raises(SqlError, match="the query u uses bids"):
        cluster.sql("DROP STREAM bids")


def test_replacement_equals_its_select(cluster):
    query = "SELECT a, SUM(b) {} AS total FROM (SELECT {} FROM bids) GROUP BY a"
    cluster.sql("CREATE TABLE r AS " + query.format("", "item AS a, price AS b"))
    for edited in query.format("+ 1", "item AS a, price AS b"), query.format("", "price AS a, item AS b"):
        rows(cluster, "SELECT * FROM r")
        cluster.sql(f"CREATE OR REPLACE TABLE r AS {edited}")
        assert rows(cluster, "SELECT * FROM r") == rows(cluster, edited)


def test_shared_source_and_subquery_are_computed_once(cluster):
    text = plan(
        cluster, f"SELECT item FROM ({COUNTS}) c JOIN (SELECT MAX(n) AS m FROM ({COUNTS}) d) e ON n = m"
    )
    assert text.count("item of bids") == 1 and "price" not in text
    assert "groups-2" in text and "groups-3" not in text


def test_conditions_are_applied_before_a_join(cluster):
    text = plan(cluster, "SELECT price FROM (SELECT * FROM items, bids WHERE id = item) WHERE kind = 'a'")
    assert text.index("items.kind = 'a'") < text.index("join-1")


def test_join_without_a_limit_says_so(cluster):
    query = "SELECT price FROM items JOIN bids ON id = item"
    assert "keeps rows indefinitely" in cluster.sql(f"CREATE STREAM a AS {query}").message
    assert "indefinitely" not in cluster.sql(f"CREATE STREAM b AS {query} RETENTION 1 DAY").message


def test_push_query_reports_deletions(cluster):
    changes = cluster.sql(f"SELECT item, n FROM ({COUNTS}) WHERE n = 1 AND item = 2 EMIT CHANGES")
    assert changes.key_columns == ("item",)
    with closing(changes.updates()) as updates:
        key, row = next(updates)
        assert row == (2, 1)
        bid(cluster, 2, "ann", 1, 15)
        assert next(updates) == (key, None)


def test_updates_of_plain_push_queries(cluster):
    assert list(cluster.sql("SELECT price FROM bids EMIT CHANGES LIMIT 1").updates()) == [(None, (5,))]
    changes = cluster.sql("SELECT * FROM people WHERE city = 'Oulu' EMIT CHANGES LIMIT 1")
    assert changes.key_columns == ("name",) and list(changes.updates()) == [(b"ann", ("ann", "Oulu"))]


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("SELECT item FROM bids EXCEPT SELECT id FROM items", "EXCEPT is not supported"),
        (
            "SELECT item FROM bids UNION ALL SELECT kind FROM items",
            "column 1 of this UNION is INTEGER and STRING",
        ),
        ("SELECT item FROM bids UNION ALL SELECT id, id FROM items", "same number of columns"),
        ("SELECT item FROM bids WHERE item NOT IN (SELECT id FROM items)", "allows a subquery only in"),
        ("SELECT item FROM bids WHERE item = (SELECT id FROM items)", "aggregate without GROUP BY"),
        ("SELECT * FROM (SELECT item FROM bids LIMIT 3)", "only as ORDER BY ... LIMIT"),
        pytest.param("SELECT * FROM (" * 50 + "SELECT * FROM bids" + ")" * 50, "50 subqueries", id="deep"),
        ("SELECT * FROM (SELECT 1)", "must read a stream or table"),
        (f"SELECT n FROM ({COUNTS}) WHERE RANDOM() < 0.5", "cannot be applied to rows that change"),
        (f"SELECT * FROM TUMBLE(({COUNTS}), DESCRIPTOR(n), {TEN})", "windows require a stream"),
        (f"SELECT * FROM SESSION(TABLE bids, DESCRIPTOR(t), {TEN})", "must be followed directly by GROUP BY"),
        (f"SELECT COUNT(*) FROM items GROUP BY SESSION(ends, {TEN})", "requires windows of event time"),
        (
            "SELECT 1 FROM (SELECT item FROM bids) b JOIN items WITHIN 1 DAY ON id = item",
            "select rowtime in b",
        ),
        (
            "SELECT 1 FROM items i JOIN people FOR SYSTEM_TIME AS OF i.ends ON kind = name",
            "takes the event time",
        ),
        ("SELECT 1 FROM items i JOIN bids FOR SYSTEM_TIME AS OF i.t ON id = item", "requires a table"),
        ("SELECT 1 FROM items JOIN bids ON id = CAST(price AS STRING)", "INTEGER and STRING"),
    ],
)
def test_query_that_cannot_run_continuously_is_rejected(cluster, query, message):
    for statement in (f"CREATE TABLE t AS {query}", f"{query} EMIT CHANGES"):
        with pytest.raises(SqlError, match=message):
            cluster.sql(statement)
