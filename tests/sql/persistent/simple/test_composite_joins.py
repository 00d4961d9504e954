"""Persistent joins with a table whose primary key has several columns."""

import pytest

import streamlog
from streamlog.errors import SqlError

ON = "ON t.kind = f.kind AND f.zone = t.zone"
"""The terms are deliberately not in the order of the key."""


@pytest.fixture
def sql():
    with streamlog.open(":memory:") as cluster:
        yield lambda text: [tuple(row) for row in cluster.sql(text)]


def create_fares(sql, options="partitions=3", zone="INT"):
    sql(f"CREATE TABLE fares (zone {zone} PRIMARY KEY, kind STRING PRIMARY KEY, cents INT) WITH ({options})")
    sql("INSERT INTO fares (rowtime, zone, kind, cents) VALUES (1, 1, 'child', 150), (1, 1, 'adult', 320)")


@pytest.mark.parametrize("sources", ["trips t LEFT JOIN fares f", "fares f RIGHT JOIN trips t"])
@pytest.mark.parametrize(
    ("options", "zone"),
    [("partitions=3", "INT"), ("partitions=3, key_format='JSON'", "INT"), ("partitions=1", "DECIMAL(4, 2)")],
)
def test_stream_table_join(sql, sources, options, zone):
    create_fares(sql, options, zone)
    sql(f"CREATE STREAM trips (id INT, zone {zone}, kind STRING) WITH (partitions=2)")
    sql(f"CREATE STREAM priced AS SELECT id, cents FROM {sources} {ON}; SELECT * FROM priced")
    sql("INSERT INTO trips VALUES (1, 1, 'adult'), (2, 1, 'child'), (3, 2, 'adult'), (4, 1, NULL)")
    assert sql("SELECT * FROM priced ORDER BY id") == [(1, 320), (2, 150), (3, None), (4, None)]


def test_foreign_key_join(sql):
    create_fares(sql)
    sql("CREATE TABLE trips (id INT PRIMARY KEY, zone INT, kind STRING)")
    sql(f"CREATE TABLE priced AS SELECT id, cents FROM trips t JOIN fares f {ON}")
    sql(
        "INSERT INTO trips VALUES (1, 1, 'adult'), (2, 2, 'child'); INSERT INTO fares VALUES (1, 'adult', 400)"
    )
    assert sql("SELECT * FROM priced") == [(1, 400)]


@pytest.mark.parametrize("key", ["zone INT PRIMARY KEY, kind STRING", "kind STRING PRIMARY KEY, zone INT"])
def test_join_of_tables_with_the_same_key_columns(sql, key):
    create_fares(sql)
    sql(f"CREATE TABLE taxes ({key} PRIMARY KEY, tax INT) WITH (partitions=2)")
    sql(f"CREATE TABLE priced AS SELECT t.zone, t.kind, tax, cents FROM taxes t LEFT JOIN fares f {ON}")
    sql("INSERT INTO taxes (zone, kind, tax) VALUES (1, 'adult', 1), (2, 'adult', 7), (1, 'adult', 5)")
    assert sql("SELECT * FROM priced ORDER BY tax") == [(1, "adult", 5, 320), (2, "adult", 7, None)]


def test_full_join_of_tables(sql):
    create_fares(sql)
    sql("CREATE TABLE taxes (zone INT PRIMARY KEY, kind STRING PRIMARY KEY, tax INT)")
    sql(f"CREATE TABLE priced AS SELECT tax, cents FROM taxes t FULL JOIN fares f {ON}")
    sql("INSERT INTO taxes VALUES (1, 'adult', 5), (2, 'adult', 7)")
    assert sql("SELECT * FROM priced ORDER BY tax") == [(5, 320), (7, None), (None, 150)]


def test_part_of_the_key_is_rejected(sql):
    create_fares(sql)
    sql("CREATE STREAM trips (zone INT)")
    with pytest.raises(SqlError, match=r"exactly its primary key: f\.zone and f\.kind"):
        sql("CREATE STREAM priced AS SELECT cents FROM trips t JOIN fares f ON t.zone = f.zone")


def test_decimals_of_different_scales_are_joined(sql):
    create_fares(sql, zone="DECIMAL(4, 2)")
    sql("CREATE STREAM trips (zone DECIMAL(4, 1), kind STRING)")
    sql(f"CREATE STREAM priced AS SELECT cents FROM trips t JOIN fares f {ON}")
    sql("INSERT INTO fares VALUES (7.5, 'taxi', 900); INSERT INTO trips VALUES (7.5, 'taxi')")
    assert list(sql("SELECT * FROM priced")) == [(900,)]
