"""The catalogue stores the version of the SQL rules, and only those of releases are supported."""

import json

import pytest

import streamlog
from streamlog.errors import SqlError
from tests.sql.typed_records import rows, write

TOTALS = "CREATE TABLE totals AS SELECT shop, SUM(cents) AS cents FROM sales GROUP BY shop"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.sql(f"""
            CREATE STREAM sales (shop STRING, cents INT) WITH (partitions=2);
            INSERT INTO sales VALUES ('Oulu', 3), ('Graz', 4), ('Oulu', 5);
            {TOTALS};
            CREATE STREAM large AS SELECT * FROM sales WHERE cents > 4;
        """)
        yield cluster


def stored_entry(cluster, name):
    return json.loads(cluster.sql._context.catalogue.log.read().values[name.upper()])


def set_version(cluster, name, version):
    write(cluster, "_sql", (name.upper(), json.dumps({**stored_entry(cluster, name), "semantics": version})))


def test_new_definitions_store_the_version_of_the_latest_release(cluster):
    assert [stored_entry(cluster, name)["semantics"] for name in ("sales", "totals")] == [12, 12]


@pytest.mark.parametrize("version", [3, 7, 99])
def test_query_with_other_rules_is_rejected_and_can_be_recreated(cluster, version):
    cluster.sql("SELECT * FROM totals; PAUSE totals")
    set_version(cluster, "totals", version)
    message = f"totals was created with version {version} of the SQL rules.* only versions 1, 2, 8, .*, 12;.* DROP it"
    for statement in (
        "SELECT * FROM totals",
        "EXPLAIN totals",
        TOTALS.replace("CREATE", "CREATE OR REPLACE"),
    ):
        with pytest.raises(SqlError, match=message):
            cluster.sql(statement)
    assert rows(cluster, "SELECT cents FROM large") == [(5,)]
    assert [row.name for row in cluster.sql("SHOW QUERIES")] == ["totals", "large"]
    cluster.sql(f"DROP TABLE totals DELETE TOPIC; {TOTALS}")
    assert sorted(rows(cluster, "SELECT * FROM totals")) == [("Graz", 4), ("Oulu", 8)]


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT * FROM sales",
        "INSERT INTO sales VALUES ('Lyon', 1)",
        "ALTER STREAM sales ADD COLUMN note STRING",
        "CREATE OR REPLACE STREAM sales (shop STRING, cents BIGINT)",
    ],
)
def test_stream_with_other_rules_is_neither_read_nor_written(cluster, statement):
    set_version(cluster, "sales", 5)
    with pytest.raises(SqlError, match="sales was created with version 5 of the SQL rules"):
        cluster.sql(statement)
