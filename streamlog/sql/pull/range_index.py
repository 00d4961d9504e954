"""Find the held rows of a join that satisfy one or two inequalities, without visiting the others.

The rows of a key are sorted for the first bound, so that those which satisfy it are a prefix. For `BETWEEN t AND
t + 5`, the second bound then selects a suffix. For intervals of any length, the prefix is split into blocks whose
sizes are powers of two, and each block is sorted for the second bound.

The index may return too many rows, but never too few. A value that it cannot order, such as a string among the
numbers of an undeclared column, is paired with all rows.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from datetime import time, timedelta
from decimal import Decimal
from math import isfinite
from operator import ge
from types import NoneType
from typing import Any, Final

from streamlog.dates import date
from streamlog.sql import syntax
from streamlog.sql.functions.timestamps import EPOCH, SPANS, to_timestamp
from streamlog.sql.pull.range_bounds import Bound
from streamlog.sql.typedefs import Block, Column, SqlValue

FEW_ROWS: Final = 8
"""A key with up to this many rows is not searched."""
_ROUNDING: Final = 1e-14
"""The relative amount by which a bound on floats is widened."""
_UNORDERED = sentinel("_UNORDERED")
"""The position of a value that can match any other. None is that of a value that matches nothing."""
_NUMBERS: Final = frozenset({int, float, Decimal, bool})
type Evaluate = Callable[[syntax.Expression, Block, int], Column]


class RangeIndex:
    """The held rows by their positions in each bound. The left operands of the bounds belong to the held side."""

    def __init__(self, bounds: Sequence[Bound], evaluate: Evaluate, held: Block, count: int) -> None:
        self._bounds, self._evaluate, self._held, self._count = bounds, evaluate, held, count
        self._columns: list[Column] = []
        self._kinds: list[set[type]] = []
        self._positions: dict[tuple[str, ...], list[list[Any]]] = {}
        self._groups: dict[tuple[int, tuple[str, ...]], _SortedRows] = {}

    def narrowed(self, found: Sequence[list[int] | None], block: Block) -> Iterator[list[int] | None]:
        """Reduce each row's list of held rows with an equal key to those that can be within its bounds."""
        if all(rows is None or len(rows) <= FEW_ROWS for rows in found):
            yield from found
            return
        if not self._columns:
            self._columns = self._computed([bound.left for bound in self._bounds], self._held, self._count)
            self._kinds = list(map(_kinds, self._columns))
        columns = self._computed([bound.right for bound in self._bounds], block, len(found))
        scales = tuple(map(_scale, self._bounds, self._kinds, map(_kinds, columns)))
        if scales not in self._positions:
            self._positions[scales] = list(map(_positions, self._columns, scales))
        limits = zip(*map(_limits, self._bounds, columns, scales), strict=True)
        for rows, own in zip(found, limits, strict=True):
            if rows is None or len(rows) <= FEW_ROWS or _UNORDERED in own:
                yield None if None in own else rows
                continue
            group = self._groups.get((id(rows), scales))
            if group is None:
                searches = list(map(_Search, self._bounds, self._positions[scales], scales))
                group = self._groups[id(rows), scales] = _SortedRows(rows, searches)
            yield None if None in own else group.within(own)

    def _computed(self, operands: Sequence[syntax.Expression], block: Block, count: int) -> list[Column]:
        distinct = {id(operand): operand for operand in operands}
        columns = {key: self._evaluate(operand, block, count) for key, operand in distinct.items()}
        return [columns[id(operand)] for operand in operands]


def _kinds(column: Column) -> set[type]:
    return set(map(type, column)) - {NoneType}


def _scale(bound: Bound, held: set[type], streamed: set[type]) -> str:
    """Choose how to order values of these types: "moment", "exact", "float", a type's name, or an empty string."""
    are_dates = [bool(kinds) and all(issubclass(kind, date) for kind in kinds) for kinds in (held, streamed)]
    has_numbers, inexact = bool(held & _NUMBERS and streamed & _NUMBERS), {float, Decimal}
    if bound.offset is None:
        if any(are_dates):
            return "moment"
        if has_numbers:
            return "float" if inexact <= held | streamed else "exact"
        return min((kind.__name__ for kind in held & streamed & {str, bytes, time, timedelta}), default="")
    if isinstance(bound.offset, timedelta):
        return "moment" if bound.are_times or any(are_dates) else ""
    if has_numbers:
        return "exact" if inexact.isdisjoint({*held, *streamed, type(bound.offset)}) else "float"
    return "moment" if held == streamed == {date} and type(bound.offset) is int else ""


def _positions(column: Column, scale: str) -> list[Any]:
    """Convert values so that Python orders them as SQL does."""

    def position(value: SqlValue) -> Any:
        if value is None or value != value:
            return None
        try:
            if scale == "moment":
                return (to_timestamp(value) - EPOCH) // SPANS["microsecond"]
            if scale in ("exact", "float") and type(value) in _NUMBERS:
                return value if scale == "exact" else float(value)
        except ValueError, TypeError, OverflowError:
            return _UNORDERED
        return value if type(value).__name__ == scale else _UNORDERED

    return list(map(position, column))


def _limits(bound: Bound, column: Column, scale: str) -> list[Any]:
    """Return the position up to which, or from which, held rows can match each streamed value."""
    positions, offset = _positions(column, scale), bound.offset
    if offset is None:
        if scale != "float":
            return positions
        offset = 0
    if scale == "moment":  # The difference of two dates is a number of days.
        offset = offset // SPANS["microsecond"] if isinstance(offset, timedelta) else offset * 86_400_000_000
    widening = _ROUNDING if bound.sign in ("<", "<=") else -_ROUNDING

    def limit(position: Any) -> Any:
        if position is None or position is _UNORDERED:
            return position
        if scale != "float":
            return position + offset
        moved = position + float(offset) + widening * (abs(position) + abs(float(offset)))
        return moved if isfinite(moved) else _UNORDERED

    return list(map(limit, positions))


class _Search:
    """The binary search for one bound."""

    def __init__(self, bound: Bound, positions: list[Any], scale: str) -> None:
        self.positions, self.is_upper = positions, bound.sign in ("<", "<=")
        is_strict = bound.sign in ("<", ">") and scale != "float"
        self._bisect = bisect_left if is_strict == self.is_upper else bisect_right

    def ordered(self, rows: Sequence[int]) -> tuple[list[int], list[Any]]:
        """Return rows in an order in which those within any limit come first, and their ascending positions."""
        ascending = sorted(rows, key=self.positions.__getitem__)
        return ascending if self.is_upper else ascending[::-1], [self.positions[row] for row in ascending]

    def count(self, ascending: list[Any], limit: Any) -> int:
        """Return the number of positions within a limit."""
        index = self._bisect(ascending, limit)
        return index if self.is_upper else len(ascending) - index


class _SortedRows:
    """The held rows of one key."""

    def __init__(self, rows: Sequence[int], searches: Sequence[_Search]) -> None:
        self._first, self._second = searches[0], searches[-1]
        pairs = [(row, (self._first.positions[row], self._second.positions[row])) for row in rows]
        self._unordered = [row for row, own in pairs if _UNORDERED in own and None not in own]
        self._rows, self._ascending = self._first.ordered(
            [row for row, own in pairs if _UNORDERED not in own and None not in own]
        )
        self._has_second = len(searches) > 1
        seconds = [self._second.positions[row] for row in self._rows]
        if self._second.is_upper:
            seconds.reverse()
        self._band = seconds if all(map(ge, seconds[1:], seconds)) else None
        """The ascending positions of the second bound, if the rows within it are a suffix."""
        self._blocks: dict[int, tuple[list[int], list[Any]]] = {}

    def within(self, limits: Sequence[Any]) -> list[int]:
        """Return the rows within the limits, in their original order."""
        end = self._first.count(self._ascending, limits[0])
        if not self._has_second:
            found = self._rows[:end]
        elif self._band is not None:
            found = self._rows[len(self._rows) - self._second.count(self._band, limits[1]) : end]
        else:
            found = []
            while end:
                start = end & (end - 1)
                if end not in self._blocks:
                    self._blocks[end] = self._second.ordered(self._rows[start:end])
                rows, ascending = self._blocks[end]
                found += rows[: self._second.count(ascending, limits[1])]
                end = start
        return sorted(found + self._unordered)
