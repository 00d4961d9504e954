"""The results of aggregates keep their range and scale in later steps."""

import pytest

from tests.sql.sample_sources import cluster as cluster
from tests.sql.typed_records import both_ways


@pytest.mark.parametrize("kind", ["STREAM", "TABLE"])
def test_decimal_sum_beyond_its_type_is_exact(cluster, kind):
    key, large = "PRIMARY KEY" if kind == "TABLE" else "KEY", 9 * 10**19
    cluster.sql(f"""
        CREATE {kind} wide{kind} (id INT {key}, g INT, m DECIMAL(38, 18)) WITH (partitions=2);
        INSERT INTO wide{kind} VALUES (1, 0, {large}), (2, 0, {large});
        CREATE TABLE total{kind} AS SELECT g, SUM(m) AS total, SUM(m) > 0 AS is_positive FROM wide{kind} GROUP BY g
    """)
    result = cluster.sql(f"SELECT total, is_positive FROM total{kind}")
    assert tuple(result[0]) == (2 * large, True) and not result.warnings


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
