"""Sort rows by several columns, each ascending or descending, without comparing them in Python code.

NaN is greater than all other numbers, and numbers are less than strings, as in SQL's ORDER BY.
"""

from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from functools import total_ordering
from itertools import chain, repeat
from operator import ne, neg
from typing import Any, Final, NamedTuple

from streamlog.dates import date, datetime
from streamlog.streams.rows.batch import types_in
from streamlog.streams.rows.typedefs import Value

_NUMBER, _NAN, _STRING, _OTHER, _NULL = range(1, 6)
"""The classes of values, in ascending order. None can also come first."""
_ORDERED: Final = frozenset({int, str, bytes, date, datetime})
"""Types whose values all compare with each other."""


class SortColumn(NamedTuple):
    """A function that computes a column from rows, and the direction in which that column is sorted."""

    compute: Callable[[list[Value]], Sequence[Value]]
    is_descending: bool = False
    nulls_first: bool = False


class SortOrder:
    """A sort order of rows."""

    def __init__(self, *columns: SortColumn) -> None:
        self._columns = columns

    def indexes(self, rows: list[Value], ties: Iterable[int] | None = None) -> list[int]:
        """Return the indexes of the rows in sorted order. Equal rows keep their order, or get that of `ties`."""
        indexes = list(range(len(rows)) if ties is None else ties)
        for column in reversed(self._columns):
            values = column.compute(rows)
            kinds = types_in(values)
            if (len(kinds) == 1 and kinds <= _ORDERED) or _are_numbers(values, kinds):
                indexes.sort(key=values.__getitem__, reverse=column.is_descending)
            else:
                indexes.sort(key=[_key(value, column) for value in values].__getitem__)
        return indexes

    def keys(self, rows: list[Value], *last: Sequence[Any]) -> list[tuple[Any, ...]]:
        """Return a tuple for each row that sorts like the row. The columns in `last` are appended to them."""
        parts = [_key_columns(column.compute(rows), column) for column in self._columns if rows]
        if not parts and not last:
            return [()] * len(rows)
        return list(zip(*chain.from_iterable(parts), *last, strict=True))


def _are_numbers(values: Sequence[Value], kinds: set[type]) -> bool:
    return kinds <= {int, float} and (float not in kinds or not any(map(ne, values, values)))


def _key_columns(values: Sequence[Value], column: SortColumn) -> Sequence[Any]:
    """Return the results of `_key` as two columns."""
    if not _are_numbers(values, types_in(values)):
        return list(zip(*map(_key, values, repeat(column)), strict=True))
    if column.is_descending:
        return repeat(-_NUMBER, len(values)), map(neg, values)
    return repeat(_NUMBER, len(values)), values


def _key(value: Value, column: SortColumn) -> tuple[int, Any]:
    """Return the class of a value, and what it is compared by within that class."""
    if value is None:
        return -_NULL if column.nulls_first else _NULL, 0
    sign = -1 if column.is_descending else 1
    if isinstance(value, (int, float, Decimal)):
        if value != value:
            return sign * _NAN, 0
        if sign < 0:  # `-` would round a Decimal
            value = value.copy_negate() if isinstance(value, Decimal) else -value
        return sign * _NUMBER, value
    kind = _STRING if isinstance(value, str) else _OTHER
    if sign > 0:
        return kind, value
    is_naive = isinstance(value, datetime) and value.tzinfo is None
    return -kind, datetime.min - value if is_naive else _Reversed(value)


@total_ordering
class _Reversed:
    """A value that sorts in the opposite direction, for types that cannot be negated."""

    __slots__ = ("value",)

    def __init__(self, value: Value) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Reversed) and bool(self.value == other.value)

    def __lt__(self, other: _Reversed) -> bool:
        return bool(other.value < self.value)
