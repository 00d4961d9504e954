"""SQL over two partitions whose keys and values have several schema versions, or values that SQL cannot hold."""

import io
import json

import pytest

from streamlog.errors import SerializationError, SqlError
from tests.schemas.samples import field, record
from tests.sql.typed_records import both_ways, memory_cluster, rows, spread, warnings, written

fastavro = pytest.importorskip("fastavro")
KEYS = record(field("id", "long")), record(field("id", "long"), field("region", "string", default="eu"))
BALANCE = record(field("balance", "long"))


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


def avro(cluster, subject, schema, value):
    data = io.BytesIO()
    fastavro.schemaless_writer(data, json.loads(schema), value)
    return b"\0" + cluster.schemas.register(subject, schema).id.to_bytes(4, "big") + data.getvalue()


def account(cluster, version, balance, **key):
    return avro(cluster, "t-key", KEYS[version], key), avro(cluster, "t-value", BALANCE, {"balance": balance})


@pytest.mark.parametrize(
    "columns", ["", "(k STRUCT<id BIGINT, region STRING> PRIMARY KEY)"], ids=["columns", "struct"]
)
def test_keys_get_the_defaults_of_later_versions(cluster, columns):
    spread(cluster, "t", account(cluster, 0, 5, id=7), account(cluster, 1, 5, id=7, region="eu"))
    cluster.sql(f"CREATE TABLE accounts {columns} WITH (format='AVRO', kafka_topic='t')")
    query = "SELECT balance, COUNT(*) AS n FROM accounts GROUP BY balance"
    assert both_ways(cluster, query, "TABLE") == [(5, 1)]
    assert rows(cluster, "SELECT key, COUNT(*) FROM t GROUP BY key") == [({"id": 7, "region": "eu"}, 2)]


def test_key_field_without_a_column_warns(cluster):
    spread(cluster, "t", account(cluster, 0, 5, id=7))
    cluster.sql("CREATE TABLE t WITH (format='AVRO')")
    spread(cluster, "t", account(cluster, 1, 5, id=7, region="eu"), account(cluster, 1, 5, id=8, region="eu"))
    assert warnings(cluster, "SELECT * FROM t") == ""
    spread(cluster, "t", account(cluster, 1, 6, id=7, region="us"))
    assert "field region is not in the PRIMARY KEY" in warnings(cluster, "SELECT * FROM t")


def test_union_keeps_its_branch_or_is_refused(cluster):
    branches = [json.loads(record(field("cents", "long"), name=name)) for name in ("Credit", "Debit")]
    entry = record(field("id", "long"), field("change", branches))
    changes = [(f"shop.{name}", {"cents": 5}) for name in ("Credit", "Debit")]
    values = [avro(cluster, "s-value", entry, {"id": 1, "change": change}) for change in changes]
    spread(cluster, "s", *values)
    for subject in ("same-value", "other-value"):
        cluster.schemas.register(subject, entry)
    cluster.sql("CREATE STREAM same WITH (value_format='AVRO') AS SELECT * FROM s WHERE id > 0")
    assert written(cluster, "same") == {(None, value) for value in values}
    with pytest.raises(SqlError, match="cannot tell apart"):
        cluster.sql("CREATE STREAM other WITH (value_format='AVRO') AS SELECT id + 1 AS id, change FROM s")
    with pytest.raises(SerializationError, match="cannot tell apart"):
        cluster.sql("INSERT INTO same VALUES (1, STRUCT(cents := 5))")


@pytest.mark.parametrize("source", ["s", "(SELECT * FROM s)"])
def test_late_wider_version_is_not_truncated(cluster, source):
    def sale(type, kilos):
        return avro(cluster, "s-value", record(field("kilos", type)), {"kilos": kilos})

    spread(cluster, "s", sale("int", 1), sale("int", 1))
    cluster.sql(f"CREATE TABLE t AS SELECT SUM(kilos) AS kilos FROM {source}; SELECT * FROM t")
    spread(cluster, "s", sale("double", 2.75), sale("double", 3.0))
    assert rows(cluster, "SELECT SUM(kilos) FROM s") == [(7.75,)]
    assert rows(cluster, "SELECT kilos FROM t") == [(5,)]
    assert "skipped 1 record" in warnings(cluster, "SELECT kilos FROM t")
    assert "kilos was INTEGER" in warnings(cluster, "SELECT kilos FROM t")


@pytest.mark.parametrize("format", ["AVRO", "PROTOBUF", "JSON_SR"])
def test_computed_integers_fit_their_schema(cluster, format):
    cluster.sql("CREATE STREAM s (k STRING, n INT) WITH (partitions=2)")
    spread(cluster, "s", *[b'{"k":"a","n":2000000000}'] * 2)
    query = "SELECT k, SUM(n) AS total, ARRAY[MAX(n * 2)] AS twice FROM s GROUP BY k"
    cluster.sql(f"CREATE TABLE t WITH (value_format='{format}') AS {query}")
    assert rows(cluster, "SELECT * FROM t") == [("a", 4 * 10**9, [4 * 10**9])]


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize(
    ("type", "logical", "far"), [("long", "timestamp-millis", 2**63 - 1), ("int", "date", 2**31 - 1)]
)
def test_time_out_of_range_is_null_only_with_try_cast(cluster, type, logical, far, is_nested):
    time = {"type": type, "logicalType": logical}
    schema = record(
        field("cents", "long"), field("t", {"type": "array", "items": time} if is_nested else time)
    )
    values = [{"cents": cents, "t": [t] if is_nested else t} for cents, t in ((1, 0), (2, far), (3, far))]
    spread(cluster, "s", *(avro(cluster, "s-value", schema, value) for value in values))
    time, kind = "t[1]" if is_nested else "t", "DATE" if logical == "date" else "TIMESTAMP"
    assert rows(cluster, f"SELECT {time} FROM s WHERE cents = 2") == [(str(far),)]
    with pytest.raises(SqlError, match="cannot evaluate" if is_nested else "TRY_CAST"):
        cluster.sql(f"SELECT cents FROM s WHERE {time} > {kind} '2000-01-01'")
    query = f"SELECT cents, TRY_CAST(t AS {f'ARRAY<{kind}>)[1]' if is_nested else f'{kind})'} IS NULL AS is_far FROM s"
    assert both_ways(cluster, query) == [(1, False), (2, True), (3, True)]
    assert warnings(cluster, "SELECT cents FROM s") == ""


def test_insert_writes_the_message_that_the_topic_has(cluster):
    text = 'syntax = "proto3"; message Sale { int64 cents = 1; } message Refund { int64 cents = 1; }'
    frame = b"\0" + cluster.schemas.register("s-value", text, "PROTOBUF").id.to_bytes(4, "big")
    sale, refund = frame + b"\0\x08", frame + b"\x02\x02\x08"
    spread(cluster, "s", refund + b"\1", refund + b"\1")
    cluster.sql("CREATE STREAM s WITH (value_format='PROTOBUF'); INSERT INTO s VALUES (2)")
    assert written(cluster, "s") == {(None, refund + b"\1"), (None, refund + b"\2")}
    spread(cluster, "s", sale + b"\1")
    with pytest.raises(SerializationError, match="has the messages Refund, Sale"):
        cluster.sql("INSERT INTO s VALUES (3)")
