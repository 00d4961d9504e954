"""Sort and group rows that are stored as columns."""

from collections.abc import Sequence
from decimal import Decimal
from operator import ne
from types import NoneType
from typing import Any, Final

from streamlog.dates import date
from streamlog.sql import syntax
from streamlog.sql.columns.vectors import is_known_uniform
from streamlog.sql.functions.identity import are_several, kinds_of, with_one_nan, written_out
from streamlog.sql.functions.timestamps import to_timestamp
from streamlog.sql.typedefs import Column, SqlValue

_SHORT_STRING: Final = 100


def representatives(column: Column) -> Column:
    """Return values that have the types of a column's values, which is a single value for most columns.

    Without the C extension, joining strings or adding numbers is several times faster than checking each type. A
    column of integers and floats is represented by a float, and booleans among numbers count as numbers.
    """
    kind = type(column[0]) if len(column) > 1 else None
    if kind is not None and is_known_uniform(column):
        return column[:1]
    try:
        if kind is str and len(column[0]) <= _SHORT_STRING:
            return ["".join(column)]
        if kind in (int, float) and type(total := sum(column)) in (int, float) and total == total:
            return [total]
    except TypeError, ArithmeticError:
        pass
    return column


def ordered(columns: Sequence[Column], how: Sequence[syntax.Order]) -> list[int]:
    """Return the row indexes in sorted order. The sort is stable, and NaN is greater than every other value."""
    rows = list(range(len(columns[0])))
    for column, order in reversed(list(zip(columns, how, strict=True))):
        kinds = set(map(type, representatives(column)))
        nulls, nans = [], []
        if NoneType in kinds:
            nulls = [row for row in rows if column[row] is None]
            rows = [row for row in rows if column[row] is not None]
        if float in kinds and any(map(ne, column, column)):
            nans = [row for row in rows if column[row] != column[row]]
            rows = [row for row in rows if column[row] == column[row]]
        try:
            rows = sorted(rows, key=column.__getitem__, reverse=order.is_descending)
        except TypeError:  # The column has mixed types.
            rows = sorted(rows, key=list(map(_rank, column)).__getitem__, reverse=order.is_descending)
        rows = nans + rows if order.is_descending else rows + nans
        rows = nulls + rows if order.nulls_first else rows + nulls
    return rows


def _rank(value: SqlValue) -> tuple[str, Any]:
    """Return a sort key for mixed types that orders by type and then by value, numbers before strings."""
    if isinstance(value, (int, float, Decimal)):
        return "number", value
    if isinstance(value, date):
        return "date", to_timestamp(value)
    return type(value).__name__, value if isinstance(value, str) else str(value)


class GroupKeys:
    """A builder of grouping keys, block by block. Rows with equal keys belong to the same group."""

    def __init__(self, is_written_out: Sequence[bool]) -> None:
        """`is_written_out` specifies for each column whether it has mixed types and must be serialized."""
        self._is_written_out = list(is_written_out)
        self._kinds: list[set[type]] = [set() for _ in is_written_out]
        self._values: list[dict[Any, Any]] = [{} for _ in is_written_out]
        """For each column, the last original value seen for each serialized key."""

    def of(self, columns: Sequence[Column], count: int, is_plain: bool = False) -> list[Any]:
        """Return the grouping keys of a block of rows.

        Args:
            columns: The grouping columns.
            count: The number of rows.
            is_plain: Use the values of the only column as keys, instead of tuples.
        """
        found = [self._column(number, column) for number, column in enumerate(columns)]
        if is_plain:
            return found[0] if isinstance(found[0], list) else list(found[0])
        return list(zip(*found, strict=True)) if found else [()] * count

    def _column(self, number: int, column: Column) -> Column:
        some = representatives(column)
        kinds = kinds_of(some)
        self._kinds[number] |= kinds
        if not self._is_written_out[number] and kinds.isdisjoint((list, dict)):
            return with_one_nan(column) if int in kinds and float in map(type, some) else column
        written = written_out(column)
        self._values[number].update(zip(written, column, strict=True))
        return written

    def mixed(self) -> GroupKeys | None:
        """Return a new builder to regroup with if a column turned out to have mixed types, or else None.

        Call this after the last row.
        """
        is_mixed = list(map(are_several, self._kinds))
        return GroupKeys(is_mixed) if any(is_mixed) and is_mixed != self._is_written_out else None

    def values(self, number: int, keys: Column) -> Column:
        """Return the original values of column `number`, given that column's component of each key."""
        known = self._values[number]
        return [known.get(key, key) for key in keys] if known else keys


def keys_of(columns: Sequence[Column], count: int) -> list[tuple[SqlValue, ...]]:
    """Return the grouping key of each row, for input that is available as a single block."""
    keys = GroupKeys([False] * len(columns))
    found = keys.of(columns, count)
    mixed = keys.mixed()
    return found if mixed is None else mixed.of(columns, count)
