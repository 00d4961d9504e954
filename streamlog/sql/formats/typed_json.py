"""The fast path for JSON objects that have all the declared fields, with values of the declared types.

It decodes, checks and converts in one pass. `value_formats.JsonValues` is the reference, and handles the rest.
"""

from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from itertools import repeat
from typing import Any, Final

import msgspec

from streamlog._native import speedups
from streamlog.sql.formats.column_decoders import can_be_field
from streamlog.sql.functions.types import SqlType
from streamlog.sql.typedefs import Column
from streamlog.values.numbers import EXACT

type FieldReader = Callable[[list[bytes | None]], list[Column] | None]
"""Takes the values of records, and returns some fields as columns, or None if a value is irregular."""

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


def typed_reader(names: Sequence[str], types: Mapping[str, SqlType]) -> FieldReader | None:
    """Return the fast path for some fields, or None if it is not available."""
    if not is_supported(names, types):
        return None
    fields = tuple(names)
    kinds = "".join([_KINDS[types[name].name] for name in names]).encode()
    decimals = [
        (position, types[name]) for position, name in enumerate(names) if types[name].name == "DECIMAL"
    ]

    def read(values: list[bytes | None]) -> list[Column] | None:
        columns: list[Any] | None = _typed_fields(values, fields, kinds, _decode)
        if columns is None:
            return None
        for position, type in decimals:
            if (numbers := _decimals(columns[position], type)) is None:
                return None
            columns[position] = numbers
        return columns

    return read


def _decimals(strings: list[Any], type: SqlType) -> list[Decimal | None] | None:
    """Pad numbers to the scale of a DECIMAL type, if any. Return None if it cannot hold one exactly."""
    try:
        if type.precision is None or type.scale is None:
            # "-0" keeps its sign only if it was in quotes, which is not known here.
            return None if "-0" in strings else _parsed(strings)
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


def _parsed(strings: list[Any]) -> list[Decimal | None]:
    """Convert strings to decimals. A column without NULLs needs no loop in Python."""
    try:
        return list(map(Decimal, strings))
    except TypeError:
        return [text and Decimal(text) for text in strings]
