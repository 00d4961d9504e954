"""The built-in aggregates, and the functions that create them."""

import functools
import operator
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from datetime import time, timedelta
from decimal import Context, Decimal, getcontext, localcontext
from typing import Any
from uuid import UUID

import msgspec

from streamlog.dates import date
from streamlog.errors import ConfigError
from streamlog.streams.rows.expressions import Selector, col, paired
from streamlog.streams.rows.group_reduce import COUNT, MAX, MIN, SUM, reduce_groups
from streamlog.streams.rows.number_column import ComparedColumn, NumberColumn
from streamlog.streams.rows.signatures import check_signature
from streamlog.streams.steps.aggregates.base import Aggregate, Partials
from streamlog.values.numbers import EXACT
lazy from streamlog.streams.rows.arguments import described
lazy from streamlog.streams.rows.async_calls import blocking
lazy from streamlog.streams.rows.copies import copied
lazy from streamlog.streams.rows.typedefs import AggregateState, Partial, Value
lazy from streamlog.streams.steps.aggregates.incomparable import SAMPLE_VALUES, ValueSample
lazy from streamlog.streams.steps.aggregates.members import DistinctCount, OfSorted, RetractableDistinctCount
lazy from streamlog.streams.steps.aggregates.sorted_values import SortedValues
lazy from streamlog.values.identity import identity


def _same_types(first: Value, other: Value) -> tuple[Value, Value]:
    """Convert a string to the type of the other value, if a minimum or maximum stored it before its type was known.

    The upgrade of a store cannot do this, because only the next value shows that the string was something else.
    """
    if type(first) is str and isinstance(other, (Decimal, date, time, timedelta, UUID)):
        return msgspec.convert(first, type(other)), other
    if type(other) is str and type(first) is not str:
        other, first = _same_types(other, first)
    return first, other


def exact_add(first: Value, other: Value) -> Value:
    total = first + other
    return EXACT.add(first, other) if type(total) is Decimal else total


def exact_subtract(first: Value, other: Value) -> Value:
    result = first - other
    return EXACT.subtract(first, other) if type(result) is Decimal else result


def exact_sum(values: list[Value]) -> Value:
    total: Value = sum(values)
    return functools.reduce(EXACT.add, values, Decimal(0)) if type(total) is Decimal else total


def _totals(groups: list[int], count: int, column: Sequence[Value]) -> list[Value]:
    with localcontext(EXACT):
        return reduce_groups(SUM, groups, count, column)


class Count(Aggregate):
    name = "count"
    commutes = True

    def gather(self, values: list[Value]) -> int:
        return len(values)

    def gather_all(self, groups: list[int], count: int, column: Sequence[Value]) -> list[Partial]:
        return reduce_groups(COUNT, groups, count, column)

    def combine_all(self, groups: list[int], count: int, partials: Sequence[Partial]) -> list[Partial]:
        return _totals(groups, count, partials)

    def join_all(self, states: list[AggregateState], partials: list[Partial]) -> list[AggregateState]:
        if states.count(None) == len(states):  # a new window
            return partials
        with localcontext(EXACT):
            return [
                old if new is None else new if old is None else old + new
                for old, new in zip(states, partials, strict=True)
            ]

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        return partial if state is None else exact_add(state, partial)

    def remove(self, state: AggregateState, partial: Partial) -> AggregateState:
        return exact_subtract(state or 0, partial)


class Sum(Count):
    name = "sum_"
    column = NumberColumn

    def gather(self, values: list[Value]) -> Partial:
        return exact_sum(values)

    def gather_all(self, groups: list[int], count: int, column: Sequence[Value]) -> list[Partial]:
        return _totals(groups, count, column)

    def add_to(self, partials: Partials, keys: Sequence[Any], column: Sequence[Value]) -> None:
        get = partials.get
        with localcontext(EXACT):
            for key, value in zip(keys, column, strict=True):
                if value is not None:
                    partials[key] = get(key, 0) + value


class _Extreme(Aggregate):
    def __init__(self, argument: Selector | None = None) -> None:
        super().__init__(argument)
        self.sample = ValueSample()

    def _comparable(self, first: Value, other: Value) -> tuple[Value, Value]:
        """Apply `_same_types`, which also converts to `float` if SQL has written the input's floats as strings."""
        has_floats = self.argument is not None and float in self.argument.text_types.values()
        if has_floats and {type(first), type(other)} == {str, float}:
            return msgspec.convert((first, other), tuple[float, float], strict=False)
        return _same_types(first, other)


class Min(_Extreme):
    name = "min_"
    holds = 1
    commutes = True
    column = ComparedColumn
    operation = MIN
    choose: Callable[..., Value] = staticmethod(min)
    """The function that selects the value to keep."""

    def gather(self, values: list[Value]) -> Partial:
        return self.choose(values)

    def gather_all(self, groups: list[int], count: int, column: Sequence[Value]) -> list[Partial]:
        self.sample.add(column)
        return reduce_groups(self.operation, groups, count, column)

    def combine_all(self, groups: list[int], count: int, partials: Sequence[Partial]) -> list[Partial]:
        try:
            return self.gather_all(groups, count, partials)
        except TypeError:  # `join` decides between values that cannot be compared
            return super().combine_all(groups, count, partials)

    def with_members(self, is_table: bool) -> Aggregate:
        if not is_table:
            return self
        return OfSorted(self, self._extreme_of)

    def _extreme_of(self, values: SortedValues) -> Value:
        return next(iter(values) if self.operation == MIN else reversed(values))

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        try:
            return partial if state is None else self.choose(state, partial)
        except TypeError:
            with suppress(TypeError, msgspec.ValidationError):
                if type(state) is str and type(partial) in (int, float):  # it was a CSV cell
                    state = msgspec.convert(state, float, strict=False)
                return self.choose(*self._comparable(state, partial))
            self.sample.discard(self, state, partial)
            return partial


class Max(Min):
    name = "max_"
    operation = MAX
    choose = staticmethod(max)


class _MinBy(_Extreme):
    """The argument, a partial and the state are each a list of a value and what it is compared by."""

    name = "min_by"
    holds = 1
    column = ComparedColumn
    replaces = staticmethod(operator.lt)
    """Whether a later record replaces an earlier one."""

    def gather_all(self, groups: list[int], count: int, column: Sequence[Value]) -> list[Partial]:
        self.sample.add([pair[1] for pair in column[:SAMPLE_VALUES]])
        return super().gather_all(groups, count, column)

    def gather(self, values: list[Value]) -> Partial:
        return functools.reduce(self.join, values, None)

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        if partial is None or partial[0] is None or partial[1] is None:
            return state
        try:
            return partial if state is None or self.replaces(partial[1], state[1]) else state
        except TypeError:
            with suppress(TypeError, msgspec.ValidationError):
                return partial if self.replaces(*self._comparable(partial[1], state[1])) else state
            self.sample.discard(self, state[1], partial[1])
            return partial

    def result(self, state: list[Value]) -> Value:
        return state[0]


class _MaxBy(_MinBy):
    name = "max_by"
    replaces = staticmethod(operator.ge)


class Average(Aggregate):
    name = "average"
    commutes = True
    column = NumberColumn

    def gather(self, values: list[Value]) -> list[Any]:
        return [exact_sum(values), len(values)]

    def gather_all(self, groups: list[int], count: int, column: Sequence[Value]) -> list[Partial]:
        sums = _totals(groups, count, column)
        counts = reduce_groups(COUNT, groups, count, column)
        return [None if size is None else [total, size] for total, size in zip(sums, counts, strict=True)]

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return partial if state is None else [exact_add(state[0], partial[0]), state[1] + partial[1]]

    def remove(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        state = state or [0, 0]
        return [exact_subtract(state[0], partial[0]), state[1] - partial[1]]

    def result(self, state: list[Any]) -> Value:
        total = state[0]
        if (
            state[1]
            and type(total) is Decimal
            and (digits := len(total.as_tuple().digits)) > getcontext().prec
        ):
            return Context(prec=digits + len(str(state[1]))).divide(total, state[1])
        return total / state[1] if state[1] else None


class _CountDistinct(Aggregate):
    """The state is the list of values only in session and sliding windows, whose states are merged."""

    name = "count_distinct"
    of_nothing = 0
    holds = 2
    commutes = True

    def gather(self, values: list[Value]) -> list[Value]:
        return list(dict(zip(map(identity, values), values, strict=True)).values())

    def join(self, state: list[Value] | None, partial: list[Value]) -> list[Value]:
        return self.gather([*(state or ()), *partial])

    def with_members(self, is_table: bool) -> Aggregate:
        return RetractableDistinctCount(self) if is_table else DistinctCount(self)

    def result(self, state: list[Value]) -> int:
        return len(state)


class _First(Aggregate):
    name = "first"
    holds = 1

    def gather(self, values: list[Value]) -> Partial:
        return values[0]

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        return partial if state is None else state


class _Last(Aggregate):
    name = "last"
    holds = 1

    def gather(self, values: list[Value]) -> Partial:
        return values[-1]

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        return partial


class _Collect(Aggregate):
    name = "collect"
    holds = 2

    def __init__(self, argument: Selector | None = None, limit: int | None = None) -> None:
        super().__init__(argument)
        self._limit = limit
        self.arguments = described(limit=limit)

    def gather(self, values: list[Value]) -> list[Value]:
        return values

    def join(self, state: list[Value] | None, partial: list[Value]) -> list[Value]:
        joined = partial if state is None else state + partial
        return joined if self._limit is None else joined[: self._limit]


class _Reduce(Aggregate):
    """A partial is the list of values, because `add` need not be associative.

    The functions get copies of states, which they may change. The previous state may still be in use.
    """

    name = "reduce"
    holds = 2
    modifies = True

    def __init__(
        self,
        add: Callable[[Any, Any], Any],
        subtract: Callable[[Any, Any], Any] | None = None,
        initial: Callable[[], Any] | None = None,
        argument: Selector | None = None,
        merge: Callable[[Any, Any], Any] | None = None,
    ) -> None:
        super().__init__(argument)
        check_signature(add, self.name, ["state", "value"])
        self._description = f"{self.name}({getattr(add, '__name__', add)})"
        self.given = add
        self.arguments = described(of=self.argument)
        self._add = blocking(add)
        self._subtract = blocking(subtract)
        self._initial = blocking(initial)
        self._merge = blocking(merge)

    def __repr__(self) -> str:
        return self._description

    def on_copies(self) -> Aggregate:
        variant = super().on_copies()
        variant.modifies = False
        return variant

    def _values(self, partial: list[Value]) -> Iterable[Value]:
        return partial if self.modifies else map(copied, partial)

    def gather(self, values: list[Value]) -> list[Value]:
        return values

    def join(self, state: AggregateState, partial: list[Value]) -> AggregateState:
        if state is None and self._initial is None:
            state = partial[0]
            partial = partial[1:]
        elif state is None:
            state = self._initial()  # type: ignore[misc]
        return self._checked(functools.reduce(self._add, self._values(partial), copied(state)))

    def merge(self, state: AggregateState, later: AggregateState) -> AggregateState:
        return self._checked((self._merge or self._add)(copied(state), copied(later)))

    @property
    def can_retract(self) -> bool:
        return self._subtract is not None

    def remove(self, state: AggregateState, partial: list[Value]) -> AggregateState:
        if self._subtract is None:
            return super().remove(state, partial)
        return self._checked(functools.reduce(self._subtract, self._values(partial), copied(state)))

    def _checked(self, state: AggregateState) -> AggregateState:
        if state is None:
            raise TypeError(
                f"{self} returned None; it must return the next state, even if it changes the old one"
            )
        return state


class _AggregateWith(_Reduce):
    name = "aggregate_with"

    def merge(self, state: AggregateState, later: AggregateState) -> AggregateState:
        if self._merge is None:
            raise ConfigError(
                f"{self} needs merge=... in session and sliding windows: a function that combines two states",
                option="merge",
                value=None,
                allowed="a function of two states",
            )
        return super().merge(state, later)


def count() -> Aggregate:
    """Count the records."""
    return Count()


def count_distinct(of: Selector = col) -> Aggregate:
    """Count the distinct values exactly. The state grows with their number.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored. Equal values,
            such as 1 and 1.0, count once. They may be lists or dicts.
    """
    return _CountDistinct(of)


def sum_(of: Selector = col) -> Aggregate:
    """Compute the sum.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return Sum(of)


def min_(of: Selector = col) -> Aggregate:
    """Keep the smallest value.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return Min(of)


def max_(of: Selector = col) -> Aggregate:
    """Keep the largest value.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return Max(of)


def min_by(of: Selector, by: Selector) -> Aggregate:
    """Keep the value of the record for which `by` is smallest. Of several such records, the first one counts.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
        by: The same for what is compared, such as `col.time`.
    """
    return _MinBy(paired(of, by, "min_by"))


def max_by(of: Selector, by: Selector) -> Aggregate:
    """Keep the value of the record for which `by` is largest. Of several such records, the last one counts.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
        by: The same for what is compared, such as `col.time`.
    """
    return _MaxBy(paired(of, by, "max_by"))


def average(of: Selector = col) -> Aggregate:
    """Compute the arithmetic mean.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return Average(of)


def first(of: Selector = col) -> Aggregate:
    """Keep the first value, in the order of the partition.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return _First(of)


def last(of: Selector = col) -> Aggregate:
    """Keep the last value, in the order of the partition.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return _Last(of)


def collect(of: Selector = col, limit: int | None = None) -> Aggregate:
    """Collect the values in a list.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
        limit: The maximum length of the list. Later values are dropped.
    """
    return _Collect(of, limit)


def reduce(
    add: Callable[[Any, Any], Any], subtract: Callable[[Any, Any], Any] | None = None, of: Selector = col
) -> Aggregate:
    """Combine the values into one, starting with the first value.

    Args:
        add: A function `(result, value)` that returns the next result.
        subtract: For a table, a function `(result, old_value)` that retracts a row that was updated.
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return _Reduce(add, subtract, argument=of)


def aggregate_with(
    initial: Callable[[], Any],
    add: Callable[[Any, Any], Any],
    subtract: Callable[[Any, Any], Any] | None = None,
    merge: Callable[[Any, Any], Any] | None = None,
    of: Selector = col,
) -> Aggregate:
    """Define a custom aggregate. Its state keeps its types across restarts.

    Args:
        initial: A function without arguments that returns the first state.
        add: A function `(state, value)` that returns the next state. It may change the state that it gets.
        subtract: For a table, a function `(state, old_value)` that retracts a row that was updated.
        merge: For session and sliding windows, a function that combines two states.
        of: An expression or a function of the value. Records for which it is None are ignored.

    Raises:
        ConfigError: `initial` is not callable, or `add` does not take two arguments.
    """
    if not callable(initial):
        raise ConfigError(
            f"invalid aggregate_with({initial!r:.80}, ...): expected a function that returns the first state, such "
            f"as list or lambda: {initial!r:.80}",
            option="initial",
            value=repr(initial)[:80],
            allowed="a function without arguments",
        )
    return _AggregateWith(add, subtract, initial, of, merge)
