"""Compatibility checks agree with Apache's `avro` package, without using its quadratic parser."""

import json
from itertools import product

import avro.schema
from avro.compatibility import ReaderWriterCompatibilityChecker

from streamlog.schemas.formats.avro import AvroSchema
from tests.schemas.samples import CITY, ID, decimal, field, record

TYPES = [
    *("int", "long", "bytes", ["null", "int"], ["null", "Order"], decimal(5, 2)),
    {"type": "array", "items": "int"},
    {"type": "map", "values": "long"},
    {"type": "fixed", "name": "F", "size": 2},
    {"type": "fixed", "name": "G", "size": 2, "aliases": ["shop.F"]},
    {"type": "fixed", "name": "F", "size": 3},
    {"type": "enum", "name": "E", "symbols": ["A", "B"]},
    {"type": "enum", "name": "E", "symbols": ["A"]},
    {"type": "enum", "name": "E", "symbols": ["A"], "default": "A"},
]


def test_verdicts_match_those_for_apaches_own_objects(monkeypatch):
    schemas = [record(ID, field("x", type)) for type in TYPES]
    schemas += [record(ID, CITY), record(field("y", "long", aliases=["x"])), record(ID, name="Other")]
    expected = [
        ReaderWriterCompatibilityChecker().get_compatibility(*pair).compatibility.name == "compatible"
        for pair in product([avro.schema.make_avsc_object(json.loads(text)) for text in schemas], repeat=2)
    ]
    monkeypatch.delattr(avro.schema.RecordSchema, "make_field_objects")
    pairs = product([AvroSchema(text, ()) for text in schemas], repeat=2)
    assert [not reader.problems(writer) for reader, writer in pairs] == expected
