"""Choose the types of Parquet columns, and convert values and earlier files to them without loss.

    int64 --> double --> decimal(38, scale) --> a larger scale          date32 --> timestamp[us]

A column from a CSV file or a schema can also get a smaller scale for larger numbers, or become a string column.
Types are identified by the strings that are stored with a sink's positions.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import date, datetime, time
from decimal import Decimal
from functools import reduce
from types import NoneType
from typing import Any, Final

from streamlog.connectors.databases.column_values import json_text
from streamlog.values.numbers import is_exact
from streamlog.values.shapes import TypeShape, widened

INT64, DOUBLE, BOOL, STRING = "int64", "double", "bool", "string"
DATE, TIME, TIMESTAMP, TIMESTAMPTZ = "date32", "time64[us]", "timestamp[us]", "timestamp[us, tz=UTC]"
DECIMAL: Final = "decimal:"
"""The prefix of decimal types, which is followed by the scale."""
LARGE: Final = "decimal:large:"
"""The prefix of a decimal type whose scale was reduced for larger numbers. Its scale never grows again."""
RECORD_KEY: Final = "record key"
"""The type of the string column `_key` once it holds the record key."""
PLAIN_KEY: Final = "plain key"
"""The type of a key column that has one spelling for each key. Other key columns keep each record's own."""
STRINGS: Final = (STRING, RECORD_KEY, PLAIN_KEY)
PRECISION: Final = 38
SCALE_MIN: Final = 18
"""The scale of a new decimal column, if its integer digits permit. It leaves room for most earlier floats."""

_ACCEPTED: Final[dict[str, set[type]]] = {
    INT64: {int},
    DOUBLE: {int, float},
    DECIMAL: {int, float, Decimal},
    BOOL: {bool},
    DATE: {date},
    TIMESTAMP: {date, datetime},
    TIME: {time},
}
"""The Python types that each column type accepts, narrowest first."""
_DECLARED: Final = {
    "boolean": BOOL, "int": INT64, "long": INT64, "double": DOUBLE, "date": DATE, "time": TIME,
    "timestamp": TIMESTAMPTZ, "local": TIMESTAMP,
}  # fmt: skip


def inferred_type(values: list[Any]) -> str | None:
    """Return the narrowest type for the values, or `None` if they are all null."""
    classes = set(map(type, values)) - {NoneType}
    if not classes:
        return None
    kind = next((kind for kind, accepted in _ACCEPTED.items() if classes <= accepted), STRING)
    if kind == DECIMAL:
        return _decimal_type(_decimal(value) for value in values if value is not None)
    if kind == TIMESTAMP:
        zones = {getattr(value, "tzinfo", None) is not None for value in values if value is not None}
        return STRING if len(zones) > 1 else TIMESTAMPTZ if True in zones else TIMESTAMP
    return kind


def declared_type(shapes: list[TypeShape]) -> str | None:
    """Return the type for the versions of a schema's field, or `None` if it depends on the values."""
    shape = reduce(widened, shapes)
    if shape.kind not in ("decimal", "ulong"):
        return _DECLARED.get(shape.kind, STRING)
    precision, scale = 20 if shape.kind == "ulong" else shape.precision, shape.scale or 0
    if precision is None or precision > PRECISION:
        return None
    return f"{DECIMAL}{min(max(scale, SCALE_MIN), PRECISION - precision + scale)}"


def rescaled_type(known: str, needed: str | None) -> str | None:
    """Return the decimal type with the scale of `needed` that can replace `known`, if there is one."""
    if needed is None or not (known.startswith(DECIMAL) and needed.startswith(DECIMAL)):
        return None
    return f"{LARGE}{_scale_of(needed)}" if _scale_of(needed) < _scale_of(known) else wider(known, needed)


def widened_type(known: str, values: list[Any]) -> str:
    """Return the type that an existing column needs. Values that no widening accommodates are ignored."""
    if known == DATE:
        return (
            TIMESTAMP if any(type(value) is datetime and value.tzinfo is None for value in values) else known
        )
    if _rank(known) is None:
        return known
    classes = set(map(type, values))
    if Decimal in classes or known.startswith(DECIMAL):
        numbers = [_decimal(value) for value in values if type(value) in _ACCEPTED[DECIMAL]]
        if known.startswith(DECIMAL) and all(_scale(number) <= _scale_of(known) for number in numbers):
            return known
        return wider(known, _decimal_type(numbers))
    return DOUBLE if float in classes else known


def wider(first: str, second: str) -> str:
    """Return `first` if `second` can be widened to it, and otherwise `second`."""
    if first in STRINGS or (first, second) == (TIMESTAMP, DATE):
        return first
    ranks = _rank(first), _rank(second)
    return first if ranks[0] is not None and ranks[1] is not None and ranks[0] > ranks[1] else second


def arrow_type(arrow: Any, kind: str) -> Any:
    """Return the pyarrow type for a column type."""
    if kind.startswith(DECIMAL):
        return arrow.decimal128(PRECISION, _scale_of(kind))
    if kind == TIMESTAMPTZ:
        return arrow.timestamp("us", "UTC")
    return arrow.type_for_alias(STRING if kind in STRINGS else kind)


def array_of(arrow: Any, values: list[Any], kind: str) -> Any:
    """Build an Arrow array. Raise `ValueError` if the type cannot hold every value exactly."""
    classes = set(map(type, values)) - {NoneType}
    if kind in STRINGS:
        if classes - {str}:
            values = [value if value is None or type(value) is str else _string(value) for value in values]
    elif kind in (TIMESTAMP, TIMESTAMPTZ):
        values = [None if value is None else _timestamp(value, kind == TIMESTAMPTZ) for value in values]
    elif not classes <= _ACCEPTED[DECIMAL if kind.startswith(DECIMAL) else kind]:
        if kind not in (INT64, DOUBLE):
            raise ValueError
        values = [None if value is None else _narrowed(value, kind) for value in values]
    elif kind.startswith(DECIMAL):
        values = [None if value is None else _decimal(value) for value in values]
    try:
        return arrow.array(values, arrow_type(arrow, kind))
    except (arrow.ArrowException, OverflowError):
        raise ValueError from None


def _string(value: Any) -> str:
    return str(value) if isinstance(value, (date, time)) else json_text(value)


def _narrowed(value: Any, kind: str) -> int | float:
    """Convert a number for a column that cannot be widened. Raise `ValueError` if it would change."""
    if type(value) not in _ACCEPTED[DECIMAL] or not is_exact(_decimal(value)):
        raise ValueError
    if kind == INT64 and not float(value).is_integer():
        raise ValueError
    return int(value) if kind == INT64 else float(value)


def _timestamp(value: Any, has_zone: bool) -> datetime:
    if type(value) is date:
        value = datetime.combine(value, time())
    if not isinstance(value, datetime) or (value.tzinfo is not None) != has_zone:
        raise ValueError
    return value


def _decimal(value: int | float | Decimal) -> Decimal:
    return Decimal(repr(value) if isinstance(value, float) else value)


def _decimal_type(numbers: Iterable[Decimal]) -> str:
    """Return a decimal type for the numbers, ignoring those that have more digits than any can hold."""
    sizes = [(max(number.adjusted() + 1, 0), _scale(number)) for number in numbers if number.is_finite()]
    sizes = [size for size in sizes if sum(size) <= PRECISION] or [(0, 0)]
    digits, scale = map(max, zip(*sizes, strict=True))
    return f"{DECIMAL}{min(max(scale, SCALE_MIN), PRECISION - digits)}"


def _scale(number: Decimal) -> int:
    exponent = number.as_tuple().exponent
    return max(-exponent, 0) if isinstance(exponent, int) else 0


def _scale_of(kind: str) -> int:
    return int(kind.rpartition(":")[2])


def _rank(kind: str) -> int | None:
    """Return the position of a numeric type in the order of widening."""
    if kind.startswith(LARGE):
        return 2 * PRECISION + 1 - _scale_of(kind)
    return _scale_of(kind) if kind.startswith(DECIMAL) else {INT64: -2, DOUBLE: -1}.get(kind)
