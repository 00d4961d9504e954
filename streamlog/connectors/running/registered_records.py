"""Convert records that have a registered schema to JSON, for the sinks that read fields.

A sink selects the conversion with its attribute `reads`:

    "json"      the value as `consume` prints it
    "columns"   the same, with the header of `files.column_types`, which gives each field the schema's type

A key becomes JSON too, except that a string is not quoted. Dead letters keep the original bytes.
"""

from __future__ import annotations

from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.errors import DeserializationError
from streamlog.files.column_types import HEADER, IEEE_DOUBLE
from streamlog.schemas.registry import json_of, registry_of, with_data
from streamlog.values.shapes import TypeShape, to_json

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.connectors.running.refusals import Refusal
    from streamlog.record import Record

_COLUMN_TYPES: Final = {
    "boolean": "boolean", "int": "integer", "long": "integer", "ulong": "decimal", "double": IEEE_DOUBLE,
    "decimal": "decimal", "date": "date", "time": "time", "timestamp": "timestamptz", "local": "timestamp",
}  # fmt: skip


def decoded_records(
    cluster: Cluster, records: list[Record], reads: str, refused: list[Refusal]
) -> tuple[list[Record], list[Record]]:
    """Return the converted records and their originals. Add those that do not match their schema to `refused`."""
    registry, converted = registry_of(cluster), list(records)
    for writer, rows, keys in registry.decoded(records, is_key=True).groups:
        for row, key in zip(rows, keys, strict=True):
            data = key.encode() if isinstance(key, str) else json_of(writer, key, records[row], True)
            converted[row] = with_data(converted[row], data, True)
    groups, failures = registry.decoded(records, is_key=False, is_typed=reads == "columns")
    for writer, rows, values in groups:
        shape = writer.codec.shape
        types = {
            field.name: _COLUMN_TYPES[field.shape.kind]
            for field in shape.fields
            if field.shape.kind in _COLUMN_TYPES
        }
        header = ((HEADER, msgspec.json.encode(types)),) if types and reads == "columns" else ()
        decimals = [name for name, type in types.items() if type == "decimal"]
        for row, value in zip(rows, values, strict=True):
            data = (
                _cells(value, shape, decimals)
                if header and value and isinstance(value, dict)
                else json_of(writer, value, records[row], False)
            )
            record = with_data(converted[row], data, False)
            converted[row] = (
                msgspec.structs.replace(record, headers=record.headers + header) if header else record
            )
    if not failures:
        return converted, records
    refused += [(records[row], DeserializationError(failures[row])) for row in sorted(failures)]
    valid = [row for row in range(len(records)) if row not in failures]
    return [converted[row] for row in valid], [records[row] for row in valid]


def _cells(value: dict[str, Any], shape: TypeShape, decimals: list[str]) -> bytes:
    """Return a row as JSON. Its decimals are strings, which the header turns back into decimals."""
    for name in decimals:
        if isinstance(value.get(name), (Decimal, int)):
            value[name] = format(Decimal(value[name]), "f")
    return to_json(value, shape)
