"""Keys and nested values in persistent queries, where their types differ or are not declared."""

import json

import pytest

import streamlog
from streamlog import serde
from streamlog.errors import SqlError
from tests.schemas.samples import field, record, rows, send

JOIN = "SELECT n, m FROM l JOIN r ON l.x = r.k"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as opened:
        opened.create_topic("t", partitions=2)
        yield opened


def declare(cluster, left, right):
    cluster.sql(f"""CREATE TABLE r (k {right} PRIMARY KEY, m INT) WITH (partitions=2);
                    CREATE STREAM l (x {left}, n INT) WITH (partitions=2)""")


@pytest.mark.parametrize(
    ("type", "values"),
    [("DOUBLE", ["7.0", "7.5"]), ("DECIMAL(4, 2)", ["7", "7.5"]), ("BYTES", ["'a'", "'b'"])],
)
@pytest.mark.parametrize("nesting", ["", " AND n <= m"])
def test_lookup_in_a_table_with_an_untyped_key(cluster, type, values, nesting):
    declare(cluster, type, "ANY")
    for table in "rl":
        for number, value in enumerate(values):
            cluster.sql(f"INSERT INTO {table} VALUES (CAST({value} AS {type}), {number})")
    create = f"CREATE STREAM j AS {JOIN}{nesting}"
    if type == "BYTES":
        assert sorted(rows(cluster, f"{create}; SELECT n, m FROM j")) == [(0, 0), (1, 1)]
    else:
        with pytest.raises(SqlError, match="declare the key's type"):
            cluster.sql(create)


def test_join_continues_after_first_keys_that_are_spelled_differently(cluster):
    declare(cluster, "STRING", "STRING")
    cluster.sql(
        f"""INSERT INTO r VALUES ('a', 1); INSERT INTO l VALUES ('"a"', 1); CREATE STREAM j AS {JOIN}"""
    )
    assert rows(cluster, "SELECT n, m FROM j") == []
    cluster.sql("INSERT INTO l VALUES ('a', 2)")
    assert rows(cluster, "SELECT n, m FROM j") == [(2, 1)]


def test_join_of_different_structs_needs_a_cast(cluster):
    declare(cluster, "STRUCT<a INT>", "STRUCT<a DOUBLE>")
    cluster.sql("INSERT INTO r VALUES (STRUCT(a := 1), 7); INSERT INTO l VALUES (STRUCT(a := 1), 1)")
    with pytest.raises(SqlError, match="CAST one of them"):
        cluster.sql(f"CREATE STREAM j AS {JOIN}")
    cluster.sql(f"CREATE STREAM j AS {JOIN.replace('l.x', 'CAST(l.x AS STRUCT<a DOUBLE>)')}")
    assert rows(cluster, "SELECT n, m FROM j") == [(1, 7)]


@pytest.mark.parametrize("kind", ["STREAM", "TABLE"])
def test_json_columns_are_inferred_after_those_of_a_registered_key(cluster, kind):
    keys = serde.avro(record(field("id", "long")))
    send(cluster, "t", "json", {"ID": 1, "n": 1, "tags": {"a": [1]}}, key={"id": 1}, key_serializer=keys)
    cluster.sql(f"CREATE {kind} s WITH (kafka_topic='t', key_format='AVRO', value_format='JSON')")
    send(cluster, "t", "json", {"n": 2.5}, key={"id": 2}, key_serializer=keys)
    assert rows(cluster, "SELECT * FROM s ORDER BY id") == [(1, 1, {"a": [1]}), (2, 2.5, None)]


def test_registered_key_without_json_objects_needs_columns(cluster):
    send(cluster, "t", "str", "text", key="a", key_serializer=serde.avro('"string"'))
    with pytest.raises(SqlError, match=r"list them, as in .* or set value_format='NONE'"):
        cluster.sql("CREATE STREAM s WITH (kafka_topic='t', key_format='AVRO')")
    cluster.sql("CREATE STREAM s (total INT) WITH (kafka_topic='t', key_format='AVRO')")
    cluster.sql("CREATE STREAM bare WITH (kafka_topic='t', key_format='AVRO', value_format='NONE')")
    assert (len(rows(cluster, "SELECT * FROM s")[0]), rows(cluster, "SELECT * FROM bare")) == (2, [("a",)])


def test_struct_fields_that_differ_only_in_case_keep_their_values(cluster):
    value, inner = {"a": 1, "A": 2}, record(field("a", "long"), field("A", "long"), name="Inner")
    send(
        cluster,
        "t",
        serde.avro(record(field("x", json.loads(inner)), field("i", "long"))),
        {"x": value, "i": 1},
    )
    assert rows(cluster, """SELECT CAST(x AS STRUCT<"A" STRING, "a" STRING>) FROM t""") == [
        ({"A": "2", "a": "1"},)
    ]
    cluster.sql("CREATE STREAM s WITH (value_format='AVRO') AS SELECT x, i + 1 AS j FROM t")
    assert rows(cluster, "SELECT x FROM s") == [(value,)]
