"""Value equality for GROUP BY, DISTINCT and UNION.

5, 5.0 and '5' are equal, because each is serialized as 5 in the key of a materialized table. The strings '5'
and '5.0' are different.

Values of the same kind are compared directly, and TRUE equals 1 among numbers. Serializing for equality is
needed only for nested values and for undeclared columns with mixed types.
"""

import re
from collections.abc import Iterable
from datetime import time, timedelta
from decimal import Decimal
from math import nan
from operator import ne
from typing import Any, Final

import msgspec

from streamlog.dates import date, datetime
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.rows import types_in
from streamlog.values.numbers import trimmed
lazy from streamlog.streams.for_sql.rows import written_keys

WHOLE_MAX: Final = 1 << 63
"""Floats of this magnitude or more keep their exponent notation instead of becoming integers."""
_STORABLE: Final = frozenset({str, int, float, bool, type(None)})
_WRITTEN_AS_STRINGS: Final = frozenset({date, time, datetime, timedelta, Decimal})
_NUMBERS: Final = frozenset({int, float, Decimal})
_is_number: Final = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d{1,6})?", re.ASCII).fullmatch


def kinds_of(column: Iterable[SqlValue]) -> set[type]:
    """Return the Python types of the non-NULL values in a column. All numeric types are reported as `int`."""
    kinds = set(map(type, column))
    kinds.discard(type(None))
    return {int, *(kinds - _NUMBERS)} if kinds & _NUMBERS else kinds


def are_several(kinds: set[type]) -> bool:
    """Return whether a column with these types is mixed and must be serialized for comparison."""
    return len(kinds - {bool} if int in kinds else kinds) > 1


def storable(column: Column, kept: tuple[type, ...] | None = None) -> list[SqlValue]:
    """Convert values to JSON's types or those in `kept`. Dates, times and decimals become strings."""
    if isinstance(column, list):
        kinds = types_in(column) - _STORABLE
        if kinds <= _WRITTEN_AS_STRINGS:
            return msgspec.to_builtins(column, builtin_types=kept) if kinds else column
    return [
        value
        if value is None or isinstance(value, (str, int, float))
        else msgspec.to_builtins(value, builtin_types=kept)
        for value in column
    ]


def unified(value: SqlValue) -> SqlValue:
    """Normalize a value so that equal values serialize identically: 5.0 becomes 5, even when nested."""
    if isinstance(value, float):
        return int(value) if value.is_integer() and abs(value) < WHOLE_MAX else value
    if isinstance(value, list):
        return [unified(item) for item in value]
    if isinstance(value, dict):
        return {name: unified(item) for name, item in value.items()}
    return {"\0": value} if type(value) is bytes else value  # not the string that is its base64


def written_out(column: Column) -> list[bytes | None]:
    """Serialize each value for comparison. Equal values produce the same bytes."""
    nested = [trimmed(value, WHOLE_MAX) if isinstance(value, (list, dict)) else value for value in column]
    return written_keys([unified(value) for value in storable(nested, (bytes,))])


def as_fraction(value: SqlValue, kind: type) -> SqlValue:
    """Convert a decimal or the text of a number to `float` or `Decimal`. Return any other value unchanged."""
    is_number = type(value) is Decimal or (type(value) is str and _is_number(value))
    return kind(value) if is_number else value


def comparable(values: list[SqlValue]) -> list[Any]:
    """Return a hashable key for each value that is equal for equal values. It can be `values` itself."""
    kinds = kinds_of(values)
    if are_several(kinds) or not kinds.isdisjoint((list, dict)):
        return written_out(values)
    return with_one_nan(values) if int in kinds else values


def with_one_nan[ColumnT: Column](column: ColumnT) -> ColumnT | list[SqlValue]:
    """Make all NaNs one object, which a dict or set then takes for one key."""
    return [value if value == value else nan for value in column] if any(map(ne, column, column)) else column


def unique(values: list[SqlValue]) -> list[SqlValue]:
    """Return the distinct values, in order of first occurrence."""
    keys = comparable(values)
    if keys is values:
        return list(dict.fromkeys(values))
    found: dict[bytes | None, Any] = {}
    for value, written in zip(values, keys, strict=True):
        found.setdefault(written, value)
    return list(found.values())
