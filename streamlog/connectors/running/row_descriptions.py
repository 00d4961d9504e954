"""Build the description of a topic that holds imported rows. The types of their columns are in record headers."""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.record import Record
from streamlog.values.descriptions import FILES, TABLE, Description, Encoding
from streamlog.values.numbers import DECODER
from streamlog.values.shapes import Field, TypeShape
lazy from streamlog.connectors.running.schema_headers import ValueSchema
lazy from streamlog.files.change_headers import is_change
lazy from streamlog.files.source_tables import SourceColumn, SourceTable

_KINDS: Final = {
    "boolean": "boolean", "integer": "long", "double": "double", "decimal": "decimal", "date": "date",
    "time": "time", "timestamp": "local", "timestamptz": "timestamp", "binary": "bytes",
}  # fmt: skip
"""The kind of shape for each type of `files.column_types`."""


def described_rows(
    key_types: Mapping[str, str | None],
    *,
    is_object: bool,
    is_unique: bool,
    location: tuple[str, str] | None = None,
) -> Description:
    """Return the description of rows that are written as JSON objects.

    Args:
        key_types: The type of each key column, as in the type header. It is empty if the records have no keys.
        is_object: Whether a key is a JSON object of these columns, as opposed to the text of the only one.
        is_unique: Whether the source has at most one row for each key.
        location: See `Description.location`.
    """
    kinds = {name: _kind(spec) for name, spec in key_types.items()}
    if not kinds:
        return Description(value=Encoding("json"), location=location)
    if is_object:
        fields = tuple(Field(name, TypeShape(kind)) for name, kind in kinds.items())
        key = Encoding("row", TypeShape("record", fields=fields))
    else:
        [kind] = kinds.values()
        key = Encoding("text", TypeShape(kind if kind in ("long", "date") else "string"))
    rows = Description(key, Encoding("json"), key_columns=tuple(kinds), location=location)
    return replace(rows, kind=TABLE, has_versions=True) if is_unique else rows


def source_table(types: Mapping[str, str | None], rows: Description) -> SourceTable:
    """Return the columns of an imported table, given their types and the description of its rows."""
    key = None
    if rows.key is not None:
        key = (
            msgspec.json.encode(dict.fromkeys(rows.key_columns)).decode() if rows.key.format == "row" else "0"
        )
    return SourceTable(tuple(SourceColumn(name, spec) for name, spec in types.items()), key)


def schema_of_table(table: SourceTable) -> ValueSchema:
    """Return a source table's columns and defaults in the form in which sinks get those of a class."""
    shapes = {column.name: TypeShape(_kind(column.type)) for column in table.columns}
    defaults = {column.name: {"": DECODER.decode(column.default or "null")} for column in table.added}
    return ValueSchema(shapes, may_have_decimals=True, described=tuple(shapes), defaults=defaults)


def _kind(spec: str | None) -> str:
    return _KINDS.get((spec or "").partition(":")[0], "any")


def described_files(key: tuple[str, ...], *, is_table: bool) -> Description:
    """Return the description of rows from files. The key columns have no types, since files may differ in those."""
    rows = described_rows(dict.fromkeys(key), is_object=len(key) > 1, is_unique=is_table, location=FILES)
    row_number = Encoding("text", TypeShape("long"))
    return replace(rows, key=row_number, kind=TABLE, has_versions=True) if is_table and not key else rows


def file_of(record: Record) -> bytes | None:
    """Return the path of the file from which a record was imported, if any."""
    return dict(record.headers).get("file")


def could_have_written(rows: Description, record: Record) -> bool:
    """Return whether a record looks like one of the described rows."""
    if rows.key is None or record.key is None:
        return rows.key is None and record.key is None
    try:
        if rows.key.format == "row":  # a truncation has an empty key
            return set(msgspec.json.decode(record.key, type=dict)) in (set(rows.key_columns), set())
        row = msgspec.json.decode(record.value or b"", type=dict[str, msgspec.Raw])
        cell = bytes(row[rows.key_columns[0]])
        return not is_change(record.headers) and record.key in (cell, str(msgspec.json.decode(cell)).encode())
    except msgspec.DecodeError, UnicodeError, LookupError:
        return False
