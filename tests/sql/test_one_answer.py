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
from tests.sql.typed_records import both_ways, memory_cluster, rows, write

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


@pytest.mark.parametrize("options", ["", STANDARD, "WITH (key_format='JSON')"])
def test_infinite_keys_are_read_back(cluster, options):
    groups = "SELECT f, COUNT(*) AS n FROM s WHERE id > 2 GROUP BY f"
    name = f"infinite{len(cluster.topics)}"
    cluster.sql(f"CREATE TABLE {name} {options} AS {groups}")
    assert rows(cluster, f"SELECT * FROM {name} ORDER BY f") == [(1.0, 1), (float("inf"), 1)]


@pytest.mark.parametrize("kind", ["STREAM", "TABLE"])
def test_decimal_sum_beyond_its_type_is_exact_until_it_is_read(cluster, kind):
    key, large = "PRIMARY KEY" if kind == "TABLE" else "KEY", 9 * 10**19
    cluster.sql(f"""
        CREATE {kind} wide{kind} (id INT {key}, g INT, m DECIMAL(38, 18)) WITH (partitions=2);
        INSERT INTO wide{kind} VALUES (1, 0, {large}), (2, 0, {large});
        CREATE TABLE total{kind} AS SELECT g, SUM(m) AS total, SUM(m) > 0 AS is_positive FROM wide{kind} GROUP BY g
    """)
    result = cluster.sql(f"SELECT total, is_positive FROM total{kind}")
    assert tuple(result[0]) == (None, True) and "became NULL in column total" in result.warnings[0].message


def test_infinity_in_a_key_of_several_columns(cluster):
    cluster.sql("CREATE TABLE limits (id INT PRIMARY KEY, f DOUBLE PRIMARY KEY, v INT) WITH (partitions=2)")
    cluster.sql("INSERT INTO limits VALUES (1, ?, 1), (1, ?, 2)", float("inf"), float("-inf"))
    assert rows(cluster, "SELECT f FROM limits ORDER BY v") == [(float("inf"),), (float("-inf"),)]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT total > 0 AS v FROM (SELECT SUM({0}) AS total FROM s) GROUP BY total",
        "SELECT SUM({0}) OVER () > 0 AS v FROM s",
    ],
)
def test_later_steps_get_a_decimal_sum_beyond_its_type(cluster, query):
    large = "CAST(id * 20000000000000000000 AS DECIMAL(38, 18))"
    assert set(both_ways(cluster, query.format(large), "TABLE")) == {(True,)}


def test_integer_results_in_arrays_and_structs_exceed_32_bits(cluster):
    large = "id * 2000000000"
    columns = f"COLLECT_LIST({large}) AS a, STRUCT(total := SUM({large})) AS b"
    query = f"SELECT id, {columns} FROM s WHERE id = 2 GROUP BY id"
    assert both_ways(cluster, query, "TABLE") == [(2, [4 * 10**9], {"total": 4 * 10**9})]


@pytest.mark.parametrize("aggregate", ["MAX(d / 2)", "SUM(d / 2)", "COLLECT_LIST(d / 2)[1]"])
def test_quotient_keeps_its_text_in_an_aggregate_of_a_stream(cluster, aggregate):
    halves = f"SELECT id, {aggregate} AS half FROM s WHERE id = 1 GROUP BY id"
    query = f"SELECT id, CAST(half AS STRING) AS label FROM ({halves})"
    assert both_ways(cluster, query, "TABLE") == [(1, "0.50")]


def test_tuple_parameter_is_not_a_list_of_values(cluster):
    with pytest.raises(SqlError):
        cluster.sql("SELECT id FROM s WHERE id NOT IN (?)", (1, 2))


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM s ORDER BY DATE_DIFF('second', day, NOW()) LIMIT 1",
        "SELECT id, UNIX_TIMESTAMP() - n AS age FROM s ORDER BY age LIMIT 1",
        "SELECT ARG_MIN(id, DATE_DIFF('second', day, NOW())) AS id FROM s",
        "SELECT MAX(age) FROM (SELECT UNIX_TIMESTAMP() - n AS age FROM s)",
        "SELECT id, SUM(UNIX_TIMESTAMP() - n) OVER (ORDER BY id) AS total FROM s",
        "SELECT DISTINCT UNIX_DATE() - n AS age FROM s",
    ],
)
def test_clock_in_an_aggregate_or_order_is_not_standard(cluster, query):
    with pytest.raises(SqlError, match="as time passes"):
        cluster.sql(f"CREATE TABLE clocked {STANDARD} AS {query}")


def test_clock_in_an_aggregate_warns_unless_it_is_the_time_of_arrival(cluster):
    for clock, warnings in (("NOW", 1), ("PROCTIME", 0)):
        cluster.sql(f"CREATE TABLE by_{clock} AS SELECT id, MAX({clock}()) AS seen FROM s GROUP BY id")
        assert len(cluster.sql(f"SELECT * FROM by_{clock}").warnings) == warnings


def test_lookup_in_an_aggregated_table_warns(cluster):
    cluster.sql("""
        CREATE TABLE counts AS SELECT id, COUNT(*) AS total FROM s GROUP BY id;
        CREATE STREAM in_counts AS SELECT s.id, total FROM s JOIN counts c ON s.id = c.id;
        CREATE STREAM in_plain AS SELECT id, l FROM s JOIN a ON id = x;
        CREATE TABLE of_tables AS SELECT x, total FROM a JOIN counts ON id = x;
        CREATE TABLE latest AS SELECT s.id, total FROM s JOIN (SELECT * FROM counts) c ON s.id = c.id
    """)
    (warning,) = cluster.sql("SELECT * FROM in_counts").warnings
    assert "(SELECT * FROM counts)" in warning.message
    assert not any(
        cluster.sql(f"SELECT * FROM {name}").warnings for name in ("in_plain", "of_tables", "latest")
    )
    assert rows(cluster, "SELECT * FROM latest ORDER BY id") == [(1, 1), (2, 1), (3, 1), (4, 1)]


def test_correlation_groups_the_decimals_that_equal_one_double(cluster):
    cluster.sql("""
        CREATE STREAM close (m DECIMAL(30, 20)) WITH (partitions=2);
        INSERT INTO close VALUES (1), (1.00000000000000000001)
    """)
    assert column(cluster, "(SELECT COUNT(*) FROM close WHERE m = f)") == [0, 0, 0, 2]


def test_join_of_booleans_numbers_and_strings_warns(cluster):
    cluster.create_topic("flags", partitions=2)
    query = "SELECT COUNT(*) FROM flags x JOIN flags y ON x.flag = y.flag"
    write(cluster, "flags", '{"flag": true}', '{"flag": 1}')
    assert rows(cluster, query) == [(4,)] and not cluster.sql(query).warnings
    write(cluster, "flags", '{"flag": "true"}')
    assert "do not match 1 and 0" in cluster.sql(query).warnings[0].message
