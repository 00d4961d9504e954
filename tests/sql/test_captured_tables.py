"""SQL over the records of database sources: object keys and native column types."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

import streamlog
from streamlog.errors import SqlError
from streamlog.files.column_types import native_headers


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def send(cluster, topic, *records, partitions=2, headers=()):
    cluster.create_topic(topic, partitions=partitions, exist_ok=True)
    with cluster.producer() as producer:
        for pair in records:
            key, value = (
                json.dumps(part, separators=(",", ":")).encode() if isinstance(part, dict) else part
                for part in pair
            )
            producer.send(topic, value, key=key, headers=headers)


def rows(cluster, query, *parameters):
    return sorted(map(tuple, cluster.sql(query, *parameters)))


@pytest.mark.parametrize(
    ("type", "kept", "deleted", "expected"),
    [
        ("INT", 7, 8, 7),
        ("STRING", '"a"', "b", '"a"'),
        (
            "TIMESTAMP",
            "2026-01-02T03:04:05Z",
            "2026-01-03T00:00:00Z",
            datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC),
        ),
        ("DECIMAL(5, 2)", 7.5, 8, Decimal("7.50")),
        ("BYTES", "AAE=", "AAI=", b"\0\1"),
    ],
)
def test_lookup_join_and_deletion_by_primary_key(cluster, type, kept, deleted, expected):
    send(cluster, "a", *(({"Id": key}, {"Id": key, "n": 1}) for key in (kept, deleted)))
    send(cluster, "b", ({"k": 1}, {"k": 1, "a": kept}), ({"k": 2}, {"k": 2, "a": deleted}))
    cluster.sql(
        f"CREATE TABLE a (id {type} PRIMARY KEY, n INT); CREATE TABLE b (k INT PRIMARY KEY, a {type})"
    )
    join = "SELECT b.k AS number, a.n FROM b JOIN a ON b.a = a.id"
    cluster.sql(f"CREATE TABLE j AS {join}; CREATE TABLE renamed AS SELECT id AS other, n FROM a")
    send(cluster, "a", ({"Id": deleted}, None))
    assert rows(cluster, "SELECT * FROM a WHERE id = ?", expected) == [(expected, 1)]
    assert rows(cluster, "SELECT * FROM renamed") == [(expected, 1)]
    assert rows(cluster, "SELECT * FROM j") == rows(cluster, join) == [(1, 1)]


def test_composite_key_in_another_order(cluster):
    send(cluster, "t", *(({"a": n, "b": "x"}, {"n": n}) for n in range(4)), ({"a": 2, "b": "x"}, None))
    cluster.sql("CREATE TABLE t (b STRING PRIMARY KEY, a INT PRIMARY KEY, n INT)")
    cluster.sql("CREATE TABLE sums AS SELECT b, SUM(n) AS total FROM t GROUP BY b")
    assert rows(cluster, "SELECT n FROM t WHERE a = 3 AND b = 'x'") == [(3,)]
    assert rows(cluster, "SELECT * FROM sums") == [("x", 4)]


def test_stream_joins_a_captured_table(cluster):
    send(cluster, "t", *(({"id": f"k{n}"}, {"n": n}) for n in range(6)))
    cluster.sql(
        "CREATE TABLE t (id STRING PRIMARY KEY, n INT); CREATE STREAM s (id STRING KEY, m INT) WITH (partitions=2)"
    )
    cluster.sql("CREATE STREAM j AS SELECT s.id, m, n FROM s JOIN t ON s.id = t.id")
    send(cluster, "s", *((b"k%d" % n, {"m": n}) for n in range(6)))
    assert rows(cluster, "SELECT m, n FROM j") == [(n, n) for n in range(6)]


def test_tables_that_share_a_topic_are_selected_by_name(cluster):
    send(cluster, "shop", *(({"__table": name, "id": 1}, {"n": name}) for name in ("a", "sales.b")))
    for name in "ab":
        cluster.sql(f"CREATE TABLE {name} (id INT PRIMARY KEY, n STRING) WITH (kafka_topic='shop')")
    join = "SELECT a.id, a.n AS x, b.n AS y FROM a JOIN b ON a.id = b.id"
    cluster.sql(f"CREATE TABLE j AS {join}")
    assert rows(cluster, "SELECT * FROM j") == rows(cluster, join) == [(1, "a", "sales.b")]


@pytest.mark.parametrize(
    "statement", [None, "SELECT * FROM c WHERE id = 1", "CREATE TABLE v AS SELECT * FROM c"]
)
def test_table_that_would_mix_captured_tables_is_rejected(cluster, statement):
    create = (
        "CREATE OR REPLACE TABLE c ({}id INT PRIMARY KEY, n STRING) WITH (kafka_topic='shop', partitions=2)"
    )
    if statement:  # It is declared before the capture starts.
        cluster.sql(create.format(""))
    send(cluster, "shop", *(({"__table": name, "id": 1}, {"n": name}) for name in "ab"))
    with pytest.raises(SqlError, match=r"other names: a, b.* __table STRING PRIMARY KEY"):
        cluster.sql(statement or create.format(""))
    cluster.sql(create.format("__table STRING PRIMARY KEY, "))
    cluster.sql("CREATE TABLE v AS SELECT * FROM c")
    assert (
        rows(cluster, "SELECT * FROM c") == rows(cluster, "SELECT * FROM v") == [("a", 1, "a"), ("b", 1, "b")]
    )


def test_key_column_with_another_name_has_the_whole_key(cluster):
    send(cluster, "t", ({"id": 1}, {"id": 1}))
    cluster.sql("CREATE TABLE t (k STRING PRIMARY KEY, id INT)")
    assert rows(cluster, "SELECT * FROM t") == [('{"id":1}', 1)]


def test_stored_truncation_record_is_applied(cluster):
    send(cluster, "one", ({"id": 1}, {"n": 1}), ({}, None), ({"id": 2}, {"n": 2}), partitions=1)
    cluster.sql("CREATE TABLE one (id INT PRIMARY KEY, n INT)")
    assert rows(cluster, "SELECT * FROM one") == [(2, 2)]
    assert rows(cluster, "SELECT * FROM one WHERE id = 1") == []


def test_undeclared_topic_has_the_types_of_the_table(cluster):
    types = {"price": "decimal:30,2", "at": "timestamptz", "day": "date", "logo": "binary", "ok": "boolean"}
    value = b'{"price":12345678901234567890.1,"at":"2026-01-02T03:04:05Z","day":"2026-01-02","logo":"AAE=","ok":1}'
    send(cluster, "t", ({"id": 1}, value), headers=native_headers(types))
    expected = [
        (
            Decimal("12345678901234567890.10"),
            datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC),
            date(2026, 1, 2),
            b"\0\1",
        )
    ]
    cluster.sql("CREATE STREAM s AS SELECT price, at, day, logo FROM t")
    for name in "ts":
        assert rows(cluster, f"SELECT price, at, day, logo FROM {name}") == expected
    as_text = "SELECT SUBSTRING(at, 11, 3), TO_BYTES(logo, 'base64') FROM t WHERE day LIKE '2026%' AND ok = 1"
    assert rows(cluster, as_text) == [("T03", b"\0\1")]


@pytest.mark.parametrize("type", ["INT", "STRING"])
def test_query_created_before_the_first_rows_stops_at_their_keys(cluster, type):
    cluster.sql(f"CREATE TABLE t (id {type} PRIMARY KEY, n INT) WITH (partitions=2)")
    cluster.sql(f"CREATE STREAM s (id {type} KEY, m INT) WITH (partitions=2)")
    create = "CREATE STREAM j AS SELECT s.id, m, n FROM s JOIN t ON s.id = t.id"
    cluster.sql(create)
    send(cluster, "t", ({"id": 1}, {"n": 1}))
    send(cluster, "s", (b"1", {"m": 2}))
    with pytest.raises(SqlError, match="DROP the query with DELETE TOPIC and create it again"):
        cluster.sql("SELECT * FROM j")
    cluster.sql(f"DROP STREAM j DELETE TOPIC; {create}")
    assert rows(cluster, "SELECT m, n FROM j") == [(2, 1)]
