"""Queries over undeclared topics keep the schema that was inferred when they were created."""

import pytest

import streamlog


def add(cluster, *values):
    with cluster.producer(value_serializer="json") as producer:
        for value in values:
            producer.send("x", value).result()


def test_later_records_do_not_change_the_inferred_schema(tmp_path):
    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("x")
        add(cluster, {"a": 1, "b": "one"})
        cluster.sql("CREATE TABLE t AS SELECT a, COUNT(*) AS n, MAX(b) AS b FROM x GROUP BY a")
    for value in ({"a": True, "b": "one"}, {"a": "n/a", "b": 2}):
        with streamlog.open(tmp_path) as cluster:
            add(cluster, value, {"a": 1, "b": "two"})
            cluster.sql("SELECT * FROM t")
    with streamlog.open(tmp_path) as cluster:
        rows = {row.a: (row.n, row.b) for row in cluster.sql("SELECT * FROM t")}
    assert rows[1] == (4, "two") and rows["n/a"] == (1, "2")


@pytest.mark.parametrize("line", ['{"level": "INFO"}', "2026-01-05 10:00:01 INFO up"])
def test_query_resumes_after_all_records_have_expired(tmp_path, line):
    query = "SELECT level, COUNT(*) AS n FROM x GROUP BY level"
    for round_number in (1, 2):
        with streamlog.open(tmp_path) as cluster:
            topic = cluster.create_topic("x", exist_ok=True)
            if round_number == 1:
                with cluster.producer(value_serializer="str") as producer:
                    producer.send("x", line).result()
                cluster.sql(f"CREATE TABLE t AS {query}")
            assert [tuple(row) for row in cluster.sql("SELECT * FROM t")] == [("INFO", round_number)]
            topic[0].delete_records(round_number)
        with streamlog.open(tmp_path) as cluster, cluster.producer(value_serializer="str") as producer:
            assert [tuple(row) for row in cluster.sql("SELECT * FROM t")] == [("INFO", round_number)]
            producer.send("x", line).result()


def test_field_that_the_sample_missed_is_found():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("events")
        with cluster.producer() as producer:
            producer.send_many("events", [(None, b'{"a": 1}')] * 1500 + [(None, b'{"a": 1, "rare": 2}')])
        assert list(cluster.sql("SELECT rare FROM events WHERE rare > 0 EMIT CHANGES LIMIT 1")) == [(2,)]
        cluster.sql("CREATE STREAM found AS SELECT rare FROM events WHERE rare > 0")
        assert list(cluster.sql("SELECT rare FROM found")) == [(2,)]
