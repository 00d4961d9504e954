"""SHOW, DESCRIBE, EXPLAIN, PRINT and ASSERT in the forms that ksqlDB has."""

import pytest

import streamlog
from streamlog.errors import SqlError


@pytest.fixture(scope="module")
def sql():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("""
            CREATE STREAM clicks (id STRING KEY, ms INT) WITH (partitions=1);
            CREATE STREAM copies (id STRING KEY, ms INT) WITH (kafka_topic='copied', partitions=2);
            CREATE TABLE totals AS SELECT id, SUM(ms) AS ms FROM clicks GROUP BY id;
            INSERT INTO copies WITH (query_id='copy-all') SELECT * FROM clicks;
            INSERT INTO clicks VALUES ('a', 0), ('b', 1), ('c', 2), ('d', 3), ('e', 4);
        """)
        cluster.sql.run(stop_at_end=True)
        yield cluster.sql


def test_show_queries_extended(sql):
    rows = sql("SHOW QUERIES EXTENDED")
    assert [(row.name, row.state, row.sink, len(row.clients), row.lag, row.skipped) for row in rows] == [
        ("totals", "running", "totals", 1, 0, 0),
        ("copy-all", "running", "copied", 1, 0, 0),
    ]


def test_show_streams_extended(sql):
    rows = sql("LIST STREAMS EXTENDED")
    assert [(row.name, row.partitions, row.read_queries, row.write_queries) for row in rows] == [
        ("clicks", 1, ["totals", "copy-all"], []),
        ("copies", 2, [], ["copy-all"]),
    ]


def test_show_topics_extended(sql):
    rows = {row.topic: tuple(row)[1:] for row in sql("SHOW TOPICS EXTENDED")}
    assert (rows["clicks"], rows["copied"]) == ((1, 1, 2, 2), (2, 1, 0, 0))


def test_show_properties_and_functions(sql):
    assert "log.retention.ms" in dict(map(tuple, sql("SHOW PROPERTIES")))
    assert [row.kind for row in sql("SHOW FUNCTIONS") if row.function == "EXPLODE"] == ["table"]


@pytest.mark.parametrize("statement", ["DESCRIBE totals EXTENDED", "DESCRIBE EXTENDED totals"])
def test_describe_extended_adds_a_message_to_the_columns(sql, statement):
    rows = sql(statement)
    assert list(rows) == list(sql("DESCRIBE totals"))
    assert "written by: totals (running, lag: 0, skipped records: 0" in rows.message


def test_describe_all_tables(sql):
    assert list(sql("DESCRIBE TABLES")) == [("totals", "id", "STRING"), ("totals", "ms", "INTEGER")]


@pytest.mark.parametrize(
    ("name", "row"),
    [
        ("upper", ("UCASE", 1, 1)),
        ("left", ("LEFT", 2, 2)),
        ("correlation", ("CORRELATION", 2, 2)),
        ("explode", ("EXPLODE", 1, 1)),
    ],
)
def test_describe_function(sql, name, row):
    assert list(sql(f"DESCRIBE FUNCTION {name}")) == [row]


@pytest.mark.parametrize("subject", ["copy-all", "INSERT INTO copies SELECT * FROM clicks"])
def test_explain_insert_query(sql, subject):
    assert any("stream('clicks'" in row.plan for row in sql(f"EXPLAIN {subject}"))


def test_print_interval(sql):
    assert [row.key for row in sql("PRINT clicks FROM BEGINNING INTERVAL 2")] == ["a", "c", "e"]
    assert [row.key for row in sql("PRINT clicks SAMPLE 2 LIMIT 2")] == ["a", "c"]


@pytest.mark.parametrize(
    "statement",
    [
        "ASSERT TOPIC copied WITH (partitions=2, replicas=1) TIMEOUT 10 SECONDS",
        "ASSERT NOT EXISTS TOPIC other-topic TIMEOUT 1 SECOND",
        "ASSERT STREAM copies (ID VARCHAR KEY, MS INTEGER) WITH (kafka_topic='copied', value_format='json')",
        "ASSERT TABLE totals (id STRING PRIMARY KEY, ms INT)",
    ],
)
def test_assertions_that_hold(sql, statement):
    assert sql(statement).message == "as asserted"


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("ASSERT TOPIC copied WITH (partitions=3)", "has partitions=2, not 3"),
        ("ASSERT TOPIC missing TIMEOUT 5 MILLISECONDS", "there is no topic 'missing'"),
        ("ASSERT TOPIC copied WITH (colour='red')", "cannot assert 'colour'"),
        ("ASSERT STREAM copies (id STRING, ms INT)", r"has the columns \(id STRING KEY, ms INTEGER\)"),
        ("EXPLAIN CREATE STREAM s (id INT)", "no query to explain"),
        ("PRINT clicks INTERVAL 0", "at least 1"),
        ("SHOW CONNECTORS", "streamlog connect"),
        ("RESUME totals WITH (partitions=2)", "unknown option 'partitions'"),
        ("INSERT INTO copies WITH (query_id='totals') SELECT * FROM clicks", "already the name"),
        ("INSERT INTO copies WITH (query_id='a b') SELECT * FROM clicks", "invalid query_id"),
    ],
)
def test_errors(sql, statement, message):
    with pytest.raises(SqlError, match=message):
        sql(statement)
