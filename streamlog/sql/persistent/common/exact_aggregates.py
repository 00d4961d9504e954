"""Aggregates over types that JSON cannot represent, for persistent and push queries.

    MAX(price)    state "12.35", next value 9.50    -->    12.35, although "9.50" sorts higher as a string

The state stores such values as strings. Aggregates that add or compare them receive them as their SQL types.
"""

from collections import Counter
from collections.abc import Sequence
from itertools import cycle
from typing import Final

import msgspec

from streamlog.dates import datetime
from streamlog.sql.formats.column_decoders import from_json, parsed_strings
from streamlog.sql.functions.aggregates import SqlAggregate
from streamlog.sql.functions.types import SqlType, cast, text_of, widened
from streamlog.sql.functions.zone_marks import CLOCK_TYPES, with_offsets, without_zone
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.aggregates import Aggregate, AggregateState, Partial
from streamlog.streams.for_sql.rows import Selector, types_in

STORED_AS_STRINGS: Final = ("DECIMAL", "BYTES", "DATE", "TIME", "TIMESTAMP", "INTERVAL")
"""Types whose values are stored as strings in a state store."""
_IN_ORDER: Final = ("DATE", "TIME", "TIMESTAMP")
"""Types whose strings sort in the same order as their values."""


def needs_values(about: SqlAggregate, types: Sequence[SqlType]) -> bool:
    """Return whether an aggregate needs typed values for these arguments instead of the stored strings."""
    names = [type.name for type in types]
    if about.name == "HISTOGRAM":  # Its keys are formatted differently from JSON.
        return names[0] in (*_IN_ORDER, "BOOLEAN")
    if about.name == "STRING_AGG_DISTINCT":
        return names[0] in STORED_AS_STRINGS
    if about.name in ("COLLECT_SET", "TOPKDISTINCT", "MODE") and names[0] in CLOCK_TYPES:
        return True  # A time with a zone has another string than the same time without one.
    if len(names) == 1 and names[0] in _IN_ORDER:
        return False
    return (about.takes_numbers or about.compares or len(names) > 1) and not set(names).isdisjoint(
        STORED_AS_STRINGS
    )


def read_back(column: Column, type: SqlType) -> Column:
    """Convert a column of stored states to values of the given type."""
    if not type.contains(*STORED_AS_STRINGS):
        return column
    return parsed_strings(column, type) or from_json(column, widened(type))


def restored(column: Column, type: SqlType) -> Column:
    """Convert stored values like `read_back`, but keep the scale of decimals, and the values of other types."""
    if not type.contains(*STORED_AS_STRINGS):
        return column
    if type.name == "TIMESTAMP" and datetime in types_in(column):
        column = list(map(without_zone, column))
    pairs = zip(column, read_back(column, widened(type, None)), strict=True)
    return [old if new is None or isinstance(old, (int, float)) else new for old, new in pairs]


class TypedAggregate(Aggregate):
    """A wrapper that passes typed values to another aggregate and stores its state as strings."""

    def __init__(self, of: Aggregate, argument: Selector, types: Sequence[SqlType]) -> None:
        """Wrap the aggregate `of`, whose arguments have the given `types`."""
        super().__init__(argument)
        self.name, self.holds = of.name, 2 if of.holds == 2 else 0
        self.commutes = of.commutes
        # Drop the precision of the types, because a sum can have more digits than its operands.
        self._of, self._types = of, [SqlType(type.name) for type in types]
        self._has_times = any(type.contains(*CLOCK_TYPES) for type in types)

    def gather(self, values: list[SqlValue]) -> Partial:
        return self._stored(self._of.gather(values))

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        return self._stored(self._of.join(self._read(state), self._read(partial)))

    def combined(self, partial: Partial, later: Partial) -> Partial:
        return self._stored(self._of.combined(self._read(partial), self._read(later)))

    def split(self, partial: Partial) -> tuple[Partial, Partial]:
        return self._of.split(partial)

    def merge(self, state: AggregateState, later: AggregateState) -> AggregateState:
        return self._stored(self._of.merge(self._read(state), self._read(later)))

    def remove(self, state: AggregateState, partial: Partial) -> AggregateState:
        return self._stored(self._of.remove(self._read(state), self._read(partial)))

    def result(self, state: AggregateState) -> SqlValue:
        return self._stored(self._of.result(self._read(state)))

    def _stored(self, state: AggregateState) -> AggregateState:
        return msgspec.to_builtins(with_offsets([state])[0] if self._has_times else state)

    def _read(self, state: AggregateState) -> AggregateState:
        """Convert a stored state to typed values.

        The state is a single value, a list (of values of one argument, or of one value per argument), or a
        dict that counts the occurrences of each string.
        """
        if isinstance(state, dict):
            counts: Counter[str] = Counter()
            for text, count in state.items():
                counts[text_of(_value(text, self._types[0]))] += count
            return counts
        if isinstance(state, (list, tuple)):
            return [_value(value, type) for value, type in zip(state, cycle(self._types), strict=False)]
        return _value(state, self._types[0])


def _value(value: SqlValue, type: SqlType) -> SqlValue:
    if isinstance(value, list) and type.name in CLOCK_TYPES:  # a value of MODE and its count
        return [_value(item, type) for item in value]
    if type.name == "BYTES" or (type.name in CLOCK_TYPES and isinstance(value, str)):
        return read_back([value], type)[0]
    return cast(value, type) if isinstance(value, str) and type.name != "STRING" else value
