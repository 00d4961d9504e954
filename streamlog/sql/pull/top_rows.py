"""ORDER BY with LIMIT, in memory proportional to the limit.

The last row that is still in the result sets a cutoff for the first sort key. Rows past the cutoff are dropped before
their other columns are evaluated. Rows with equal sort keys stay in input order, as in a full sort.
"""

from collections.abc import Sequence
from itertools import compress
from typing import Any

from streamlog.sql import syntax
from streamlog.sql.columns.sort import ordered, representatives
from streamlog.sql.typedefs import Column, SqlValue


class TopRows:
    """The first `limit` rows in sort order among those added so far."""

    def __init__(self, width: int, order: Sequence[syntax.Order], limit: int) -> None:
        """Create an empty result. The last `len(order)` of the `width` columns are the sort keys."""
        self._order, self._limit = order, limit
        self._first_key = width - len(order)
        self._columns: list[list[Any]] = [[] for _ in range(width)]
        self._cutoff: Any = None

    def candidates(self, keys: Column) -> list[int]:
        """Return the indexes of the rows that can enter the result, given their first sort key."""
        rows = list(compress(range(len(keys)), self._within(keys, self._cutoff)))
        if len(rows) > 2 * self._limit:  # For example, the newest rows of input that is in time order.
            keys = keys if len(rows) == len(keys) else list(map(keys.__getitem__, rows))
            if representatives(keys) is keys:
                cutoff = keys[ordered([keys], self._order[:1])[self._limit - 1]]
            else:  # All are strings, or numbers other than NaN.
                cutoff = sorted(keys)[-self._limit if self._order[0].is_descending else self._limit - 1]
            rows = list(compress(rows, self._within(keys, cutoff)))
        return rows

    def _within(self, keys: Sequence[Any], cutoff: Any) -> list[bool]:
        """Return False for each key that certainly sorts after `cutoff`."""
        order = self._order[0]
        if cutoff is not None and not isinstance(cutoff, (list, dict)):
            nulls = order.nulls_first
            try:  # The negations keep NaN, for which every comparison is false.
                if order.is_descending:
                    return [nulls if key is None else not key < cutoff for key in keys]
                return [nulls if key is None else not key > cutoff for key in keys]
            except TypeError, ArithmeticError:  # The keys have mixed types.
                pass
        return [True] * len(keys)

    def add(self, columns: Sequence[Column]) -> None:
        """Add rows."""
        for kept, column in zip(self._columns, columns, strict=True):
            kept.extend(column)
        if len(self._columns[-1]) >= 2 * self._limit:
            self._columns = self.columns()
            self._cutoff = self._columns[self._first_key][-1]

    def columns(self) -> list[list[SqlValue]]:
        """Return the result in sort order."""
        rows = ordered(self._columns[self._first_key :], self._order)[: self._limit]
        return [list(map(column.__getitem__, rows)) for column in self._columns]
