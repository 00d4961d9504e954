"""A stream with NULL, NaN and infinity, and two tables whose keys overlap."""

import pytest

from tests.sql.typed_records import memory_cluster, rows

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
