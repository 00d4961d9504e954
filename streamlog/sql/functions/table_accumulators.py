"""SUM and AVG over a changing table, with results that depend only on its current rows.

The `name` of each aggregate is part of the signature of stored state, and must not change.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import fsum, inf, isfinite, nan
from typing import Any

from streamlog.sql.functions.accumulators import DecimalAverage
from streamlog.sql.functions.types import SqlType
from streamlog.sql.typedefs import SqlValue
from streamlog.streams.rows.expressions import Selector
from streamlog.streams.steps.aggregates import Aggregate, average
from streamlog.streams.steps.aggregates.functions import _Average


def exact_total(argument: Selector, type: SqlType, is_average: bool) -> Aggregate:
    """Return a retractable sum or average for numbers of a type."""
    if type.name == "DOUBLE":
        return _DoubleTotal(argument, is_average)
    if type.name == "DECIMAL":
        return DecimalAverage(argument) if is_average else _CountedDecimalSum(argument)
    return average(argument) if is_average else _CountedSum(argument)


class _CountedSum(_Average):
    """A sum that is NULL again once all its values have been retracted."""

    name = "sum of rows"

    def result(self, state: list[Any]) -> SqlValue:
        return state[0] if state[1] else None


class _CountedDecimalSum(DecimalAverage):
    name = "sum of rows"

    def result(self, state: list[Any]) -> SqlValue:
        return state[0] if state[1] else None


class _DoubleTotal(Aggregate):
    """A sum without rounding, so that retracting a large or infinite value does not lose the others.

    The state is the numbers of values, of NaNs, of positive and of negative infinities, followed by a few
    floats whose exact sum is that of the finite values.
    """

    commutes = True

    def __init__(self, argument: Selector, is_average: bool) -> None:
        self.name, self._is_average = "average of rows" if is_average else "sum of rows", is_average
        super().__init__(argument)

    def gather(self, values: list[SqlValue]) -> list[Any]:
        finite = list(filter(isfinite, values))
        above, below = (0, 0) if len(finite) == len(values) else (values.count(inf), values.count(-inf))
        return [len(values), len(values) - len(finite) - above - below, above, below, *_terms(finite)]

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        if state is None:
            return partial
        counts = [old + new for old, new in zip(state[:4], partial[:4], strict=True)]
        return [*counts, *_terms(state[4:] + partial[4:])]

    def remove(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return self.join(state, [-term for term in partial])

    def result(self, state: list[Any]) -> float | None:
        count, nans, above, below, *terms = state
        if not count:
            return None
        total = nan if nans or (above and below) else inf if above else -inf if below else fsum(terms)
        return total / count if self._is_average else total


def _terms(values: Sequence[float]) -> list[float]:
    """Return a few floats that have exactly the same sum as some finite ones."""
    rest, terms = list(values), []
    while total := fsum(rest):
        terms.append(total)
        rest.append(-total)
    return terms
