"""The aggregate for `STRING_AGG(value, separator ORDER BY ...)` in a pull query."""

from collections.abc import Sequence

from streamlog.sql import syntax
from streamlog.sql.columns.sort import ordered
from streamlog.sql.typedefs import SqlValue
from streamlog.streams.for_sql.aggregates import Aggregate
from streamlog.streams.for_sql.rows import col


def with_sort_keys(call: syntax.Call) -> syntax.MakeStruct:
    """Return the argument for `OrderedStrings`: a struct of the value and its sort keys."""
    parts = (call.arguments[0], *(item.expression for item in call.order_by))
    fields = tuple((str(number), part) for number, part in enumerate(parts))
    return syntax.MakeStruct(fields, at=call.at, width=call.width)


class OrderedStrings(Aggregate):
    """A wrapper that sorts the non-NULL values of a group before another aggregate joins them."""

    name = "ordered strings"

    def __init__(self, of: Aggregate, order: Sequence[syntax.Order]) -> None:
        super().__init__(col)
        self._of, self._order = of, order

    def gather(self, values: list[SqlValue]) -> list[SqlValue]:
        return [tuple(row.values()) for row in values if row["0"] is not None]

    def join(self, state: list[SqlValue] | None, partial: list[SqlValue]) -> list[SqlValue]:
        return partial if state is None else state + partial

    def result(self, state: list[SqlValue]) -> SqlValue:
        if not state:
            return None
        values, *keys = map(list, zip(*state, strict=True))
        return self._of.result(self._of.gather([values[row] for row in ordered(keys, self._order)]))
