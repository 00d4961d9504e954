"""Functions that read the clock in persistent queries."""

import pytest

from streamlog.errors import SqlError
from tests.sql.persistent.helpers import KSQLDB, STANDARD
from tests.sql.sample_sources import cluster as cluster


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
        cluster.sql(
            f"CREATE TABLE by_{clock} {KSQLDB} AS SELECT id, MAX({clock}()) AS seen FROM s GROUP BY id"
        )
        assert len(cluster.sql(f"SELECT * FROM by_{clock}").warnings) == warnings
