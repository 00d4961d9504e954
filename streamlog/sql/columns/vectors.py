"""Operations on whole columns, which use the C extension if it is available."""

from collections import defaultdict, deque
from collections.abc import Sequence
from itertools import compress
from typing import Any

from streamlog._native import speedups
from streamlog.sql.typedefs import Column, SqlValue
lazy from streamlog.streams.for_sql.rows import Key

_masked = getattr(speedups, "masked", None)
_append_by_key = getattr(speedups, "append_by_key", None)
_is_uniform = getattr(speedups, "is_uniform", None)
_operate = getattr(speedups, "operate", None)


def masked(column: Column, mask: Column) -> list[SqlValue]:
    """Return the values for which `mask` is true."""
    kept: list[Any] | None = None if _masked is None else _masked(column, mask)
    return list(compress(column, mask)) if kept is None else kept


def append_by_key(
    lists: defaultdict[Key, list[SqlValue]], keys: Sequence[Key], column: Column, direction: int = 0
) -> None:
    """Append each value of a column to the list of its key.

    A `direction` of 1 allows omitting values that cannot be the maximum of their list, and -1 the minimum.
    """
    if _append_by_key is None or _append_by_key(lists, keys, column, direction) is None:
        deque(map(list.append, map(lists.__getitem__, keys), column), 0)


def is_known_uniform(column: Column) -> bool:
    """Return True only if a column has just strings, just integers or just floats other than NaN."""
    return _is_uniform is not None and bool(_is_uniform(column))


def operate(sign: str, left: Column | float, right: Column | float) -> list[SqlValue] | None:
    """Apply a Python operator to columns of numbers, or return None if the caller must do so row by row.

    One of the operands can be a number instead of a column.
    """
    results: list[Any] | None = None if _operate is None else _operate(sign, left, right)
    return results
