"""A persistent query that joins a table with itself gives the rows of the pull query."""

import pytest

import streamlog

CHANGES = [
    "INSERT INTO items VALUES ('a', 'north', 5, 'a'), ('b', 'north', 7, 'a'), ('d', 'south', 1, 'e')",
    "INSERT INTO items VALUES ('a', 'south', 6, 'b'), ('e', 'north', 2, 'e'), ('a', 'south', 8, 'a')",
]


@pytest.mark.parametrize(
    "join",
    [
        "JOIN items r ON l.id = r.id",
        "LEFT JOIN items r ON l.id = r.id",
        "RIGHT JOIN items r ON l.id = r.id",
        "FULL JOIN items r ON l.id = r.id",
        "JOIN items m ON l.id = m.id JOIN items r ON m.id = r.id",
        "JOIN items r ON l.parent = r.id",
        "LEFT JOIN items r ON l.parent = r.id",
    ],
)
def test_each_joined_row_is_counted_once(join):
    query = f"SELECT l.shop, COUNT(*) AS n, SUM(r.cents) AS cents FROM items l {join} GROUP BY l.shop"
    with streamlog.open(":memory:") as cluster:
        cluster.sql(
            "CREATE TABLE items (id STRING PRIMARY KEY, shop STRING, cents INT, parent STRING) "
            f"WITH (partitions=2); CREATE TABLE totals AS {query}"
        )
        for change in CHANGES:
            cluster.sql(change)
            found = cluster.sql("SELECT shop, n, cents FROM totals WHERE n > 0")
            assert sorted(map(tuple, found)) == sorted(map(tuple, cluster.sql(query)))
