"""Defaults, times and Protobuf messages mean the same to serdes, SQL and Arrow."""

from dataclasses import dataclass
from dataclasses import field as class_field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest

from streamlog import Streams, serde
from streamlog.schemas.classes import json_schema_of
from tests.schemas.samples import ID, field, record, rows

AT = datetime(2026, 1, 1, 10, tzinfo=UTC)
MILLIS = {"type": "long", "logicalType": "timestamp-millis"}


def write(cluster, format, *values):
    cluster.create_topic("t", partitions=2, exist_ok=True)
    with cluster.producer(value_serializer=format) as producer:
        for value in values:
            producer.send("t", value, partition=1)


def read(cluster, format, topic="t"):
    with cluster.consumer(value_deserializer=format, stop_at_end=True) as consumer:
        consumer.assign([(topic, number) for number in range(len(cluster.topic(topic)))])
        return [each.value for each in consumer]


@dataclass
class Event:
    at: datetime
    clock: time | None
    earlier: list[datetime]


@pytest.mark.parametrize("has_old_version", [False, True])
def test_times_of_a_dataclass_are_times_in_sql_and_arrow(cluster, has_old_version):
    first, second = Event(AT, time(1), [AT]), Event(AT.replace(microsecond=500), None, [])
    unmarked = serde.json_schema(json_schema_of(Event, marks_types=False))
    write(cluster, unmarked if has_old_version else serde.json_schema(Event), first)
    write(cluster, serde.json_schema(Event), second)
    assert rows(cluster, "SELECT MAX(at), MAX(clock) FROM t") == [(second.at, time(1))]
    assert rows(cluster, "SELECT earlier FROM t") == [([AT],), ([],)]
    table = cluster.topic("t").to_arrow().select(["at", "clock", "earlier"])
    assert table.to_pylist() == [vars(first), vars(second)]


def test_column_that_was_declared_before_the_mark_keeps_its_text(cluster):
    event = Event(AT.replace(microsecond=500), None, [AT])
    write(cluster, serde.json_schema(json_schema_of(Event, marks_types=False)), event)
    cluster.sql("CREATE STREAM t WITH (value_format='JSON_SR')")
    write(cluster, serde.json_schema(Event), event)
    wanted = "2026-01-01T10:00:00.000500Z", ["2026-01-01T10:00:00Z"]
    assert rows(cluster, "SELECT at, earlier FROM t") == [wanted] * 2


def test_only_the_times_of_a_union_of_structs_are_marked():
    timed = msgspec.defstruct("Timed", [("at", dict[str, datetime])], tag=True)
    named = msgspec.defstruct("Named", [("at", dict[str, str])], tag=True)
    found = json_schema_of(timed | named | None)["$defs"]
    formats = {name: found[name]["properties"]["at"]["additionalProperties"].get("format") for name in found}
    assert formats == {"Timed": "date-time", "Named": None}


@pytest.mark.parametrize("is_array", [False, True])
def test_avro_defaults_have_their_logical_types(cluster, is_array):
    fee = {"type": "fixed", "name": "Fee", "size": 1, "logicalType": "decimal", "precision": 2, "scale": 1}
    inner = {"type": "record", "name": "Inner", "fields": [field("at", MILLIS, default=0)]}
    added = [
        field("fee", fee, default="\x0f"),
        field("fees", {"type": "array", "items": "Fee"}, default=["\x01"]),
        field("day", [{"type": "int", "logicalType": "date"}, "null"], default=1),
        field("uuid", {"type": "string", "logicalType": "uuid"}, default=str(UUID(int=1))),
        field("inner", inner, default={}),
    ]
    wanted = {"id": 1, "fee": Decimal("1.5"), "fees": [Decimal("0.1")], "day": date(1970, 1, 2)}
    wanted |= {"uuid": UUID(int=1), "inner": {"at": datetime.fromtimestamp(0, UTC)}}
    old, new = (
        serde.avro({"type": "array", "items": msgspec.json.decode(schema)} if is_array else schema)
        for schema in (record(ID), record(ID, *added))
    )
    write(cluster, old, *[[{"id": 1}] if is_array else {"id": 1}] * 2)
    assert read(cluster, new) == [[wanted] if is_array else wanted] * 2


def test_avro_reader_warns_if_the_writer_lacks_its_logical_type(cluster):
    write(cluster, serde.avro(record(field("at", "long"))), {"at": 5})
    with pytest.warns(UserWarning, match="from no logical type to timestamp-millis"):
        assert read(cluster, serde.avro(record(field("at", MILLIS)))) == [{"at": 5}]


@dataclass(frozen=True)
class Line:
    id: int
    unit: str = "kg"
    note: str | None = None


@dataclass
class Order:
    currency: str = "EUR"
    lines: list[Line] = class_field(default_factory=list)


@pytest.mark.parametrize("name", ["avro", "json_schema", "json", "msgpack"])
def test_dataclass_is_written_with_the_defaults_that_it_was_read_with(cluster, name):
    make, item = getattr(serde, name), msgspec.defstruct("Line", [("id", int)])
    old = msgspec.defstruct("Order", [("lines", list[item])])
    write(cluster, make(old), old([item(1)]), old([item(1)]))
    app = Streams(cluster, "a")
    app.stream("t", value=Order if name == "json" else make(Order)).map(lambda order: [order]).to(
        "out", value="json"
    )
    app.run(stop_at_end=True)
    assert read(cluster, None, "out") == [b'[{"currency":"EUR","lines":[{"id":1,"unit":"kg"}]}]'] * 2


def test_omitted_json_properties_have_their_defaults_in_sql_and_arrow(cluster):
    region = {"region": {"type": ["string", "null"], "default": "eu"}}
    parts = {"type": "array", "items": {"type": "object", "properties": region}}
    schema = {"type": "object", "properties": {**region, "parts": parts}}
    write(cluster, serde.json_schema(schema), {"parts": [{}, {"region": None}]}, {"region": None})
    wanted = [("eu", [{"region": "eu"}, {"region": None}]), (None, None)]
    table = cluster.topic("t").to_arrow().select(["region", "parts"])
    assert rows(cluster, "SELECT region, parts FROM t") == wanted
    assert [tuple(row.values()) for row in table.to_pylist()] == wanted


def test_schema_serde_writes_the_message_that_the_topic_has(cluster):
    text = 'syntax = "proto3"; message Item { int64 id = 1; } message Order { int64 id = 1; }'
    frame = b"\0" + cluster.schemas.register("t-value", text, type="PROTOBUF").id.to_bytes(4, "big")
    item, order = frame + b"\0\x08\x07", frame + b"\x02\x02\x08\x07"
    write(cluster, None, order)
    write(cluster, "schema", {"id": 7})
    write(cluster, None, item)
    with pytest.warns(UserWarning, match="writes only Item"):
        write(cluster, "schema", {"id": 7})
    assert read(cluster, None) == [order, order, item, item]
