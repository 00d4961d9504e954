"""Printing Protobuf descriptors. protoc must compile the text back to the same descriptor."""

import pytest

from streamlog.schemas.formats.parsing import parse

PROTO2 = r"""
syntax = "proto2";
package a.b;
import "google/protobuf/descriptor.proto";
import "confluent/meta.proto";
option java_package = "a\"b";
extend google.protobuf.FieldOptions { repeated string notes = 50000; }
message Outer {
  message First { enum Kind { option allow_alias = true; A = 0; B = 0; reserved 5 to max; } }
  map<int32, First> by_id = 1;
  message Second {}
  required string name = 2 [default = "é\n", json_name = "NAME", (notes) = "x", (notes) = "y"];
  optional bytes data = 3 [default = "\000\377", (confluent.field_meta) = { tags: "PII" }];
  oneof choice { double ratio = 4 [default = -inf]; group Pair = 5 { optional Second second = 1; } }
  repeated sint64 numbers = 6 [packed = true];
  message Third {}
  extensions 100 to 199;
  reserved 7, 9 to 11;
  reserved "old";
}
service Shop { rpc Buy(stream Outer) returns (Outer) { option deprecated = true; } }
"""
EDITION = """
edition = "2023";
option features.field_presence = IMPLICIT;
message M { int32 a = 1 [features.field_presence = EXPLICIT]; reserved old; }
"""


@pytest.mark.parametrize("text", [PROTO2, EDITION], ids=["proto2", "edition"])
def test_printed_text_compiles_to_the_same_descriptor(text):
    first = parse("PROTOBUF", text)
    second = parse("PROTOBUF", f"// compile it again\n{first.text}")
    assert (second.serialized, second.text) == (first.serialized, first.text)


def test_map_entries_that_java_writes_out_are_maps():
    text = """syntax = "proto3"; message M { repeated .M.TagsEntry tags = 1;
        message TagsEntry { option map_entry = true; string key = 1; int32 value = 2; } }"""
    schema = parse("PROTOBUF", text)
    assert "map<string, int32> tags = 1;" in schema.text
    assert schema.codec().decode(schema.codec().encode({"tags": {"a": 1}}), 0) == {"tags": {"a": 1}}
