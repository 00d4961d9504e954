"""GROUP BY in a persistent or push query that has no subqueries. `group_states.py` describes the state.

Under ksqlDB's rules, NULL in the only grouping column is no group, and a group without rows remains with a count of 0.
If the query has an aggregate that ksqlDB does not support on tables, such as MAX, that group is deleted all the same.
"""

from decimal import Decimal
from itertools import compress
from typing import Any, Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.plan import Plan
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.declarations import Declaration
from streamlog.sql.persistent.catalogue.keys import IN_KEYS
from streamlog.sql.persistent.common.group_states import GroupStates, retraction_error, with_null_key
from streamlog.sql.persistent.common.outputs import as_declared_number
from streamlog.sql.persistent.common.row_expressions import RowExpressions
from streamlog.sql.persistent.common.volatility import is_deterministic
from streamlog.sql.persistent.common.windows import windows_of
from streamlog.sql.persistent.simple.having import add_having
from streamlog.sql.typedefs import Block, Column
from streamlog.streams.for_sql.aggregates import AggregateState
from streamlog.streams.for_sql.programs import AnyStream, AnyTable, StreamOrTable, Table
from streamlog.streams.for_sql.rows import ColumnFunction, has_none, read_only
from streamlog.streams.for_sql.steps import add_aggregation
lazy from streamlog.streams.for_sql.programs import Batch

STORE: Final = "groups"
NULL_STORE: Final = "null-group"
"""The store for the records without a key, if a query groups by the record key."""


class GroupBy:
    """The grouping and aggregation of one query."""

    def __init__(
        self,
        plan: Plan,
        rows: RowExpressions,
        target: Declaration,
        store: str,
        is_by_key: bool,
        is_standard: bool,
        is_ksqldb: bool,
        is_total: bool,
    ) -> None:
        """Set up the grouping.

        `is_by_key` is true if the query groups by the existing record key, and `is_total` if it has no GROUP BY.
        """
        self._is_total = is_total
        self._plan = plan
        self._rows = rows
        self._store = store
        self._is_by_key = is_by_key
        self._is_standard = is_standard
        self._window = window = plan.query.window
        if window is not None and window.grace_ms is None and is_ksqldb and plan.query.emit == "FINAL":
            self._window = replace(window, grace_ms=0)
        self._encode = target.encoder(keeps_zones=True)
        by_name = dict(zip(target.order, plan.selected, strict=True))
        self._values = [
            as_declared_number(
                value := by_name[name].expression, plan.results.check(value).type, target.types[name]
            )
            for name in target.value_names
        ]
        self._drops_null_keys = target.drops_null_keys
        self._used = plan.results.used(self._values)
        """The grouping values and aggregates that the result columns refer to."""
        self._used_by_having = [] if plan.having is None else plan.results.used([plan.having])

    # -- rows to states --------------------------------------------------------------------------------------

    def table(self, of: StreamOrTable) -> AnyTable:
        """Group and aggregate a stream or table, and return the table of states."""
        plan = self._plan
        query = self._plan.query
        rows = self._rows
        is_table = isinstance(of, Table)
        is_final = query.emit == "FINAL"
        is_standard = is_table and (self._is_standard or deletes_empty_groups(plan))
        types = [plan.rows.check(group).type for group in plan.groups]
        self._states = GroupStates(
            rows,
            types,
            [(call, [plan.rows.check(argument).type for argument in call.arguments]) for call in plan.calls],
            query.window,
            stored={
                number: rows.group_value(group)
                for number, group in enumerate(plan.groups)
                if (len(types) == 1 and types[0].name not in IN_KEYS) or rows.may_have_zones(group)
            },
            is_table=is_table,
            is_standard=is_standard,
        )
        key = None
        if not self._is_by_key:  # As in a join, the key is NULL if any part is, and the row is then dropped.
            by = rows.group_key(plan.groups, self._drops_null_keys and len(plan.groups) > 1)
            keeps_null = query.is_distinct or (self._is_standard and not self._drops_null_keys)
            key = ColumnFunction(with_null_key(by) if keeps_null else by, "group_by")
        has_one_group = all(isinstance(group, syntax.Literal) for group in plan.groups)
        table = add_aggregation(
            of,
            self._store,
            self._states.aggregates,
            key,
            of.key_format if key is None else of.program.key_format(None),
            None if self._window is None else windows_of(plan.text, self._window, is_read=not is_final),
            counter=self._states.counter if is_standard and not has_one_group else None,
            is_net=is_standard,
            is_total=self._is_total and self._window is None,
        )
        return table.emit("final") if is_final else table

    # -- states to results -----------------------------------------------------------------------------------

    def changes(self, of: StreamOrTable) -> AnyStream:
        """Group and aggregate a stream or table, and return the serialized changes of the result."""
        table = self.table(of)
        condition = self._plan.having
        if (
            condition is not None
            # A function that can give another result for an old state does not show whether that was written.
            and (is_deterministic(condition) or self._plan.query.emit == "FINAL")
        ):
            return add_having(table, self._satisfied).to_stream().batches(self.selected, value="bytes")
        return table.to_stream().batches(self.results, value="bytes")

    @read_only
    def results(self, batch: Batch) -> list[bytes | None]:
        """Convert a batch of states to serialized result rows, applying HAVING. None is a tombstone."""
        values = self.selected(batch)
        if self._plan.having is None:
            return values
        included = self._satisfied(batch.stored_keys, batch.records)
        return [value if is_in else None for value, is_in in zip(values, included, strict=True)]

    @read_only
    def selected(self, batch: Batch) -> list[bytes | None]:
        """Convert a batch of states like `results`, but without HAVING."""
        keys = batch.stored_keys
        states = batch.records
        if not has_none(states):
            return self._serialized(keys, states)
        exists = [state is not None for state in states]
        values = iter(self._serialized(list(compress(keys, exists)), list(compress(states, exists))))
        return [next(values) if has_state else None for has_state in exists]

    def _serialized(self, keys: list[bytes | None], states: list[AggregateState]) -> list[bytes | None]:
        if not states:
            return []
        size = len(states)
        found = self._columns(keys, states, self._used)
        values = self._encode([self._result(value, found, size) for value in self._values], size)
        if self._plan.query.is_distinct:
            # Over a table, the last row with these values may have been deleted.
            counts = self._states.row_counts(states)
            values = [value if count else None for value, count in zip(values, counts, strict=True)]
        return values

    def _satisfied(self, keys: list[bytes | None], states: list[AggregateState]) -> list[bool]:
        """Return whether each group satisfies HAVING."""
        plan = self._plan
        assert plan.having is not None
        found = self._columns(keys, states, self._used_by_having)
        return [result is True for result in plan.results.compute(plan.having, found, len(states))]

    def _columns(self, keys: list[bytes | None], states: list[AggregateState], names: list[str]) -> Block:
        return self._states.key_columns(keys, names) | self._states.state_columns(states, names)

    def _result(self, expression: syntax.Expression, found: dict[str, Any], size: int) -> Column:
        """Compute a result column. The average of decimals is written as a string, or as a number if rounded."""
        results = self._plan.results
        column = results.compute(expression, found, size)
        is_rounded = isinstance(expression, syntax.Call) and expression.name == "ROUND"
        if is_rounded and results.check(expression).type.name == "DOUBLE":
            return [float(value) if isinstance(value, Decimal) else value for value in column]
        return column


def deletes_empty_groups(plan: Plan) -> bool:
    """Return whether a query on a table has an aggregate that ksqlDB does not allow there."""
    return any(call.about.for_tables is None and not call.aggregate.can_retract for call in plan.calls)


def limits_count(having: syntax.Expression | None) -> bool:
    """Return whether HAVING has an upper limit for a count, as in `COUNT(*) = 1`.

    A group can enter and leave such a result within one batch, so the query must write every update.
    """
    for part in () if having is None else parts_of(having):
        limited: list[syntax.Expression] = []
        if isinstance(part, (syntax.Between, syntax.In)):
            limited = [part.operand]
        elif isinstance(part, syntax.Binary):
            limited = [part.left] * (part.operator in ("=", "<", "<="))
            limited += [part.right] * (part.operator in ("=", ">", ">="))
        if any(
            isinstance(call, syntax.Call) and "COUNT" in call.name
            for side in limited
            for call in parts_of(side)
        ):
            return True
    return False


def check_tables(plan: Plan) -> None:
    """Raise SqlError if an aggregate cannot retract the updated rows of a table."""
    for call in plan.calls:
        if message := retraction_error(call):
            raise error_at(plan.text, call.arguments[0].at, call.arguments[0].width, message)
