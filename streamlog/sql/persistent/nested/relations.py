"""The relational operators that a nested continuous query is planned with.

    syntax --nesting--> relations --pushdown--> relations --building--> flows

Expressions refer to columns by names that are unique within their relation, such as `bid.price`. A relation
that occurs several times has the same `signature` each time, and is computed once.
"""

from collections.abc import Hashable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from streamlog.sql import syntax
from streamlog.sql.columns.plan import WINDOW_COLUMNS, AggregateCall, ExpressionEvaluator
from streamlog.sql.columns.window_tables import BOUNDS
from streamlog.sql.functions.types import BIGINT, TIMESTAMP, SqlType
from streamlog.sql.parsing.tree_transforms import changed, columns_in, fingerprint
from streamlog.sql.persistent.common.inputs import QuerySource
from streamlog.sql.persistent.common.volatility import is_clock, volatile_call
from streamlog.sql.typedefs import Fingerprint

type Columns = Mapping[str, SqlType]
WINDOW: Final = "a window."
"""The prefix of the columns that `Windows` adds."""
WINDOW_TYPES: Final = {
    **{WINDOW + name: TIMESTAMP for name in BOUNDS},
    **{WINDOW + name: BIGINT for name in WINDOW_COLUMNS},
}
RANKS: Final = ("ROW_NUMBER", "RANK", "DENSE_RANK")


class Relation(msgspec.Struct, eq=False):
    """The base class of the operators."""

    node: syntax.Node
    """The position for error messages."""
    inputs: tuple[Relation, ...]
    columns: Columns

    @property
    def expressions(self) -> Sequence[syntax.Expression]:
        """All expressions that are evaluated on the input rows."""
        return ()

    @property
    def details(self) -> Hashable:
        """Whatever else decides the rows of the result."""
        return ()


class Scan(Relation, eq=False):
    """The records of a stream or the rows of a table. Each column is named `source.column`."""

    side: QuerySource

    def column(self, name: str) -> str:
        return f"{self.side.name}.{name}"

    @property
    def key(self) -> tuple[str, ...]:
        """The columns of a table's primary key, if they make up its whole record key."""
        side = self.side
        names = [side.key] if side.key else side.in_keys if side.keys.window_ms is None else ()
        return tuple(map(self.column, names))

    @property
    def times(self) -> list[str]:
        """The columns that equal the timestamps of a stream's records."""
        source = self.side.source
        event_time = self.side.event_time
        names = [] if "rowtime" in source.regular_columns else ["rowtime"]
        if event_time is not None and event_time.pattern is None:
            matches = [name for name in source.columns if name.lower() == event_time.column.lower()]
            names += [event_time.column] if event_time.column in matches else matches[:1]
        return [] if self.side.is_table else [self.column(name) for name in names if name in source.columns]

    @property
    def details(self) -> Hashable:
        return self.side.name, self.side.uuid_keys


class Filter(Relation, eq=False):
    """The rows that satisfy all conditions."""

    conditions: tuple[syntax.Expression, ...]

    @property
    def expressions(self) -> Sequence[syntax.Expression]:
        return self.conditions


class Project(Relation, eq=False):
    """Rows of computed columns."""

    values: Mapping[str, syntax.Expression]
    exploded: Mapping[str, bool] = {}
    """The columns whose value is an array to make rows of, and whether each is a CUBE_EXPLODE."""

    @property
    def copies(self) -> dict[str, str]:
        """Map the columns that are unchanged input columns to those."""
        return {
            name: value.name
            for name, value in self.values.items()
            if isinstance(value, syntax.Name)
            and name not in self.exploded
            and self.inputs[0].columns[value.name] == self.columns[name]
        }

    @property
    def expressions(self) -> Sequence[syntax.Expression]:
        return list(self.values.values())

    @property
    def details(self) -> Hashable:
        return tuple(self.columns.items()), tuple(self.exploded.items())


class Windows(Relation, eq=False):
    """Each row once for each of its windows, with the columns in `WINDOW_TYPES`."""

    window: syntax.Window
    time: syntax.Expression
    partition_by: tuple[syntax.Expression, ...]

    @property
    def expressions(self) -> Sequence[syntax.Expression]:
        return self.time, *self.partition_by

    @property
    def details(self) -> Hashable:
        return fingerprint(msgspec.structs.replace(self.window, time=None, partition_by=()))


class Join(Relation, eq=False):
    """The pairs of rows of two inputs that satisfy all conditions."""

    clause: syntax.Join
    conditions: tuple[syntax.Expression, ...]
    tables: tuple[Scan | None, Scan | None] = (None, None)
    """For each input, the table that it names directly. A stream looks rows up in such a table."""
    wants_latest: bool = False
    is_versioned: bool = False
    """See `LookupRule`."""
    time: syntax.Expression | None = None
    """The time of a versioned lookup, if it can differ from the timestamps of the stream's records."""

    @property
    def expressions(self) -> Sequence[syntax.Expression]:
        return self.conditions if self.time is None else (*self.conditions, self.time)

    @property
    def details(self) -> Hashable:
        return self.clause.kind, self.clause.grace_ms, tuple(table is None for table in self.tables)


class Group(Relation, eq=False):
    """One row for each distinct combination of keys, with aggregates."""

    keys: Mapping[str, syntax.Expression]
    calls: Mapping[str, AggregateCall]

    @property
    def expressions(self) -> Sequence[syntax.Expression]:
        return [
            *self.keys.values(),
            *(argument for call in self.calls.values() for argument in call.arguments),
        ]

    @property
    def details(self) -> Hashable:
        calls = [(call.about.name, len(call.arguments), repr(call.constants)) for call in self.calls.values()]
        return tuple(self.columns), tuple(calls)


class Over(Relation, eq=False):
    """The input rows with the results of window functions that have the same partitions and order."""

    calls: Mapping[str, syntax.Over]
    limit: int | None = None
    """For a single ranking function, the highest rank that is kept."""

    @property
    def partition_by(self) -> tuple[syntax.Expression, ...]:
        return next(iter(self.calls.values())).partition_by

    @property
    def is_by_arrival(self) -> bool:
        """Whether the rows are ordered only by processing time."""
        order_by = next(iter(self.calls.values())).order_by
        return len(order_by) == 1 and is_processing_time(self.inputs[0], order_by[0].expression)

    @property
    def expressions(self) -> Sequence[syntax.Expression]:
        return list(self.calls.values())

    @property
    def details(self) -> Hashable:
        return tuple(self.calls), self.limit


class Distinct(Relation, eq=False):
    """The input rows without duplicates."""


class Union(Relation, eq=False):
    """The rows of all inputs, which have the same columns."""


def signature(relation: Relation, known: dict[int, Fingerprint], is_of_state: bool = False) -> Fingerprint:
    """Return a value that is equal for relations that have the same rows and column names.

    Args:
        relation: The relation.
        known: Receives the signatures of the relation and of all that it is computed from, by `id()`.
        is_of_state: Whether to ignore if lookups are versioned, which an edit may change without a rebuild.
    """

    def exactly(node: syntax.Node) -> syntax.Node | None:  # `fingerprint` would ignore the case of names.
        return syntax.Literal(("column", node.name)) if isinstance(node, syntax.Name) else None

    expressions = fingerprint(changed(tuple(relation.expressions), exactly))
    inputs = [signature(child, known, is_of_state) for child in relation.inputs]
    is_versioned = isinstance(relation, Join) and relation.is_versioned and not is_of_state
    known[id(relation)] = type(relation).__name__, relation.details, is_versioned, expressions, *inputs
    return known[id(relation)]


def relations_in(relation: Relation) -> Iterator[Relation]:
    """Yield a relation and all that it is computed from."""
    yield relation
    for child in relation.inputs:
        yield from relations_in(child)


def names_in(*expressions: syntax.Expression) -> set[str]:
    """Return the columns that some expressions refer to."""
    return {name.name for name in columns_in(expressions)}


def substituted(tree: Any, values: Mapping[str, syntax.Expression]) -> Any:
    """Replace the column references in an expression, or a tuple of them, and keep their positions."""

    def value(node: syntax.Node) -> syntax.Node | None:
        if not isinstance(node, syntax.Name):
            return None
        return msgspec.structs.replace(values[node.name], at=node.at, width=node.width)

    return changed(tree, value)


def is_processing_time(relation: Relation, time: syntax.Expression) -> bool:
    """Return whether an expression is the current time, with no stateful step since it was computed."""
    if not isinstance(time, syntax.Name):
        return is_clock(time)
    if isinstance(relation, Project):
        return is_processing_time(relation.inputs[0], relation.values[time.name])
    return isinstance(relation, Filter) and is_processing_time(relation.inputs[0], time)


def with_calls(relation: Relation, calls: Mapping[str, syntax.Over], types: Columns) -> Over:
    """Add window functions. Expressions such as PROCTIME() become columns first, so each row has one value."""
    fixed: dict[Any, tuple[str, syntax.Call]] = {}

    def column(node: syntax.Node) -> syntax.Node | None:
        if not isinstance(node, syntax.Call) or node.arguments or volatile_call(node) is None:
            return None
        name, _ = fixed.setdefault(fingerprint(node), (f"{node.name}() of {next(iter(calls))}", node))
        return syntax.Name(name, at=node.at, width=node.width)

    calls = {name: changed(call, column) for name, call in calls.items()}
    if fixed:
        scope = ExpressionEvaluator("", {}, ())
        values = dict(fixed.values())
        columns = {**relation.columns, **{name: scope.check(value).type for name, value in values.items()}}
        copies = {name: syntax.Name(name) for name in relation.columns}
        relation = Project(relation.node, (relation,), columns, {**copies, **values})
    return Over(next(iter(calls.values())), (relation,), {**relation.columns, **types}, calls)


def filtered(relation: Relation, conditions: Sequence[syntax.Expression]) -> Relation:
    return Filter(conditions[0], (relation,), relation.columns, tuple(conditions)) if conditions else relation


def renamed(relation: Relation, names: Mapping[str, str]) -> Project:
    """Return some columns under other names. `names` maps each new name to the old one."""
    columns = {new: relation.columns[old] for new, old in names.items()}
    return Project(relation.node, (relation,), columns, {new: syntax.Name(old) for new, old in names.items()})
