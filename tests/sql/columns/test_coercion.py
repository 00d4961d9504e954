"""String constants are converted to the type of the operand next to them."""

from datetime import date, time

import pytest

from streamlog.errors import SqlError
from tests.sql.typed_records import both_ways, memory_cluster, rows


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        cluster.sql("""
            CREATE STREAM s (n INT, d DATE, t TIME, k STRING);
            INSERT INTO s (n, d, t, rowtime) VALUES (2, '2026-01-05', '10:00:00', '2026-01-05 10:30:00');
        """)
        yield cluster


@pytest.mark.parametrize(
    ("condition", "count"),
    [
        ("rowtime = '2026-01-05T11:30:00+01:00'", 1),
        ("'2026-02' > rowtime AND rowtime >= '2026'", 1),
        ("rowtime BETWEEN '2026-01-05T10' AND '2026-01-05T11'", 1),
        ("rowtime > '2026-01-05T11'", 0),
        ("n IN (1, '2')", 1),
    ],
)
def test_comparisons(cluster, condition, count):
    assert both_ways(cluster, f"SELECT n FROM s WHERE {condition}") == [(2,)] * count


def test_window_bounds(cluster):
    cluster.sql("CREATE TABLE w AS SELECT n, COUNT(*) AS c FROM s WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY n")
    assert rows(
        cluster, "SELECT c FROM w WHERE windowstart >= '2026-01-05T10' AND windowend < ?", "2027"
    ) == [(1,)]


def test_invalid_constants_are_rejected(cluster):
    for condition in ("rowtime > 'noon'", "n IN ('two')"):
        with pytest.raises(SqlError, match="cannot be compared"):
            cluster.sql(f"SELECT n FROM s WHERE {condition}")


def test_greatest_and_least(cluster):
    query = "SELECT GREATEST(d, '2026-02-01') AS a, LEAST('09:00:00', t) AS b FROM s"
    assert both_ways(cluster, query) == [(date(2026, 2, 1), time(9))]


def test_map_keeps_a_null_key(cluster):
    assert both_ways(cluster, "SELECT MAP(k := 1, 'a' := n) AS m FROM s") == [({"null": 1, "a": 2},)]


def test_concatenation_is_limited(cluster):
    query = "SELECT 'ab' AS x"
    for _ in range(32):
        query = f"SELECT x || x AS x FROM ({query})"
    with pytest.raises(SqlError, match="limit"):
        cluster.sql(query)
