"""Window functions, their frames, and the order in which aggregates see rows."""

from datetime import date
from decimal import Decimal

import pytest

from streamlog.errors import SqlError
from tests.sql.sample_sources import cluster as cluster
from tests.sql.sample_sources import column
from tests.sql.typed_records import both_ways, rows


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
    "call", ["STRING_AGG(id)", "FIRST(id)", "LAG(id) OVER ()", "SUM(id) OVER (ROWS 1 PRECEDING)"]
)
def test_order_of_a_subquery_is_not_ignored(cluster, call):
    with pytest.raises(SqlError, match="cannot pass this order on"):
        cluster.sql(f"CREATE TABLE sorted AS SELECT {call} FROM (SELECT * FROM (SELECT * FROM s ORDER BY n))")
