"""The serdes of the registry in producers and consumers, and automatic decoding."""

import asyncio
import enum
import sys
import threading
from dataclasses import dataclass, make_dataclass
from dataclasses import field as default_field
from datetime import UTC, date, datetime, time
from decimal import Decimal
from io import BytesIO
from typing import Literal, Optional
from uuid import UUID

import avro.io
import avro.schema
import msgspec
import pydantic
import pytest

import streamlog.aio
from streamlog import Record, errors, serde
from tests.schemas.samples import (
    BIG,
    CITY,
    ID,
    Line,
    Order,
    Sale,
    decimal,
    field,
    read,
    record,
    records,
    send,
)

NOON = datetime(2026, 1, 5, 12, 0, 0, 123456, tzinfo=UTC)


class Model(pydantic.BaseModel, extra="forbid"):
    id: int = pydantic.Field(gt=0)
    city: str = "Oulu"


class Struct(msgspec.Struct, forbid_unknown_fields=True):
    id: int
    city: str = "Oulu"


class Size(enum.Enum):
    SMALL = "small"
    LARGE = "large"


@dataclass
class Part:
    name: str
    parts: list[Part] = default_field(default_factory=list)


ANNOTATIONS = {
    "flag": (bool, True),
    "ratio": (float, 0.1),
    "price": (Decimal, Decimal("-12.5")),
    "placed": (datetime, NOON),
    "day": (date, date(1969, 12, 31)),
    "hour": (time, time(23, 59, 59, 999999)),
    "token": (UUID, UUID(int=5)),
    "size": (Size, Size.LARGE),
    "kind": (Literal["a", "b"], "b"),
    "tags": (dict[str, list[Optional[int]]], {"a": [1, None]}),  # noqa: UP045
    "either": (int | str | None, "1"),
    "part": (Part | None, Part("a", [Part("b")])),
}
VALUES = {name: value for name, (_, value) in ANNOTATIONS.items()}
TYPES = [(name, annotation) for name, (annotation, _) in ANNOTATIONS.items()]


@pytest.mark.parametrize("make", [serde.avro, serde.json_schema])
@pytest.mark.parametrize(
    "cls",
    [
        make_dataclass("Data", TYPES),
        msgspec.defstruct("Struct", TYPES, rename="pascal"),
        pydantic.create_model("Model", **{name: (annotation, ...) for name, annotation in TYPES}),
    ],
    ids=["dataclass", "struct", "pydantic"],
)
def test_every_supported_type_round_trips(cluster, cls, make):
    send(cluster, "a", make(cls), cls(**VALUES), None)
    assert read(cluster, "a", make(cls)) == [cls(**VALUES), None]
    registered, data = cluster.schemas.get("a-value"), records(cluster, "a")[0].value
    plain = read(cluster, "a")[0]
    if make is serde.avro:
        apache = avro.io.DatumReader(avro.schema.parse(registered.schema))
        expected = {name: str(one) if isinstance(one, UUID) else one for name, one in plain.items()}
        assert apache.read(avro.io.BinaryDecoder(BytesIO(data[5:]))) == expected
    send(cluster, "a", "schema", plain)
    assert records(cluster, "a")[-1].value == data


@pytest.mark.parametrize("name", ANNOTATIONS)
def test_default_of_every_type_fills_older_records(cluster, name):
    annotation, value = ANNOTATIONS[name]
    newer = pydantic.create_model("Order", id=(int, ...), **{name: (annotation, value)})
    send(cluster, "a", serde.avro(make_dataclass("Order", [("id", int)])), {"id": 1})
    send(cluster, "a", serde.avro(newer), newer(id=2))
    first, second = cluster.topic("a").to_arrow().column(name).to_pylist()
    assert first == second and first is not None


@pytest.mark.parametrize("make", [serde.avro, serde.json_schema])
@pytest.mark.parametrize("cls", [Order, Model, Struct])
def test_class_reads_a_differently_named_record_by_field_name(cluster, cls, make):
    send(cluster, "a", make(make_dataclass("Legacy", [("gone", str), ("id", int)])), {"gone": "x", "id": BIG})
    assert read(cluster, "a", make(cls)) == [cls(id=BIG)]


def test_schema_text_is_the_reader_schema(cluster):
    send(cluster, "a", serde.avro(record(field("id", "int"), field("gone", "int"))), {"id": 1, "gone": 2})
    assert read(cluster, "a", serde.avro(record(ID, CITY))) == [{"id": 1, "city": "Oulu"}]
    with pytest.raises(errors.DeserializationError, match="'mail'"):
        read(cluster, "a", serde.avro(record(ID, field("mail", "string"))))


COUNTS = record(
    field("count", "int", default=0),
    field("price", ["null", decimal(4, 2)], default=None),
    field("lines", {"type": "array", "items": {"type": "map", "values": "string"}}, default=[]),
)


@pytest.mark.parametrize(
    ("make", "schema", "value", "message"),
    [
        (serde.avro, COUNTS, {"count": 1.7}, "'count': expected an int"),
        (serde.avro, COUNTS, {"count": True}, "'count': expected an int"),
        (serde.avro, COUNTS, {"count": 2**40}, "'count'.*32 bits"),
        (serde.avro, COUNTS, {"cuont": 2}, "'cuont'.*did you mean 'count'"),
        (serde.avro, COUNTS, {"price": Decimal("1.005")}, "'price'.*scale 2"),
        (serde.avro, COUNTS, {"price": Decimal("100")}, "'price'.*precision 4"),
        (serde.avro, COUNTS, {"lines": [{}, {"sku": 5}]}, r"'lines\[1\].sku'"),
        (serde.avro, Order, Order("x"), "'id'"),
        (serde.avro, Order, {"id": 1, "town": "Oulu"}, "'town'"),
        (serde.avro, Order, Struct(1), "expected Order"),
        (serde.avro, Model, {"id": 0}, "greater than 0"),
        (serde.json_schema, Order, Order("x"), r"\$.id"),
        (serde.json_schema, {"properties": {"id": {"type": "integer"}}}, {"id": 1.5}, "'id'"),
        (serde.json_schema, {"type": "object"}, {"ratio": float("nan")}, "'ratio'"),
        (serde.protobuf, Sale, {"total": {"cents": 1.5}}, "'total.cents'"),
        (serde.protobuf, Sale, Line(), "expected Sale"),
    ],
)
def test_value_that_does_not_fit_names_the_field(cluster, make, schema, value, message):
    with pytest.raises(errors.SerializationError, match=message):
        send(cluster, "a", make(schema), value)
    assert records(cluster, "a") == []


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b'{"id": 1}', "plain JSON"),
        (b"hello", "text"),
        (b"Obj\1...", "container file"),
        (b"\0\0\0\x10\x92\2", "no schema with the id 4242"),
        ((5).to_bytes(8, "big"), "64-bit integer"),
        (b"\0\0\0\0\1\2\x08Ou", "truncated"),
        (b"\0\0\0\0\1\2\0\0", "left over"),
    ],
)
def test_other_bytes_are_described_and_not_decoded_automatically(cluster, data, message):
    serde.avro(Order).bind(cluster, "a").prepare()
    send(cluster, "a", None, data)
    with pytest.raises(errors.DeserializationError, match=message):
        read(cluster, "a", serde.avro(Order))
    assert cluster.schemas.decode(Record(value=data)) is None


def test_corrupt_value_does_not_shift_its_neighbors(cluster):
    valid = [serde.avro(Order).bind(cluster, "a").serialize(Order(number)) for number in range(6)]
    for corrupt in ([valid[2][:-2], valid[3] + b"lu"], [valid[2] + valid[3], valid[3][:5]]):
        converted = cluster.schemas.to_json(
            [Record(value=data) for data in (*valid[:2], *corrupt, *valid[4:])]
        )
        expected = [b'{"id":%d,"city":"Oulu"}' % number for number in range(6)]
        assert [one.value for one in converted] == [*expected[:2], *corrupt, *expected[4:]]


def test_deeply_nested_data_is_an_error(cluster):
    cluster.schemas.register("a-value", record(field("next", ["null", "Order"])))
    send(cluster, "a", None, b"\0\0\0\0\1" + b"\2" * 500_000 + b"\0")
    with pytest.raises(errors.DeserializationError, match="more than 256 levels"):
        read(cluster, "a")


def test_data_of_another_format_or_message_is_rejected(cluster):
    send(cluster, "a", serde.protobuf(Line), Line(sku="hat"))
    for deserializer, message in ((serde.avro(Order), "PROTOBUF"), (serde.protobuf(Sale), "shop.Sale.Line")):
        with pytest.raises(errors.DeserializationError, match=message):
            read(cluster, "a", deserializer)


def test_subjects_follow_topic_and_side_unless_given(cluster):
    for topic in "ab":
        cluster.create_topic(topic)
    with cluster.producer(key_serializer=serde.avro(str), value_serializer=serde.avro(Order)) as producer:
        producer.send_many("a", [("k", Order(1)), (None, None)])
        producer.send("b", Order(2))
    send(cluster, "c", serde.avro(Order, subject="orders"), Order(3))
    assert cluster.schemas.subjects() == ["a-key", "a-value", "b-value", "orders"]
    found = records(cluster, "a", "schema", key_deserializer=serde.avro(str))
    assert [(one.key, one.value) for one in found] == [("k", {"id": 1, "city": "Oulu"}), (None, None)]
    send(cluster, "a", serde.avro(Order, auto_register=False), Order(4))
    with pytest.raises(errors.SchemaNotFoundError, match="auto_register=False"):
        send(cluster, "d", serde.avro(Order, auto_register=False), Order(5))


def test_forwarded_header_does_not_describe_the_new_value(cluster):
    send(cluster, "a", serde.avro(Order, id_in="header"), Order(1))
    cluster.create_topic("b")
    group = cluster.consumer_group("g", ["a"], value_deserializer=serde.avro(Order))
    cluster.process(
        group, lambda one: one, "b", stop_at_end=True, producer={"value_serializer": serde.json_schema(Order)}
    )
    assert read(cluster, "b") == [{"id": 1, "city": "Oulu"}]


def test_pydantic_validates_plain_json(cluster):
    @pydantic.dataclasses.dataclass
    class Checked:
        id: int = pydantic.Field(gt=0)

    send(cluster, "a", serde.json(Model), Model(id=1))
    assert read(cluster, "a", serde.json(Model)) == [Model(id=1)]
    send(cluster, "a", None, b'{"id": -1}')
    for cls in (Model, Checked):
        with pytest.raises(errors.DeserializationError, match="greater than 0"):
            read(cluster, "a", serde.json(cls))


def test_event_loop_does_not_wait_for_the_registry():
    threads = set()

    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            log = cluster._blocking.schemas.log
            refresh = log._refresh
            log._refresh = lambda: (threads.add(threading.current_thread()), refresh())
            await cluster.create_topic("a")
            for schema in (record(ID), record(ID, CITY)):
                async with cluster.producer(value_serializer=serde.avro(schema)) as producer:
                    await asyncio.gather(*(producer.send("a", {"id": number}) for number in range(2)))
            async with cluster.consumer(value_deserializer=serde.avro(Order), stop_at_end=True) as consumer:
                await consumer.assign([("a", 0)])
                return [one.value.id async for one in consumer], await cluster.schemas.versions("a-value")

    assert asyncio.run(main()) == ([0, 1, 0, 1], [1, 2])
    assert threads and threading.current_thread() not in threads


@pytest.mark.parametrize(
    ("module", "make", "extra"),
    [
        ("fastavro", lambda: serde.avro(Order), "schemas"),
        ("jsonschema", lambda: serde.json_schema(Order), "schemas"),
        ("google.protobuf.descriptor_pool", lambda: serde.protobuf(Sale), "protobuf"),
    ],
)
def test_missing_extra_is_named(monkeypatch, module, make, extra):
    monkeypatch.setitem(sys.modules, module, None)
    with pytest.raises(errors.UnsupportedOperationError, match=rf"streamlog-embedded\[{extra}\]"):
        make()


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: serde.avro(make_dataclass("Loose", [("things", list)])), "'things'"),
        (lambda: serde.avro(make_dataclass("Both", [("when", datetime | int)])), "'when'"),
        (lambda: serde.avro(Order, id_in="suffix"), "id_in"),
        (lambda: serde.protobuf(Order), "message class"),
    ],
)
def test_unsupported_arguments_are_rejected(make, message):
    with pytest.raises(errors.ConfigError, match=message):
        make()


def test_protobuf_that_is_too_deep_to_read_is_not_written(cluster):
    cluster.schemas.register("a-value", 'syntax="proto3"; message R { map<string, R> n = 1; }', "PROTOBUF")
    bound, values = serde.SCHEMA.bind(cluster, "a"), [{"n": {}}]
    for _ in range(60):
        values.append({"n": {"k": values[-1]}})
    assert bound.deserialize(bound.serialize(values[45])) == values[45]
    with pytest.raises(errors.SerializationError, match="100 levels"):
        bound.serialize(values[60])
