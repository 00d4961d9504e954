"""Choose the types of Parquet columns, and convert values and earlier files to them without loss.

    int64 --> double --> decimal(38, scale) --> a larger scale          date32 --> timestamp[us]

A column from a CSV file or a schema can also get a smaller scale for larger numbers, or become a string column.
Types are identified by the strings that are stored with a sink's positions.
"""

from datetime import UTC, time, timedelta
from decimal import Decimal
from functools import reduce
from typing import Any, Final
lazy from base64 import b64encode

import msgspec

from streamlog.dates import date, datetime
from streamlog.files.arrow_types import ARROW_TYPES, DECIMAL128_DIGITS, decimal_type, named_type
from streamlog.files.column_types import SCHEMA_TYPES, ColumnTypes
from streamlog.values.inference import INTEGERS, MIXED, common_kind, kind_of, kinds_of, promoted
from streamlog.values.numbers import digits_of, is_exact
from streamlog.values.shapes import TypeShape, widened
lazy from streamlog.connectors.databases.column_values import json_text

BOOLEAN, INT64, DOUBLE, STRING, BINARY = "bool", "int64", "double", "string", "binary"
TIMESTAMP, TIMESTAMPTZ = ARROW_TYPES["timestamp"], ARROW_TYPES["timestamptz"]
DECIMAL: Final = "decimal:"
"""The prefix of decimal types, which is followed by the scale."""
LARGE: Final = "decimal:large:"
"""The prefix of a decimal type whose scale was reduced for larger numbers. Its scale never grows again."""
RECORD_KEY: Final = "record key"
"""The type of the string column `_key` once it holds the record key."""
PLAIN_KEY: Final = "plain key"
"""The type of a key column that has one spelling for each key. Other key columns keep each record's own."""
UNTYPED: Final = "untyped"
"""The type of a column that has only had nulls or undecided cells. It holds strings, and can become any type."""
STRINGS: Final = (STRING, RECORD_KEY, PLAIN_KEY)
PRECISION: Final = DECIMAL128_DIGITS
SCALE_MIN: Final = 18
"""The scale of a new decimal column, if its integer digits permit. It leaves room for most earlier floats."""

_KINDS: Final = {stored: kind for kind, stored in ARROW_TYPES.items()} | {BINARY: "bytes"}


def inferred_type(values: list[Any], known: str | None = None) -> str | None:
    """Return the narrowest type for the values, or `None` if they are all null.

    The `known` type of an existing column is only widened. Values that no widening accommodates are ignored.
    """
    if known == STRING or not (kinds := kinds_of(values)):
        return known
    kind = common_kind(_compatible(known, kinds) if known else kinds)
    if kind != "decimal":
        return BINARY if kind == "bytes" else ARROW_TYPES.get(kind, known or STRING)
    numbers = _decimals(values)
    if known and known.startswith(DECIMAL) and digits_of(numbers)[1] <= _scale_of(known):
        return known
    return wider(known or INT64, _decimal_type(numbers))


def exact_type(known: str, values: list[Any], is_fixed: bool) -> str:
    """Return the decimal type that large integers among the values need, if it holds all numbers, or `known`."""
    if known != INT64 and (known != DOUBLE or is_fixed):
        return known
    if is_fixed:  # the earlier files have an integer that a double would round
        values = [*values, INTEGERS[-1]]
    kinds = _compatible(known, set(map(kind_of, values)))
    numbers = _decimals(values)
    is_held = common_kind(kinds) == "decimal" and sum(digits_of(numbers)) <= PRECISION
    return _decimal_type(numbers) if is_held else known


def declared_type(shapes: list[TypeShape]) -> str | None:
    """Return the type for the versions of a schema's field, or `None` if it depends on the values."""
    shape = reduce(widened, shapes)
    if shape.kind not in ("decimal", "ulong"):
        return ARROW_TYPES.get(SCHEMA_TYPES.get(shape.kind, "").partition(":")[0], STRING)
    precision, scale = 20 if shape.kind == "ulong" else shape.precision, shape.scale or 0
    if precision is None or precision > PRECISION:
        return None
    return f"{DECIMAL}{min(max(scale, SCALE_MIN), PRECISION - precision + scale)}"


def header_type(types: ColumnTypes, name: str) -> str:
    """Return the type for a column of native JSON values. A decimal keeps its declared scale."""
    precision, scale = types.digits.get(name, (PRECISION, SCALE_MIN))
    return ARROW_TYPES.get(
        types.specs[name].partition(":")[0], f"{DECIMAL}{scale if precision <= PRECISION else SCALE_MIN}"
    )


def in_one_zone(values: list[Any], known: str | None) -> list[Any]:
    """Make all timestamps naive or all aware, like their column or else the first of them. Naive ones are in UTC."""
    if (first := next((value for value in values if type(value) is datetime), None)) is None:
        return values
    zone = UTC if known == TIMESTAMPTZ or (known != TIMESTAMP and first.tzinfo) else None
    return [
        value.replace(tzinfo=zone) if type(value) is datetime and value.tzinfo is not zone else value
        for value in values
    ]


def rescaled_type(known: str, needed: str | None) -> str | None:
    """Return the decimal type with the scale of `needed` that can replace `known`, if there is one."""
    if needed is None or not (known.startswith(DECIMAL) and needed.startswith(DECIMAL)):
        return None
    return f"{LARGE}{_scale_of(needed)}" if _scale_of(needed) < _scale_of(known) else wider(known, needed)


def _compatible(known: str, kinds: set[str]) -> set[str]:
    """Return the kind of a column type, and those of `kinds` with which it has a common kind."""
    own = _kind_of_type(known)
    return {own} | {kind for kind in kinds if common_kind({own, kind}) != MIXED}


def _kind_of_type(stored: str) -> str:
    return "decimal" if stored.startswith(DECIMAL) else _KINDS.get(stored, "string")


def wider(first: str, second: str) -> str:
    """Return `first` if `second` can be widened to it, and otherwise `second`."""
    if UNTYPED in (first, second):
        return second if first == UNTYPED else first
    kinds = _kind_of_type(first), _kind_of_type(second)
    if {first, second} == {BOOLEAN, INT64}:
        return INT64
    if kinds == ("decimal", "decimal"):
        return max(second, first, key=_rank)
    return first if first in STRINGS or common_kind({*kinds}) == kinds[0] else second


def arrow_type(arrow: Any, kind: str) -> Any:
    """Return the pyarrow type for a column type."""
    if kind.startswith(DECIMAL):
        return decimal_type(arrow, PRECISION, _scale_of(kind))
    return named_type(arrow, STRING if kind in (*STRINGS, UNTYPED) else kind)


def array_of(arrow: Any, values: list[Any], kind: str) -> Any:
    """Build an Arrow array. Raise `ValueError` if the type cannot hold every value exactly."""
    if others := kinds_of(values) - {_kind_of_type(kind)}:
        values = _converted(values, others, kind)
    try:
        return arrow.array(values, arrow_type(arrow, kind))
    except arrow.ArrowException, OverflowError:
        raise ValueError from None


def _converted(values: list[Any], others: set[str], kind: str) -> list[Any]:
    """Convert the values of a column that has other kinds than that of its type."""
    own = _kind_of_type(kind)
    if kind in STRINGS:
        return [value if value is None or type(value) is str else _string(value) for value in values]
    if kind in (TIMESTAMP, TIMESTAMPTZ):
        return [None if value is None else _timestamp(value, kind == TIMESTAMPTZ) for value in values]
    if common_kind({own, *others}) == own:
        return [promoted(value, own) for value in values] if kind.startswith(DECIMAL) else values
    if kind not in (INT64, DOUBLE):
        raise ValueError
    return [None if value is None else _narrowed(value, kind) for value in values]


def _string(value: Any) -> str:
    if isinstance(value, bytes):
        return b64encode(value).decode()
    if isinstance(value, timedelta):
        return str(msgspec.to_builtins(value))
    return str(value) if isinstance(value, (date, time)) else json_text(value)


def _narrowed(value: Any, kind: str) -> int | float:
    """Convert a number for a column that cannot be widened. Raise `ValueError` if it would change."""
    if type(value) not in (int, float, Decimal) or not is_exact(promoted(value, "decimal")):
        raise ValueError
    if kind == INT64 and not float(value).is_integer():
        raise ValueError
    return int(value) if kind == INT64 else float(value)


def _timestamp(value: Any, has_zone: bool) -> datetime:
    timestamp = promoted(value, "timestamp")
    if not isinstance(timestamp, datetime) or (timestamp.tzinfo is not None) != has_zone:
        raise ValueError
    return timestamp


def _decimals(values: list[Any]) -> list[Decimal]:
    return [promoted(value, "decimal") for value in values if type(value) in (int, float, Decimal)]


def _decimal_type(numbers: list[Decimal]) -> str:
    """Return a decimal type for the numbers, ignoring those that have more digits than any can hold."""
    digits, scale = digits_of(numbers)
    if digits + scale > PRECISION:
        digits, scale = digits_of(number for number in numbers if sum(digits_of([number])) <= PRECISION)
    return f"{DECIMAL}{min(max(scale, SCALE_MIN), PRECISION - digits)}"


def _scale_of(kind: str) -> int:
    return int(kind.rpartition(":")[2])


def _rank(kind: str) -> int:
    """Return the position of a decimal type in the order of widening."""
    return 2 * PRECISION + 1 - _scale_of(kind) if kind.startswith(LARGE) else _scale_of(kind)
