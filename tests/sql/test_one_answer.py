"""Forms that are easy to answer differently in pull and persistent queries have one answer, or are rejected."""

from __future__ import annotations

from datetime import date, datetime, timedelta
from decimal import Decimal
from itertools import count

import pytest

from streamlog.errors import SqlError
from streamlog.sql.functions.registry import FUNCTIONS
from tests.sql.columns.test_names import store_old_entry
from tests.sql.persistent.test_rules import STANDARD
from tests.sql.typed_records import both_ways, memory_cluster, rows

SOURCES = """
    CREATE STREAM s (id INT, n INT, f DOUBLE, d DECIMAL(6, 2), day DATE, t TIME) WITH (partitions=2);
    INSERT INTO s VALUES
        (1, 1, CAST('nan' AS DOUBLE), 1, '2026-01-01', '10:00:00'),
        (2, NULL, CAST('nan' AS DOUBLE), 2, '2026-01-02', '10:30:00'),
        (3, 2, CAST('inf' AS DOUBLE), 0, '2026-01-04', '11:00:00'), (4, 3, 1.0, 0, NULL, NULL);
    CREATE TABLE a (x INT PRIMARY KEY, l STRING) WITH (partitions=2); INSERT INTO a VALUES (1, 'l'), (3, 'l');
    CREATE TABLE b (x INT PRIMARY KEY, r STRING) WITH (partitions=2); INSERT INTO b VALUES (2, 'r'), (3, 'r');
"""


@pytest.fixture(scope="module")
def cluster():
    with memory_cluster() as cluster:
        cluster.sql(SOURCES)
        yield cluster


def column(cluster, expression):
    return [value for _, value in rows(cluster, f"SELECT id, {expression} FROM s ORDER BY id")]


def test_session_aggregates_follow_offsets(cluster):
    cluster.sql("""
        CREATE STREAM visits (g STRING KEY, v INT) WITH (partitions=2);
        INSERT INTO visits (rowtime, g, v) VALUES
            (5000, 'a', 1), (9000, 'a', 4), (4000, 'a', 2), (4500, 'b', 6), (3000, 'a', 3), (8000, 'a', 5)
    """)
    calls = "windowstart, windowend, EARLIEST_BY_OFFSET(v), LATEST_BY_OFFSET(v), COLLECT_LIST(v), COUNT(*)"
    assert rows(cluster, f"SELECT {calls} FROM visits WINDOW SESSION (1 SECOND) GROUP BY g ORDER BY 1") == [
        (3000, 5000, 1, 3, [1, 2, 3], 3),
        (4500, 4500, 6, 6, [6], 1),
        (8000, 9000, 4, 5, [4, 5], 2),
    ]
    sessions = "TABLE(SESSION(TABLE visits PARTITION BY g, DESCRIPTOR(rowtime), INTERVAL 1 SECOND))"
    query = (
        f"SELECT COLLECT_LIST(v) FROM {sessions} GROUP BY g, window_start, window_end ORDER BY window_start"
    )
    assert rows(cluster, query) == [([1, 2, 3],), ([6],), ([4, 5],)]


def test_arguments_of_window_functions_are_not_taken_from_the_first_row(cluster):
    assert column(cluster, "LAG(id, n, 0) OVER (ORDER BY id)") == [0, None, 1, 1]
    for call in ("NTILE(id)", "STRING_AGG('x', CAST(id AS STRING))", "PERCENTILE(n, 1.0 / id)"):
        with pytest.raises(SqlError, match="same for all rows"):
            column(cluster, f"{call} OVER (ORDER BY id)")


def test_default_of_lag_has_a_common_type_with_the_value(cluster):
    calls = {"half": "LAG(id, 1, 0.5)", "day": "LAG(day, 1, '2020-01-01')", "d": "LAG(d, 1, 0.1)"}
    query = f"SELECT id, {', '.join(f'{call} OVER (ORDER BY id) AS {name}' for name, call in calls.items())} FROM s"
    cluster.sql(f"CREATE TABLE lagged AS {query}")
    found = rows(cluster, f"{query} ORDER BY id")
    assert found[0] == (1, 0.5, date(2020, 1, 1), Decimal("0.1"))
    assert rows(cluster, "SELECT * FROM lagged ORDER BY id") == found


def test_frames_and_peers(cluster):
    query = """
        SELECT id, RANK() OVER (ORDER BY f DESC) AS r, COUNT(*) OVER (ORDER BY f DESC RANGE 1 PRECEDING) AS near,
            COUNT(*) OVER (ORDER BY t RANGE INTERVAL 30 MINUTES PRECEDING) AS recent
        FROM s
    """
    assert both_ways(cluster, query, "TABLE") == [(1, 1, 2, 1), (2, 1, 2, 2), (3, 3, 1, 2), (4, 4, 1, 1)]
    assert column(cluster, "COUNT(*) OVER (ORDER BY f RANGE 1 PRECEDING)") == [2, 2, 1, 1]
    assert column(cluster, "COUNT(*) OVER (ORDER BY day RANGE INTERVAL 1 DAY PRECEDING)") == [1, 2, 1, 1]
    with pytest.raises(SqlError, match="needs a unit"):
        column(cluster, "COUNT(*) OVER (ORDER BY day RANGE 1 PRECEDING)")


@pytest.mark.parametrize(
    "condition",
    [
        "f = (SELECT MAX(f) FROM s)",
        "NOT f <> CAST('nan' AS DOUBLE)",
        "f IN (SELECT f FROM s WHERE id = 1)",
        "f IN (7, CAST('nan' AS DOUBLE))",
        "f IS NOT DISTINCT FROM CAST('nan' AS DOUBLE)",
        "EXISTS (SELECT 1 FROM s o WHERE o.f = s.f AND o.id = 1)",
    ],
)
def test_nan_equals_itself(cluster, condition):
    assert column(cluster, condition) == [True, True, False, False]


def test_pandas_parameters(cluster):
    pandas = pytest.importorskip("pandas")
    cluster.sql("CREATE STREAM times (at TIMESTAMP, missing TIMESTAMP, n INT, several ARRAY<TIMESTAMP>)")
    at, expected = pandas.Timestamp("2026-01-01 12:00+02:00"), datetime(2026, 1, 1, 10)
    cluster.sql("INSERT INTO times VALUES (?, ?, ?, ?)", at, pandas.NaT, pandas.NA, [at])
    assert rows(cluster, "SELECT * FROM times") == [(expected, None, None, [expected])]
    assert rows(cluster, "SELECT at + ? FROM times", pandas.Timedelta("1h")) == [
        (expected + timedelta(hours=1),)
    ]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT COUNT(*) FROM (SELECT * FROM (SELECT CURRENT_DATE - day AS age FROM s)) WHERE age < 8",
        "SELECT COUNT(*) FROM (SELECT id FROM s UNION ALL SELECT CURRENT_DATE - day FROM s) WHERE id < 8",
        "SELECT COUNT(*) FILTER (WHERE day IN (CURRENT_DATE)) FROM s",
        "SELECT SUM(CASE day WHEN CURRENT_DATE THEN 1 END) FROM s",
        "SELECT CURRENT_DATE - day AS age, COUNT(*) FROM s GROUP BY age",
        "SELECT CURRENT_DATE - day, COUNT(*) FROM s GROUP BY 1",
    ],
)
def test_standard_semantics_reject_the_clock_in_any_condition(cluster, query):
    with pytest.raises(SqlError, match="evaluated when a row arrives"):
        cluster.sql(f"CREATE TABLE timed {STANDARD} AS {query}")


def test_clock_in_a_column_that_no_condition_uses_is_accepted(cluster):
    query = "SELECT * FROM (SELECT id, CURRENT_DATE AS day FROM s WHERE day > '2026-01-01') WHERE id > 1"
    assert cluster.sql(f"EXPLAIN CREATE STREAM stamped {STANDARD} AS {query}")


def test_with_query_is_evaluated_once(cluster, request):
    assert rows(
        cluster, "WITH r AS (SELECT UUID() AS u FROM s) SELECT COUNT(*) FROM r JOIN r o USING (u)"
    ) == [(4,)]
    numbers = count(1)
    cluster.sql.function(lambda _: next(numbers), name="ticket")
    request.addfinalizer(lambda: FUNCTIONS.pop("TICKET"))
    query = "WITH r AS (SELECT ticket(id) AS n FROM s) SELECT MAX(n), (SELECT MAX(n) FROM r) FROM r"
    assert rows(cluster, query) == [(4, 4)]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("* FROM a JOIN b USING (x)", [(3, "l", "r")]),
        ("* FROM a RIGHT JOIN b USING (x)", [(2, None, "r"), (3, "l", "r")]),
        ("* FROM a FULL JOIN b USING (x)", [(1, "l", None), (2, None, "r"), (3, "l", "r")]),
        ("x FROM (SELECT * FROM a FULL JOIN b USING (x) FULL JOIN a c USING (x))", [(1,), (2,), (3,)]),
        ("b.* FROM a JOIN b USING (x)", [(3, "r")]),
    ],
)
def test_star_with_using(cluster, query, expected):
    assert both_ways(cluster, f"SELECT {query}", "TABLE") == expected


def test_scalar_subquery_keeps_its_type(cluster):
    assert rows(cluster, "SELECT id FROM s WHERE d / 3 = (SELECT MAX(d) FROM s) / 3") == [(2,)]
    assert rows(cluster, "SELECT (SELECT ARRAY[d] FROM s WHERE id = 2)[1] / 3") == rows(
        cluster, "SELECT MAX(d) / 3 FROM s"
    )


@pytest.mark.parametrize(
    "call", ["STRING_AGG(id)", "FIRST(id)", "LAG(id) OVER ()", "SUM(id) OVER (ROWS 1 PRECEDING)"]
)
def test_order_of_a_subquery_is_not_ignored(cluster, call):
    with pytest.raises(SqlError, match="cannot pass this order on"):
        cluster.sql(f"CREATE TABLE sorted AS SELECT {call} FROM (SELECT * FROM (SELECT * FROM s ORDER BY n))")


def test_stored_queries_keep_their_meaning():
    with memory_cluster() as cluster:
        cluster.sql(SOURCES)
        query = "SELECT id FROM s WHERE f = f"
        store_old_entry(cluster, "numbers", "CREATE STREAM numbers (id INT)", query, semantics=2)
        assert sorted(rows(cluster, "SELECT * FROM numbers")) == [(3,), (4,)]
