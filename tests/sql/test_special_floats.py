"""NaN and infinity in comparisons and keys."""

import pytest

from tests.sql.persistent.helpers import STANDARD
from tests.sql.sample_sources import SOURCES, column
from tests.sql.sample_sources import cluster as cluster
from tests.sql.typed_records import memory_cluster, rows, store_old_entry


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


def test_stored_query_compares_nan_like_a_new_one():
    with memory_cluster() as cluster:
        cluster.sql(SOURCES)
        query = "SELECT id FROM s WHERE f = f"
        store_old_entry(cluster, "numbers", "CREATE STREAM numbers (id INT)", query, semantics=2)
        assert sorted(rows(cluster, "SELECT * FROM numbers")) == [(1,), (2,), (3,), (4,)]


@pytest.mark.parametrize("options", ["", STANDARD, "WITH (key_format='JSON')"])
def test_infinite_keys_are_read_back(cluster, options):
    groups = "SELECT f, COUNT(*) AS n FROM s WHERE id > 2 GROUP BY f"
    name = f"infinite{len(cluster.topics)}"
    cluster.sql(f"CREATE TABLE {name} {options} AS {groups}")
    assert rows(cluster, f"SELECT * FROM {name} ORDER BY f") == [(1.0, 1), (float("inf"), 1)]


def test_infinity_in_a_key_of_several_columns(cluster):
    cluster.sql("CREATE TABLE limits (id INT PRIMARY KEY, f DOUBLE PRIMARY KEY, v INT) WITH (partitions=2)")
    cluster.sql("INSERT INTO limits VALUES (1, ?, 1), (1, ?, 2)", float("inf"), float("-inf"))
    assert rows(cluster, "SELECT f FROM limits ORDER BY v") == [(float("inf"),), (float("-inf"),)]
