"""Forms of other dialects are rejected with the way to write them."""

import pytest

from streamlog.errors import SqlError
from tests.sql.typed_records import memory_cluster, rows


@pytest.fixture(scope="module")
def cluster():
    with memory_cluster() as cluster:
        cluster.sql("CREATE STREAM t (a INT, b INT) WITH (partitions=2); INSERT INTO t VALUES (1, 2)")
        yield cluster


@pytest.mark.parametrize(
    ("query", "advice"),
    [
        ("SELECT a FROM t WHERE a = ANY (SELECT b FROM t)", "write IN"),
        ("SELECT a FROM t WHERE a > ALL (SELECT b FROM t)", "MAX"),
        ("SELECT a FROM t WHERE (a, b) IN (SELECT a, b FROM t)", "EXISTS"),
        ("SELECT * FROM t, LATERAL (SELECT 1) u", "correlated subquery"),
        ("SELECT * FROM t CROSS JOIN UNNEST(b) u", "EXPLODE"),
        ("SELECT UNNEST(b) FROM t", "EXPLODE"),
        ("SELECT a FROM t EXCEPT ALL SELECT b FROM t", "ROW_NUMBER"),
        ("WITH RECURSIVE r AS (SELECT 1) SELECT * FROM r", "each level"),
        ("SELECT a FROM t GROUP BY ROLLUP (a, b)", "UNION ALL"),
        ("SELECT a FROM t GROUP BY GROUPING SETS ((a), ())", "UNION ALL"),
        ("SELECT * FROM t NATURAL JOIN t u", "USING"),
        ("SELECT * FROM t x NATURAL LEFT JOIN t AS u WHERE TRUE", "USING"),
        ("SELECT * FROM t SEMI JOIN t u USING (a)", "WHERE EXISTS"),
        ("SELECT * FROM t x LEFT ANTI JOIN t u USING (a)", "NOT EXISTS"),
        ("SELECT * FROM t ASOF JOIN t u USING (a)", "ARG_MAX"),
        ("SELECT * FROM (VALUES (1), (2)) v", "UNION ALL"),
        ("SELECT a > 1 IS NOT TRUE FROM t", "COALESCE"),
        ("SELECT SUM(a) OVER (ORDER BY b GROUPS 1 PRECEDING) FROM t", "DENSE_RANK"),
        ("SELECT SUM(a) OVER (ORDER BY b ROWS 1 PRECEDING EXCLUDE CURRENT ROW) FROM t", "a frame before"),
        ("SELECT LAST_VALUE(a IGNORE NULLS) OVER (ORDER BY b) FROM t", "LATEST_BY_OFFSET"),
        ("SELECT ARRAY_AGG(a ORDER BY b) FROM t", "sort the rows in a subquery"),
        ("SELECT SUM(a) OVER (w ROWS 1 PRECEDING) FROM t WINDOW w AS (ORDER BY b)", "whole definition"),
        ("SELECT SUM(a) OVER w FROM t WINDOW v AS (PARTITION BY a), w AS (v ORDER BY b)", "whole definition"),
        ("SELECT SUM(a) OVER (ORDER BY b RANGE INTERVAL 1 MONTH PRECEDING) FROM t", "use days"),
        ("SELECT TOP 3 a FROM t", "LIMIT"),
    ],
)
def test_form_is_rejected_with_advice(cluster, query, advice):
    with pytest.raises(SqlError, match=f"is not supported; .*{advice}"):
        cluster.sql(query)


def test_the_words_remain_valid_names(cluster):
    assert rows(cluster, "SELECT anti.a AS lateral FROM t anti JOIN t semi ON anti.a = semi.a") == [(1,)]
