"""SUM and AVG over a changing table, with results that depend only on its current rows.

The `name` of each aggregate is part of the signature of stored state, and must not change.
"""

from collections.abc import Sequence
from fractions import Fraction
from math import fsum, inf, isfinite, nan
from typing import Any

from streamlog.sql.functions.accumulators import DecimalAverage, DurationTotal, as_double
from streamlog.sql.functions.types import SqlType
from streamlog.sql.typedefs import SqlValue
from streamlog.streams.for_sql.aggregates import (
    Aggregate,
    Average,
    average,
    exact_add,
    exact_subtract,
    exact_sum,
)
from streamlog.streams.for_sql.rows import Selector

Term = float | str
"""A part of a sum. A sum that is too large for a float is the text of a `Fraction`."""


def exact_total(
    argument: Selector, type: SqlType, is_average: bool, is_mixed: bool, is_zero_if_empty: bool
) -> Aggregate:
    """Return a retractable sum or average.

    Args:
        argument: The numbers.
        type: Their type.
        is_average: Whether the result is their average.
        is_mixed: Whether they can be floats as well as exact numbers, because they are not declared.
        is_zero_if_empty: Whether a sum that can have floats is 0 once all its values have been retracted.
    """
    if type.name == "INTERVAL":
        return DurationTotal(argument, is_average)
    if is_mixed or type.name == "DOUBLE":
        return (_MixedTotal if is_mixed else _DoubleTotal)(argument, is_average, is_zero_if_empty)
    if type.name == "DECIMAL":
        return DecimalAverage(argument) if is_average else _CountedDecimalSum(argument)
    return average(argument) if is_average else _CountedSum(argument)


class _CountedSum(Average):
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
    terms whose exact sum is that of the finite values; see `_terms`.
    """

    commutes = True

    def __init__(self, argument: Selector, is_average: bool, is_zero_if_empty: bool) -> None:
        self.name, self._is_average = "average of rows" if is_average else "sum of rows", is_average
        self._is_zero_if_empty = is_zero_if_empty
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
        return self.join(state, list(map(_negated, partial)))

    def result(self, state: list[Any]) -> SqlValue:
        if not state[0]:
            return 0.0 if self._is_zero_if_empty else None
        return self._rounded(state[0], state[1:4], state[4:])

    def _rounded(self, count: int, non_finite: Sequence[int], terms: Sequence[Term]) -> float:
        nans, above, below = non_finite
        if nans or above or below:
            return nan if nans or (above and below) else inf if above else -inf
        if str in map(type, terms):
            return as_double(sum(map(Fraction, terms), Fraction()) / (count if self._is_average else 1))
        return fsum(terms) / count if self._is_average else fsum(terms)  # type: ignore[arg-type]


class _MixedTotal(_DoubleTotal):
    """A total that is exact whenever none of its current values is a float.

    The state is the number and the sum of the exact values, followed by the state for the floats.
    """

    def gather(self, values: list[SqlValue]) -> list[Any]:
        exact = [value for value in values if type(value) is not float]
        floats = [value for value in values if type(value) is float]
        return [len(exact), exact_sum(exact), *super().gather(floats)]

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        if state is None:
            return partial
        return [state[0] + partial[0], exact_add(state[1], partial[1]), *super().join(state[2:], partial[2:])]

    def result(self, state: list[Any]) -> SqlValue:
        count, total, floats = state[:3]
        if floats:
            return self._rounded(count + floats, state[3:6], [*state[6:], str(total)])
        if not count:
            return 0 if self._is_zero_if_empty else None
        return total / count if self._is_average else total


def _negated(term: Any) -> Any:
    return str(-Fraction(term)) if type(term) is str else exact_subtract(0, term)


def _terms(values: Sequence[Any]) -> list[Term]:
    """Return a few terms that have exactly the same sum as some finite values or other terms."""
    rest, terms = list(values), list[Term]()
    try:
        while total := fsum(rest):
            terms.append(total)
            rest.append(-total)
    except OverflowError, TypeError:
        exact, terms = sum(map(Fraction, values), Fraction()), []
        while exact and isfinite(total := as_double(exact)):
            terms.append(total)
            exact -= Fraction(total)
        return [str(exact)] if exact else terms
    return terms
