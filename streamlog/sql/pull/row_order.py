"""Give aggregates such as LATEST_BY_OFFSET the rows of several partitions in the order of a persistent query.

A scan returns partitions in any order, so it adds the hidden column `ROW_ORDER`. Subqueries and joins pass that on,
and each aggregate sorts the values that it keeps.
"""

from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.plan import AggregateCall
from streamlog.sql.functions.aggregates import IN_ROW_ORDER
from streamlog.sql.functions.identity import comparable
from streamlog.sql.functions.types import BIGINT
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.aggregates import Aggregate, Partials
from streamlog.streams.for_sql.rows import Key

type Pairs = list[tuple[SqlValue, int]]
"""Values, each with its `ROW_ORDER`."""
_ORDER: Final = itemgetter(1)


def in_row_order(call: AggregateCall, order: syntax.Expression) -> AggregateCall:
    """Make a call take its values sorted by `order`, if its result depends on their order."""
    if call.about.name not in IN_ROW_ORDER:
        return call
    arguments, types = (*call.arguments, order), (*call.types, BIGINT)
    is_single = call.about.name.endswith("_BY_OFFSET") and int not in map(type, call.constants)
    aggregate = _FirstOrLast(call) if is_single else InRowOrder(call)
    return replace(call, aggregate=aggregate, arguments=arguments, types=types)


class InRowOrder(Aggregate):
    """An aggregate of pairs. Its state has the sorted pairs that can still affect the result of the original call."""

    def __init__(self, call: AggregateCall) -> None:
        super().__init__()
        name, self._call = call.about.name, call
        self._keeps_nulls = False in call.constants
        self._is_distinct = name in ("COLLECT_SET", "STRING_AGG_DISTINCT")
        limit = next((constant for constant in call.constants if type(constant) is int), None)
        count = limit or 1
        ends = {"EARLIEST_BY_OFFSET": slice(count), "LATEST_BY_OFFSET": slice(-count, None)}
        self._kept = ends.get(name, slice(limit))

    def gather(self, values: Pairs) -> Pairs:
        pairs = values if self._keeps_nulls else [pair for pair in values if pair[0] is not None]
        pairs = sorted(pairs, key=_ORDER)
        if self._is_distinct:
            keys = comparable([value for value, _ in pairs])
            first = dict(zip(reversed(keys), reversed(pairs), strict=True))
            pairs = [first[key] for key in dict.fromkeys(keys)]
        return pairs[self._kept]

    def join(self, state: Pairs | None, partial: Pairs) -> Pairs:
        return partial if state is None else self.gather(state + partial)

    def result(self, state: Pairs) -> SqlValue:
        if not state:
            return self._call.about.of_nothing
        of = self._call.aggregate
        return of.result(of.join(None, of.gather([value for value, _ in state])))


class _FirstOrLast(InRowOrder):
    """The fast path for a single value. Its state is one pair."""

    def add_to(self, partials: Partials, keys: Sequence[Key], column: Column) -> None:
        is_last, keeps_nulls = self._call.about.name == "LATEST_BY_OFFSET", self._keeps_nulls
        for key, pair in zip(keys, column, strict=True):
            if pair[0] is not None or keeps_nulls:
                kept = partials.get(key)
                if kept is None or (pair[1] >= kept[1]) is is_last:
                    partials[key] = pair

    def result(self, state: Any) -> SqlValue:
        return state[0]
