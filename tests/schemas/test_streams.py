"""Streams applications and sinks over registered data."""

import sqlite3
from datetime import UTC, datetime
from decimal import Decimal

import pyarrow.parquet
import pytest

from streamlog import Streams, col, connectors, serde
from streamlog.connectors.settings.kafka_connect import steps_of
from tests.schemas.samples import BIG, CITY, ID, Order, decimal, field, read, record, records, send
from tests.support.waiting import until


@pytest.mark.parametrize("id_in", ["prefix", "header"])
@pytest.mark.parametrize("format", [serde.avro(Order), "schema"], ids=["class", "plain"])
def test_filtered_records_pass_unchanged_and_their_schema_is_registered(cluster, format, id_in):
    send(
        cluster,
        "orders",
        serde.avro(record(ID, field("extra", "int")), id_in=id_in),
        *({"id": n, "extra": 5} for n in range(2)),
    )
    app = Streams(cluster, "shop")
    app.stream("orders", value=format).filter(col.id == 0).to("kept")
    app.run(stop_at_end=True)
    (kept,), original = records(cluster, "kept"), records(cluster, "orders")[0]
    assert (kept.value, kept.headers) == (original.value, original.headers)
    assert cluster.schemas.subjects() == ["kept-value", "orders-value"]
    assert cluster.schemas.get("kept-value").id == cluster.schemas.get("orders-value").id


def test_older_version_does_not_become_the_latest_of_the_output(cluster):
    versions = [serde.avro(record(field("id", "int"))), serde.avro(record(ID, CITY))]
    versions[0].bind(cluster, "orders").prepare()
    for version in reversed(versions):
        send(cluster, "orders", version, {"id": 1})
        app = Streams(cluster, "shop")
        app.stream("orders", value="schema").to("copied")
        app.run(stop_at_end=True)
    assert (len(read(cluster, "copied")), cluster.schemas.get("copied-value").id) == (2, 2)


def test_changed_values_and_keys_use_the_subjects_of_their_topic(cluster):
    send(cluster, "orders", serde.avro(Order, id_in="header"), Order(1), Order(2, "Turku"))
    app = Streams(cluster, "shop")
    orders = app.stream("orders", value=serde.avro(Order))
    orders.rekey(col.id).to("by-id", key=serde.avro(int), value=serde.json_schema(Order))
    orders.map(lambda order: Order(-order.id, order.city), value=serde.avro(Order)).to(col.city)
    orders.map(lambda order: order.city).to("cities")
    for topic in ("Oulu", "Turku"):
        cluster.create_topic(topic)
    app.run(stop_at_end=True)
    assert [one.key for one in records(cluster, "by-id", key_deserializer="schema")] == [1, 2]
    assert read(cluster, "Turku", serde.avro(Order)) == [Order(-2, "Turku")]
    assert [(one.value, one.headers) for one in records(cluster, "cities")] == [(b"Oulu", ()), (b"Turku", ())]
    assert cluster.schemas.subjects() == [
        "Oulu-value",
        "Turku-value",
        "by-id-key",
        "by-id-value",
        "orders-value",
    ]


@pytest.mark.parametrize("format", [serde.avro(Order), "schema"], ids=["class", "plain"])
def test_state_is_restored(cluster, format):
    written = serde.avro(Order, id_in="header")
    send(cluster, "limits", written, Order(5), key=b"k")
    send(cluster, "orders", None)

    def id_of(order):
        return order["id"] if format == "schema" else order.id

    for id in (None, 7, 6):
        if id is not None:
            send(cluster, "orders", written, Order(id), key=b"k")
        app = Streams(cluster, "shop")
        orders = app.stream("orders", value=format)
        for table in (app.table("limits", value=format), app.global_table("limits", value=format)):
            orders.join(table, lambda order, limit: id_of(order) - id_of(limit), value="json").to("over")
        largest = orders.group_by(col.city).reduce(lambda one, other: max(one, other, key=id_of))
        largest.to_stream().map(id_of).to("largest")
        app.run(stop_at_end=True)
    assert (read(cluster, "over", "json"), read(cluster, "largest", "json")) == ([2, 2, 1, 1], [7, 7])


def test_sinks_get_fields_with_the_types_of_the_schema(cluster, tmp_path):
    placed = datetime(2026, 1, 5, 10, tzinfo=UTC)
    schema = record(
        ID,
        field("total", decimal(9, 2)),
        field("placed", {"type": "long", "logicalType": "timestamp-millis"}),
    )
    value = {"id": BIG, "total": Decimal("0.10"), "placed": placed}
    send(cluster, "orders", serde.avro(schema), value, key="k", key_serializer=serde.avro(str))
    corrupt = records(cluster, "orders")[0].value[:-1]
    send(cluster, "orders", None, corrupt)
    received = []
    sinks = {
        "lines": connectors.file(tmp_path / "orders.jsonl"),
        "lake": connectors.parquet(tmp_path / "lake", file_ms_max=1),
        "table": connectors.sql(f"sqlite:///{tmp_path}/shop.db"),
        "function": received.extend,
    }
    with connectors.Worker(cluster) as worker:
        for name, sink in sinks.items():
            worker.sink(name, sink, "orders", errors_deadletterqueue_topic_name="letters")
        until(
            lambda: all(one.records == 2 for one in worker.status()),
            lambda: repr(worker.status()),
            seconds=60,
        )
    assert (
        tmp_path / "orders.jsonl"
    ).read_text() == f'{{"key":"k","id":{BIG},"total":0.10,"placed":"2026-01-05T10:00:00Z"}}\n'
    (file,) = (tmp_path / "lake").rglob("*.parquet")
    assert pyarrow.parquet.read_table(file, columns=["key", *value]).to_pylist() == [{"key": "k", **value}]
    database = sqlite3.connect(tmp_path / "shop.db")
    assert database.execute("SELECT key, id, total FROM orders").fetchall() == [("k", BIG, "0.10")]
    database.close()
    assert (received, read(cluster, "letters", None)) == (records(cluster, "orders"), [corrupt] * 3)


def test_kafka_connect_sink_may_name_the_converters_of_the_registry():
    config = {"connector.class": "FileStreamSink", "topics": "orders", "file": "orders.jsonl"}
    converter = "io.confluent.connect.avro.AvroConverter"
    url = "http://registry.invalid"
    (step,) = steps_of(
        "copy", {**config, "value.converter": converter, "value.converter.schema.registry.url": url}
    )
    assert step.options["format"] == "jsonl"
    assert step.options["schema_registry_url"] == url
