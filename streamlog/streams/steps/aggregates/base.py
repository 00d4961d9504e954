"""The interface of an aggregate function. The package's docstring defines partials and states."""

from collections import defaultdict
from collections.abc import Sequence
from copy import copy
from typing import Any

from streamlog.errors import ConfigError
from streamlog.streams.rows.batch import has_none
from streamlog.streams.rows.expressions import ColumnFunction, Selector
from streamlog.streams.rows.group_reduce import LISTS, reduce_groups
lazy from streamlog.streams.rows.typedefs import AggregateState, Partial, Value

type Partials = dict[Any, Partial]


class Aggregate:
    """An aggregate function and its argument. Create one with `count`, `sum_`, `aggregate_with` and so on."""

    name = "aggregate"
    holds = 0
    """The contents of a partial: 0 for numbers, 1 for one value, 2 for a list of values."""
    commutes = False
    """Whether the result is the same for any order of the values and retractions, apart from rounding."""
    modifies = False
    """Whether `join` and `remove` may change the values in a partial."""
    arguments = ""
    """The arguments that its `repr` leaves out, as in `Node.arguments`."""
    of_nothing: Any = None
    """The result for a group in which only other aggregates have had values."""

    column: type[ColumnFunction] = ColumnFunction

    def __init__(self, argument: Selector | None = None) -> None:
        self.argument = None if argument is None else self.column(argument, self.name)

    def __repr__(self) -> str:
        return f"{self.name}({self.argument or ''})"

    def gather(self, values: list[Value]) -> Any:
        """Return the partial of some values, which are in order and are not None."""
        raise NotImplementedError

    def join(self, state: AggregateState, partial: Partial) -> Any:
        """Return the state after a partial. `state` is None for a new key, and must not be changed."""
        raise NotImplementedError

    def add_to(self, partials: Partials, keys: Sequence[Any], column: Sequence[Value]) -> None:
        """Add rows to the partials of their keys. `column` has the argument of each row; None is ignored."""
        by_key: defaultdict[Any, list[Any]] = defaultdict(list)
        if has_none(column):
            for key, value in zip(keys, column, strict=True):
                if value is not None:
                    by_key[key].append(value)
        else:
            for key, value in zip(keys, column, strict=True):
                by_key[key].append(value)
        gather = self.gather
        for key, values in by_key.items():
            partial = gather(values)
            partials[key] = self.combined(partials[key], partial) if key in partials else partial

    def gather_all(self, groups: list[int], count: int, column: Sequence[Value]) -> list[Any]:
        """Return the partial of each of `count` groups, or None if it has no values.

        `groups` has the number of each row's group, and `column` its argument.
        """
        if type(self).add_to is not Aggregate.add_to:
            partials: Partials = {}
            self.add_to(partials, groups, column)
            return list(map(partials.get, range(count)))
        gather = self.gather
        return [
            None if values is None else gather(values)
            for values in reduce_groups(LISTS, groups, count, column)
        ]

    def combine_all(self, groups: list[int], count: int, partials: Sequence[Partial]) -> list[Any]:
        """Combine the partials of each group in order. The arguments are like those of `gather_all`."""
        return [
            None if some is None else some[0] if len(some) == 1 else self._all_combined(some)
            for some in reduce_groups(LISTS, groups, count, partials)
        ]

    def _all_combined(self, partials: list[Partial]) -> Partial:
        """Combine one or more partials. Doing so in halves avoids quadratic time for lists."""
        if len(partials) == 1:
            return partials[0]
        middle = len(partials) // 2
        return self.combined(self._all_combined(partials[:middle]), self._all_combined(partials[middle:]))

    def combined(self, partial: Partial, later: Partial) -> Any:
        """Combine two partials of one key."""
        return partial + later if self.holds == 2 else self.join(partial, later)

    def split(self, partial: Partial) -> tuple[Any, Any]:
        """Return two smaller partials that combine to this one. The second is None if there are none."""
        return halves(partial) if self.holds == 2 else (partial, None)

    def join_all(self, states: list[AggregateState], partials: list[Partial]) -> list[Any]:
        """Apply `join` to columns. A partial of None leaves its state unchanged."""
        join = self.join
        return [old if new is None else join(old, new) for old, new in zip(states, partials, strict=True)]

    def merge(self, state: AggregateState, later: AggregateState) -> Any:
        """Combine the states of two sessions that have merged."""
        return self.join(state, later)

    def with_members(self, is_table: bool) -> Aggregate:
        """Return the variant to use in a store that can hold each value of a group as a separate entry."""
        return self

    def on_copies(self) -> Aggregate:
        """Return a variant that changes neither the values of its rows nor those in its partials."""
        variant = copy(self)
        variant.argument = None if self.argument is None else self.argument.on_copies()
        return variant

    @property
    def can_retract(self) -> bool:
        """Whether the aggregate supports the updated rows of a table."""
        return type(self).remove is not Aggregate.remove

    def remove(self, state: AggregateState, partial: Partial) -> Any:
        """Return the state after retracting the old value of a table's row."""
        raise ConfigError(
            f"{self} is not supported on a table because it cannot retract updated rows; use "
            "reduce(add, subtract=...), or aggregate the stream instead",
            option=self.name,
            value=repr(self),
            allowed="count, count_distinct, sum_, average, min_, max_, or reduce and aggregate_with with subtract",
        )

    def result(self, state: AggregateState) -> Any:
        """Return the output value for a state."""
        return state

    def results(self, states: list[AggregateState]) -> list[Any]:
        """Apply `result` to a column. None stays None."""
        if type(self).result is Aggregate.result:
            return states
        result = self.result
        return [None if state is None else result(state) for state in states]


def halves(partial: Partial) -> tuple[Partial, Partial]:
    """Split a list or dict for `Aggregate.split`."""
    if len(partial) < 2:
        return partial, None
    items = list(partial.items()) if isinstance(partial, dict) else partial
    return type(partial)(items[: len(items) // 2]), type(partial)(items[len(items) // 2 :])
