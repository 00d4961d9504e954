"""Internal functions that turn the strings of `held_types` into strings which compare as their values do.

    6F9619FF8B864011B42D00C04FC964FF    6f9619ff-8b86-4011-b42d-00c04fc964ff
    PT9S, 9.0                           p50000009
    PT1M40S, 100                        p50000021

`columns.held_values` inserts the calls. The names and results are part of the state of persistent queries, so they
must not change.
"""

from collections.abc import Callable, Iterable, Sequence
from decimal import Context, Decimal
from functools import lru_cache
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from streamlog.dates import datetime
from streamlog.sql.conversions import MISREAD, is_strict, report_nulls
from streamlog.sql.functions.held_types import NUMBER_TEXT, STANDARD_UUID, TIME_TEXT
from streamlog.sql.functions.signatures import Definitions
from streamlog.sql.functions.timestamps import to_timestamp
from streamlog.sql.functions.types import DECIMAL, STRING, TIMESTAMP, UNKNOWN, SqlType
from streamlog.sql.functions.uuids import standard_uuid
from streamlog.sql.typedefs import SqlValue
from streamlog.values.durations import seconds_of
from streamlog.values.inexact_parts import InexactPart
from streamlog.values.numbers import EXACT
lazy from streamlog.sql.functions.fitting import reject_value
lazy from streamlog.sql.functions.operators import check_date_format
lazy from streamlog.values.equal_keys import Identities, json_identities
lazy from streamlog.values.keys import KEY_ENCODER

DECLARED_UUID: Final = "DECLARED UUID"
TEXT_AS_UUID: Final = "AS UUID"
"""The same conversion as `DECLARED_UUID`, for the other side of a comparison."""
AS_KEY: Final = "AS KEY"
"""Gives the parts of a tuple one spelling. Its second argument is the JSON of `SqlType.inexact_parts`."""
DECIMAL_ORDER: Final = "DECIMAL ORDER"
DURATION_ORDER: Final = "DURATION ORDER"
TIME_ORDER: Final = "TIME ORDER"
AS_DECIMAL: Final = "AS DECIMAL"
"""The conversion to a DECIMAL without a scale, which no CAST can express."""
AS_TIMESTAMP: Final = "AS TIMESTAMP"
"""Unlike a CAST, this gives NULL for a string that is no time."""
WITH_ORDER: Final = "WITH ORDER"
WITH_TIME_ORDER: Final = "WITH TIME ORDER"
WITHOUT_ORDER: Final = "WITHOUT ORDER"
RAW_QUOTIENT: Final = "RAW QUOTIENT"
"""A quotient within a key that has `KeyForms.has_raw_numbers`."""
SORT_FIELD: Final = "sort_col"
"""The field by which TOPK orders several columns."""

_EXPONENT_OFFSET: Final = 5_000_000
_COMPLEMENT: Final = str.maketrans("0123456789", "9876543210")
_CLASSES: Final[dict[str, Any]] = {"str": str, "int": int, "float": float, "Decimal": Decimal}


class Order(NamedTuple):
    """The names of the functions that order one kind of strings."""

    key: str
    """Returns the sort key of a string."""
    prefix: str
    """Puts that key before the string."""


_ORDERS: Final = {
    "INTERVAL": Order(DURATION_ORDER, WITH_ORDER),
    **dict.fromkeys(("DECIMAL", NUMBER_TEXT.name), Order(DECIMAL_ORDER, WITH_ORDER)),
    **dict.fromkeys(("TIMESTAMP", TIME_TEXT.name), Order(TIME_ORDER, WITH_TIME_ORDER)),
}


def order_of(type: SqlType) -> Order | None:
    """Return the functions that order the values of a type, if those are strings that need them."""
    return None if type.holds is None else _ORDERS.get(type.holds.name)


def decimal_of(value: SqlValue) -> Decimal | None:
    """Return a number or its text as a decimal, or None for any other value."""
    try:
        number = Decimal(str(value), EXACT)
    except ArithmeticError:
        return None
    return number if abs(number.adjusted()) < _EXPONENT_OFFSET else None


def _number_of(value: SqlValue) -> Decimal | None:
    seconds = seconds_of(value)
    return decimal_of(value) if seconds is None else seconds


@lru_cache(4096, typed=True)
def _key_of(value: SqlValue) -> str | None:
    """Encode the sign, the exponent and then the digits. As for a DOUBLE, NaN is the largest value."""
    number = _number_of(value)
    if number is None:
        return None
    if not number.is_finite():
        return "r" if number.is_nan() else "m" if number < 0 else "q"
    if not number:
        return "o"
    digits = f"{number.copy_abs():e}".partition("e")[0].replace(".", "").rstrip("0")
    magnitude = f"{number.adjusted() + _EXPONENT_OFFSET:07d}{digits}"
    # The last character puts -1 after -1.5, whose digits start with its own.
    return f"p{magnitude}" if number > 0 else f"n{magnitude.translate(_COMPLEMENT)}~"


def order_key(value: SqlValue) -> str | None:
    """Return a string that sorts as a duration or a number does. Other values are reported, and come first."""
    if value is None:
        return None
    key = None if isinstance(value, (list, dict)) else _key_of(value)
    if key is None:
        comparison = "a comparison of declared durations or decimals"
        if is_strict():
            advice = "Exclude it with a condition such as CAST(column AS STRING) <> 'value'"
            reject_value(comparison, value, "does not fit", advice)
        report_nulls(f"{MISREAD}{comparison}", 1, value)
    return key or "a"


def _time_key(value: SqlValue) -> str | None:
    """Return a time in UTC, as a string. Other values come first, in the order of their text."""
    try:
        return None if value is None else to_timestamp(value).isoformat(timespec="microseconds")
    except ValueError, TypeError, OverflowError:
        return f"+{str(value).encode(errors='replace').hex()}"


def _with_order(key: Callable[[SqlValue], str | None], value: SqlValue) -> SqlValue:
    """Put a sort key before a value, so that a function such as MAX can select among the results."""
    if isinstance(value, list):
        return [_with_order(key, item) for item in value]
    return None if value is None else f"{key(value)} {type(value).__name__} {value}"


def _with_order_type(types: Sequence[SqlType]) -> SqlType:
    """Hide what the strings hold, so that they are ordered as they are."""
    if types[0].is_number:
        return UNKNOWN
    return types[0].mapped(
        lambda part: part if part.holds is None else replace(part, holds=_hidden(part.holds))
    )


def _hidden(held: SqlType) -> SqlType:
    return replace(held, element=_hidden(held.element)) if held.element else SqlType(WITH_ORDER, element=held)


def _without_order_type(types: Sequence[SqlType]) -> SqlType:
    def shown(held: SqlType) -> SqlType:
        return held.element if held.element and held.name == WITH_ORDER else held

    return types[0].mapped(lambda part: replace(part, holds=part.holds and part.holds.mapped(shown)))


def _standard_uuid_type(types: Sequence[SqlType]) -> SqlType:
    return replace(types[0], holds=STANDARD_UUID) if types[0].name in ("STRING", "ANY") else types[0]


def _without_order(value: SqlValue) -> SqlValue:
    if isinstance(value, list):
        return list(map(_without_order, value))
    if isinstance(value, dict):
        return value | {SORT_FIELD: _without_order(value[SORT_FIELD])}
    if value is None:
        return None
    _, class_name, text = value.split(" ", 2)
    return _CLASSES.get(class_name, str)(text)


def as_key(value: SqlValue, parts: str) -> str | None:
    """Return the JSON that identifies a table's key. SQL has the key of a named tuple as its JSON."""
    if value is None:
        return None
    (key,) = identities_of(parts)([value.encode() if isinstance(value, str) else KEY_ENCODER.encode(value)])
    return None if key is None else key.decode()


@lru_cache(256)
def identities_of(parts: str) -> Identities:
    return json_identities(msgspec.json.decode(parts, type=list[InexactPart]))


def parts_of_key(types: Iterable[SqlType]) -> str | None:
    """Return the second argument of `AS_KEY`, if one of some operands needs that function."""
    parts = next((type.inexact_parts for type in types if type.inexact_parts), None)
    return None if parts is None else msgspec.json.encode(parts).decode()


def _raw_quotient(left: SqlValue, right: SqlValue) -> SqlValue:
    return Context(prec=28).divide(left, right) if right and left is not None else None


def as_timestamp(value: SqlValue) -> datetime | None:
    """Return the join key of a value that is compared with a date or timestamp, or None if it equals none."""
    try:
        return None if value is None else to_timestamp(value)
    except ValueError, TypeError, OverflowError:
        if isinstance(value, str):
            check_date_format(value)
        return None


INTERNAL: Final[Definitions] = {
    DECLARED_UUID: (standard_uuid, _standard_uuid_type),
    TEXT_AS_UUID: (standard_uuid, _standard_uuid_type),
    DECIMAL_ORDER: (order_key, STRING),
    DURATION_ORDER: (order_key, STRING),
    AS_KEY: (as_key, STRING),
    AS_DECIMAL: (decimal_of, DECIMAL),
    AS_TIMESTAMP: (as_timestamp, TIMESTAMP),
    TIME_ORDER: (_time_key, STRING),
    WITH_ORDER: (lambda value: _with_order(order_key, value), _with_order_type),
    WITH_TIME_ORDER: (lambda value: _with_order(_time_key, value), _with_order_type),
    WITHOUT_ORDER: (_without_order, _without_order_type),
    RAW_QUOTIENT: (_raw_quotient, DECIMAL),
}
