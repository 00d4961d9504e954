"""Window table functions, windows in GROUP BY and RANGE frames in pull queries."""

import random
from datetime import datetime, timedelta

import pytest

import streamlog
from streamlog.errors import SqlError

START_MS = 1_767_225_600_000
START = datetime(2026, 1, 1)
SECONDS = {"a": [1, 4, 11, 14, 30], "b": [2, 9]}


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.sql(
            "CREATE STREAM s (k STRING, n INT, t TIMESTAMP, WATERMARK FOR t AS t - INTERVAL '1' SECOND)"
        )
        for key, seconds in SECONDS.items():
            for second in seconds:
                cluster.sql("INSERT INTO s VALUES (?, ?, ?)", key, second, START + timedelta(seconds=second))
        yield cluster


def in_seconds(rows):
    return sorted(
        tuple((one - START).total_seconds() if isinstance(one, datetime) else one for one in row)
        for row in rows
    )


@pytest.mark.parametrize(
    ("function", "by", "intervals", "expected"),
    [
        ("TUMBLE", "", "INTERVAL '10' SECOND", [("a", 0, 10, 2), ("a", 10, 20, 2), ("a", 30, 40, 1)]),
        (
            "HOP",
            "",
            "INTERVAL '10' SECOND, INTERVAL '20' SECOND",
            [("a", -10, 10, 2), ("a", 0, 20, 4), ("a", 10, 30, 2), ("a", 20, 40, 1), ("a", 30, 50, 1)],
        ),
        (
            "SESSION",
            "PARTITION BY k",
            "INTERVAL '3' SECOND",
            [("a", 1, 7, 2), ("a", 11, 17, 2), ("a", 30, 33, 1)],
        ),
    ],
)
def test_table_function_and_group_by_give_the_same_windows(cluster, function, by, intervals, expected):
    table = f"""SELECT k, window_start, window_end, COUNT(*)
        FROM TABLE({function}(TABLE s {by}, DESCRIPTOR(t), {intervals}))
        WHERE k = 'a' GROUP BY k, window_start, window_end"""
    group = f"""SELECT k, {function}_START(t, {intervals}), {function}_END(t, {intervals}), COUNT(*)
        FROM s WHERE k = 'a' GROUP BY k, {function}(t, {intervals})"""
    assert in_seconds(cluster.sql(table)) == in_seconds(cluster.sql(group)) == expected


def test_table_function_adds_its_columns_to_a_subquery(cluster):
    rows = cluster.sql(
        "SELECT * FROM TUMBLE((SELECT rowtime AS ms FROM s WHERE n = 9), DESCRIPTOR(ms), INTERVAL 5 SECONDS) w"
    )
    assert list(rows.columns) == ["ms", "window_start", "window_end", "window_time"]
    assert in_seconds(rows) == [(START_MS + 9_000, 5, 10, 9.999)]


def test_distinct_applies_after_window_functions(cluster):
    assert in_seconds(cluster.sql("SELECT DISTINCT k, COUNT(*) OVER (PARTITION BY k) FROM s")) == [
        ("a", 5),
        ("b", 2),
    ]


def test_topic_is_read_although_a_stream_has_its_name():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE TABLE t (k STRING PRIMARY KEY, n INT); INSERT INTO t VALUES ('a', 1), ('a', 2)")
        assert list(cluster.sql("SELECT n FROM t")) == [(2,)]
        assert list(cluster.sql("SELECT n FROM TOPIC 't'")) == [(1,), (2,)]


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("SELECT * FROM TABLE(HOP(TABLE s, DESCRIPTOR(t), INTERVAL '1' SECOND))", "two intervals"),
        ("SELECT * FROM TABLE(TUMBLE(TABLE s, DESCRIPTOR(t), INTERVAL '1' MONTH))", "milliseconds to weeks"),
        ("SELECT * FROM TABLE(TUMBLE(TABLE s, DESCRIPTOR(t), INTERVAL '0' SECOND))", "must be positive"),
        ("SELECT * FROM TABLE(TUMBLE(TABLE s, DESCRIPTOR(time), INTERVAL '1' SECOND))", "no column 'time'"),
        ("SELECT HOP_END(t, INTERVAL 1 DAY) FROM s GROUP BY TUMBLE(t, INTERVAL 1 DAY)", "the same window"),
        ("SELECT n FROM s WHERE ROW_NUMBER() OVER (ORDER BY n) = 1", "move it to a subquery"),
        ("SELECT SUM(n) OVER (ORDER BY n, k RANGE 1 PRECEDING) FROM s", "exactly one ORDER BY"),
        ("SELECT * FROM (SELECT n FROM s RETENTION 1 DAY)", "only at the end of a statement"),
        ("SELECT * FROM TOPIC 'S'", "there is no topic 'S'"),
        ("CREATE STREAM u (t BIGINT, WATERMARK FOR t AS t + 1)", "the column minus a delay"),
    ],
)
def test_invalid_statement_is_rejected(cluster, query, message):
    with pytest.raises(SqlError, match=message):
        cluster.sql(query)


def test_range_frames_agree_with_duckdb():
    duckdb, rng = pytest.importorskip("duckdb"), random.Random(5)
    rows = ", ".join(
        f"({number}, {rng.choice(['NULL', *range(12)])}, TIMESTAMP '2026-01-01 00:00:{rng.randrange(30):02}')"
        for number in range(40)
    )
    frames = [
        "n RANGE 2 PRECEDING",
        "n DESC RANGE BETWEEN 3 PRECEDING AND 1 PRECEDING",
        "n NULLS FIRST RANGE BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING",
        "n RANGE BETWEEN CURRENT ROW AND 2 FOLLOWING",
        "t RANGE BETWEEN INTERVAL '5' SECOND PRECEDING AND CURRENT ROW",
    ]
    query = f"SELECT id, {', '.join(f'SUM(id) OVER (ORDER BY {one})' for one in frames)} FROM r ORDER BY id"
    with streamlog.open(":memory:") as cluster, duckdb.connect() as duck:
        cluster.sql(f"CREATE STREAM r (id INT, n INT, t TIMESTAMP); INSERT INTO r VALUES {rows}")
        duck.execute(f"CREATE TABLE r (id INT, n INT, t TIMESTAMP); INSERT INTO r VALUES {rows}")
        assert list(cluster.sql(query)) == duck.execute(query).fetchall()
