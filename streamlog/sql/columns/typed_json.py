"""The fast path for JSON objects that have all the declared fields, with values of the declared types.

It decodes, checks and converts in one pass. `value_formats.JsonValues` is the reference, and handles the rest.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from streamlog._native import speedups
from streamlog.sql.columns.decoding import can_be_field
from streamlog.sql.functions.types import SqlType

_KINDS: Final = {
    "STRING": "s",
    "INTEGER": "i",
    "BIGINT": "i",
    "DOUBLE": "d",
    "BOOLEAN": "b",
    "TIMESTAMP": "t",
}
_typed_fields: Any = getattr(speedups, "typed_fields", None)
_decode: Final = msgspec.json.Decoder().decode


def is_supported(names: Sequence[str], types: Mapping[str, SqlType]) -> bool:
    """Return whether the fast path is available for these fields."""
    is_known = all(types[name].name in _KINDS for name in names)
    return _typed_fields is not None and is_known and can_be_field("".join(names))


def typed_columns(
    values: list[bytes | None], names: Sequence[str], types: Mapping[str, SqlType]
) -> list[Sequence[Any]] | None:
    """Return the named fields as columns of their types, or None if the fast path does not apply."""
    if not is_supported(names, types):
        return None
    kinds = "".join([_KINDS[types[name].name] for name in names]).encode()
    columns: list[Sequence[Any]] | None = _typed_fields(values, tuple(names), kinds, _decode)
    return columns
