"""Decode a batch of a described topic's values to columns, for SQL, Arrow tables and the sinks.

    values --DescribedColumns--> cells in JSON form --typed_columns.parsed_column--> Python values
                                                    --arrow_columns.parsed_array---> an Arrow array

Each step returns None for irregular input, which the caller then decodes record by record, with its own errors.
"""

from collections.abc import Collection
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final, get_args

import msgspec

from streamlog._native import speedups
from streamlog.files.typed_columns import struct_columns, struct_decoder
from streamlog.values.described_values import UNDECODABLE, completion
from streamlog.values.descriptions import Encoding
from streamlog.values.shapes import Field

CELL_TYPES: Final[dict[str, Any]] = {
    "boolean": bool | None,
    "long": int | None,
    "double": int | float | None,
    **dict.fromkeys(("string", "uuid", "bytes", "decimal", "date", "time", "timestamp", "local"), str | None),
}
"""The types that decoding checks. The cells of other kinds may be any JSON."""
_KINDS: Final = {bool | None: "b", int | None: "i", int | float | None: "d", str | None: "s"}
"""The C extension's letter for each type of cell."""
_typed_fields: Any = getattr(speedups, "typed_fields", None)
_decode: Final = msgspec.json.Decoder().decode


class DescribedColumns:
    """A decoder for the JSON objects of a class.

    Its cells are the fields that `described_values.decoder_of` gives each record, except that doubles are floats.
    """

    def __init__(
        self, encoding: Encoding, names: Collection[str] | None = None, *, ignores_others: bool = False
    ) -> None:
        """Choose the decoder for the named fields, or for all of them.

        An undeclared field makes a value irregular, unless the caller `ignores_others`. That permits the C extension,
        which is faster, but needs every record to have all the fields.
        """
        fields = encoding.shape.fields
        wanted = {field.name: field for field in fields if names is None or field.name in names}
        variants = [
            field for shape in encoding.members.values() for field in shape.fields if field.name in wanted
        ]
        self._names = list(wanted)
        kinds = [_KINDS.get(CELL_TYPES.get(field.shape.kind), "") for field in wanted.values()]
        self._kinds = "".join(kinds).encode() if ignores_others and _typed_fields and all(kinds) else b""
        self._decoder: msgspec.json.Decoder[Any] | None = None
        needs_completion = any(completion(field.shape) for field in (*wanted.values(), *variants))
        if encoding.format != "json" or not wanted or needs_completion:
            return
        # If one of these is missing, its value depends on the record's other fields.
        required = {
            encoding.tag,
            *(field.name for field in variants if field.aliases or field.default is not None),
        }
        specs = [_spec(field, name in required) for name, field in wanted.items()]
        # Only a valid record gets defaults, and `Raw` does not check that strings are UTF-8.
        skipped = msgspec.Raw if all(field.default is None for field in wanted.values()) else Any
        specs += [(field.name, skipped, None) for field in fields if field.name not in wanted]
        with suppress(ValueError):
            self._decoder = struct_decoder(tuple(specs), Decimal, is_closed=True)

    def read(self, values: list[Any]) -> dict[str, list[Any]] | None:
        """Return the cells of each field, or None if a value is irregular. Those of a tombstone are None."""
        if self._decoder is None:
            return None
        columns = _typed_fields(values, tuple(self._names), self._kinds, _decode) if self._kinds else None
        if columns and not any(map(_may_be_rounded, self._kinds, columns)):
            return dict(zip(self._names, columns, strict=True))
        decode = self._decoder.decode
        row = self._decoder.type
        nulls = row(**dict.fromkeys(row.__struct_fields__))
        try:
            with_tombstones = (nulls if data is None else decode(data) for data in values)
            rows = list(map(decode, values) if all(values) else with_tombstones)
        except (*UNDECODABLE, ArithmeticError):
            return None
        return struct_columns(rows, self._names)


def _may_be_rounded(kind: int, cells: list[Any]) -> bool:
    """Return whether the C extension may have rounded a large integer to a double, which callers must report."""
    return kind == ord("d") and max(map(abs, filter(None, cells)), default=0) >= 2**53


def _spec(field: Field, is_required: bool) -> tuple[str, Any, Any]:
    """Return a field for `struct_decoder`. It has a default only if that is a valid cell."""
    cell = CELL_TYPES.get(field.shape.kind, Any)
    is_valid = field.default is None or type(field.default) in get_args(cell)
    is_cacheable = repr(field.default) != "-0.0"  # it would share the decoder of a default of 0
    is_optional = is_valid and is_cacheable and not (is_required or field.aliases)
    return field.name, cell, field.default if is_optional else msgspec.NODEFAULT
