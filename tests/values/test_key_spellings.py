"""Equal keys that are spelled differently are one key, or cause a warning."""

import json
import sqlite3
from contextlib import closing, nullcontext
from dataclasses import dataclass
from decimal import Decimal
from math import inf, nan
from uuid import UUID

import pyarrow.parquet
import pytest

import streamlog
from streamlog import Streams, connectors, serde
from streamlog.values.keys import written_key
from tests.connectors.http_server import serving
from tests.schemas.samples import CITY, ID, field, proto, record, rows

SEVEN, HALF, PADDED = Decimal(7), Decimal("7.5"), Decimal("7.50")


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as opened:
        opened.create_topic("t", partitions=2)
        yield opened


def send(cluster, key, partition, key_serializer=None):
    with cluster.producer(key_serializer=key_serializer, value_serializer="json") as producer:
        producer.send("t", {"n": partition}, key, partition=partition)


def test_non_finite_keys_differ_from_each_other_and_from_null():
    keys = [nan, -inf, [inf, None], 1.0]
    assert list(map(written_key, keys)) == [b"NaN", b"-Infinity", b'["Infinity",null]', b"1.0"]


@pytest.mark.parametrize("other", [b'{"a":{"x":1,"y":2},"b":"z"}', b'{"b": "z", "a": {"x": 1, "y": 2}}'])
def test_sinks_have_one_spelling_of_a_json_key_across_restarts(cluster, tmp_path, other):
    first = b'{"b": "z", "a": {"y": 2, "x": 1}}'
    with serving(lambda request: (200, {}, b'{"errors":false}')) as server:
        for key in (first, other):
            send(cluster, key, 1)
            with connectors.Worker(cluster) as worker:
                worker.sink("search", connectors.search(server.url, key_ignore=False), "t")
                worker.sink("lake", connectors.parquet(tmp_path), "t")
                worker.run(stop_at_end=True)
    lines = map(json.loads, b"".join(server.bodies).splitlines())
    actions = [
        (verb, line[verb]["_id"].encode()) for line in lines for verb in line.keys() & {"index", "delete"}
    ]
    assert actions == [("index", first), ("index", first), ("delete", other)]
    assert pyarrow.parquet.read_table(tmp_path)["key"].to_pylist() == [first.decode()] * 2


def test_persistent_groups_of_an_undeclared_key_survive_a_new_version(tmp_path):
    versions = [record(ID), record(ID, CITY), record(ID, CITY, field("floor", "int", default=0))]
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("t", partitions=2)
        for partition, schema in enumerate(versions[:2]):
            send(cluster, {"id": 7}, partition, serde.avro(schema))
        cluster.sql("CREATE TABLE counts AS SELECT key AS k, COUNT(*) AS n FROM t GROUP BY key")
        assert rows(cluster, "SELECT k, n FROM counts") == [({"id": 7, "city": "Oulu"}, 2)]
    with streamlog.open(tmp_path, sync="off") as cluster:
        for floor in (0, 3):
            send(cluster, {"id": 7, "floor": floor}, 0, serde.avro(versions[2]))
        assert rows(cluster, "SELECT k, n FROM counts ORDER BY n") == [
            ({"id": 7, "city": "Oulu", "floor": 3}, 1),
            ({"id": 7, "city": "Oulu"}, 3),
        ]


def test_bare_avro_bytes_give_a_warning(cluster):
    with pytest.warns(UserWarning, match="with its length"):
        send(cluster, b"abc", 0, serde.avro(bytes))


def count_in_two_runs(cluster, step, keys):
    for partition in (0, 1):
        send(cluster, None, partition)
        app = Streams(cluster, "app")
        stream, key = (
            app.stream("t", value="json").flat_map(lambda value: range(len(keys[0]))),
            keys[partition].__getitem__,
        )
        (stream.group_by(key) if step == "group_by" else stream.rekey(key).group_by_key()).count("n")
        app.run(stop_at_end=True)


@dataclass(frozen=True)
class Customer:
    id: int
    region: str = "eu"


@pytest.mark.parametrize("step", ["group_by", "rekey"])
@pytest.mark.parametrize(
    ("keys", "stops"),
    [
        ([{"id": 1}, Customer(1)], True),
        ([("a", {"of": {"id": 1}}), ("a", {"of": Customer(1)})], True),
        ([Customer(1, "us"), Customer(1)], False),
        ([{"id": 1}, {"id": 1, "region": "eu"}], False),
    ],
)
def test_aggregation_stops_if_stored_keys_lack_a_default(cluster, step, keys, stops):
    # A store is sampled when its partition first gets a row, so there are keys for both partitions.
    error = pytest.raises(streamlog.errors.TopologyChangedError, match=r"without the field Customer\.region")
    with error if stops else nullcontext():
        count_in_two_runs(cluster, step, [[(number, key) for number in range(8)] for key in keys])


@pytest.mark.parametrize("column", ["price", "code", "number"])
def test_pull_join_finds_an_undeclared_key_of_any_type(cluster, column):
    send(cluster, b"7", 1)
    cluster.sql("""
        CREATE STREAM s (price DECIMAL(4, 1), code BYTES, number INT) WITH (partitions=2);
        INSERT INTO s VALUES (7.0, TO_BYTES('7', 'utf8'), 7)
    """)
    result = cluster.sql(f"SELECT t.n FROM s JOIN t ON s.{column} = t.key")
    assert len(result) == 1 and not result.warnings


def test_copying_keys_of_two_versions_needs_a_reader_schema(cluster):
    for partition, schema in enumerate([record(ID), record(ID, CITY)]):
        send(cluster, {"id": 7}, partition, serde.avro(schema))

    def table(name, key):
        app = Streams(cluster, name)
        app.stream("t", key=key, value="json").rekey(lambda key, _: key, "json", with_key=True).to_table(
            "rows"
        )
        app.run(stop_at_end=True)
        return [key for key, _ in app.store("rows").items()]

    with pytest.raises(streamlog.errors.ConfigError, match="with the latest key schema"):
        table("written", "schema")
    assert table("resolved", serde.avro(record(ID, CITY))) == [{"id": 7, "city": "Oulu"}]


@pytest.mark.parametrize("order", [1, -1])
def test_arrow_has_one_key_for_a_uuid_and_its_string(cluster, order):
    key = UUID(int=1)
    versions = [(str(key), '"string"'), (key, {"type": "string", "logicalType": "uuid"})][::order]
    for value, schema in versions:
        send(cluster, value, 1, serde.avro(schema))
    assert len(set(cluster.topic("t").to_arrow(key="str")["key"].to_pylist())) == 1
    with cluster.producer(key_serializer=serde.avro(schema)) as producer:
        producer.send("t", None, value, partition=1)
    assert cluster.topic("t").to_arrow(latest=True).num_rows == 0


def sunk(cluster, folder, writes):
    """Run two sinks after each write, and return the values in the database and the keys in Parquet."""
    for partition, (key, serializer) in enumerate(writes):
        send(cluster, key, partition, serializer)
        with connectors.Worker(cluster) as worker:
            worker.sink("database", connectors.sql(f"sqlite:///{folder}/t.db", key_ignore=False), "t")
            worker.sink("lake", connectors.parquet(folder / "lake"), "t")
            worker.run(stop_at_end=True)
    with closing(sqlite3.connect(folder / "t.db")) as database:
        found = database.execute("SELECT n FROM t").fetchall()
    return found, pyarrow.parquet.read_table(folder / "lake").sort_by("n")["key"].to_pylist()


@pytest.mark.filterwarnings("ignore:.*with its length")
@pytest.mark.parametrize("is_field", [False, True])
@pytest.mark.parametrize("order", [1, -1])
def test_sinks_have_one_key_for_a_string_and_its_bytes(cluster, tmp_path, order, is_field):
    writes = [
        ({"id": key}, serde.avro(record(field("id", type)))) if is_field else (key, serde.avro(f'"{type}"'))
        for key, type in [("a", "string"), (b"a", "bytes")][::order]
    ]
    found, keys = sunk(cluster, tmp_path, writes)
    assert (found, keys[1]) == ([(1,)], keys[0])


@pytest.mark.parametrize("prices", [["7.50", "7.5"], ["7.5", "7.50"], ["7.50", "7.500", "7.5000", "7.500"]])
def test_protobuf_key_is_one_key_in_any_scale(cluster, tmp_path, prices):
    cluster.topic("t").add_partitions(4)
    schema = proto("confluent.type.Decimal price = 1;", 'import "confluent/type/decimal.proto";')
    cluster.schemas.register("t-key", schema, "PROTOBUF")
    found, keys = sunk(cluster, tmp_path, [({"price": Decimal(price)}, "schema") for price in prices])
    assert (found, keys) == ([(len(prices) - 1,)], ['{"price":7.5}'] * len(prices))


def test_map_in_an_undeclared_key_warns_in_arrow(cluster):
    for partition, key in enumerate([{"a": 1}, {"b": 2}]):
        send(cluster, key, partition, serde.avro({"type": "map", "values": "long"}))
    with pytest.warns(UserWarning, match="have become a struct"):
        cluster.sql("SELECT key FROM t").arrow()


def test_database_has_one_row_if_a_key_field_widens_while_another_is_added(cluster, tmp_path):
    send(cluster, {"id": 2}, 0, serde.avro(record(ID)))
    send(cluster, {"id": 2.0}, 1, serde.avro(record(field("id", "double"), CITY)))
    with closing(sqlite3.connect(tmp_path / "t.db")) as database:
        database.execute("CREATE TABLE t (id TEXT, city TEXT, n INTEGER, PRIMARY KEY (id, city))")
        with connectors.Worker(cluster) as worker:
            worker.sink("database", connectors.sql(f"sqlite:///{tmp_path}/t.db"), "t")
            worker.run(stop_at_end=True)
        assert database.execute("SELECT COUNT(*) FROM t").fetchall() == [(1,)]
