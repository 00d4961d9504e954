"""The values that the steps of a nested continuous query pass to each other.

    source --> Flow --> join, group, rank, distinct or over --> Flow --> ... --> topic

Invariants of the flows between those steps:
 1. The type of the rows has exactly the columns of the schema, in order.
 2. An append-only flow is a `Stream` without None rows. Its record keys need not be unique or present.
 3. An updating flow is a `Table`. The record key identifies a row, is never None, and is produced by only one
    task. A change to None deletes the row, and each change has the exact previous row if a later step asks for it.
 4. A step that holds results back declares for how long in `Node.delay_ms`, so later steps wait for them.
"""

from collections.abc import Collection, Mapping, Sequence
from itertools import count
from typing import Final, NamedTuple, cast

import msgspec

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.plan import AggregateCall, ExpressionEvaluator
from streamlog.sql.functions.types import SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.persistent.catalogue.key_forms import CURRENT_FORMS, KeyForms
from streamlog.sql.persistent.common.row_expressions import RowExpressions, RowSchema
from streamlog.sql.typedefs import Parameters
from streamlog.streams.for_sql.programs import EACH, VALUES, AnyStream, AnyTable, Node, Operate, StreamOrTable
from streamlog.streams.for_sql.rows import RowBatch
from streamlog.streams.for_sql.steps import LookupRule, NewSearch
lazy from streamlog.streams.for_sql.programs import Task

GRACE_MS: Final = 86_400_000
"""The default grace period of windows and joins: one day, as in ksqlDB."""


class RowFlow(msgspec.Struct):
    """A stream or table of rows, with its schema, partitioning and event time."""

    of: StreamOrTable
    """The `streams` stream or table."""
    schema: RowSchema
    is_table: bool
    keys: frozenset[str] = frozenset()
    """The columns whose values equal the record key, if each row is in the partition of that key."""
    partitions: int | None = None
    """The partition count of the source topic, or None if the rows have been repartitioned."""
    key_columns: tuple[str, ...] = ()
    """For a table, the columns that its record key encodes in the PLAIN format. Otherwise the key is opaque."""
    spread: tuple[frozenset[str], ...] | None = None
    """The values that decide which task has a row, each as the columns that hold it. None if unknown."""
    times: Mapping[str, tuple[int, int]] = {}
    """For each column that follows event time, the range of its value minus the record's timestamp, in ms.

    In a table, it only says that rows stop changing when records with such timestamps would be late.
    """
    grace_ms: int = GRACE_MS
    """The time by which a record's timestamp can be behind the stream time of the next step without being late."""
    bounds: frozenset[str] = frozenset()
    """Those of `times` that are the bounds of windows, and never NULL."""
    has_missing_times: bool = False
    """Whether the other columns of `times` can be NULL, as after an outer join."""

    @property
    def stream(self) -> AnyStream:
        """`of`, for a flow that is known to be a stream."""
        return cast(AnyStream, self.of)

    @property
    def table(self) -> AnyTable:
        """`of`, for a flow that is known to be a table."""
        return cast(AnyTable, self.of)

    def is_spread_by(self, columns: Collection[str]) -> bool:
        """Return whether rows with equal values in these columns are already in the same task."""
        return self.spread is not None and not any(part.isdisjoint(columns) for part in self.spread)


class StepContext(msgspec.Struct, frozen=True):
    """The context in which one stateful step is built."""

    text: str
    parameters: Parameters
    name: str
    """The name of the step's store, and the prefix for its other stores and repartition topics."""
    retention_ms: int | None = None
    """The lifetime, after its last change, of state that never becomes obsolete. None means indefinitely."""
    is_final: bool = False
    """Whether the statement has EMIT FINAL."""
    key_forms: KeyForms = CURRENT_FORMS

    def expressions(self, *schemas: RowSchema) -> ExpressionEvaluator:
        """Return the name resolution and type checks for the columns of some schemas."""
        columns = {name: type for schema in schemas for name, type in schema.columns.items()}
        return ExpressionEvaluator(self.text, columns, self.parameters)

    def rows(self, schema: RowSchema) -> RowExpressions:
        """Return a compiler of expressions over rows of one schema."""
        return RowExpressions(self.text, self.expressions(schema), schema, self.parameters, self.key_forms)

    def error(self, node: syntax.Node, message: str) -> SqlError:
        return error_at(self.text, node.at, node.width, message)


class ExpiryTime(NamedTuple):
    """The last event time that can affect a row or group: `expression` in milliseconds, plus `offset_ms`.

    The state is obsolete once stream time has passed that time by more than `grace_ms`. The expression is a
    TIMESTAMP or a number of milliseconds. If it is NULL, there is no such time.
    """

    expression: syntax.Expression
    offset_ms: int
    grace_ms: int


class JoinSpec(msgspec.Struct, frozen=True, kw_only=True):
    """A join of two flows whose column names differ."""

    kind: str
    """INNER, LEFT, RIGHT or FULL."""
    left_keys: tuple[syntax.Expression, ...]
    right_keys: tuple[syntax.Expression, ...]
    """The expressions that must equal `left_keys`, and have the same types. There may be none."""
    condition: syntax.Expression | None
    """The remaining condition for a pair to match."""
    new_search: NewSearch | None = None
    """Creates an index for the inequalities in `condition`, if it has any."""
    columns: Sequence[str]
    """The columns of the result."""
    is_lookup: bool = False
    """Whether each row of the left stream is joined only with the right table's row at that time."""
    lookup_rule: LookupRule = LookupRule()
    span_ms: tuple[int, int] | None = None
    """For two streams, how much earlier and how much later than the left record a matching record can be."""
    grace_ms: int = GRACE_MS
    left_until: ExpiryTime | None = None
    right_until: ExpiryTime | None = None


class GroupSpec(msgspec.Struct, frozen=True, kw_only=True):
    """An aggregation. Its result has the columns `group N`, `aggregate N`, `windowstart` and `windowend`."""

    keys: tuple[syntax.Expression, ...]
    """The grouping expressions. Without any, all rows of a window form one group."""
    calls: tuple[AggregateCall, ...]
    columns: Mapping[str, SqlType]
    """The result columns that later steps use."""
    window: syntax.Window | None = None
    """The windows of the records' timestamps, with a grace period. Only a stream has them."""
    until: ExpiryTime | None = None
    """For a table, the time after which a group no longer changes. Its expression is one of `keys`."""


class RankSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The rows of each partition whose ROW_NUMBER, RANK or DENSE_RANK is at most `limit`."""

    call: syntax.Over
    limit: int
    number: str | None
    """The name of the result column for the rank, if a later step uses it."""
    columns: Sequence[str]
    """The input columns that later steps use."""
    until: ExpiryTime | None = None
    """The time after which a partition no longer changes. Its expression is one of PARTITION BY."""
    is_by_arrival: bool = False
    """Whether the rows are ordered only by processing time."""


def schema_of(columns: Mapping[str, SqlType], unsure: Collection[str] = ()) -> RowSchema:
    """Create the schema of an intermediate result. `unsure` columns may hold values of other types."""
    called = {name: str(number) for number, name in enumerate(columns)}
    return RowSchema(columns, called, frozenset(unsure).intersection(columns))


def updating(flow: RowFlow) -> RowFlow:
    """Return a flow as a table. Each row of a stream gets a new key, and is never changed."""
    if flow.is_table:
        return flow
    program = flow.of.program

    def open(task: Task) -> Operate:
        # Keys need not be repeatable, because a batch that is processed again has had no effect.
        prefix = b"%x-" % program.runtime.random.getrandbits(80)
        numbers = count()

        def operate(rows: RowBatch) -> RowBatch:
            keys: list[bytes | None] = [b"%b%x" % (prefix, next(numbers)) for _ in range(len(rows))]
            olds = [None] * len(keys)
            return RowBatch(keys, rows.shown, None, rows.timestamps, rows.order, olds, headers=rows.headers)

        return operate

    node = Node("identify", [flow.of.node], open, asks=[VALUES], passes=[EACH], is_table=True)
    table = program.table(program.add(node), program.key_format(None), flow.of.value_format)
    return msgspec.structs.replace(flow, of=table, is_table=True, keys=frozenset(), key_columns=())
