"""Readers resolve keys and values through all versions of their schema."""

import json
import sqlite3
from contextlib import closing
from datetime import UTC, datetime

import pytest

import streamlog
from streamlog import Streams, connectors, serde
from streamlog.errors import DeserializationError, StreamlogError
from tests.schemas.samples import BIG, ID, field, proto, record, rows

TIME = {"type": "string", "format": "date-time"}


def avro(*fields):
    return serde.avro(record(*fields))


def send(cluster, value, schema="json", key=None, key_schema=None):
    cluster.create_topic("t", partitions=2, exist_ok=True)
    options = {}
    for part, given in (("value", schema), ("key", key_schema)):
        if isinstance(given, str) and given != "json":
            cluster.schemas.register(f"t-{part}", proto(given), type="PROTOBUF")
            given = "schema"
        options[f"{part}_serializer"] = given
    with cluster.producer(**options) as producer:
        producer.send("t", value, key=key, partition=1)


def sink(cluster, target):
    with connectors.Worker(cluster) as worker:
        worker.sink("sink", target, "t")
        worker.run(stop_at_end=True)


def parquet_keys(cluster, folder):
    sink(cluster, connectors.parquet(f"{folder}/lake/"))
    read = pytest.importorskip("pyarrow.parquet").read_table
    return [key for path in sorted(folder.rglob("*.parquet")) for key in read(path)["key"].to_pylist()]


def sqlite_values(cluster, folder):
    sink(cluster, connectors.sql(f"sqlite:///{folder}/x.db"))
    with closing(sqlite3.connect(folder / "x.db")) as connection:
        return [value for (value,) in connection.execute("SELECT v FROM t ORDER BY v")]


def arrow(cluster, name, **options):
    pytest.importorskip("pyarrow")
    return cluster.topic("t").to_arrow(**options)[name].to_pylist()


def counts(cluster):
    return sorted(count for (count,) in rows(cluster, "SELECT COUNT(*) FROM t GROUP BY key"))


@pytest.mark.parametrize("last", [field("c", "long", aliases=["b"]), field("b", "long")])
def test_aliases_apply_through_versions(cluster, tmp_path, last):
    for number, own in enumerate([field("a", "long"), field("b", "long", aliases=["a"]), last]):
        name, nested = own["name"], field("n", json.loads(record(own, name="Part")))
        send(cluster, {name: number, "n": {name: number}}, avro(own, nested), {name: 1}, avro(own))
        if not number:
            cluster.sql("CREATE STREAM s WITH (kafka_topic='t', value_format='AVRO')")
            cluster.sql("CREATE TABLE n AS SELECT key AS k, COUNT(*) AS n FROM t GROUP BY key")
    expected = [(0, 0), (1, 1), (2, 2)]
    assert rows(cluster, f"SELECT {name}, n->{name} FROM t") == expected
    assert rows(cluster, "SELECT a, n->a FROM s") == expected
    assert arrow(cluster, name) == [0, 1, 2] and arrow(cluster, name, latest=True) == [2]
    assert counts(cluster) == [3] and rows(cluster, "SELECT n FROM n") == [(3,)]
    assert parquet_keys(cluster, tmp_path) == ['{"a":1}'] * 3


def test_columns_keep_their_protobuf_numbers_after_a_restart(tmp_path):
    first = "message P {int64 x = 1; int64 y = 2;} int64 a = 1; P p = 3;"
    second = "message P {int64 x = 2; int64 y = 1;} int64 old = 1; int64 a = 2; P p = 3;"
    with streamlog.open(tmp_path, sync="off") as cluster:
        send(cluster, {"a": 1, "p": {"x": 1}}, first, {"id": 1}, "int64 id = 1;")
        cluster.sql("CREATE STREAM s WITH (kafka_topic='t', format='PROTOBUF')")
        cluster.sql("CREATE STREAM declared AS SELECT a, p->x AS x FROM s")
        cluster.sql("CREATE STREAM undeclared AS SELECT a, p->x AS x FROM t")
    with streamlog.open(tmp_path, sync="off") as cluster:
        value = {"old": 2, "a": 9, "p": {"x": 9, "y": 2}}
        send(cluster, value, second, {"was": 2, "id": 9}, "int64 was = 1; int64 id = 2;")
        assert rows(cluster, "SELECT id, a, p->x FROM s") == [(1, 1, 1), (2, 2, 2)]
        for name in ("declared", "undeclared"):
            assert sorted(rows(cluster, f"SELECT a, x FROM {name}")) == [(1, 1), (2, 2)]
        assert rows(cluster, "SELECT a FROM t") == [(0,), (9,)]
        with pytest.raises(StreamlogError, match="other field numbers"):
            cluster.sql("INSERT INTO s (id, a) VALUES (3, 3)")


def test_declared_timestamp_keeps_its_unit(cluster):
    micros = {"type": "long", "logicalType": "timestamp-micros"}
    send(cluster, {"a": datetime(1970, 1, 2, tzinfo=UTC)}, avro(field("a", micros)))
    cluster.sql("CREATE STREAM s WITH (kafka_topic='t', value_format='AVRO')")
    send(cluster, {"a": 86_400_000_000}, avro(field("a", "long")))
    assert rows(cluster, "SELECT a FROM s") == [(datetime(1970, 1, 2),)] * 2


def test_renamed_enum_value_is_one_key(cluster, tmp_path):
    send(cluster, {"v": 0}, key={"e": "NONE"}, key_schema="enum E {NONE = 0;} E e = 1;")
    for number, name in enumerate(["OLD", "NEW"], 1):
        send(cluster, {"v": number}, key={"e": name}, key_schema=f"enum E {{NONE = 0; {name} = 1;}} E e = 1;")
    assert counts(cluster) == [1, 2]
    assert arrow(cluster, "key", key="str", latest=True) == ['{"e":"NONE"}', '{"e":"NEW"}']
    assert sqlite_values(cluster, tmp_path) == [0, 2]
    assert parquet_keys(cluster, tmp_path) == ['{"e":"NONE"}', '{"e":"OLD"}', '{"e":"OLD"}']


def test_streams_can_copy_a_key_whose_enum_has_gained_a_value(cluster):
    for more in ("", "B = 2;"):
        send(cluster, {}, key={"e": "A"}, key_schema=f"enum E {{NONE = 0; A = 1; {more}}} E e = 1;")
    app = Streams(cluster, "app")
    app.stream("t", key="schema", value="json").rekey(lambda key, _: key, "json", with_key=True).to("out")
    app.run(stop_at_end=True)
    assert rows(cluster, "SELECT COUNT(*) FROM out GROUP BY key") == [(2,)]


@pytest.mark.parametrize(
    ("old", "value", "new", "expected"),
    [
        ("E", "PAID", "int32", 1),
        ("E", "7", "int64", 7),
        ("int32", 1, "E", "PAID"),
        ("int32", 7, "E", "7"),
        ("E", "NONE", "bool", False),
        ("repeated E", ["PAID"], "repeated int32", [1]),
    ],
)
def test_enums_and_integers_convert_by_number(cluster, old, value, new, expected):
    for type, given in ((old, value), (new, expected)):
        send(cluster, {"e": given}, f"enum E {{NONE = 0; PAID = 1;}} {type} e = 1;")
    assert rows(cluster, "SELECT e FROM t") == [(expected,)] * 2
    assert arrow(cluster, "e") == [expected] * 2


@pytest.mark.parametrize(
    "schemas",
    [(avro(ID, field("r", "string")), avro(ID)), ("int64 id = 1; string r = 2;", "int64 id = 1;")],
    ids=["avro", "protobuf"],
)
def test_removed_key_field_keeps_keys_apart(cluster, schemas):
    for region in ("eu", "us", "us"):
        send(cluster, {}, key={"id": 1, "r": region}, key_schema=schemas[0])
    send(cluster, {}, key={"id": 1}, key_schema=schemas[1])
    assert counts(cluster) == [1, 1, 2]
    assert arrow(cluster, "key", key="str", latest=True) == [
        '{"id":1,"r":"eu"}',
        '{"id":1,"r":"us"}',
        '{"id":1}',
    ]


def test_changed_default_neither_merges_nor_splits_keys(cluster, tmp_path):
    send(cluster, {"v": 0}, key={"id": 2}, key_schema=avro(ID))
    cluster.sql("CREATE TABLE n AS SELECT key AS k, COUNT(*) AS n FROM t GROUP BY key")
    for region, default in (("eu", "eu"), ("us", "us"), ("eu", "us")):
        schema = avro(ID, field("r", "string", default=default))
        send(cluster, {"v": 1}, key={"id": 1, "r": region}, key_schema=schema)
    assert parquet_keys(cluster, tmp_path) == ['{"id":2}', '{"id":1}', '{"id":1,"r":"us"}', '{"id":1}']
    assert sorted(rows(cluster, "SELECT n FROM n")) == [(1,), (1,), (2,)]


@pytest.mark.parametrize("is_field", [True, False])
@pytest.mark.parametrize("first", ["2024-01-01T08:00:00+00:00", "2024-01-01T10:00:00.000+02:00"])
def test_equal_json_times_are_one_key(cluster, tmp_path, first, is_field):
    schema = serde.json_schema({"type": "object", "properties": {"at": TIME}} if is_field else TIME)
    for number, at in enumerate([first, "2024-01-01T08:00:00Z", "2024-01-01T08:00:00.000000001Z"]):
        send(cluster, {"v": number}, key={"at": at} if is_field else at, key_schema=schema)
    assert arrow(cluster, "v", latest=True) == sqlite_values(cluster, tmp_path) == [1, 2]


def test_arrow_does_not_round_a_widened_integer(cluster):
    def schema(type):
        return avro(field("a", {"type": "array", "items": type}))

    send(cluster, {"a": [1]}, schema("long"), BIG, serde.avro(int))
    send(cluster, {"a": [0.5]}, schema("double"), float(BIG), serde.avro(float))
    assert arrow(cluster, "a", latest=True) == [[1.0], [0.5]]
    send(cluster, {"a": [BIG]}, schema("long"))
    with pytest.raises(DeserializationError, match="would be rounded"):
        arrow(cluster, "a")


def test_arrow_rejects_a_leap_second(cluster):
    for second in (59, 60):
        schema = serde.json_schema({"type": "object", "properties": {"at": TIME}})
        send(cluster, {"at": f"2016-12-31T23:59:{second}Z"}, schema)
    with pytest.raises(DeserializationError, match=r"t\.at is '2016-12-31T23:59:60Z'"):
        arrow(cluster, "at")
    rows = cluster.sql("SELECT TRY_CAST(at AS TIMESTAMP) AS at FROM t").arrow()
    assert rows["at"].null_count == 1
