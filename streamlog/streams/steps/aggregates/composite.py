"""The aggregates of one step, and the operations on their combined states and partials.

Operations on many groups take partials as columns, with one column for each aggregate.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from typing import Any, Final

import msgspec

from streamlog.client import serde
from streamlog.errors import ConfigError
from streamlog.streams.rows.batch import has_none
from streamlog.streams.rows.formats import Bytes, ExactNumbers, Format, json_column
from streamlog.streams.rows.typedefs import AggregateState, ComputeColumn, Partial, Value
from streamlog.streams.steps.aggregates.base import Aggregate
from streamlog.streams.steps.aggregates.functions import (
    Average,
    Count,
    Min,
    Sum,
    _AggregateWith,
    _Collect,
    _CountDistinct,
    _Reduce,
)
from streamlog.streams.steps.aggregates.members import Members, OfMembers
from streamlog.values.foreign_types import encode_hook
lazy from streamlog.record import TopicPartition

type Columns = list[list[Value]]
_NAMES: Final = (
    *("count", "sum_", "min_", "max_", "average", "first", "last", "collect", "reduce", "aggregate_with"),
    *("count_distinct", "min_by", "max_by"),
)


def _check_aggregates(single: object, named: Mapping[str, object]) -> None:
    for given in [*([] if single is None else [single]), *named.values()]:
        if not isinstance(given, Aggregate):
            name = getattr(given, "__name__", "")
            hint = (
                f"did you mean {name}(...)?" if name in _NAMES else "expected count(), sum_(col.field), ..."
            )
            raise ConfigError(
                f"{given!r:.80} is not an aggregate; {hint}",
                option="aggregate",
                value=repr(given)[:80],
                allowed=", ".join(_NAMES),
            )
    if (single is None) == (not named):
        raise ConfigError(
            "aggregate takes one aggregate, or several by name: aggregate('store', n=count(), ms=sum_(col.ms))",
            option="aggregate",
            value=repr(single),
            allowed="one positional aggregate, or named ones",
        )


class Aggregates:
    """The aggregates of one step: a single one, or several named ones.

    With several, each partial and each state is a row with one element for each of them.
    """

    earlier_partials: Mapping[TopicPartition, list[tuple[int, Callable[[Partial], Partial]]]] = {}
    """The offsets before which earlier versions have repartitioned partials, each with its conversion."""

    def __init__(
        self,
        single: Aggregate | None,
        named: Mapping[str, Aggregate],
        format: Format | None = None,
        *,
        is_table: bool = False,
        allows_members: bool = False,
        emits_states: bool = False,
        has_overlaps: bool = False,
    ) -> None:
        """Check the aggregates, or raise ConfigError.

        `format` is that of the input values. `is_table` tells whether rows can be retracted, and
        `allows_members` whether the store can hold the members of groups. With `emits_states`, the output
        values are the states themselves, from which the caller computes `result_columns`. `has_overlaps`
        tells whether a row can be added to several windows.

        Whole values of a declared type keep that type. `collect` and a named `first` or `last` store them as dicts,
        which `results` converts back.
        """
        _check_aggregates(single, named)
        if allows_members:
            single = None if single is None else single.with_members(is_table)
            named = {name: part.with_members(is_table) for name, part in named.items()}
        shares_values = has_overlaps or sum(part.argument is not None for part in named.values()) > 1
        if shares_values:
            single = None if single is None else single.on_copies()
            named = {name: part.on_copies() for name, part in named.items()}
        self._one, self._emits_states = single, emits_states
        self.names: Final = tuple(named)
        self.is_table: Final = is_table
        self.parts: Final = (single,) if single is not None else tuple(named.values())
        for part in self.parts:
            if is_table and not part.can_retract:
                Aggregate.remove(part, None, None)
        self.is_single: Final = single is not None
        """Whether partials and states are those of one aggregate instead of rows."""
        self.columns: Final = [part.argument for part in self.parts if part.argument is not None]
        """The arguments to compute for each row, in the order in which `gathered` takes them."""
        self.modifies: Final = any(part.modifies for part in self.parts) or any(
            column.modifies for column in self.columns
        )
        """Whether the values of the rows may be changed."""
        self.is_ordered: Final = any(part.holds and not isinstance(part, Min) for part in self.parts)
        """Whether repartitioning has to keep the records in order."""
        self.commutes: Final = all(part.commutes for part in self.parts)
        """Whether partials can be combined in any order."""
        self.counts_only: Final = all(type(part) is Count for part in self.parts)
        self.has_members: Final = any(isinstance(part, OfMembers) for part in self.parts)
        self.is_associative: Final = not any(type(part) is _Reduce for part in self.parts)
        """Whether states can be merged in any grouping. The function of `reduce` does not promise that."""
        self.has_lists: Final = any(part.holds == 2 for part in self.parts)
        """Whether a state can grow with the number of records, which makes each `join` expensive."""
        self.input_format: Final = format
        typed = [
            part
            for part in self.parts
            if format is not None
            and format.is_typed
            and part.holds
            and part.argument is not None
            and part.argument.is_whole
            and not isinstance(part, (OfMembers, _CountDistinct))
        ]
        self.state_format: Final = (
            format if single in typed and type(single) not in (_Collect, _AggregateWith) else None
        )
        """The input's format, if the state is a value of its declared type."""
        self.sent_typed = {part for part in typed if self.state_format or isinstance(part, _Reduce)}
        """The aggregates whose values are repartitioned in the input's format."""
        self._as_dicts = {part for part in typed if part not in self.sent_typed and not isinstance(part, Min)}
        of_type = None if format is None else format.of_type
        self._restored = {part for part in self._as_dicts if of_type and type(part) is not _AggregateWith}
        self._restore = serde.json(of_type).deserialize if self._restored else None
        self.is_plain: Final = (
            single is not None and type(single).result is Aggregate.result and not self._restored
        )
        """Whether the state is also the result."""
        self._is_numeric = all(type(part) in (Count, Sum, Average) for part in self.parts)
        self._row: Any = tuple if self._is_numeric else list
        """The type of rows. Tuples are cheaper, but only the format for numbers stores them as plain JSON."""
        self._to_dicts = _dict_maker(self.names)

    def __repr__(self) -> str:
        if self._one is not None:
            return repr(self._one)
        return ", ".join(f"{name}={part}" for name, part in zip(self.names, self.parts, strict=True))

    @property
    def arguments(self) -> str:
        """The arguments that `repr` leaves out, as in `Node.arguments`."""
        if self._one is not None:
            return self._one.arguments
        named = zip(self.names, self.parts, strict=True)
        return ", ".join(f"{name}=({part.arguments})" for name, part in named if part.arguments)

    # -- partials ---------------------------------------------------------------------------------------------

    def gathered(self, groups: list[int], count: int, columns: Sequence[Sequence[Value]]) -> Columns:
        """Return the partials of `count` groups, given each row's group and the columns of arguments."""
        rest, partials = iter(columns), []
        for part in self.parts:
            column = groups if part.argument is None else next(rest)
            if part in self._as_dicts:
                column = [msgspec.to_builtins(value, enc_hook=encode_hook) for value in column]
            partials.append(part.gather_all(groups, count, column))
        return partials

    def each_alone(self, count: int, columns: Sequence[Sequence[Value]]) -> list[Partial]:
        """Return the partial of each of `count` rows on its own, or None for a row that adds nothing."""
        if self.counts_only:
            return [1 if self.is_single else (1,) * len(self.parts)] * count
        return self.as_rows(self.gathered(list(range(count)), count, columns))

    def combined(self, groups: list[int], count: int, partials: Columns) -> Columns:
        """Return the partials of `count` groups, given partials and the group of each."""
        return [
            part.combine_all(groups, count, column) for part, column in zip(self.parts, partials, strict=True)
        ]

    def all_combined(self, partials: list[Partial]) -> Partial:
        """Combine one or more partials of one key."""
        return self.as_rows(self.combined([0] * len(partials), 1, self.as_columns(partials)))[0]

    def as_rows(self, partials: Columns) -> list[Partial]:
        """Return the partial of each group, or None if none of its aggregates has one."""
        if self.is_single:
            return partials[0]
        rows = list(zip(*partials, strict=True))
        if all(map(has_none, partials)):
            return [None if all(value is None for value in row) else row for row in rows]
        return rows

    def as_columns(self, rows: list[AggregateState]) -> Columns:
        """Split states or partials into one column for each aggregate."""
        if self.is_single:
            return [rows]
        if has_none(rows):
            nothing = (None,) * len(self.parts)
            rows = [nothing if row is None else row for row in rows]
        flat, width = list(chain.from_iterable(rows)), len(self.parts)
        return [flat[number::width] for number in range(width)]

    # -- states -----------------------------------------------------------------------------------------------

    def store_format(self, json: Format) -> Format:
        """Return the format of the states in the changelog. `json` is the untyped JSON format."""
        return ExactNumbers(json) if self._is_numeric else (self.state_format or json).exact

    def encoded_results(self, states: list[AggregateState]) -> Bytes | None:
        """Return states that are also results as JSON, or None if they must be encoded by the sink."""
        if not self.is_plain:
            return None
        try:
            if self.state_format is not None:
                return self.state_format.encode(states)
            return [
                None if state is None else encoded
                for state, encoded in zip(states, json_column(states), strict=True)
            ]
        except TypeError, ValueError:  # this is an error only if the result is written to a topic
            return None

    def updated(
        self,
        states: list[AggregateState],
        added: Columns,
        removed: Columns | None = None,
        members: Members | None = None,
    ) -> list[AggregateState]:
        """Return the next state of each group.

        Args:
            states: The current states.
            added: The partials to add.
            removed: The partials to retract afterwards.
            members: The members of the groups, if `has_members` is true.
        """
        columns = []
        for number, (part, column) in enumerate(zip(self.parts, self.as_columns(states), strict=True)):
            olds = None if removed is None else removed[number]
            if isinstance(part, OfMembers):
                assert members is not None
                column = part.updated(members, number, column, added[number], olds)
            else:
                column = part.join_all(column, added[number])
                if olds is not None:
                    pairs = zip(column, olds, strict=True)
                    column = [state if old is None else part.remove(state, old) for state, old in pairs]
            columns.append(column)
        if self.is_single:
            return columns[0]
        rows = zip(*columns, strict=True)
        return list(rows if self._is_numeric else map(list, rows))

    def join_one(self, state: AggregateState, partial: Partial) -> AggregateState:
        """Return the state after a partial, which is not None."""
        if self._one is not None:
            return self._one.join(state, partial)
        before = state or (None,) * len(self.parts)
        return self._row(
            [
                old if new is None else part.join(old, new)
                for part, old, new in zip(self.parts, before, partial, strict=True)
            ]
        )

    def merge(self, state: AggregateState, later: AggregateState) -> AggregateState:
        """Combine two states."""
        if self._one is not None:
            return self._one.merge(state, later)
        return self._row(
            old if new is None else new if old is None else part.merge(old, new)
            for part, old, new in zip(self.parts, state, later, strict=True)
        )

    def results(self, states: list[AggregateState]) -> list[Value]:
        """Return the output value for each state. None stays None."""
        if self._emits_states:
            return states
        if self._one is not None:
            return self._with_class(self._one, self._one.results(states))
        rows: list[Any] = states
        if self._restored or any(
            type(part).result is not Aggregate.result or part.of_nothing is not None for part in self.parts
        ):
            rows = list(zip(*self.result_columns(states), strict=True))
        if has_none(states):
            return [
                None if state is None else dict(zip(self.names, row, strict=True))
                for state, row in zip(states, rows, strict=True)
            ]
        return self._to_dicts(rows)

    def _with_class(self, part: Aggregate, results: list[Value]) -> list[Value]:
        """Convert the dicts in the results of one aggregate to the input's class."""
        if (restore := self._restore) is None or part not in self._restored:
            return results

        def restored(values: list[Value]) -> list[Value]:
            return [None if data in (None, b"null") else restore(data) for data in json_column(values)]

        return [some and restored(some) for some in results] if part.holds == 2 else restored(results)

    def result_columns(self, states: list[AggregateState]) -> Columns:
        """Return the results of each aggregate. A state of None is treated like one without values."""
        columns = [
            self._with_class(part, part.results(column))
            for part, column in zip(self.parts, self.as_columns(states), strict=True)
        ]
        return [
            column
            if part.of_nothing is None
            else [part.of_nothing if value is None else value for value in column]
            for part, column in zip(self.parts, columns, strict=True)
        ]


def _dict_maker(names: Sequence[str]) -> ComputeColumn:
    """Compile a loop that converts rows to dicts. It is three times as fast as calling `zip` for each row."""
    if not names:
        return list
    keys = {f"n{number}": name for number, name in enumerate(names)}
    items = ", ".join(f"n{number}: v{number}" for number in range(len(names)))
    values = ", ".join(f"v{number}" for number in range(len(names)))
    loop: Callable[[list[Any]], list[Any]] = eval(f"lambda rows: [{{{items}}} for {values}, in rows]", keys)
    return loop
