"""GROUP BY for persistent and push queries: build a `streams` aggregation and convert its states to rows.

    GROUP BY page          key "/cart"             state of one aggregate: stored directly
    GROUP BY page, city    key ["/cart","Oulu"]    state of several: {"a0": 2, "a1": 7}

Grouping values are read back from the key, so the state holds only aggregates, and an updated table row
contributes nothing that cannot be retracted. If a grouping value's type is unknown, the state stores the
value as well.
"""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any

from streamlog.sql import syntax
from streamlog.sql.columns.decoding import conformed
from streamlog.sql.columns.plan import Folded, Plan
from streamlog.sql.functions.aggregates import AGGREGATES, COUNT_ROWS, numbers_only
from streamlog.sql.functions.identity import storable
from streamlog.sql.functions.types import DECIMAL, text_of
from streamlog.sql.lexer import error_at
from streamlog.sql.persistent.declarations import Declared
from streamlog.sql.persistent.exact_folds import ExactFold, needs_values, read_back
from streamlog.sql.persistent.joins import GRACE_MS
from streamlog.sql.persistent.keys import IN_KEYS, Keys
from streamlog.sql.persistent.row_expressions import Computed, RowExpressions
from streamlog.streams.rows.expressions import col
from streamlog.streams.rows.rows import has_none
from streamlog.streams.rows.windows import hopping, tumbling
from streamlog.streams.steps.aggregates import Aggregate, count
from streamlog.streams.steps.sessions import session
from streamlog.streams.table import Table

if TYPE_CHECKING:
    from streamlog.streams.rows.windows import Windows
    from streamlog.streams.steps.processing import Batch


class _GroupValue(Aggregate):
    """An aggregate that stores the grouping value when its type cannot be recovered from the key."""

    name = "group"
    holds = 1

    def gather(self, values: list[Any]) -> Any:
        return values[-1]

    def join(self, state: Any, partial: Any) -> Any:
        return partial

    def remove(self, state: Any, partial: Any) -> Any:
        return state


class Groups:
    """The grouping and aggregation of one query."""

    def __init__(self, plan: Plan, rows: RowExpressions, target: Declared, is_by_key: bool) -> None:
        """Set up the grouping. `is_by_key` is true if the query groups by the existing record key."""
        self._plan, self._rows, self._is_by_key = plan, rows, is_by_key
        types = [plan.rows.check(one).type for one in plan.groups]
        self._stores_group = len(types) == 1 and types[0].name not in IN_KEYS
        window = plan.query.window
        window_ms = None if window is None else 0 if window.kind == "SESSION" else window.size_ms
        self._keys = Keys(
            tuple((f"group {number}", type) for number, type in enumerate(types)), window_ms=window_ms
        )
        self._encode = target.encoder()
        by_name = dict(zip(plan.names, plan.selected, strict=True))
        # A legacy entry selects its window bounds only once it has been migrated.
        self._values = [by_name[name].expression for name in target.value_names if name in by_name]
        self._drops_null_keys = target.drops_null_keys
        having = [] if plan.having is None else [plan.having]
        self._used = plan.results.used([*self._values, *having])
        """The grouping values and aggregates that the result columns and HAVING refer to."""

    # -- rows to states --------------------------------------------------------------------------------------

    def table(self, of: Any) -> Any:
        """Group and aggregate a stream or table, and return the table of states."""
        plan, query = self._plan, self._plan.query
        is_table = isinstance(of, Table)
        if self._is_by_key:
            grouped = of.group_by_key()
        else:  # Like the key of a join, the key is NULL if any part is, and `streams` then drops the row.
            grouped = of.group_by(self._rows.key(plan.groups, self._drops_null_keys and len(plan.groups) > 1))
        if query.window is not None:
            grouped = grouped.window(windows_of(plan.text, query.window))
        parts = {f"a{number}": self._aggregate(fold, is_table) for number, fold in enumerate(plan.folds)}
        if self._stores_group:
            parts["group"] = _GroupValue(self._rows.key(plan.groups))
        if not any(fold.about is COUNT_ROWS for fold in plan.folds):
            parts["n"] = count()  # The group must exist even if all its values are NULL.
        if len(parts) > 1:
            table = grouped.aggregate("groups", **parts)
        else:
            table = grouped.aggregate("groups", *parts.values())
        self._only = None if len(parts) > 1 else next(iter(parts))
        return table.emit("final") if query.emit == "FINAL" else table

    def _aggregate(self, fold: Folded, is_table: bool) -> Aggregate:
        if not fold.arguments:
            return fold.about.make(None, *fold.constants)
        given = [self._rows.of(one) for one in fold.arguments]
        types = [self._plan.rows.check(one).type for one in fold.arguments]
        about = fold.about
        for_tables = about.for_tables if is_table else None
        is_exact = needs_values(about, types)
        takes_numbers = fold.takes_numbers and not all(map(self._rows.are_numbers, fold.arguments))

        def compute(rows: list[Any]) -> list[Any]:
            columns = [one._compute(rows) for one in given]
            if takes_numbers:
                columns = [numbers_only(column, type) for column, type in zip(columns, types, strict=True)]
            elif about.compares:  # Undeclared columns may hold values of other types.
                columns[0] = list(conformed(columns[0], types[0]))
            if about.name == "STRING_AGG":
                columns = [[None if one is None else text_of(one) for one in columns[0]]]
            elif not is_exact:
                columns = [storable(column) for column in columns]
            if len(columns) == 1:
                return columns[0]
            return [None if None in row else row for row in zip(*columns, strict=True)]

        is_plain = (
            not is_exact
            and len(given) == 1
            and not takes_numbers
            and fold.type.name in ("BIGINT", "INTEGER", "DOUBLE")
        )
        selector = given[0] if is_plain else Computed(", ".join(map(repr, given)), compute)
        if for_tables is not None:  # These aggregates have states that JSON can represent.
            return for_tables(selector, *fold.constants)
        made = about.make(selector, *fold.constants)
        return ExactFold(made, selector, types) if is_exact else made

    def state_of_before(self, state: list[Any]) -> Any:
        """Convert a legacy state, which starts with the grouping value. See `migration`."""
        group, *parts = state
        if self._stores_group:
            parts.append(group)
        if not any(fold.about is COUNT_ROWS for fold in self._plan.folds):
            parts.append(1)  # This only marks the group as present; streams never decrement it.
        return parts if self._only is None else parts[0]

    # -- states to results -----------------------------------------------------------------------------------

    def results(self, batch: Batch) -> list[bytes | None]:
        """Convert a batch of states to serialized result rows. None is a tombstone."""
        plan, states = self._plan, batch.records
        size = len(states)
        found = self._keys.read(batch.stored_keys, self._used)
        if self._stores_group and "group 0" in self._used:
            found["group 0"] = self._column(states, "group")
        for number, fold in enumerate(plan.folds):
            is_decimal = fold.about.name in ("AVG", "AVG_DISTINCT") and fold.types[0].name == "DECIMAL"
            column = read_back(self._column(states, f"a{number}"), DECIMAL if is_decimal else fold.type)
            if fold.about.of_nothing is not None and has_none(column):
                column = [fold.about.of_nothing if one is None else one for one in column]
            found[f"aggregate {number}"] = column
        values = self._encode([self._result(one, found, size) for one in self._values], size)
        if plan.having is not None:
            chosen = plan.results.compute(plan.having, found, size)
            values = [value if one is True else None for value, one in zip(values, chosen, strict=True)]
        if plan.query.is_distinct:  # Over a table, the last row with these values may have been deleted.
            counts = self._column(states, "n")
            values = [value if count else None for value, count in zip(values, counts, strict=True)]
        if has_none(states):
            return [None if state is None else value for value, state in zip(values, states, strict=True)]
        return values

    def _result(self, expression: syntax.Expression, found: dict[str, Any], size: int) -> Sequence[Any]:
        """Compute a result column. The average of decimals is written as a string, or as a number if rounded."""
        results = self._plan.results
        column = results.compute(expression, found, size)
        is_rounded = isinstance(expression, syntax.Call) and expression.name == "ROUND"
        if is_rounded and results.check(expression).type.name == "DOUBLE":
            return [float(one) if isinstance(one, Decimal) else one for one in column]
        return column

    def _column(self, states: list[Any], name: str) -> Sequence[Any]:
        """Extract one named component from each state."""
        if name == self._only:
            return states
        if has_none(states):
            return [None if state is None else state[name] for state in states]
        return [state[name] for state in states]


def windows_of(text: str, window: syntax.Window) -> Windows:
    """Convert a WINDOW clause to a `streams` window definition.

    Raises:
        SqlError: RETENTION is less than SIZE plus GRACE PERIOD, or ADVANCE BY is out of range.
    """
    grace_ms, retention_ms = window.grace_ms, window.retention_ms
    if retention_ms is not None:
        spare_ms = retention_ms - window.size_ms
        if spare_ms < (grace_ms or 0):
            message = "RETENTION must be at least SIZE plus GRACE PERIOD"
            raise error_at(text, window.at, window.width, message)
        grace_ms = min(GRACE_MS, spare_ms) if grace_ms is None else grace_ms
    if grace_ms is None:
        grace_ms = GRACE_MS
    if window.kind == "SESSION":
        return session(gap_ms=window.size_ms, grace_ms=grace_ms)
    keep = {} if retention_ms is None else {"keep": f"{retention_ms}ms"}
    if window.kind == "HOPPING":
        if window.advance_ms is None or not 0 < window.advance_ms <= window.size_ms:
            raise error_at(text, window.at, window.width, "ADVANCE BY must be positive and at most SIZE")
        return hopping(size_ms=window.size_ms, advance_ms=window.advance_ms, grace_ms=grace_ms, **keep)
    return tumbling(size_ms=window.size_ms, grace_ms=grace_ms, **keep)


def check_tables(plan: Plan) -> None:
    """Raise SqlError if an aggregate cannot retract the updated rows of a table."""
    for fold in plan.folds:
        if fold.about.for_tables is None and not _can_retract(fold.aggregate):
            supported = [
                name
                for name, about in AGGREGATES.items()
                if name == about.name
                and not about.needs_constant
                and (about.for_tables or _can_retract(about.make(col)))
            ]
            call = fold.about.name + (" with these arguments" if fold.about.name in supported else "")
            message = (
                f"{call} is not supported on a table because it cannot retract updated rows. Supported "
                f"aggregates: {', '.join(supported)}. To aggregate over the full history, create a stream on "
                "the table's topic and group that instead"
            )
            raise error_at(plan.text, fold.arguments[0].at, fold.arguments[0].width, message)


def _can_retract(aggregate: Aggregate) -> bool:
    return type(aggregate).remove is not Aggregate.remove
