"""SQL aggregate functions, built on those of `streams` and shared by pull and persistent queries.

All aggregates except COUNT(*) ignore NULL. For empty input, counts are 0, collections are empty, and all
other aggregates are NULL.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Sequence
from decimal import Decimal
from operator import itemgetter
from typing import Any, Final

import msgspec

from streamlog.sql.functions.functions import TypeRule
from streamlog.sql.functions.identity import kinds_of, unique, written_out
from streamlog.sql.functions.types import BIGINT, DIGITS_MAX, DOUBLE, STRING, UNKNOWN, SqlType, text_of
from streamlog.streams.rows.expressions import Selector, col
from streamlog.streams.steps.aggregates import (
    Aggregate,
    average,
    collect,
    count,
    first,
    halves,
    last,
    max_,
    min_,
    sum_,
)


class SqlAggregate(msgspec.Struct, frozen=True):
    """The definition of a SQL aggregate function.

    The column arguments come first. Any further arguments are constants, such as the 3 in `TOPK(ms, 3)`.
    """

    make: Callable[..., Aggregate]
    """A factory that takes a selector and the constants."""
    returns: SqlType | TypeRule
    of_nothing: Any = None
    columns: int = 1
    constants: int = 0
    """The maximum number of constant arguments."""
    needs_constant: bool = False
    takes_numbers: bool = False
    compares: bool = False
    """Whether the aggregate orders its values, which requires them to have comparable types."""
    constant: Callable[[Any], bool] = lambda value: type(value) is int and value > 0
    """A predicate that validates a constant argument."""
    example: str = "a number, such as 3"
    variant: Callable[[Sequence[SqlType], Sequence[Any]], SqlAggregate | None] = lambda types, constants: None
    """A function that returns another definition for certain argument types and constants, or else None."""

    def for_call(self, types: Sequence[SqlType], constants: Sequence[Any]) -> SqlAggregate:
        """Return the definition to use for columns of these types and for these constant arguments."""
        return self.variant(types, constants) or self

    def mistake(self, name: str, count: int) -> str | None:
        """Return an error message if `count` is not a valid number of arguments, or else None."""
        least = self.columns + self.needs_constant
        if least <= count <= self.columns + self.constants:
            return None
        more = "" if self.needs_constant else "up to "
        most = f" and {more}{self.constants} more" if self.constants else ""
        return f"{name} takes {self.columns} arguments{most}"


class _Values(Aggregate):
    """The number of non-NULL values."""

    name = "count"

    def gather(self, values: list[Any]) -> int:
        return len(values)

    def join(self, state: int | None, partial: int) -> int:
        return partial if state is None else state + partial

    def remove(self, state: int | None, partial: int) -> int:
        return (state or 0) - partial


class _Distinct(Aggregate):
    name = "distinct"
    holds = 2

    def gather(self, values: list[Any]) -> list[Any]:
        return unique(values)

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return partial if state is None else unique([*state, *partial])

    def combined(self, partial: Any, later: Any) -> Any:
        return self.join(partial, later)


class _CountDistinct(_Distinct):
    name = "count_distinct"

    def result(self, state: list[Any]) -> int:
        return len(state)


class _OfDistinct(_Distinct):
    """Another aggregate, applied to the distinct values."""

    def __init__(self, argument: Selector, of: Aggregate) -> None:
        super().__init__(argument)
        self.name = f"{of.name} of distinct"
        self._of = of

    def result(self, state: list[Any]) -> Any:
        return self._of.result(self._of.join(None, self._of.gather(state)))


class _Histogram(Aggregate):
    """The number of occurrences of each value, keyed by its string form."""

    name = "histogram"

    def gather(self, values: list[Any]) -> dict[str, int]:
        return dict(Counter(map(text_of, values)))

    def join(self, state: dict[str, int] | None, partial: dict[str, int]) -> dict[str, int]:
        return dict(Counter(state or {}) + Counter(partial))

    def split(self, partial: dict[str, int]) -> tuple[Any, Any]:
        return halves(partial)

    def remove(self, state: dict[str, int] | None, partial: dict[str, int]) -> dict[str, int]:
        return dict(Counter(state or {}) - Counter(partial))


class _Top(Aggregate):
    """The `limit` largest values, in descending order."""

    name = "topk"
    holds = 2

    def __init__(self, argument: Selector, limit: int, is_distinct: bool) -> None:
        super().__init__(argument)
        self._limit, self._is_distinct = limit, is_distinct

    def gather(self, values: list[Any]) -> list[Any]:
        return sorted(unique(values) if self._is_distinct else values, reverse=True)[: self._limit]

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return self.gather([*(state or []), *partial])

    def combined(self, partial: Any, later: Any) -> Any:
        return self.join(partial, later)


class _Latest(Aggregate):
    """The last `limit` values, in their original order."""

    name = "latest"
    holds = 2

    def __init__(self, argument: Selector, limit: int) -> None:
        super().__init__(argument)
        self._limit = limit

    def gather(self, values: list[Any]) -> list[Any]:
        return values[-self._limit :]

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return [*(state or []), *partial][-self._limit :]


class _Moments(Aggregate):
    """Mergeable count, means and centered sums of products: [n, mean x, mean y, xx, yy, xy]."""

    name = "moments"

    def gather(self, values: list[Any]) -> list[float]:
        both = [value if isinstance(value, (list, tuple)) else (value, value) for value in values]
        pairs = [(float(x), float(y)) for x, y in both]
        n = len(pairs)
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


class _Deviation(_Moments):
    name = "stddev_samp"

    def result(self, state: list[float]) -> float | None:
        return math.sqrt(state[3] / (state[0] - 1)) if state[0] > 1 else None


class _Variance(_Moments):
    name = "var_samp"

    def result(self, state: list[float]) -> float | None:
        return state[3] / (state[0] - 1) if state[0] > 1 else None


class _Percentile(Aggregate):
    """A percentile, interpolated linearly between adjacent values unless `is_one_of_them` is true."""

    name = "percentile"
    holds = 2

    def __init__(self, argument: Selector, part: float, is_one_of_them: bool = False) -> None:
        super().__init__(argument)
        self._part, self._is_one_of_them = part, is_one_of_them

    def gather(self, values: list[Any]) -> list[Any]:
        return values

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return partial if state is None else state + partial

    def result(self, state: list[Any]) -> Any:
        values = sorted(state)
        if self._is_one_of_them:
            return values[max(0, math.ceil(self._part * len(values)) - 1)]
        place = self._part * (len(values) - 1)
        low, high = (float(one) for one in (values[int(place)], values[math.ceil(place)]))
        return low + (high - low) * (place % 1)


class _Mode(Aggregate):
    """The most frequent value. In a tie, the value that was seen first wins."""

    name = "mode"

    def gather(self, values: list[Any]) -> list[list[Any]]:
        if kinds_of(values).isdisjoint((list, dict)):
            return [list(one) for one in Counter(values).items()]
        return self.join(None, [[value, 1] for value in values])

    def join(self, state: list[list[Any]] | None, partial: list[list[Any]]) -> list[list[Any]]:
        counts: dict[Any, list[Any]] = {}
        for value, times in [*(state or []), *partial]:
            key = written_out([value])[0] if isinstance(value, (list, dict)) else value
            counts.setdefault(key, [value, 0])[1] += times
        return list(counts.values())

    def split(self, partial: list[list[Any]]) -> tuple[Any, Any]:
        return halves(partial)

    def result(self, state: list[list[Any]]) -> Any:
        return max(state, key=lambda one: int(one[1]))[0]


class _At(Aggregate):
    """The value from the first row in which a second argument is largest or smallest (ARG_MAX, ARG_MIN)."""

    name = "at"

    def __init__(self, argument: Selector, choose: Callable[..., Any]) -> None:
        super().__init__(argument)
        self._choose = choose

    def gather(self, values: list[Any]) -> list[Any]:
        return list(self._choose(values, key=itemgetter(1)))

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return partial if state is None else self.gather([state, partial])

    def result(self, state: list[Any]) -> Any:
        return state[0]


class _Texts(Aggregate):
    """The values as strings, joined with a separator."""

    name = "string_agg"
    holds = 2

    def __init__(self, argument: Selector, by: str = ",") -> None:
        super().__init__(argument)
        self._by = by

    def gather(self, values: list[Any]) -> list[Any]:
        return list(map(text_of, values))

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return partial if state is None else state + partial

    def result(self, state: list[Any]) -> str:
        return self._by.join(state)


class _Correlation(_Moments):
    name = "correlation"

    def result(self, state: list[float]) -> float | None:
        return state[5] / math.sqrt(state[3] * state[4]) if state[3] and state[4] else None


_NUMBERS: Final[set[type]] = {int, float, Decimal, type(None)}


def numbers_only(column: Sequence[Any], expected: SqlType = UNKNOWN) -> list[Any]:
    """Replace non-numeric values, which can occur in undeclared columns, with NULL. TRUE becomes 1.

    DECIMAL values in a DOUBLE column are converted to floats, because Python cannot add the two types.
    """
    kinds = set(map(type, column))
    if Decimal in kinds and (float in kinds or expected.name == "DOUBLE"):
        column = [float(value) if isinstance(value, Decimal) else value for value in column]
    if kinds <= _NUMBERS:
        return column if isinstance(column, list) else list(column)
    return [+value if isinstance(value, (int, float, Decimal)) else None for value in column]


def _sum_type(types: Sequence[SqlType]) -> SqlType:
    """Return a result type that is wide enough for the sum of many values."""
    type = types[0]
    if type.name == "DECIMAL" and type.precision is not None:
        return SqlType("DECIMAL", precision=DIGITS_MAX, scale=type.scale)
    return BIGINT if type.name == "BOOLEAN" else type


def _same(types: Sequence[SqlType]) -> SqlType:
    return types[0] if types else UNKNOWN


def _list(types: Sequence[SqlType]) -> SqlType:
    return SqlType("ARRAY", _same(types))


def _end(one: Callable[..., Aggregate], many: Callable[..., Aggregate]) -> Callable[..., Aggregate]:
    """Return a factory that uses `many` if it is given a limit, and `one` otherwise."""
    return lambda of, limit=None: one(of) if limit is None else many(of, limit)


def _one_or_list(types: Sequence[SqlType]) -> SqlType:
    return _same(types) if len(types) == 1 else _list(types)


_PART: Final[Any] = {
    "constants": 1,
    "needs_constant": True,
    "constant": lambda part: isinstance(part, (int, float)) and 0 <= part <= 1,
    "example": "a part from 0 to 1, such as 0.95",
}
_BY: Final[Any] = {"constants": 1, "constant": lambda by: isinstance(by, str), "example": "a text"}
COUNT_ROWS: Final = SqlAggregate(lambda of: count(), BIGINT, 0, columns=0)
AGGREGATES: Final[dict[str, SqlAggregate]] = {
    "COUNT": SqlAggregate(_Values, BIGINT, 0),
    "COUNT_IF": SqlAggregate(sum_, BIGINT, 0, takes_numbers=True),
    "SUM": SqlAggregate(sum_, _sum_type, takes_numbers=True),
    "AVG": SqlAggregate(average, DOUBLE, takes_numbers=True),
    "MIN": SqlAggregate(min_, _same, compares=True),
    "MAX": SqlAggregate(max_, _same, compares=True),
    "COUNT_DISTINCT": SqlAggregate(_CountDistinct, BIGINT, 0),
    "SUM_DISTINCT": SqlAggregate(lambda of: _OfDistinct(of, sum_(of)), _sum_type, takes_numbers=True),
    "AVG_DISTINCT": SqlAggregate(lambda of: _OfDistinct(of, average(of)), DOUBLE, takes_numbers=True),
    "COLLECT_LIST": SqlAggregate(collect, _list, [], constants=1),
    "COLLECT_SET": SqlAggregate(_Distinct, _list, []),
    "EARLIEST_BY_OFFSET": SqlAggregate(_end(first, collect), _one_or_list, constants=1),
    "LATEST_BY_OFFSET": SqlAggregate(_end(last, _Latest), _one_or_list, constants=1),
    "TOPK": SqlAggregate(lambda of, limit=1: _Top(of, limit, False), _list, [], constants=1, compares=True),
    "TOPKDISTINCT": SqlAggregate(
        lambda of, limit=1: _Top(of, limit, True), _list, [], constants=1, compares=True
    ),
    "HISTOGRAM": SqlAggregate(_Histogram, SqlType("MAP", BIGINT), {}),
    "STDDEV_SAMP": SqlAggregate(_Deviation, DOUBLE, takes_numbers=True),
    "CORRELATION": SqlAggregate(_Correlation, DOUBLE, columns=2, takes_numbers=True),
    # Aggregates from other SQL dialects.
    "VARIANCE": SqlAggregate(_Variance, DOUBLE, takes_numbers=True),
    "MEDIAN": SqlAggregate(lambda of: _Percentile(of, 0.5), DOUBLE, takes_numbers=True),
    "PERCENTILE": SqlAggregate(_Percentile, DOUBLE, takes_numbers=True, **_PART),
    "PERCENTILE_DISC": SqlAggregate(
        lambda of, part: _Percentile(of, part, True), _same, compares=True, **_PART
    ),
    "MODE": SqlAggregate(_Mode, _same),
    "ARG_MAX": SqlAggregate(lambda of: _At(of, max), _same, columns=2),
    "ARG_MIN": SqlAggregate(lambda of: _At(of, min), _same, columns=2),
    "STRING_AGG": SqlAggregate(_Texts, STRING, **_BY),
    "STRING_AGG_DISTINCT": SqlAggregate(lambda of, by=",": _OfDistinct(of, _Texts(of, by)), STRING, **_BY),
}
AGGREGATES.update(
    (other, AGGREGATES[name])
    for other, name in (
        ("STDDEV", "STDDEV_SAMP"), ("VAR_SAMP", "VARIANCE"), ("CORR", "CORRELATION"), ("MEAN", "AVG"),
        ("PERCENTILE_CONT", "PERCENTILE"), ("QUANTILE_CONT", "PERCENTILE"), ("QUANTILE", "PERCENTILE_DISC"),
        ("QUANTILE_DISC", "PERCENTILE_DISC"),
        ("MAX_BY", "ARG_MAX"), ("MIN_BY", "ARG_MIN"), ("ARRAY_AGG", "COLLECT_LIST"),
        ("APPROX_COUNT_DISTINCT", "COUNT_DISTINCT"), ("FIRST", "EARLIEST_BY_OFFSET"), ("LAST", "LATEST_BY_OFFSET"),
        ("ANY_VALUE", "EARLIEST_BY_OFFSET"), ("GROUP_CONCAT", "STRING_AGG"),
        ("LISTAGG", "STRING_AGG"),
    )
)  # fmt: skip

__all__ = ["AGGREGATES", "COUNT_ROWS", "SqlAggregate", "col", "numbers_only"]
