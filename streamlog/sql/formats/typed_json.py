"""The fast path for JSON objects that have all the declared fields, with values of the declared types.

It decodes, checks and converts in one pass. `value_formats.JsonValues` is the reference, and handles the rest.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from decimal import Decimal
from itertools import repeat
from typing import Any, Final

import msgspec

from streamlog._native import speedups
from streamlog.sql.formats.column_decoders import can_be_field
from streamlog.sql.functions.types import SqlType
from streamlog.sql.functions.zone_marks import is_marking
from streamlog.sql.typedefs import Column
from streamlog.values.numbers import EXACT

_KINDS: Final = {
    "STRING": "s",
    "INTEGER": "i",
    "BIGINT": "i",
    "DOUBLE": "d",
    "BOOLEAN": "b",
    "TIMESTAMP": "t",
    "DECIMAL": "n",
}
_typed_fields: Any = getattr(speedups, "typed_fields", None)
_decode: Final = msgspec.json.Decoder().decode


def is_supported(names: Sequence[str], types: Mapping[str, SqlType]) -> bool:
    """Return whether the fast path is available for these fields."""
    is_known = all(types[name].name in _KINDS for name in names)
    return _typed_fields is not None and is_known and can_be_field("".join(names))


def typed_columns(
    values: list[bytes | None], names: Sequence[str], types: Mapping[str, SqlType]
) -> list[Column] | None:
    """Return the named fields as columns of their types, or None if the fast path does not apply."""
    if not is_supported(names, types):
        return None
    kinds = "".join([_KINDS[types[name].name] for name in names]).encode()
    kinds = kinds.replace(b"t", b"z") if is_marking.get() else kinds
    columns: list[Any] | None = _typed_fields(values, tuple(names), kinds, _decode)
    if columns is None or b"n" not in kinds:
        return columns
    pairs = zip(columns, map(types.__getitem__, names), strict=True)
    columns = [_decimals(column, type) if type.name == "DECIMAL" else column for column, type in pairs]
    return None if None in columns else columns


def _decimals(strings: list[Any], type: SqlType) -> list[Decimal | None] | None:
    """Pad numbers to the scale of a DECIMAL type, if any. Return None if it cannot hold one exactly."""
    try:
        if type.precision is None or type.scale is None:
            # "-0" keeps its sign only if it was in quotes, which is not known here.
            return None if "-0" in strings else [text and Decimal(text) for text in strings]
        exact = list(map(Decimal, filter(None, strings)))
        rounded = list(map(EXACT.quantize, exact, repeat(Decimal((0, (1,), -type.scale)))))
    except ArithmeticError:
        return None
    if rounded != exact or (
        max(map(Decimal.adjusted, filter(None, rounded)), default=-type.scale - 1)
        >= type.precision - type.scale
    ):
        return None
    # No negative zero.
    present = iter(rounded if all(rounded) else [number or number.copy_abs() for number in rounded])
    return list(present) if len(exact) == len(strings) else [text and next(present) for text in strings]
