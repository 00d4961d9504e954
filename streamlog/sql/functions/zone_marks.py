"""Remember which times had a zone, so that a persistent query writes them with one, and a SELECT returns them so.

    input 12:00+02:00  -->  in the query 10:00, marked  -->  output 10:00Z
    input 12:00        -->  in the query 12:00          -->  output 12:00

SQL computes with naive times in UTC. The mark is `fold=1`, which has no meaning in UTC. Comparisons, hashes, text and
JSON all ignore it, so a marked time has the same keys and results as any other. For the same reason, code that stores
a time must first spell out its mark, with `with_zones` or `with_offsets`.
"""

from collections.abc import Callable
from datetime import UTC, time
from operator import attrgetter
from types import NoneType
from typing import Final

import msgspec

from streamlog._native import speedups
from streamlog.dates import datetime
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.values.times import EPOCH, in_utc

CLOCK_TYPES: Final = ("TIME", "TIMESTAMP")
"""The SQL types whose values can be marked."""
_NAIVE_EPOCH: Final = EPOCH.replace(tzinfo=None)
_has_folds = getattr(speedups, "has_folds", None)


def without_zone(value: SqlValue) -> SqlValue:
    """Convert an aware `datetime` to a TIMESTAMP. Return any other value unchanged."""
    naive = in_utc(value)
    return naive.replace(fold=1) if naive is not value else naive


def has_marks(column: Column) -> bool:
    """Return whether a column has a marked time, at any depth."""
    found: bool | None = None if _has_folds is None else _has_folds(column)
    return any(map(_is_marked, column)) if found is None else found


def _is_marked(value: SqlValue) -> bool:
    if isinstance(value, (datetime, time)):
        return bool(value.fold)
    items = value.values() if isinstance(value, dict) else value if isinstance(value, (list, tuple)) else ()
    return any(map(_is_marked, items))


def with_zones(column: Column) -> Column:
    """Make the marked times of a column aware."""
    if not has_marks(column):
        return column
    if _are_all_marked(column):
        return [value and EPOCH + (value - _NAIVE_EPOCH) for value in column]  # much faster than `replace`
    return [_replaced(value, lambda marked: marked.replace(tzinfo=UTC, fold=0)) for value in column]


def without_marks(column: Column) -> Column:
    """Make the marked times of a column ordinary naive times."""
    if not has_marks(column):
        return column
    return [_replaced(value, lambda marked: marked.replace(fold=0)) for value in column]


def with_offsets(column: Column) -> Column:
    """Convert the marked times of a column to strings that sort by time. With Z, 10:00:00 would follow 10:00:00.5."""
    if not has_marks(column):
        return column
    if _are_all_marked(column):
        return [text and f"{text}+00:00" for text in msgspec.to_builtins(column)]
    return [_replaced(value, lambda marked: f"{marked.isoformat()}+00:00") for value in column]


def _are_all_marked(column: Column) -> bool:
    """Return whether a column has only marked timestamps and NULLs."""
    if not set(map(type, column)) <= {datetime, NoneType}:
        return False
    present = list(filter(None, column))
    return all(map(attrgetter("fold"), present)) and not any(map(attrgetter("tzinfo"), present))


def _replaced(value: SqlValue, convert: Callable[[datetime | time], SqlValue]) -> SqlValue:
    if isinstance(value, (datetime, time)):
        return convert(value) if value.fold and value.tzinfo is None else value
    if isinstance(value, dict):
        return {name: _replaced(item, convert) for name, item in value.items()}
    return [_replaced(item, convert) for item in value] if isinstance(value, (list, tuple)) else value
