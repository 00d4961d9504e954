"""Convert the rows of a built-in source, so that the classes of a declared topic can read them."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from streamlog.errors import SerializationError
from streamlog.files.change_headers import is_change, is_truncation
from streamlog.files.column_types import HEADER, NATIVE_HEADER, types_of
from streamlog.files.declared_input import declared_encoder
from streamlog.files.json_paths import fields_of, scalar
from streamlog.record import Record
from streamlog.values.described_values import UNDECODABLE, decoder_of
from streamlog.values.descriptions import Encoding, type_name


class DeclaredRows:
    """The conversion to one declaration's key and value."""

    def __init__(self, key: Encoding, value: Encoding) -> None:
        self._encode_key = declared_encoder(key, is_key=True, is_csv=False)
        self._encode_cells = declared_encoder(value, is_key=False, is_csv=True)
        self._encode_json = declared_encoder(value, is_key=False, is_csv=False)
        self._fields, self._decode = value.shape.fields, decoder_of(value)
        self._has_plain_keys = key.format in ("text", "int64")
        self._booleans = {field.name for field in value.shape.fields if field.shape.kind == "boolean"}

    def convert(self, record: Record, has_cells: bool) -> Record:
        """Return a record in the declared formats. Raise SerializationError if it does not fit them.

        `has_cells` says that its fields are text, as in a CSV file.
        """
        if is_truncation(record.headers):
            return record
        try:
            key, value = self._key(record), self._value(record, has_cells)
            if value is not None and self._fields and self._decode is not None:
                self._check(self._decode(value))
        except UNDECODABLE as error:
            raise SerializationError(f"a row does not fit the topic's declaration: {error}") from None
        headers = tuple(header for header in record.headers if header[0] not in (HEADER, NATIVE_HEADER))
        return replace(record, key=key, value=value, headers=headers if self._encode_json else record.headers)

    def _check(self, row: Any) -> None:
        """Raise ValueError for a missing column, or for text in place of a number or a boolean."""
        if not isinstance(row, dict):
            raise ValueError("it is not an object")
        for field in self._fields:
            if field.is_required and field.name not in row:
                raise ValueError(f"it has no column {field.name!r}, only {', '.join(row):.200}")
            if field.shape.kind in ("long", "double", "boolean") and isinstance(row.get(field.name), str):
                raise ValueError(
                    f"{field.name!r} is {row[field.name]!r:.40}, but its type is {type_name(field.shape)}"
                )

    def _key(self, record: Record) -> bytes | None:
        key = record.key
        if key and self._has_plain_keys and is_change(record.headers):
            with suppress(ValueError, msgspec.DecodeError):  # unless the key is an object with one column
                [column] = fields_of(key).values()
                key = str(scalar(column)).encode()
        return key if key is None or self._encode_key is None else self._encode_key(key, ())

    def _value(self, record: Record, has_cells: bool) -> bytes | None:
        value, types = record.value, types_of(record.headers)
        # SQLite and MySQL store booleans as 0 and 1.
        if value is not None and types and types.is_native and self._booleans:
            row = fields_of(value)
            numbers = {name: bytes(row[name]) for name in self._booleans & row.keys()}
            booleans = {name: number == b"1" for name, number in numbers.items() if number in (b"0", b"1")}
            value = msgspec.json.encode({**row, **booleans})
        encode = self._encode_cells if has_cells else self._encode_json
        return value if value is None or encode is None else encode(value, record.headers)
