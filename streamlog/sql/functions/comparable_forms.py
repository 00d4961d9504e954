"""Internal functions that turn UUIDs, durations, decimals and times into strings which compare as their values do.

    6F9619FF8B864011B42D00C04FC964FF    6f9619ff-8b86-4011-b42d-00c04fc964ff
    PT9S, 9.0                           p50000009
    PT1M40S, 100                        p50000021

`sql.declared` inserts the calls. The names and results are part of the state of persistent queries, so they must
not change.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import timedelta
from decimal import Context, Decimal
from functools import lru_cache
from typing import Any, Final

from streamlog.sql.conversions import MISREAD, is_strict, report_nulls
from streamlog.sql.functions.fitting import reject_value
from streamlog.sql.functions.signatures import Definitions, first_type
from streamlog.sql.functions.timestamps import to_timestamp
from streamlog.sql.functions.types import DECIMAL, STRING, UNKNOWN, SqlType
from streamlog.sql.typedefs import SqlValue
from streamlog.values.numbers import EXACT, is_exact

DECLARED_UUID: Final = "DECLARED UUID"
TEXT_AS_UUID: Final = "AS UUID"
"""The same conversion as `DECLARED_UUID`, for the other side of a comparison."""
DECIMAL_ORDER: Final = "DECIMAL ORDER"
DURATION_ORDER: Final = "DURATION ORDER"
TIME_ORDER: Final = "TIME ORDER"
AS_NUMBER: Final = "AS NUMBER"
AS_DECIMAL: Final = "AS DECIMAL"
"""The conversion to a DECIMAL without a scale, which no CAST can express."""
WITH_ORDER: Final = "WITH ORDER"
WITH_TIME_ORDER: Final = "WITH TIME ORDER"
WITHOUT_ORDER: Final = "WITHOUT ORDER"
RAW_QUOTIENT: Final = "RAW QUOTIENT"
"""A quotient within a key that has `KeyForms.has_raw_numbers`."""
SORT_FIELD: Final = "sort_col"
"""The field by which TOPK orders several columns."""

_UUID: Final = re.compile(
    r"(?:urn:uuid:)?\{?([\da-f]{8})-?([\da-f]{4})-?([\da-f]{4})-?([\da-f]{4})-?([\da-f]{12})\}?", re.ASCII
)
_UUID_CHARS: Final = 36
_COUNT: Final = r"(\d{1,20}(?:\.\d{1,20})?)"
_DURATION: Final = re.compile(
    rf"([-+]?)P(?=.*\d)(?:{_COUNT}Y)?(?:{_COUNT}M)?(?:{_COUNT}W)?(?:{_COUNT}D)?"
    rf"(?:T(?:{_COUNT}H)?(?:{_COUNT}M)?(?:{_COUNT}S)?)?",
    re.ASCII | re.IGNORECASE,
)
_UNIT_SECONDS: Final = (365 * 86_400, 30 * 86_400, 7 * 86_400, 86_400, 3_600, 60, 1)
"""Years and months have the lengths that pydantic gives them."""
_CLOCK: Final = re.compile(rf"([-+]?)(?:(\d+) days?, )?(\d+):(\d\d):{_COUNT}", re.ASCII)
"""The other form that pydantic reads, and that an import therefore passes on."""
_EXPONENT_OFFSET: Final = 5_000_000
_COMPLEMENT: Final = str.maketrans("0123456789", "9876543210")
_CLASSES: Final[dict[str, Any]] = {"str": str, "int": int, "float": float, "Decimal": Decimal}


def standard_uuid(value: SqlValue) -> SqlValue:
    """Spell a UUID, or those in an array, in lower case with hyphens. Return any other value unchanged."""
    if not isinstance(value, str):
        return list(map(standard_uuid, value)) if isinstance(value, list) else value
    if len(value) == _UUID_CHARS and value.islower():
        return value
    match = _UUID.fullmatch(value.lower())
    return value if match is None else "-".join(match.groups())


def is_other_spelling(value: SqlValue) -> bool:
    """Return whether a value is a UUID that `standard_uuid` changes."""
    return isinstance(value, str) and len(value) >= 32 and standard_uuid(value) != value


def seconds_of(value: SqlValue) -> Decimal | None:
    """Return the length of an interval or of the text of a duration, or None for any other value."""
    if isinstance(value, timedelta):
        return EXACT.scaleb(value // timedelta(microseconds=1), -6)
    match = (_DURATION.fullmatch(value) or _CLOCK.fullmatch(value)) if isinstance(value, str) else None
    if match is None:
        return None
    sign, *counts = match.groups()
    seconds = Decimal(0)
    for count, unit in zip(counts, _UNIT_SECONDS[-len(counts) :], strict=True):
        if count is not None:
            seconds = EXACT.fma(Decimal(count), unit, seconds)
    return seconds.copy_negate() if sign == "-" else seconds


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


def _as_number(value: SqlValue) -> SqlValue:
    """Convert a string in a numeric column. Return any other value unchanged."""
    number = _number_of(value) if isinstance(value, str) else None
    if number is None:
        return value
    return float(number) if not number.is_finite() or is_exact(number) else number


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


def _report_misfit(comparison: str, value: SqlValue) -> None:
    """Reject a value that is not of its declared type, or else count it."""
    if is_strict():
        advice = "Exclude it with a condition such as CAST(column AS STRING) <> 'value'"
        reject_value(comparison, value, "does not fit", advice)
    report_nulls(f"{MISREAD}{comparison}", 1, value)


def order_key(value: SqlValue) -> str | None:
    """Return a string that sorts as a duration or a number does. Other values are reported, and come first."""
    if value is None:
        return None
    key = None if isinstance(value, (list, dict)) else _key_of(value)
    if key is None:
        _report_misfit("a comparison of declared durations or decimals", value)
    return key or "a"


def _time_key(value: SqlValue) -> str | None:
    """Return a time in UTC, as a string. Other values are reported, and come first."""
    try:
        return None if value is None else to_timestamp(value).isoformat(timespec="microseconds")
    except ValueError, TypeError, OverflowError:
        _report_misfit("a comparison of declared times", value)
        return "0"


def _with_order(key: Callable[[SqlValue], str | None], value: SqlValue) -> SqlValue:
    """Put a sort key before a value, so that a function such as MAX can select among the results."""
    if isinstance(value, list):
        return [_with_order(key, item) for item in value]
    return None if value is None else f"{key(value)} {type(value).__name__} {value}"


def _with_order_type(types: Sequence[SqlType]) -> SqlType:
    return UNKNOWN if types[0].is_number else types[0]


def _without_order(value: SqlValue) -> SqlValue:
    if isinstance(value, list):
        return list(map(_without_order, value))
    if isinstance(value, dict):
        return value | {SORT_FIELD: _without_order(value[SORT_FIELD])}
    if value is None:
        return None
    _, class_name, text = value.split(" ", 2)
    return _CLASSES.get(class_name, str)(text)


def _raw_quotient(left: SqlValue, right: SqlValue) -> SqlValue:
    return Context(prec=28).divide(left, right) if right and left is not None else None


def _decimal_order_type(types: Sequence[SqlType]) -> SqlType:
    """An operand that cannot be a decimal keeps its type, so that the comparison is still rejected."""
    return STRING if types[0].is_number else types[0]


def _duration_order_type(types: Sequence[SqlType]) -> SqlType:
    return STRING if types[0].name == "INTERVAL" else types[0]


INTERNAL: Final[Definitions] = {
    DECLARED_UUID: (standard_uuid, first_type),
    TEXT_AS_UUID: (standard_uuid, first_type),
    DECIMAL_ORDER: (order_key, _decimal_order_type),
    DURATION_ORDER: (order_key, _duration_order_type),
    AS_NUMBER: (_as_number, lambda types: types[0] if types[0].is_number else UNKNOWN),
    AS_DECIMAL: (decimal_of, DECIMAL),
    TIME_ORDER: (_time_key, STRING),
    WITH_ORDER: (lambda value: _with_order(order_key, value), _with_order_type),
    WITH_TIME_ORDER: (lambda value: _with_order(_time_key, value), _with_order_type),
    WITHOUT_ORDER: (_without_order, first_type),
    RAW_QUOTIENT: (_raw_quotient, DECIMAL),
}
