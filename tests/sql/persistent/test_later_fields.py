"""A persistent `SELECT *` passes on every field of an undeclared JSON topic."""

import json

import pytest

import streamlog
from streamlog.errors import SqlError
from tests.sql.typed_records import memory_cluster, rows

FIRST = [(b"a", b'{"id":1,"cents":900}'), (b"b", b'{"id":2,"cents":5}')]
LATER = [
    (b"c", b'{"id":3,"cents":800,"currency":"SEK","rate":1.10}'),
    (b"d", b'{"id":4,"cents":7,"note":"small"}'),
    (b"e", b'{"id":5,"cents":700,"tags":[{"a":null}]}'),
    (b"c", b'{"id":6,"cents":600}'),
]


def send(cluster, *records):
    if "orders" not in cluster.topics:
        cluster.create_topic("orders", partitions=2)
    with cluster.producer() as producer:
        for key, value in records:
            producer.send("orders", value, key)


def written(cluster):
    cluster.sql("SELECT * FROM large")
    values = [json.loads(record.value) for record in cluster.topic("large").read() if record.value]
    return sorted(values, key=lambda value: value["id"])


@pytest.mark.parametrize(
    ("statement", "added"),
    [
        ("STREAM large AS SELECT * FROM orders WHERE cents > 500", {}),
        ("STREAM large AS SELECT *, 1 AS currency FROM orders WHERE cents > 500", {"currency": 1}),
        ("STREAM large AS SELECT * FROM (SELECT o.* FROM orders o) WHERE cents > 500", {}),
        ("TABLE large AS SELECT * FROM orders WHERE cents > 500", {}),
        ("TABLE large AS SELECT * FROM (SELECT * FROM orders) WHERE cents > 500", {}),
    ],
)
def test_fields_that_appear_later_are_passed_on(tmp_path, statement, added):
    with streamlog.open(tmp_path, sync="off") as cluster:
        if statement.startswith("TABLE"):
            cluster.declare_topic("orders", key=str, value="json", table=True, partitions=2)
        send(cluster, *FIRST)
        cluster.sql(f"CREATE {statement}")
    with streamlog.open(tmp_path, sync="off") as cluster:
        for record in LATER:
            send(cluster, record)
            found = written(cluster)
        records = [json.loads(value) | added for _, value in FIRST + LATER]
        assert [{name: value[name] for name in value if name != "key"} for value in found] == [
            record for record in records if record["cents"] > 500
        ]


@pytest.mark.parametrize(
    "statements",
    [
        "CREATE STREAM large AS SELECT id, cents FROM orders",
        "CREATE STREAM orders (id INT, cents INT); CREATE STREAM large AS SELECT * FROM orders",
    ],
)
def test_named_and_declared_columns_stay_fixed(statements):
    with memory_cluster() as cluster:
        send(cluster, *FIRST)
        cluster.sql(statements)
        send(cluster, *LATER)
        assert {name for value in written(cluster) for name in value} == {"id", "cents"}


def test_star_needs_records_or_a_column_list():
    with memory_cluster() as cluster:
        send(cluster)
        with pytest.raises(
            SqlError, match=r"no records; list them first, as in CREATE STREAM orders \(id INT\)"
        ):
            cluster.sql("CREATE STREAM large AS SELECT * FROM orders")
        cluster.sql("CREATE STREAM orders (id INT); CREATE STREAM large AS SELECT * FROM orders")
        send(cluster, *FIRST)
        assert sorted(rows(cluster, "SELECT * FROM large")) == [(1,), (2,)]
