"""The keys and states of a GROUP BY: which `streams` aggregates compute them, and how they become columns.

    GROUP BY page          key "/cart"             state of one aggregate: stored directly
    GROUP BY page, city    key ["/cart","Oulu"]    state of several: [2, 7]

Grouping values are read back from the key, so the state holds only aggregates, and an updated table row
contributes nothing that cannot be retracted. If a grouping value cannot be read back, the state stores the
value as well.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from streamlog.sql import syntax
from streamlog.sql.columns.plan import AggregateCall
from streamlog.sql.formats.column_decoders import conformed
from streamlog.sql.functions.aggregates import COUNT_ROWS, numbers_only
from streamlog.sql.functions.fitting import comparable_column
from streamlog.sql.functions.identity import storable
from streamlog.sql.functions.table_accumulators import exact_total
from streamlog.sql.functions.types import ANY, DECIMAL, TEMPORAL, SqlType, text_of, widened
from streamlog.sql.functions.zone_marks import CLOCK_TYPES, with_offsets
from streamlog.sql.parsing.tree_transforms import fingerprint
from streamlog.sql.persistent.catalogue.keys import KeyLayout
from streamlog.sql.persistent.common.exact_aggregates import TypedAggregate, needs_values, read_back, restored
from streamlog.sql.persistent.common.row_expressions import RowExpressions, StreamExpression
from streamlog.sql.typedefs import Block, Column, SqlValue
from streamlog.streams.for_sql.aggregates import (
    Aggregate,
    Aggregates,
    AggregateState,
    OfSorted,
    Partial,
    count,
)
from streamlog.streams.for_sql.rows import described, has_none
from streamlog.values.keys import NULL_KEY


class _GroupValue(Aggregate):
    """An aggregate that stores the grouping value when its type cannot be recovered from the key."""

    name = "group"
    holds = 1
    commutes = True

    def gather(self, values: list[SqlValue]) -> Partial:
        return values[-1]

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        return partial

    def remove(self, state: AggregateState, partial: Partial) -> AggregateState:
        return state


class GroupAggregates(Aggregates):
    """The `streams` aggregates of a GROUP BY, which know what they compute."""

    groups: GroupStates


class GroupStates:
    """The aggregates of one GROUP BY.

    Attributes:
        aggregates: The `streams` aggregates.
        counter: The position of the one that counts the rows.
        names: Their names. The first ones belong to `calls`.
        stored: The name of the aggregate that holds each stored grouping value, by column.
    """

    def __init__(
        self,
        rows: RowExpressions,
        key_types: Sequence[SqlType],
        calls: Sequence[tuple[AggregateCall, Sequence[SqlType]]],
        window: syntax.Window | None,
        *,
        stored: Mapping[int, StreamExpression],
        is_table: bool,
        is_standard: bool,
    ) -> None:
        """Choose the aggregates.

        Args:
            rows: The compiler of expressions over the input.
            key_types: The type of each grouping expression.
            calls: The aggregate calls, each with the types of its arguments.
            window: The WINDOW clause.
            stored: The grouping values to keep in the state, by position.
            is_table: Whether rows can be retracted.
            is_standard: Whether a SUM is NULL again, rather than 0, once all its values have been retracted.
        """
        self._rows = rows
        self._is_table = is_table
        self._is_standard = is_standard
        self.calls = [call for call, _ in calls]
        self._arguments: dict[Any, StreamExpression] = {}
        window_ms = None if window is None else 0 if window.kind == "SESSION" else window.size_ms
        self._keys = KeyLayout(
            tuple((f"group {number}", widened(type)) for number, type in enumerate(key_types)),
            window_ms=window_ms,
            calendar=None if window is None else window.calendar,
        )
        self.stored = {f"group {number}": f"group{number or ''}" for number in stored}
        parts = {f"a{number}": self._aggregate(*call) for number, call in enumerate(calls)}
        for part, call in zip(parts.values(), self.calls, strict=True):
            part.arguments = described(constants=list(call.constants))
        parts |= {self.stored[f"group {number}"]: _GroupValue(value) for number, value in stored.items()}
        counts = [number for number, call in enumerate(self.calls) if call.about is COUNT_ROWS]
        self.counter = counts[0] if counts else len(parts)
        if not counts:
            parts["n"] = count()  # The group must exist even if all its values are NULL.
        self.names = list(parts)
        single = parts.popitem()[1] if len(parts) == 1 else None
        has_sessions = window is not None and window.kind == "SESSION"
        self.aggregates = GroupAggregates(
            single, parts, is_table=is_table, allows_members=not has_sessions, emits_states=True
        )
        self.aggregates.groups = self

    def _argument(self, expression: syntax.Expression) -> StreamExpression:
        """Compile an argument. Aggregates that get the same object share its evaluation."""
        known = fingerprint(expression)
        if known not in self._arguments:
            self._arguments[known] = self._rows.of(expression)
        return self._arguments[known]

    def _aggregate(self, call: AggregateCall, types: Sequence[SqlType]) -> Aggregate:
        about = call.about
        if not call.arguments:
            return about.make(None, *call.constants)
        given = list(map(self._argument, call.arguments))
        is_exact = needs_values(about, types)
        takes_numbers = call.takes_numbers and not all(map(self._rows.are_numbers, call.arguments))
        compared = self._in_state(types[0]) if self._rows.are_numbers(call.arguments[0]) else types[0]
        is_mixed = types[0].may_have_fractions or types[0].name == ANY
        keeps_zones = call.type.contains(*CLOCK_TYPES)
        has_floats = is_mixed or types[0].name == "DOUBLE"
        has_own_state = self._is_table and (
            is_sorted(call) or ((self._is_standard or has_floats) and about.name in ("SUM", "AVG"))
        )
        """Whether the state can hold values of any type."""

        def compute(rows: list[Any]) -> list[Any]:
            columns = [argument.compute(rows) for argument in given]
            if takes_numbers:
                columns = [numbers_only(column, type) for column, type in zip(columns, types, strict=True)]
            elif about.compares:  # Undeclared columns may hold values of other types.
                is_checked = compared.name == ANY or (
                    compared.is_from_text and compared.name in (*TEMPORAL, "INTERVAL")
                )
                column = comparable_column(columns[0], compared) if is_checked else columns[0]
                columns[0] = list(conformed(column, compared))
            if about.name == "STRING_AGG":
                columns = [[None if value is None else text_of(value) for value in columns[0]]]
            elif not is_exact and not has_own_state:
                columns = [storable(with_offsets(column) if keeps_zones else column) for column in columns]
            if len(columns) == 1:
                return columns[0]
            return [None if None in row else row for row in zip(*columns, strict=True)]

        is_plain = (
            not is_exact
            and len(given) == 1
            and not takes_numbers
            and call.type.name in ("BIGINT", "INTEGER", "DOUBLE")
        )
        selector = given[0] if is_plain else StreamExpression(", ".join(map(repr, given)), compute)
        if self._is_table and about.for_tables is not None:  # JSON can represent the states of these.
            return about.for_tables(selector, *call.constants)
        if has_own_state and not is_sorted(call):
            is_average = about.name == "AVG"
            return exact_total(
                selector, types[0], is_average, is_mixed, not (is_average or self._is_standard)
            )
        made = about.make(selector, *call.constants)
        return TypedAggregate(made, selector, types) if is_exact and not has_own_state else made

    def _in_state(self, type: SqlType) -> SqlType:
        """Return a type without the limit on the digits of decimals, which a sum can exceed.

        Over a stream, decimals also keep their own scale, as in a pull query. Over a table, that would make the
        scale depend on retracted rows.
        """
        return widened(type) if self._is_table else widened(type, None)

    def key_columns(self, keys: Sequence[Any], used: Collection[str]) -> Block:
        """Return the grouping values and window bounds among `used` that are read from record keys."""
        names = [name for name in used if name not in self.stored]
        if len(self._keys.columns) != 1 or "group 0" not in names or NULL_KEY not in b"".join(keys):
            return self._keys.read(keys, names)
        found = self._keys.read([key.removeprefix(NULL_KEY) for key in keys], names)
        pairs = zip(keys, found["group 0"], strict=True)
        return found | {"group 0": [None if key.startswith(NULL_KEY) else value for key, value in pairs]}

    def grouping_values(self, key: bytes) -> Block:
        """Return all grouping values of one key without a window."""
        keys = KeyLayout(self._keys.columns)
        return keys.read([None if key == NULL_KEY else key], keys.names)

    def state_columns(self, states: list[AggregateState], used: Collection[str]) -> Block:
        """Return the other columns among `used`, given the states."""
        results = dict(zip(self.names, self.aggregates.result_columns(states), strict=True))
        block: Block = {
            name: restored(results[part], self._keys.types[name])
            for name, part in self.stored.items()
            if name in used
        }
        for number, call in enumerate(self.calls):
            if f"aggregate {number}" not in used:
                continue
            type = DECIMAL if is_decimal_average(call) else self._in_state(call.type)
            column = read_back(results[f"a{number}"], type)
            if call.about.of_nothing is not None and has_none(column):
                column = [call.about.of_nothing if value is None else value for value in column]
            block[f"aggregate {number}"] = column
        return block

    def row_counts(self, states: list[AggregateState]) -> Column:
        """Return the number of rows in each group."""
        return self.aggregates.as_columns(states)[self.counter]


def with_null_key(key: StreamExpression) -> StreamExpression:
    """Give NULL a record key, so that it forms a group."""

    def compute(rows: list[Any]) -> list[Any]:
        column = key.compute(rows)
        return [NULL_KEY if value is None else value for value in column] if has_none(column) else column

    return StreamExpression(repr(key), compute)


def is_decimal_average(call: AggregateCall) -> bool:
    """Return whether an aggregate's results are decimals although its type is DOUBLE."""
    return call.about.name in ("AVG", "AVG_DISTINCT") and call.types[0].name == "DECIMAL"


def is_sorted(call: AggregateCall) -> bool:
    """Return whether an aggregate over a table keeps the sorted values of each group."""
    return call.about.for_tables is None and isinstance(call.aggregate.with_members(True), OfSorted)


def retraction_error(call: AggregateCall) -> str | None:
    """Return a message if an aggregate cannot retract the updated rows of a table, or else None."""
    if call.about.for_tables is not None or call.aggregate.with_members(True).can_retract:
        return None
    function = call.about.name + (" with these arguments" if call.about.name.startswith("COLLECT") else "")
    return (
        f"{function} is not supported on a table because it depends on the order of the rows and cannot retract "
        "updated ones. Use MIN, MAX or ARG_MAX, or, to aggregate over the full history, create a stream on the "
        "table's topic and group that instead"
    )
