"""Values keep their meaning between versions, message types, classes and JSON."""

import json
import math
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pyarrow.parquet
import pydantic
import pytest

from streamlog import connectors, errors, serde
from tests.schemas.samples import decimal, field, proto, read, record, records, rows, send

NEW_YEAR = datetime(2020, 1, 1, tzinfo=UTC)
SECONDS = int(NEW_YEAR.timestamp())
DATE = {"type": "int", "logicalType": "date"}


def timestamp(unit):
    return {"type": "long", "logicalType": f"timestamp-{unit}"}


def column(cluster, name):
    return cluster.topic("a").to_arrow().column(name).to_pylist()


@pytest.mark.parametrize(
    ("old", "before", "new", "after"),
    [
        ("long", SECONDS * 10**3, timestamp("millis"), NEW_YEAR),
        ("long", SECONDS * 10**6, timestamp("micros"), NEW_YEAR),
        (timestamp("millis"), NEW_YEAR, "long", SECONDS * 10**3),
        (timestamp("millis"), NEW_YEAR, timestamp("nanos"), SECONDS * 10**9),
        ("int", 18262, DATE, date(2020, 1, 1)),
        (DATE, date(2020, 1, 1), timestamp("millis"), NEW_YEAR),
        ("int", 60_000, {"type": "int", "logicalType": "time-millis"}, time(0, 1)),
    ],
)
def test_field_gains_or_loses_a_logical_type(cluster, old, before, new, after):
    if isinstance(old, dict) and isinstance(new, dict):
        cluster.schemas.set_compatibility("NONE")
    for type, value in ((old, before), (new, after)):
        send(cluster, "a", serde.avro(record(field("x", type))), {"x": value})
    assert column(cluster, "x") == [after, after]
    first, second = rows(cluster, "SELECT x FROM a")
    assert first == second != (None,)


def test_declared_column_reads_old_records_after_a_change_of_type(cluster):
    send(cluster, "a", serde.avro(record(field("x", "long"))), {"x": 2**53 + 1})
    cluster.sql("CREATE STREAM a WITH (value_format='AVRO')")
    cluster.schemas.register("a-value", record(field("x", "double")))
    assert rows(cluster, "SELECT x FROM a") == [(2**53 + 1,)]


def test_fields_of_different_messages_are_not_matched_by_number(cluster):
    refund = "message Refund { string reason = 1; int32 cents = 2; string city = 3; }"
    cluster.schemas.register("a-value", proto("string city = 1; int32 items = 2;") + refund, "PROTOBUF")
    for message, text in (
        *[("Order", '{"city": "Oulu", "items": 2}')] * 2,
        ("Refund", '{"reason": "late", "cents": 300, "city": "Turku"}'),
    ):
        send(cluster, "a", None, cluster.schemas.json_encoder("a-value", message=message)(text))
    assert rows(cluster, "SELECT * FROM a")[1:] == [("Oulu", 2, None, None), ("Turku", None, "late", 300)]
    assert (column(cluster, "city")[2], column(cluster, "cents")) == ("Turku", [None, None, 300])
    assert cluster.schemas.decode(records(cluster, "a")[2]).message == "shop.Refund"


TREE = record(
    field("at", timestamp("micros")),
    field("price", decimal(30, 2)),
    field("data", ["null", "bytes", "long"]),
    field("word", ["bytes", "string"]),
    field("number", ["long", "double"]),
    field("children", {"type": "array", "items": "Order"}),
)
LEAF = {"at": NEW_YEAR, "price": Decimal("1234567890123456789012.10"), "data": b"\xff", "word": "abcd"}


@pytest.mark.parametrize(
    ("type", "schema", "leaf"),
    [
        ("AVRO", TREE, {**LEAF, "number": 1.0, "children": []}),
        (
            "PROTOBUF",
            proto(
                "google.protobuf.Timestamp at = 1; map<int32, bytes> data = 2; repeated Order children = 3;",
                'import "google/protobuf/timestamp.proto";',
            ),
            {"at": NEW_YEAR, "data": {1: b"\xff"}},
        ),
    ],
    ids=["avro", "protobuf"],
)
def test_json_of_unions_and_recursive_types_encodes_to_the_same_bytes(cluster, type, schema, leaf):
    cluster.schemas.register("a-value", schema, type)
    send(cluster, "a", "schema", {**leaf, "children": [leaf]})
    (stored,) = records(cluster, "a")
    assert cluster.schemas.json_encoder("a-value")(cluster.schemas.decode(stored).json) == stored.value


def test_integer_in_json_has_the_unit_of_the_schema(cluster):
    cluster.schemas.register("a-value", record(field("at", timestamp("micros"))))
    send(cluster, "a", None, cluster.schemas.json_encoder("a-value")(json.dumps({"at": SECONDS * 10**6})))
    assert read(cluster, "a") == [{"at": NEW_YEAR}]


BASE = {"type": "object", "properties": {"id": {"type": "integer"}}}
CITY = {"properties": {"city": {"type": "string"}}}


@pytest.mark.parametrize(
    "schema",
    [
        {"type": "object", "allOf": [{"$ref": "#/definitions/base"}], **CITY, "definitions": {"base": BASE}},
        {"type": "object", "anyOf": [BASE, CITY]},
        {"allOf": [BASE, CITY, {"required": ["id"]}, {"properties": {"id": {"minimum": 0}}}]},
    ],
)
def test_combined_json_schemas_have_all_their_columns(cluster, schema):
    send(cluster, "a", serde.json_schema(schema), {"id": 1, "city": "Oulu"})
    assert rows(cluster, "SELECT id, city FROM a") == [(1, "Oulu")]
    assert (column(cluster, "id"), column(cluster, "city")) == ([1], ["Oulu"])


def test_malformed_format_affects_only_its_own_column(cluster):
    at = {"type": "string", "format": "date-time"}
    schema = {"properties": {**BASE["properties"], "at": at}}
    send(cluster, "a", serde.json_schema(schema), {"id": 1, "at": "soon", "undeclared": 2})
    result = cluster.sql("SELECT id, at, rowvalue->undeclared FROM a")
    assert ([tuple(row) for row in result], len(result.warnings)) == ([(1, "soon", 2)], 0)


def test_infinity_does_not_turn_the_column_of_a_sink_into_text(cluster, tmp_path):
    send(cluster, "a", serde.avro(record(field("x", "double"))), {"x": 0.5}, {"x": math.inf}, {"x": math.nan})
    with connectors.Worker(cluster) as worker:
        worker.sink("lake", connectors.parquet(tmp_path), "a")
        worker.run(stop_at_end=True)
    files = sorted(tmp_path.rglob("*.parquet"))
    found = [one for file in files for one in pyarrow.parquet.read_table(file)["x"].to_pylist()]
    assert repr(found) == "[0.5, inf, nan]"


class Renamed(pydantic.BaseModel):
    city: str = pydantic.Field("Oulu", validation_alias="town")
    zip: int = pydantic.Field(0, validation_alias=pydantic.AliasChoices("code", "postcode"))


class Exported(pydantic.BaseModel):
    city: str = pydantic.Field("Oulu", serialization_alias="town")


@pytest.mark.parametrize("value", [Renamed(town="Turku", postcode=20), Exported(city="Turku")])
def test_one_way_alias_never_loses_a_value(cluster, value):
    send(cluster, "a", serde.avro(type(value)), value)
    assert read(cluster, "a", serde.avro(type(value))) == [value]
    with pytest.raises(errors.StreamlogError, match="under another name"):
        send(cluster, "b", serde.json_schema(type(value)), value)


class Cat(pydantic.BaseModel):
    name: str


class Dog(pydantic.BaseModel):
    name: str


class Home(pydantic.BaseModel):
    first: Cat | Dog
    others: list[Cat | Dog | None]
    stray: Cat | None


def test_avro_keeps_the_class_of_a_union_member(cluster):
    home = Home(first=Dog(name="a"), others=[Dog(name="b"), None, Cat(name="c")], stray=Cat(name="d"))
    send(cluster, "a", serde.avro(Home), home)
    assert read(cluster, "a", serde.avro(Home)) == [home]


def test_computed_field_is_not_written(cluster):
    class Square(pydantic.BaseModel):
        side: int

        @pydantic.computed_field
        def area(self) -> int:
            return self.side**2

    send(cluster, "a", serde.json_schema(Square), Square(side=2))
    assert read(cluster, "a") == [{"side": 2}]


class Open(pydantic.BaseModel, extra="allow"):
    id: int


class Kitten(Cat):
    weeks: int


@dataclass
class Reading:
    ratio: float | None


@dataclass
class Report:
    readings: list[Reading]


@pytest.mark.parametrize(
    ("make", "cls", "value", "message"),
    [
        (serde.avro, Open, Open(id=1, city="Oulu"), "'city'"),
        (serde.json_schema, Cat, Kitten(name="a", weeks=3), "'weeks'"),
        (serde.json_schema, Report, Report([Reading(math.nan)]), r"'readings\[0\].ratio'"),
    ],
)
def test_value_that_would_lose_data_is_rejected(cluster, make, cls, value, message):
    with pytest.raises(errors.SerializationError, match=message):
        send(cluster, "a", make(cls), value)


@pytest.mark.parametrize("annotation", [pydantic.Base64Bytes, pydantic.Json[int], pydantic.RootModel[int]])
def test_type_that_avro_could_not_read_back_is_rejected(annotation):
    with pytest.raises(errors.ConfigError, match="'x'"):
        serde.avro(pydantic.create_model("Model", x=(annotation, ...)))


def test_avro_text_may_have_a_byte_order_mark_and_comments(cluster):
    text = record(field("id", "long", doc="see http://wiki /* here */"))
    commented = cluster.schemas.register("a", f"\ufeff/* License\r\n */\r\n{text} // the end")
    assert json.loads(commented.schema) == json.loads(text)
