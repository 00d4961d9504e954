"""Schemas that another registry has accepted are readable, although streamlog would not register them."""

import json

import pytest

import streamlog
from streamlog import errors, serde
from streamlog.schemas.formats.parsing import parse, parse_new
from tests.connectors.http_server import serving
from tests.schemas.samples import ID, decimal, field, proto, read, record, rows, send

STATE = {"type": "enum", "name": "State", "symbols": ["new", "in-progress"]}


def properties(**more):
    return json.dumps({"type": "object", "properties": {"id": {"type": "integer", **more}}})


AVRO = {
    "namespace": (record(ID, namespace="com.order-service"), b"", {}),
    "name": (record(ID, name="1st order"), b"", {}),
    "field": (record(ID, field("a-b", "int")), b"\2", {"a-b": 1}),
    "symbol": (
        record(ID, field("a", STATE, default="in-progress"), field("b", ["null", "State"])),
        b"\2\2\2",
        {"a": "in-progress", "b": "in-progress"},
    ),
    "default": (record(ID, field("a", "string", default=None)), b"\2x", {"a": "x"}),
    "decimal": (record(ID, field("a", decimal(2, 5))), b"\2x", {"a": b"x"}),
}
JSON = {
    "java pattern": properties(pattern="\\p{javaLowerCase}+"),
    "draft 4": properties(minimum=0, exclusiveMinimum=True),
    "draft 3": properties(required=True),
    "url": properties(**{"$ref": "urn:elsewhere"}),
}


@pytest.mark.parametrize(
    ("type", "text", "data", "more"),
    [
        *(
            pytest.param("AVRO", text, b"\x0e" + data, more, id=name)
            for name, (text, data, more) in AVRO.items()
        ),
        *(pytest.param("JSON", text, b'{"id":7}', {}, id=name) for name, text in JSON.items()),
    ],
)
def test_registered_schema_is_read(type, text, data, more):
    with pytest.raises(errors.InvalidSchemaError):
        parse_new(type, text)
    version = {"subject": "a-value", "version": 1, "id": 1, "schemaType": type, "schema": text}

    def answer(request):
        if "a-key" in request.target:
            return 404, {}, b'{"error_code":40401}'
        return 200, {}, json.dumps([1] if "/versions?" in request.target else version).encode()

    with serving(answer) as server, streamlog.connect(":memory:", schema_registry_url=server.url) as cluster:
        cluster.create_topic("a", partitions=2)
        send(cluster, "a", None, *[b"\0\0\0\0\1" + data] * 8)
        assert rows(cluster, "SELECT id FROM a") == [(7,)] * 8
        send(cluster, "b", None, b"\0\0\0\0\1" + data)
        own = serde.avro(text) if type == "AVRO" else serde.json_schema(text)
        assert read(cluster, "b") == read(cluster, "b", own) == [{"id": 7, **more}]
        if type == "AVRO":
            assert own.bind(cluster, "a").serialize({"id": 7, **more})[5:] == data
            later = json.loads(text)
            later["fields"].append(field("c", "int", default=3))
            assert read(cluster, "b", serde.avro(later)) == [{"id": 7, **more, "c": 3}]


@pytest.mark.parametrize("text", ['{"type": "text"}', '{"properties": {"required": 1}}', '{"items": 1}'])
def test_structure_of_a_json_schema_must_be_valid(text):
    with pytest.raises(errors.InvalidSchemaError):
        parse("JSON", text)


def test_protobuf_options_need_no_import():
    body = """option (a.b).c = "];"; // (d)
        int64 id = 1 [(rules) = { in: [1, 2], x: { y: "}" } }];
        int32 b = 2 [(e) = -1.5, deprecated = true, (f) = 'x', (g) = 1];
        confluent.type.Decimal c = 3 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];"""
    text = proto(body, 'import "confluent/type/decimal.proto"; option (h) = true;')
    with pytest.raises(errors.InvalidSchemaError, match="unknown"):
        parse_new("PROTOBUF", text)
    parsed = parse("PROTOBUF", text)
    assert parsed.codec().decode(b"\x08\7\x10\1", 0) == {"id": 7, "b": 1, "c": None}
    assert "deprecated" in parsed.text and "scale" in parsed.text


def test_confluents_built_in_imports():
    """The list is that of ProtobufSchema in confluentinc/schema-registry."""
    names = {
        "confluent": "meta type/decimal type/variant",
        "google/type": "calendar_period color date datetime dayofweek decimal expr fraction interval latlng money "
        "month phone_number postal_address quaternion timeofday",
        "google/protobuf": "any api descriptor duration empty field_mask source_context struct timestamp type wrappers",
    }
    head = "".join(f'import "{folder}/{name}.proto";' for folder in names for name in names[folder].split())
    codec = parse_new("PROTOBUF", proto("google.type.Money price = 1;", head)).codec()
    assert codec.decode(codec.encode({"price": {"units": 5}}), 0)["price"]["units"] == 5
