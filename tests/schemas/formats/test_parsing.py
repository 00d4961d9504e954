"""The limits of a schema's size and depth."""

import pytest

from streamlog.errors import InvalidSchemaError
from streamlog.schemas.formats.parsed import SCHEMA_BYTES_MAX
from streamlog.schemas.formats.parsing import parse_new


@pytest.mark.parametrize("type", ["AVRO", "JSON", "PROTOBUF"])
def test_oversized_schema_is_rejected(type):
    with pytest.raises(InvalidSchemaError, match="400,000 bytes"):
        parse_new(type, "é" * (SCHEMA_BYTES_MAX // 2 + 1))


@pytest.mark.parametrize("type", ["AVRO", "JSON"])
def test_nesting_is_accepted_up_to_the_limit(type):
    def nested(depth):
        return '{"type":"array","items":' * depth + ('"long"' if type == "AVRO" else "true") + "}" * depth

    schema = parse_new(type, nested(100))
    assert schema.problems(parse_new(type, nested(100) + " ")) == []
    for depth in (101, 10_000):
        with pytest.raises(InvalidSchemaError, match="100 levels"):
            parse_new(type, nested(depth))
