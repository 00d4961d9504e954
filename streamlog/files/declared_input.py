"""Convert JSON and CSV input to the formats and types of a declared topic, for `produce` and for sources."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from streamlog.files.column_types import SCHEMA_TYPES, converter, types_of
from streamlog.files.json_records import BadLine
from streamlog.record import Headers
from streamlog.values.described_values import BINARY_FORMATS, from_text
from streamlog.values.descriptions import Encoding
from streamlog.values.shapes import TypeShape, to_json


def declared_encoder(
    encoding: Encoding, is_key: bool, is_csv: bool
) -> Callable[[bytes, Headers], bytes] | None:
    """Return the function that writes a key or value as the program that declared the topic would."""
    kinds = {field.name: field.shape.kind for field in encoding.shape.fields}
    declared = {name: SCHEMA_TYPES[kind] for name, kind in kinds.items() if kind in SCHEMA_TYPES}
    # The file may have 0 and 1.
    booleans = {name: spec for name, spec in declared.items() if spec == "boolean"}

    def convert(data: bytes, row_headers: Headers) -> bytes:
        if is_csv:
            types = types_of(row_headers)  # the file has no type for a column whose cells are all empty
            data = typed_cells(
                msgspec.json.decode(data),
                declared | (types.specs if types else {}) | booleans,
                encoding.shape,
            )
        try:
            return from_text(data, encoding, is_key=is_key)
        except ValueError as error:
            raise BadLine(str(error)) from None

    return convert if is_key or encoding.shape.fields or encoding.format in BINARY_FORMATS else None


def typed_cells(row: dict[str, Any], specs: dict[str, str], shape: TypeShape) -> bytes:
    """Convert the cells of a CSV row to their inferred types, unless the schema wants their text or digits."""
    strings = {field.name for field in shape.fields if field.shape.kind in ("string", "uuid", "bytes")}
    exact = {field.name for field in shape.fields if field.shape.kind == "decimal"}
    for name in (row.keys() & specs.keys()) - strings:
        row[name] = converter(specs[name].replace("double", "decimal") if name in exact else specs[name])(
            row[name]
        )
    # An empty cell leaves a field its default, since the field may not accept null.
    defaults = {field.name for field in shape.fields if field.default is not None}
    return to_json({name: cell for name, cell in row.items() if cell is not None or name not in defaults})
