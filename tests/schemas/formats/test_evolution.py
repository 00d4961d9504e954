"""The compatibility rules of each format. Where possible, real data decides whether a verdict is right."""

import json
import re
from io import BytesIO
from itertools import product

import fastavro
import jsonschema
import pytest

from streamlog.errors import InvalidSchemaError
from streamlog.schemas.formats.parsing import parse_new
from tests.schemas.samples import field, proto, record


def problems(type, old, new):
    return " ".join(parse_new(type, new).problems(parse_new(type, old)))


def inner(*fields):
    return {"type": "record", "name": "Inner", "fields": fields}


def enum(*symbols, **more):
    return {"type": "enum", "name": "E", "symbols": symbols, **more}


AVRO_VALUES = [
    ("int", [1]),
    ("long", [2**40]),
    ("double", [0.5]),
    ("string", ["a"]),
    ("bytes", [b"a"]),
    (["null", "int"], [None, 1]),
    (["null", "long", "string"], [None, 2**40, "a"]),
    ({"type": "array", "items": "int"}, [[1]]),
    ({"type": "array", "items": "string"}, [["a"]]),
    (enum("A"), ["A"]),
    (enum("A", "B"), ["A", "B"]),
    (enum("A", default="A"), ["A"]),
    (["null", inner()], [None, {}]),
    (["null", inner(field("n", "int"))], [None, {"n": 1}]),
    (["null", inner(field("n", "long", default=0))], [None, {"n": 1}]),
]


def test_avro_verdict_matches_reading_the_data():
    def is_readable(old, new, value):
        buffer = BytesIO()
        fastavro.schemaless_writer(buffer, json.loads(old), {"x": value})
        try:
            return fastavro.schemaless_reader(BytesIO(buffer.getvalue()), json.loads(old), json.loads(new))
        except fastavro.read.SchemaResolutionError:
            return False

    for (old_type, values), (new_type, _) in product(AVRO_VALUES, repeat=2):
        old, new = record(field("x", old_type)), record(field("x", new_type))
        found = problems("AVRO", old, new)
        assert (not found) == all(is_readable(old, new, value) for value in values), (old_type, new_type)
        assert not found or found.startswith("field 'x")


def test_avro_names_a_field_inside_a_union():
    old, new = (record(field("x", ["null", one])) for one in (inner(), inner(field("mail", "string"))))
    assert "'x.mail'" in problems("AVRO", old, new)


def closed(required=(), **properties):
    return {
        "type": "object",
        "properties": properties,
        "required": list(required),
        "additionalProperties": False,
    }


INTEGER, STRING = {"type": "integer"}, {"type": "string"}
TREE = {"$ref": "#/definitions/t", "definitions": {"t": closed(a={"$ref": "#/definitions/t"})}}
JSON_SCHEMAS = [
    *({}, INTEGER, STRING, {"type": "number"}, {"type": ["integer", "null"]}, {"anyOf": [INTEGER, STRING]}),
    *({**INTEGER, "minimum": 1}, {**INTEGER, "exclusiveMinimum": 1}, {**INTEGER, "multipleOf": 2}),
    *({**STRING, "maxLength": 1}, {**STRING, "pattern": "^b"}, {"enum": ["a"]}, {"enum": ["a", 1]}),
    *({"type": "array"}, {"type": "array", "items": INTEGER}, {"type": "array", "uniqueItems": True}),
    *(
        closed(),
        closed(a=INTEGER),
        closed(["a"], a=INTEGER),
        closed(a=STRING),
        closed(a=INTEGER, b=STRING),
        TREE,
    ),
    *({"type": "object"}, {"type": "object", "properties": {"a": INTEGER}}),
    *({"type": "object", "additionalProperties": INTEGER}, {"allOf": [INTEGER, {"maximum": 1}]}),
    *({"not": STRING}, {"if": INTEGER, "then": {"minimum": 2}}),
]
JSON_VALUES = [
    *(
        None,
        0,
        1,
        2,
        3,
        0.5,
        "a",
        "b",
        "bb",
        [],
        [1, 1],
        ["a"],
        {},
        {"a": 1},
        {"a": "a"},
        {"b": "b"},
        {"b": 1},
    ),
    *({"a": {}}, {"a": {"a": 1}}),
]


def test_json_schema_never_accepts_a_change_that_rejects_data():
    valid = [
        {
            index
            for index, value in enumerate(JSON_VALUES)
            if jsonschema.Draft7Validator(schema).is_valid(value)
        }
        for schema in JSON_SCHEMAS
    ]
    accepted = 0
    for (old, before), (new, after) in product(zip(JSON_SCHEMAS, valid, strict=True), repeat=2):
        if not problems("JSON", json.dumps(old), json.dumps(new) + " "):
            accepted += 1
            assert before <= after, (old, new)
    assert accepted > 3 * len(JSON_SCHEMAS)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        (closed(a=INTEGER), closed(a=INTEGER, b=STRING), ""),
        (closed(a=INTEGER), closed(["b"], a={"type": "number"}, b={**STRING, "default": ""}), ""),
        (TREE, {**TREE, "title": "Tree"}, ""),
        (
            {"properties": {"a": INTEGER}},
            {"properties": {"a": INTEGER, "b": STRING}},
            "'b'.*additionalProperties",
        ),
        (closed(a=INTEGER, b=STRING), closed(a=INTEGER), "'b'.*REMOVED_FROM_CLOSED"),
        (closed(a=INTEGER), closed(["a"], a=INTEGER), "'a' is required"),
        (
            closed(a=closed(b=INTEGER)),
            closed(a={"anyOf": [STRING, closed(b={**INTEGER, "minimum": 0})]}),
            "'a.b'",
        ),
        (INTEGER, {**INTEGER, "if": {"minimum": 1}, "then": {"maximum": 5}}, "UNKNOWN_CHANGE"),
    ],
)
def test_json_schema_rules(old, new, message):
    found = problems("JSON", json.dumps(old), json.dumps(new))
    assert re.search(message, found) if message else not found, found


@pytest.mark.parametrize(
    ("new", "rule"),
    [
        ("int64 number = 1; oneof o { string a = 3; bytes b = 4; bool c = 5; }", ""),
        ("string id = 1;", "'id' (number 1) of Order is written as int32 and cannot be read as string"),
        ("sint32 id = 1;", "FIELD_SCALAR_KIND_CHANGED"),
        ("int32 id = 1; int32 list = 2;", "FIELD_NUMERIC_LABEL_CHANGED"),
        ("oneof o { string a = 3; }", "ONEOF_FIELD_REMOVED"),
        ("oneof o { int32 id = 1; string a = 3; string b = 4; }", "MULTIPLE_FIELDS_MOVED_TO_ONEOF"),
    ],
)
def test_protobuf_rules(new, rule):
    old = "int32 id = 1; repeated int32 list = 2; oneof o { string a = 3; string b = 4; }"
    found = problems("PROTOBUF", proto(old), proto(new))
    assert rule in found if rule else not found, found


def test_protoc_reports_the_line():
    with pytest.raises(InvalidSchemaError, match=r"line 4: .*already been used"):
        parse_new("PROTOBUF", proto("int32 a = 1; int32 b = 1;"))
