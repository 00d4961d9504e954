"""Aggregate functions, such as `count()` and `sum_(col.ms)`, and the state that they keep for each key.

    a key's values in one batch --gather--> partial --join--> state, in the store --result--> output value

Repartitioning sends partials, which are usually far fewer than the records.

Invariants:
 1. join(join(s, gather(a)), gather(b)) == join(s, gather(a + b)), so the batch size does not affect the state.
 2. None is not a value. Only `count()` counts a record whose argument is None.
 3. States and partials keep their types in changelogs and repartition topics.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import date, time, timedelta
from decimal import Decimal
from functools import reduce as fold
from itertools import chain
from typing import Any, Final
from uuid import UUID

import msgspec

from streamlog.client.foreign_types import encode_hook
from streamlog.errors import ConfigError
from streamlog.streams.rows.awaiting import blocking
from streamlog.streams.rows.expressions import Column, Selector, col
from streamlog.streams.rows.formats import Bytes, Format, format_of, json_column, numbers_format
from streamlog.streams.rows.rows import has_none
from streamlog.streams.rows.signatures import check_signature
from streamlog.streams.rows.tagging import copied

Partials = dict[Any, Any]
PARTIAL_BYTES_MAX: Final = 64 * 1024
"""A larger partial is repartitioned in several records, if its aggregates can split it."""
_TAGGED_CODE: Final = 1
"""The MessagePack extension type of a partial in its tagged form."""


class Aggregate:
    """An aggregate function and its argument. Create one with `count`, `sum_`, `aggregate_with` and so on."""

    name = "aggregate"
    holds = 0
    """The contents of a partial: 0 for numbers, 1 for one value, 2 for a list of values."""

    column: type[Column] = Column

    def __init__(self, argument: Selector | None = None) -> None:
        self.argument = None if argument is None else self.column(argument, self.name)

    def __repr__(self) -> str:
        return f"{self.name}({self.argument or ''})"

    def gather(self, values: list[Any]) -> Any:
        """Return the partial of some values, which are in order and are not None."""
        raise NotImplementedError

    def join(self, state: Any, partial: Any) -> Any:
        """Return the state after a partial. `state` is None for a new key, and must not be changed."""
        raise NotImplementedError

    def add_to(self, partials: Partials, keys: Sequence[Any], column: Sequence[Any]) -> None:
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

    def combined(self, partial: Any, later: Any) -> Any:
        """Combine two partials of one key."""
        return partial + later if self.holds == 2 else self.join(partial, later)

    def split(self, partial: Any) -> tuple[Any, Any]:
        """Return two smaller partials that combine to this one. The second is None if there are none."""
        return halves(partial) if self.holds == 2 else (partial, None)

    def join_all(self, states: list[Any], partials: list[Any]) -> list[Any]:
        """Apply `join` to columns. A partial of None leaves its state unchanged."""
        join = self.join
        return [old if new is None else join(old, new) for old, new in zip(states, partials, strict=True)]

    def merge(self, state: Any, later: Any) -> Any:
        """Combine the states of two sessions that have merged."""
        return self.join(state, later)

    def remove(self, state: Any, partial: Any) -> Any:
        """Return the state after retracting the old value of a table's row."""
        raise ConfigError(
            f"{self} is not supported on a table because it cannot retract updated rows; use "
            "reduce(add, subtract=...), or aggregate the stream instead",
            option=self.name,
            value=repr(self),
            allowed="count, sum_, average, or reduce and aggregate_with with subtract",
        )

    def result(self, state: Any) -> Any:
        """Return the output value for a state."""
        return state


def halves(partial: Any) -> tuple[Any, Any]:
    """Split a list or dict for `Aggregate.split`."""
    if len(partial) < 2:
        return partial, None
    items = list(partial.items()) if isinstance(partial, dict) else partial
    return type(partial)(items[: len(items) // 2]), type(partial)(items[len(items) // 2 :])


def _same_types(one: Any, other: Any) -> tuple[Any, Any]:
    """Convert a string to the type of the other value, if earlier releases stored that type as a string."""
    if type(one) is str and isinstance(other, (Decimal, date, time, timedelta, UUID)):
        return msgspec.convert(one, type(other)), other
    if type(other) is str and type(one) is not str:
        other, one = _same_types(other, one)
    return one, other


def _plus(one: Any, other: Any) -> Any:
    try:
        return one + other
    except TypeError:
        one, other = _same_types(one, other)
        return one + other


class _Numbers(Column):
    """An argument that must be a number. It is checked here, where the error can name the record."""

    __slots__ = ()

    def of(self, values: list[Any]) -> list[Any]:
        found = super().of(values)
        sum(found if None not in found else [one for one in found if one is not None])
        return found

    def fill(self, results: list[Any], values: Iterator[Any]) -> None:
        results.extend(None if one is None else 0 + one for one in map(self._function, values))


class _Count(Aggregate):
    name = "count"

    def gather(self, values: list[Any]) -> int:
        return len(values)

    def add_to(self, partials: Partials, keys: Sequence[Any], column: Sequence[Any]) -> None:
        assert isinstance(partials, Counter)
        partials.update(keys)

    def join_all(self, states: list[Any], partials: list[Any]) -> list[Any]:
        if states.count(None) == len(states):  # a new window
            return partials
        try:
            return [
                old if new is None else new if old is None else old + new
                for old, new in zip(states, partials, strict=True)
            ]
        except TypeError:  # `join` converts Decimals from earlier releases
            return super().join_all(states, partials)

    def join(self, state: Any, partial: Any) -> Any:
        return partial if state is None else _plus(state, partial)

    def remove(self, state: Any, partial: Any) -> Any:
        state, partial = _same_types(state or 0, partial)
        return state - partial


class _Sum(_Count):
    name = "sum_"
    column = _Numbers

    def gather(self, values: list[Any]) -> Any:
        return sum(values)

    def add_to(self, partials: Partials, keys: Sequence[Any], column: Sequence[Any]) -> None:
        get = partials.get
        for key, value in zip(keys, column, strict=True):
            if value is not None:
                partials[key] = get(key, 0) + value


class _Min(Aggregate):
    name = "min_"
    holds = 1
    choose: Callable[..., Any] = staticmethod(min)
    """The function that selects the value to keep."""

    def gather(self, values: list[Any]) -> Any:
        return self.choose(values)

    def join(self, state: Any, partial: Any) -> Any:
        try:
            return partial if state is None else self.choose(state, partial)
        except TypeError:
            return self.choose(*_same_types(state, partial))


class _Max(_Min):
    name = "max_"
    choose = staticmethod(max)


class _Average(Aggregate):
    name = "average"
    column = _Numbers

    def gather(self, values: list[Any]) -> list[Any]:
        return [sum(values), len(values)]

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        return partial if state is None else [_plus(state[0], partial[0]), state[1] + partial[1]]

    def remove(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        state = state or [0, 0]
        total, removed = _same_types(state[0], partial[0])
        return [total - removed, state[1] - partial[1]]

    def result(self, state: list[Any]) -> Any:
        total = Decimal(state[0]) if type(state[0]) is str else state[0]  # see `_same_types`
        return total / state[1] if state[1] else None


class _First(Aggregate):
    name = "first"
    holds = 1

    def gather(self, values: list[Any]) -> Any:
        return values[0]

    def join(self, state: Any, partial: Any) -> Any:
        return partial if state is None else state


class _Last(Aggregate):
    name = "last"
    holds = 1

    def gather(self, values: list[Any]) -> Any:
        return values[-1]

    def join(self, state: Any, partial: Any) -> Any:
        return partial


class _Collect(Aggregate):
    name = "collect"
    holds = 2

    def __init__(self, argument: Selector | None = None, limit: int | None = None) -> None:
        super().__init__(argument)
        self._limit = limit

    def gather(self, values: list[Any]) -> list[Any]:
        return values

    def join(self, state: list[Any] | None, partial: list[Any]) -> list[Any]:
        joined = partial if state is None else state + partial
        return joined if self._limit is None else joined[: self._limit]


class _Reduce(Aggregate):
    """A partial is the list of values, because `add` need not be associative.

    The functions get copies of states, which they may change. The previous state may still be in use.
    """

    name = "reduce"
    holds = 2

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
        self._add, self._subtract = blocking(add), blocking(subtract)
        self._initial, self._merge = blocking(initial), blocking(merge)

    def __repr__(self) -> str:
        return self._description

    def gather(self, values: list[Any]) -> list[Any]:
        return values

    def join(self, state: Any, partial: list[Any]) -> Any:
        if state is None and self._initial is None:
            state, partial = partial[0], partial[1:]
        elif state is None:
            state = self._initial()  # type: ignore[misc]
        return self._checked(fold(self._add, partial, copied(state)))

    def merge(self, state: Any, later: Any) -> Any:
        return self._checked((self._merge or self._add)(copied(state), copied(later)))

    def remove(self, state: Any, partial: list[Any]) -> Any:
        if self._subtract is None:
            return super().remove(state, partial)
        return self._checked(fold(self._subtract, partial, copied(state)))

    def _checked(self, state: Any) -> Any:
        if state is None:
            raise TypeError(
                f"{self} returned None; it must return the next state, even if it changes the old one"
            )
        return state


class _Fold(_Reduce):
    name = "aggregate_with"

    def merge(self, state: Any, later: Any) -> Any:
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
    return _Count()


def sum_(of: Selector = col) -> Aggregate:
    """Compute the sum.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return _Sum(of)


def min_(of: Selector = col) -> Aggregate:
    """Keep the smallest value.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return _Min(of)


def max_(of: Selector = col) -> Aggregate:
    """Keep the largest value.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return _Max(of)


def average(of: Selector = col) -> Aggregate:
    """Compute the arithmetic mean.

    Args:
        of: An expression or a function of the value. Records for which it is None are ignored.
    """
    return _Average(of)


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
    return _Fold(add, subtract, initial, of, merge)


_NAMES: Final = (
    *("count", "sum_", "min_", "max_", "average", "first", "last", "collect", "reduce", "aggregate_with"),
)


def _check_aggregates(one: object, named: Mapping[str, object]) -> None:
    for given in [*([] if one is None else [one]), *named.values()]:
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
    if (one is None) == (not named):
        raise ConfigError(
            "aggregate takes one aggregate, or several by name: aggregate('store', n=count(), ms=sum_(col.ms))",
            option="aggregate",
            value=repr(one),
            allowed="one positional aggregate, or named ones",
        )


class Aggregates:
    """The aggregates of one step: a single one, or several named ones.

    With several, each partial and each state is a row with one element for each of them.
    """

    def __init__(
        self, one: Aggregate | None, named: Mapping[str, Aggregate], format: Format | None = None
    ) -> None:
        """Check the aggregates, or raise ConfigError. `format` is that of the input values.

        Whole values of a declared type keep that type, except in `collect` and in a named `first` or `last`,
        whose results hold dicts.
        """
        _check_aggregates(one, named)
        self._one = one
        self._names = tuple(named)
        self._parts: Final = (one,) if one is not None else tuple(named.values())
        self.columns: Final = [part.argument for part in self._parts if part.argument is not None]
        """The arguments to compute for each row, in the order in which `add_to` takes them."""
        self.is_plain: Final = one is not None and type(one).result is Aggregate.result
        """Whether the state is also the result."""
        self.is_ordered: Final = any(part.holds and not isinstance(part, _Min) for part in self._parts)
        """Whether the result depends on the order of the records."""
        self.is_associative: Final = not any(type(part) is _Reduce for part in self._parts)
        """Whether states can be merged in any grouping. The function of `reduce` does not promise that."""
        self.has_lists: Final = any(part.holds == 2 for part in self._parts)
        """Whether a state can grow with the number of records, which makes each `join` expensive."""
        self._format = format
        typed = [
            part
            for part in self._parts
            if format is not None
            and format.is_typed
            and part.holds
            and part.argument is not None
            and part.argument.is_whole
        ]
        self.state_format: Final = format if one in typed and type(one) not in (_Collect, _Fold) else None
        """The input's format, if the state is a value of its declared type."""
        self._sent_typed = {part for part in typed if self.state_format or isinstance(part, _Reduce)}
        """The aggregates whose values are repartitioned in the input's format."""
        self._as_dicts = {
            part for part in typed if part not in self._sent_typed and not isinstance(part, _Min)
        }
        self._is_numeric = all(type(part) in (_Count, _Sum, _Average) for part in self._parts)
        self._row: Any = tuple if self._is_numeric else list
        """The type of rows. Tuples are cheaper, but only the format for numbers stores them as plain JSON."""
        self._to_dicts = _dict_maker(self._names)
        self._msgpack = format_of("msgpack", "value", "").exact

    def __repr__(self) -> str:
        if self._one is not None:
            return repr(self._one)
        return ", ".join(f"{name}={part}" for name, part in zip(self._names, self._parts, strict=True))

    # -- the rows of a batch ----------------------------------------------------------------------------------

    def begin(self) -> list[Partials]:
        """Return empty partials by key for each aggregate."""
        return [Counter() if type(part) is _Count else {} for part in self._parts]

    def add_to(self, partials: list[Partials], keys: Sequence[Any], columns: Sequence[Sequence[Any]]) -> None:
        """Add rows to the partials."""
        rest = iter(columns)
        for part, some in zip(self._parts, partials, strict=True):
            column = keys if part.argument is None else next(rest)
            if part in self._as_dicts:
                column = [msgspec.to_builtins(value, enc_hook=encode_hook) for value in column]
            part.add_to(some, keys, column)

    def end(self, partials: list[Partials]) -> tuple[list[Any], list[Any]]:
        """Return the keys and the partial of each."""
        if self._one is not None:
            return list(partials[0]), list(partials[0].values())
        keys = list(dict.fromkeys(chain.from_iterable(partials)))
        return keys, list(zip(*[map(some.get, keys) for some in partials], strict=True))

    def alone(self, row: Sequence[Any]) -> Any:
        """Return the partial of a single row, given its arguments. Return None if it adds nothing."""
        partials = self.begin()
        self.add_to(partials, [0], [[value] for value in row])
        found = self.end(partials)[1]
        return found[0] if found else None

    def combined(self, partial: Any, later: Any) -> Any:
        """Combine two partials of one key."""
        return self._pairwise(lambda part: part.combined, partial, later)

    def all_combined(self, partials: Sequence[Any]) -> Any:
        """Combine one or more partials of one key. Doing so in halves avoids quadratic time for lists."""
        if len(partials) == 1:
            return partials[0]
        middle = len(partials) // 2
        return self.combined(self.all_combined(partials[:middle]), self.all_combined(partials[middle:]))

    # -- repartitioning ---------------------------------------------------------------------------------------

    def packed(self, partial: Any) -> Any:
        """Return a partial in a form that MessagePack preserves, or raise SerializationError."""
        if partial is None or type(partial) is float or (type(partial) is int and partial.bit_length() < 64):
            return partial
        if self._sent_typed:
            partial = self._converted(partial, lambda format, values: format.encode(values))
        data = self._msgpack.encode_one(partial if self._one is not None else list(partial)) or b""
        return msgspec.msgpack.Ext(_TAGGED_CODE, data) if data.startswith(b"\xc1") else msgspec.Raw(data)

    def packed_pieces(self, partial: Any) -> list[Any]:
        """Pack a partial, splitting it into several if it is too large for one record."""
        packed = self.packed(partial)
        data: Any = packed.data if type(packed) is msgspec.msgpack.Ext else packed
        if type(data) not in (bytes, msgspec.Raw) or len(data) <= PARTIAL_BYTES_MAX:
            return [packed]
        if self._one is not None:
            front, back = self._one.split(partial)
        else:
            pairs = zip(self._parts, partial, strict=True)
            front, back = zip(
                *[(None, None) if one is None else part.split(one) for part, one in pairs], strict=True
            )
            back = None if all(one is None for one in back) else back
        return [packed] if back is None else self.packed_pieces(front) + self.packed_pieces(back)

    def unpacked(self, partial: Any) -> Any:
        """Return the partial for a result of `packed` that has been through MessagePack."""
        if type(partial) is msgspec.msgpack.Ext and partial.code == _TAGGED_CODE:
            partial = self._msgpack.decode_one(bytes(partial.data))
        if partial is None or not self._sent_typed:
            return partial
        return self._converted(partial, lambda format, values: format.decode(values))

    def _converted(self, partial: Any, convert: Callable[[Format, list[Any]], list[Any]]) -> Any:
        """Encode or decode the values in a partial that are sent in the input's format."""
        assert self._format is not None
        format, row = self._format.exact, [partial] if self._one is not None else list(partial)
        for index, (part, one) in enumerate(zip(self._parts, row, strict=True)):
            if one is not None and part in self._sent_typed:
                row[index] = list(convert(format, one)) if part.holds == 2 else convert(format, [one])[0]
        return row[0] if self._one is not None else row

    # -- states -----------------------------------------------------------------------------------------------

    def store_format(self, json: Format) -> Format:
        """Return the format of the states in the changelog. `json` is the untyped JSON format."""
        return numbers_format(json) if self._is_numeric else (self.state_format or json).exact

    def encoded_results(self, states: list[Any]) -> Bytes | None:
        """Return states that are also results as JSON, or None if they must be encoded by the sink."""
        if not self.is_plain:
            return None
        try:
            if self.state_format is not None:
                return self.state_format.encode(states)
            return [
                None if state is None else one for state, one in zip(states, json_column(states), strict=True)
            ]
        except (TypeError, ValueError):  # this is an error only if the result is written to a topic
            return None

    def join(self, states: list[Any], partials: list[Any]) -> list[Any]:
        """Return the next state of each key."""
        if self._one is not None:
            return self._one.join_all(states, partials)
        if not states:
            return []
        joined = [
            part.join_all(
                [None if state is None else state[number] for state in states],
                [partial[number] for partial in partials],
            )
            for number, part in enumerate(self._parts)
        ]
        rows = zip(*joined, strict=True)
        return list(rows if self._is_numeric else map(list, rows))

    def merge(self, state: Any, later: Any) -> Any:
        """Combine two states."""
        return self._pairwise(lambda part: part.merge, state, later)

    def remove(self, state: Any, partial: Any) -> Any:
        """Return the state after retracting the old value of a table's row."""
        if self._one is not None:
            return self._one.remove(state, partial)
        before = state or (None,) * len(self._parts)
        return self._row(
            old if new is None else part.remove(old, new)
            for part, old, new in zip(self._parts, before, partial, strict=True)
        )

    def _pairwise(
        self, method: Callable[[Aggregate], Callable[[Any, Any], Any]], one: Any, later: Any
    ) -> Any:
        if self._one is not None:
            return method(self._one)(one, later)
        return self._row(
            old if new is None else new if old is None else method(part)(old, new)
            for part, old, new in zip(self._parts, one, later, strict=True)
        )

    def check_tables(self) -> None:
        """Raise ConfigError if an aggregate cannot retract rows."""
        for part in self._parts:
            if type(part).remove is Aggregate.remove or (
                isinstance(part, _Reduce) and part._subtract is None
            ):
                Aggregate.remove(part, None, None)

    def results(self, states: list[Any]) -> list[Any]:
        """Return the output value for each state. None stays None."""
        if self.is_plain:
            return states
        if self._one is not None:
            result = self._one.result
            return [None if state is None else result(state) for state in states]
        if all(type(part).result is Aggregate.result for part in self._parts):
            rows = states
        else:
            rows = [
                None
                if state is None
                else [
                    None if one is None else part.result(one)
                    for part, one in zip(self._parts, state, strict=True)
                ]
                for state in states
            ]
        if has_none(rows):
            return [None if row is None else dict(zip(self._names, row, strict=True)) for row in rows]
        return self._to_dicts(rows)


def _dict_maker(names: Sequence[str]) -> Callable[[list[Any]], list[Any]]:
    """Compile a loop that converts rows to dicts. It is three times as fast as calling `zip` for each row."""
    if not names:
        return list
    keys = {f"n{number}": name for number, name in enumerate(names)}
    items = ", ".join(f"n{number}: v{number}" for number in range(len(names)))
    values = ", ".join(f"v{number}" for number in range(len(names)))
    loop: Callable[[list[Any]], list[Any]] = eval(f"lambda rows: [{{{items}}} for {values}, in rows]", keys)
    return loop
