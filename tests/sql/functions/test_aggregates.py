"""Aggregates give the same results in pull and persistent queries."""

import math
from decimal import Decimal

import pytest

import streamlog
from streamlog.errors import SqlError

BIG = Decimal("12345678901234567890.123456789012345678")


def both(sql, columns, source="t"):
    """Return the rows of a grouped query, after checking that a persistent query gives the same."""
    selected = ", ".join(f"{one} AS c{number}" for number, one in enumerate(columns))
    query = f"SELECT k, {selected} FROM {source} GROUP BY k"
    sql(f"CREATE TABLE result AS {query}")
    rows = sql(f"{query} ORDER BY k")
    assert repr(sql("SELECT * FROM result ORDER BY k")) == repr(rows)
    return [row[1:] for row in rows]


def test_sums_of_decimals_keep_all_38_digits(sql):
    sql(
        "CREATE STREAM t (k STRING KEY, x DECIMAL(38, 18)); INSERT INTO t VALUES ('a', ?), ('a', ?)", BIG, BIG
    )
    total = Decimal("24691357802469135780.246913578024691356")
    assert both(sql, ["SUM(x)", "SUM(DISTINCT x)"]) == [(total, BIG)]
    assert sql("SELECT AVG(x) FROM t") == [(BIG,)]
    assert sql("SELECT SUM(x) OVER () FROM t") == [(total,)] * 2


def test_average_of_decimals_in_expressions(sql):
    sql(
        "CREATE STREAM t (k STRING KEY, x DECIMAL(38, 18)); INSERT INTO t VALUES ('a', ?), ('a', ?)", BIG, BIG
    )
    calls = ["CAST(AVG(x) AS DECIMAL(38, 18))", "AVG(x) > 0.5", "AVG(DISTINCT x) * 2 > 1"]
    assert both(sql, calls) == [(BIG, True, True)]


def test_functions_keep_decimals_exact(sql):
    calls = "ABS(-x), ROUND(x, 17), TRUNC(x, 17), CEIL(x), FLOOR(-x), ROUND(x), ROUND(x, -1), MOD(x, 10)"
    expected = (
        f"{BIG} 12345678901234567890.12345678901234568 12345678901234567890.12345678901234567 12345678901234567891 "
        "-12345678901234567891 12345678901234567890 12345678901234567890 0.123456789012345678"
    )
    sql("CREATE STREAM t (x DECIMAL(38, 18)); INSERT INTO t VALUES (?)", BIG)
    sql(f"CREATE STREAM result AS SELECT {calls} FROM t")
    for query in (f"SELECT {calls} FROM t", "SELECT * FROM result"):
        assert sql(query) == [tuple(map(Decimal, expected.split()))]


def test_rounding_up_gets_an_extra_digit(sql):
    sql("CREATE STREAM t (x DECIMAL(3, 2)); INSERT INTO t VALUES (9.99)")
    sql("CREATE STREAM result AS SELECT ROUND(x, 1), CEIL(x) FROM t")
    assert sql("SELECT * FROM result") == [(10, 10)]


def test_nan_is_the_largest_double(sql):
    sql("CREATE STREAM t (k STRING KEY, x DOUBLE)")
    sql("INSERT INTO t VALUES ('a', ?), ('a', 1), ('b', 1), ('b', ?)", math.nan, math.nan)
    assert repr(both(sql, ["MIN(x)", "MAX(x)", "TOPK(x, 2)"])) == repr([(1.0, math.nan, [math.nan, 1.0])] * 2)


@pytest.mark.parametrize("window", ["", "WINDOW TUMBLING (SIZE 1 HOUR)", "WINDOW SESSION (1 HOUR)"])
def test_nulls_are_kept_across_restarts(tmp_path, window):
    query = (
        "SELECT k, LATEST_BY_OFFSET(x, FALSE) AS newest, EARLIEST_BY_OFFSET(x, FALSE) AS oldest, "
        f"LATEST_BY_OFFSET(x, 2, FALSE) AS two, LATEST_BY_OFFSET(x, TRUE) AS known FROM t {window} GROUP BY k"
    )
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.sql(f"CREATE STREAM t (k STRING, x DECIMAL(4, 2)); CREATE TABLE result AS {query}")
        cluster.sql(
            "INSERT INTO t (rowtime, k, x) VALUES (1, 'a', NULL), (2, 'a', 1.5); SELECT * FROM result"
        )
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.sql("INSERT INTO t (rowtime, k, x) VALUES (3, 'a', NULL)")
        for rows in (cluster.sql(query), cluster.sql("SELECT * FROM result")):
            assert [tuple(row)[:5] for row in rows] == [
                ("a", None, None, [Decimal("1.5"), None], Decimal("1.5"))
            ]


def test_window_function_keeps_nulls(sql):
    sql("CREATE STREAM t (n INT, x INT); INSERT INTO t VALUES (1, 5), (2, NULL)")
    calls = "LAST(x, FALSE) OVER (ORDER BY n), LAST(x) OVER (ORDER BY n)"
    assert sql(f"SELECT {calls} FROM t") == [(5, 5), (None, 5)]


def test_topk_with_other_columns_orders_decimals_by_value(sql):
    sql("CREATE STREAM t (k STRING KEY, x DECIMAL(5, 2), name STRING)")
    sql("INSERT INTO t VALUES ('a', 9.5, 'low'), ('a', 100, NULL), ('a', NULL, 'none'), ('a', 12, 'middle')")
    top = [{"sort_col": 100, "col0": None}, {"sort_col": 12, "col0": "middle"}]
    assert both(sql, ["TOPK(x, name, 2)"]) == [(top,)]


def test_table_retracts_lists_and_statistics(sql):
    sql("CREATE TABLE t (id INT PRIMARY KEY, k STRING, x DOUBLE, y DECIMAL(4, 1))")
    calls = "COLLECT_LIST(x) AS xs, STDDEV_SAMPLE(x) AS s, VARIANCE(y) AS v, CORRELATION(x, y) AS r"
    sql(f"CREATE TABLE result AS SELECT k, {calls} FROM t GROUP BY k")
    sql("INSERT INTO t VALUES (1, 'a', 1, 2), (2, 'a', 1e18, 0), (3, 'a', 3, 6); SELECT * FROM result")
    sql("INSERT INTO t VALUES (2, 'a', 2, 4), (4, 'a', 9, 9), (4, 'b', 9, 9)")
    assert sql("SELECT * FROM result ORDER BY k") == [("a", [1, 3, 2], 1, 4, 1), ("b", [9], None, None, None)]
    with pytest.raises(SqlError, match="COLLECT_LIST with these arguments is not supported on a table"):
        sql("CREATE TABLE few AS SELECT k, COLLECT_LIST(x, 2) FROM t GROUP BY k")


@pytest.mark.parametrize(("options", "expected"), [("", 2), ("WITH (null_keys='drop')", 1)])
def test_null_in_one_of_several_grouping_columns(sql, options, expected):
    sql("CREATE STREAM t (a INT, b INT); INSERT INTO t VALUES (1, 2), (1, NULL)")
    sql(f"CREATE TABLE result {options} AS SELECT a, b, COUNT(*) FROM t GROUP BY (a, b)")
    assert len(sql("SELECT * FROM result")) == expected


def test_invalid_input_is_reported():
    with streamlog.open(":memory:") as cluster:
        rows = cluster.sql("SELECT SQRT(x) FROM (SELECT EXPLODE(ARRAY[4, -1, -9, NULL]) AS x)")
        assert [row[0] for row in rows] == [2, None, None, None]
        assert [str(one) for one in rows.warnings] == ["2 values became NULL in SQRT(...) (first: -1)"]
