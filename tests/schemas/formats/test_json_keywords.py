"""`multipleOf` and patterns follow JSON Schema, also after a reference to the root."""

import json

import pytest

from streamlog.schemas.formats.json_schema import JsonSchema
from streamlog.values.shapes import Misfit


@pytest.mark.parametrize(
    ("keywords", "valid", "invalid"),
    [
        ({"multipleOf": 0.01}, 19.99, 19.995),
        ({"multipleOf": 0.3}, 3, 1),
        ({"pattern": r"^\p{L}+$"}, "Zoë", "Z1"),
        ({"pattern": r"^[^\p{L}-]\P{L}\\p{L}$"}, r"12\p{L}", r"-2\p{L}"),
        ({"patternProperties": {r"^\p{L}$": {}}, "additionalProperties": False}, {"é": 1}, {"1": 1}),
        ({"const": {"multipleOf": 0.1}}, {"multipleOf": 0.1}, {}),
    ],
)
def test_validation(keywords, valid, invalid):
    properties = {"default": keywords, "next": {"$ref": "#"}}
    document = {"$schema": "http://json-schema.org/draft-07/schema#", "properties": properties}
    schema = JsonSchema(json.dumps(document), ())
    schema.validate()
    schema.encode({"next": {"default": valid}})
    with pytest.raises(Misfit):
        schema.encode({"next": {"default": invalid}})
