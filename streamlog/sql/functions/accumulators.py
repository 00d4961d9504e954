"""The implementations of SQL aggregates, as subclasses of the `Aggregate` of `streams`.

The `name` of each class is part of the signature of stored state, and must not change.
"""

import math
from base64 import b64decode
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import timedelta
from decimal import Context, Decimal
from functools import reduce
from itertools import groupby, islice, repeat
from operator import itemgetter
from typing import Any, Final
lazy from fractions import Fraction

import msgspec

from streamlog.sql.functions.identity import kinds_of, unique, written_out
from streamlog.sql.functions.numeric import nan_last
from streamlog.sql.functions.types import SqlType, text_of
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.aggregates import Aggregate, Count, Max, Min, Partials, halves
from streamlog.streams.for_sql.rows import Selector
from streamlog.values.durations import parse_duration
from streamlog.values.numbers import EXACT
lazy from streamlog.streams.for_sql.aggregates import (
    AggregateState,
    DistinctCount,
    OfSorted,
    Partial,
    RetractableDistinctCount,
    SortedValues,
)
lazy from streamlog.values.identity import identity

_AVERAGE_DIGITS: Final = 28
"""The minimum number of significant digits in the average of DECIMAL values."""
_FROM_STORED: Final[dict[str, Callable[[str], Any]]] = {
    "DECIMAL": Decimal,
    "BYTES": b64decode,
    "INTERVAL": parse_duration,
}
"""The types whose stored strings sort differently from their values."""


def _sorted(values: list[SqlValue], reverse: bool = False) -> list[SqlValue]:
    has_nan = any(value != value for value in values)
    return sorted(values, key=nan_last, reverse=reverse) if has_nan else sorted(values, reverse=reverse)


def _nan_aware(choose: Callable[..., Any]) -> Any:
    """Wrap `min` or `max` so that NaN is the largest number, whatever the order of the values."""

    def call(*given: Any) -> Any:
        values = given[0] if len(given) == 1 else given
        total = sum(values)
        return choose(values) if total == total else choose(values, key=nan_last)

    return staticmethod(call)


def as_double(number: Fraction) -> float:
    """Return the nearest float, or an infinity if the number is too large for one."""
    try:
        return float(number)
    except OverflowError:
        return math.inf if number > 0 else -math.inf


def _unordered(value: SqlValue) -> int:
    """Return the same sort key for all values, which then sort by their identities."""
    return 0


def _distinct(values: Iterable[SqlValue]) -> Iterator[SqlValue]:
    """Return the first of each run of equal values."""
    return (next(run) for _, run in groupby(values, identity))


class _DoubleExtreme(Min):
    """The base class of MIN and MAX for DOUBLE. Plain comparisons are enough for a column without NaN."""

    def gather_all(self, groups: list[int], count: int, column: Column) -> list[Partial]:
        total = sum(filter(None, column))
        return (Min if total == total else Aggregate).gather_all(self, groups, count, column)


class DoubleMin(_DoubleExtreme):
    choose = _nan_aware(min)


class DoubleMax(_DoubleExtreme, Max):
    choose = _nan_aware(max)


class DecimalSum(Aggregate):
    """An exact sum. Python's `+` would round it to 28 digits."""

    name = "sum_"
    commutes = True

    def gather(self, values: list[SqlValue]) -> Decimal:
        return reduce(EXACT.add, values, Decimal(0))

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        return partial if state is None else EXACT.add(state, partial)

    def remove(self, state: AggregateState, partial: Partial) -> AggregateState:
        return EXACT.subtract(state or 0, partial)


class DecimalAverage(Aggregate):
    """An average from an exact sum. The state is [sum, count]."""

    name = "average"
    commutes = True

    def gather(self, values: list[SqlValue]) -> list[Any]:
        return [reduce(EXACT.add, values, Decimal(0)), len(values)]

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return partial if state is None else [EXACT.add(state[0], partial[0]), state[1] + partial[1]]

    def remove(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        total, count = state or [0, 0]
        return [EXACT.subtract(total, partial[0]), count - partial[1]]

    def result(self, state: list[Any]) -> Decimal | None:
        digits = max(_AVERAGE_DIGITS, len(Decimal(state[0]).as_tuple().digits) + 6)
        return Context(prec=digits).divide(*state) if state[1] else None


class DurationTotal(Aggregate):
    """A sum or an average of durations. The state is [sum, count]."""

    commutes = True

    def __init__(self, argument: Selector, is_average: bool) -> None:
        self.name, self._is_average = "average duration" if is_average else "total duration", is_average
        super().__init__(argument)

    def gather(self, values: list[SqlValue]) -> list[Any]:
        return [sum(values, timedelta()), len(values)]

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return partial if state is None else [state[0] + partial[0], state[1] + partial[1]]

    def remove(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return self.join(state, [-partial[0], -partial[1]])

    def result(self, state: list[Any]) -> timedelta | None:
        total, count = state
        return None if not count else total / count if self._is_average else total


class WithNulls(Aggregate):
    """The values including NULL, in order. Other aggregates never see NULL."""

    holds = 2

    def __init__(
        self, argument: Selector, name: str, keep: Callable[[list[SqlValue]], list[SqlValue]], is_list: bool
    ) -> None:
        """Keep the values that `keep` selects, and return all of them if `is_list`, or else the only one."""
        self.name = f"{name} with nulls"
        super().__init__(argument)
        self._keep, self._is_list = keep, is_list

    def add_to(self, partials: Partials, keys: Sequence[Any], column: Column) -> None:
        by_key: defaultdict[Any, list[Any]] = defaultdict(list)
        for key, value in zip(keys, column, strict=True):
            by_key[key].append(value)
        for key, values in by_key.items():
            partials[key] = self.join(partials.get(key), values)

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        return self._keep(values)

    def join(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        return self._keep([*(state or []), *partial])

    def combined(self, partial: Partial, later: Partial) -> Partial:
        return self.join(partial, later)

    def result(self, state: list[SqlValue]) -> SqlValue:
        return state if self._is_list else state[0]


class RetractableList(Aggregate):
    """The values of a table's current rows, in the order in which the rows were last changed."""

    name = "collect"
    holds = 2

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        return values

    def join(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        return [*(state or []), *partial]

    def remove(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        rest = list(state or [])
        for written in written_out(partial):
            present = written_out(rest)
            if written in present:
                del rest[present.index(written)]
        return rest


class CountValues(Count):
    """The number of non-NULL values. It needs a class of its own, because `Count` itself counts rows."""


class Distinct(Aggregate):
    """The distinct values, or the first `limit` of them."""

    name = "distinct"
    holds = 2

    def __init__(self, argument: Selector, limit: int | None = None) -> None:
        super().__init__(argument)
        self._limit = limit

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        return unique(values)[: self._limit]

    def join(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        return partial if state is None else self.gather([*state, *partial])

    def combined(self, partial: Partial, later: Partial) -> Partial:
        return self.join(partial, later)

    def with_members(self, is_table: bool) -> Aggregate:
        if not is_table or self._limit is not None:
            return self
        return OfSorted(self, lambda values: self.result(self.gather(list(values))), _unordered)


class CountDistinct(Distinct):
    name = "count_distinct"
    commutes = True

    def with_members(self, is_table: bool) -> Aggregate:
        return (RetractableDistinctCount if is_table else DistinctCount)(self, self.identity)

    def identity(self, value: SqlValue) -> bytes:
        """Return bytes that are equal for equal values. As in a key, 5 equals '5', and a date equals its text."""
        if not isinstance(value, (str, int, float, Decimal)):
            value = msgspec.to_builtins(value)
        return value.encode() if isinstance(value, str) else identity(value)

    def result(self, state: list[SqlValue]) -> int:
        return len(state)


class OfDistinct(Distinct):
    """Another aggregate, applied to the distinct values."""

    def __init__(self, argument: Selector, of: Aggregate) -> None:
        super().__init__(argument)
        self.name = f"{of.name} of distinct"
        self.of = of

    def result(self, state: list[SqlValue]) -> SqlValue:
        return self.of.result(self.of.join(None, self.of.gather(state)))


class Histogram(Aggregate):
    """The number of occurrences of each value, keyed by its string form."""

    name = "histogram"
    commutes = True

    def gather(self, values: list[SqlValue]) -> dict[str, int]:
        return dict(Counter(map(text_of, values)))

    def join(self, state: dict[str, int] | None, partial: dict[str, int]) -> dict[str, int]:
        return dict(Counter(state or {}) + Counter(partial))

    def split(self, partial: dict[str, int]) -> tuple[Partial, Partial]:
        return halves(partial)

    def remove(self, state: dict[str, int] | None, partial: dict[str, int]) -> dict[str, int]:
        return dict(Counter(state or {}) - Counter(partial))


class Top(Aggregate):
    """The `limit` largest values, in descending order."""

    name = "topk"
    commutes = True
    holds = 2

    def __init__(self, argument: Selector, limit: int, is_distinct: bool) -> None:
        super().__init__(argument)
        self._limit, self._is_distinct = limit, is_distinct

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        return _sorted(unique(values) if self._is_distinct else values, reverse=True)[: self._limit]

    def join(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        return self.gather([*(state or []), *partial])

    def combined(self, partial: Partial, later: Partial) -> Partial:
        return self.join(partial, later)

    def with_members(self, is_table: bool) -> Aggregate:
        return OfSorted(self, self._largest) if is_table else self

    def _largest(self, values: SortedValues) -> list[Any]:
        return list(
            islice(_distinct(reversed(values)) if self._is_distinct else reversed(values), self._limit)
        )


class Latest(Aggregate):
    """The last `limit` values, in their original order."""

    name = "latest"
    holds = 2

    def __init__(self, argument: Selector, limit: int) -> None:
        super().__init__(argument)
        self._limit = limit

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        return values[-self._limit :]

    def join(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        return [*(state or []), *partial][-self._limit :]


class _Moments(Aggregate):
    """Mergeable count, means and centered sums of products: [n, mean x, mean y, xx, yy, xy]."""

    name = "moments"
    commutes = True

    def gather(self, values: list[SqlValue]) -> list[float]:
        both = [value if isinstance(value, (list, tuple)) else (value, value) for value in values]
        pairs = [(float(x), float(y)) for x, y in both]
        n = len(pairs)
        if not all(math.isfinite(x + y) for x, y in pairs):  # `fsum` raises an error for infinities.
            return [n, *[math.nan] * 5]
        x, y = math.fsum(pair[0] for pair in pairs) / n, math.fsum(pair[1] for pair in pairs) / n
        xs, ys = [pair[0] - x for pair in pairs], [pair[1] - y for pair in pairs]
        products = [
            math.fsum(a * b for a, b in zip(*both, strict=True)) for both in ((xs, xs), (ys, ys), (xs, ys))
        ]
        return [n, x, y, *products]

    def join(self, state: list[float] | None, partial: list[float]) -> list[float]:
        if state is None:
            return partial
        (n, x, y, xx, yy, xy), (m, u, v, uu, vv, uv) = state, partial
        both, dx, dy = n + m, u - x, v - y
        weight = n * m / both
        sums = (xx + uu + dx * dx * weight, yy + vv + dy * dy * weight, xy + uv + dx * dy * weight)
        return [both, x + dx * m / both, y + dy * m / both, *sums]


class Deviation(_Moments):
    name = "stddev_samp"

    def result(self, state: list[float]) -> float | None:
        return math.sqrt(state[3] / (state[0] - 1)) if state[0] > 1 else None


class Variance(_Moments):
    name = "var_samp"

    def result(self, state: list[float]) -> float | None:
        return state[3] / (state[0] - 1) if state[0] > 1 else None


class PopulationDeviation(Deviation):
    name = "stddev_pop"

    def result(self, state: list[float]) -> float:
        return math.sqrt(state[3] / state[0])


class PopulationVariance(Variance):
    name = "var_pop"

    def result(self, state: list[float]) -> float:
        return state[3] / state[0]


class AllTrue(Aggregate):
    """BOOL_AND. The state is [true values, all values], so that rows can be retracted."""

    name = "bool_and"
    commutes = True

    def gather(self, values: list[SqlValue]) -> list[int]:
        return [sum(map(bool, values)), len(values)]

    def join(self, state: list[int] | None, partial: list[int]) -> list[int]:
        return partial if state is None else [state[0] + partial[0], state[1] + partial[1]]

    def remove(self, state: list[int] | None, partial: list[int]) -> list[int]:
        return self.join(state, [-count for count in partial])

    def result(self, state: list[int]) -> bool | None:
        return state[0] == state[1] if state[1] else None


class AnyTrue(AllTrue):
    name = "bool_or"

    def result(self, state: list[int]) -> bool | None:
        return state[0] > 0 if state[1] else None


class Percentile(Aggregate):
    """A percentile, interpolated linearly between adjacent values unless `is_discrete` is true."""

    name = "percentile"
    commutes = True
    holds = 2

    def __init__(self, argument: Selector, part: float, is_discrete: bool = False) -> None:
        super().__init__(argument)
        self._part, self._is_discrete = part, is_discrete

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        return values

    def join(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        return partial if state is None else state + partial

    def with_members(self, is_table: bool) -> Aggregate:
        return OfSorted(self, self.of_sorted) if is_table else self

    def result(self, state: list[SqlValue]) -> SqlValue:
        return self.of_sorted(_sorted(state))

    def of_sorted(self, values: Any) -> SqlValue:
        """Return the percentile of sorted values, which need only support `len` and indexing."""
        if self._is_discrete:
            return values[max(0, math.ceil(self._part * len(values)) - 1)]
        place = self._part * (len(values) - 1)
        low, high = (float(value) for value in (values[int(place)], values[math.ceil(place)]))
        return low + (high - low) * (place % 1)


class Mode(Aggregate):
    """The most frequent value. In a tie, the value that was seen first wins."""

    name = "mode"

    def gather(self, values: list[SqlValue]) -> list[list[Any]]:
        if kinds_of(values).isdisjoint((list, dict)):
            return [list(item) for item in Counter(values).items()]
        return self.join(None, [[value, 1] for value in values])

    def join(self, state: list[list[Any]] | None, partial: list[list[Any]]) -> list[list[Any]]:
        counts: dict[Any, list[Any]] = {}
        for value, times in [*(state or []), *partial]:
            key = written_out([value])[0] if isinstance(value, (list, dict)) else value
            counts.setdefault(key, [value, 0])[1] += times
        return list(counts.values())

    def split(self, partial: list[list[Any]]) -> tuple[Partial, Partial]:
        return halves(partial)

    def with_members(self, is_table: bool) -> Aggregate:
        if not is_table:
            return self
        return OfSorted(self, lambda values: self.result(self.gather(list(values))), _unordered)

    def result(self, state: list[list[Any]]) -> SqlValue:
        return max(state, key=lambda counted: int(counted[1]))[0]

    def running(self, state: list[list[Any]] | None, values: list[SqlValue]) -> list[SqlValue]:
        """Return the result of a state, followed by that after each further value, which can be NULL."""
        counts: dict[Any, list[Any]] = {}
        best, results = [0, 0, None], []
        for value, times in [*(state or [[None, 0]]), *zip(values, repeat(1))]:
            if value is not None:
                key = written_out([value])[0] if isinstance(value, (list, dict)) else value
                counted = counts.setdefault(key, [0, -len(counts), value])
                counted[0] += times
                best = counted if counted[:2] > best[:2] else best
            results.append(best[2])
        return results[-len(values) - 1 :]


class ValueAt(Aggregate):
    """The value from the first row in which a second argument is largest or smallest (ARG_MAX, ARG_MIN)."""

    name = "at"

    def __init__(self, argument: Selector, choose: Callable[..., SqlValue]) -> None:
        super().__init__(argument)
        self._choose = choose

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        return list(self._choose(values, key=itemgetter(1)))

    def join(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        return partial if state is None else self.gather([state, partial])

    def with_members(self, is_table: bool) -> Aggregate:
        if not is_table:
            return self
        ordered: Callable[[Any], Iterator[Any]] = iter if self._choose is min else reversed
        return OfSorted(self, lambda values: next(ordered(values))[0], itemgetter(1))

    def result(self, state: list[SqlValue]) -> SqlValue:
        return state[0]


class JoinedStrings(Aggregate):
    """The values as strings, joined with a separator."""

    name = "string_agg"
    holds = 2

    def __init__(self, argument: Selector, separator: str = ",") -> None:
        super().__init__(argument)
        self._separator = separator

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        return list(map(text_of, values))

    def join(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        return partial if state is None else state + partial

    def with_members(self, is_table: bool) -> Aggregate:
        return OfSorted(self, self._separator.join) if is_table else self

    def result(self, state: list[SqlValue]) -> str:
        return self._separator.join(state)


class Correlation(_Moments):
    name = "correlation"

    def result(self, state: list[float]) -> float | None:
        return state[5] / math.sqrt(state[3] * state[4]) if state[3] and state[4] else None


class TopRows(Top):
    """The `limit` structs with the largest `sort_col`. Of equal ones, the earlier comes first."""

    commutes = False

    def __init__(self, argument: Selector, limit: int, type: SqlType) -> None:
        super().__init__(argument, limit, False)
        self._from_stored = _FROM_STORED.get(type.name)

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        rows = [row for row in values if row["sort_col"] is not None]
        return sorted(rows, key=self._key, reverse=True)[: self._limit]

    def with_members(self, is_table: bool) -> Aggregate:
        def order(row: dict[str, Any]) -> tuple[Any, ...]:
            value = row["sort_col"]
            return () if value is None else (True,) if value != value else self._key(row)

        return OfSorted(self, lambda rows: self.gather(self._largest(rows)), order) if is_table else self

    def _key(self, row: dict[str, Any]) -> Any:
        value = row["sort_col"]
        return nan_last(self._from_stored(value) if self._from_stored and isinstance(value, str) else value)


class RetractableMoments(Aggregate):
    """A variance, deviation or correlation over the rows of a table.

    Subtracting a large value from floating-point sums would lose the small ones, so the sums are exact
    fractions. The state is [rows, non-finite rows, x, y, xx, yy, xy], as strings.
    """

    name = "exact moments"
    commutes = True

    def __init__(self, argument: Selector, of: Aggregate) -> None:
        super().__init__(argument)
        self.name, self._of = f"{of.name} of rows", of

    def gather(self, values: list[SqlValue]) -> list[str]:
        both = [value if isinstance(value, (list, tuple)) else (value, value) for value in values]
        pairs = [(Fraction(x), Fraction(y)) for x, y in both if math.isfinite(x) and math.isfinite(y)]
        sums = [sum(terms) for terms in zip(*((x, y, x * x, y * y, x * y) for x, y in pairs), strict=True)]
        return list(map(str, (len(both), len(both) - len(pairs), *(sums or [0] * 5))))

    def join(self, state: list[str] | None, partial: list[str], sign: int = 1) -> list[str]:
        pairs = zip(state or ["0"] * len(partial), partial, strict=True)
        return [str(Fraction(total) + sign * Fraction(change)) for total, change in pairs]

    def remove(self, state: list[str] | None, partial: list[str]) -> list[str]:
        return self.join(state, partial, -1)

    def result(self, state: list[str]) -> SqlValue:
        n, non_finite, x, y, xx, yy, xy = map(Fraction, state)
        if not n:
            return None
        centered = (n, x / n, y / n, xx - x * x / n, yy - y * y / n, xy - x * y / n)
        return self._of.result([int(n), *[math.nan] * 5] if non_finite else list(map(as_double, centered)))
