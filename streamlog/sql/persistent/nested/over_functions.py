"""The window functions of continuous queries, which resume from a summary of a partition's earlier rows.

The frames and the ranking functions are those of pull queries; see `columns.window_functions`.
"""

from math import ceil
from typing import Any, Final

from streamlog.client.cancellation import check_cancelled
from streamlog.sql import syntax
from streamlog.sql.columns.moving_frames import frame_results
from streamlog.sql.columns.window_functions import FUNCTIONS, WindowPartition, frames_of, with_common_type
from streamlog.sql.formats.column_decoders import conformed
from streamlog.sql.functions.accumulators import (
    Correlation,
    Deviation,
    Distinct,
    Mode,
    OfDistinct,
    Percentile,
    RetractableMoments,
    Variance,
    WithNulls,
)
from streamlog.sql.functions.aggregates import AGGREGATES, COUNT_ROWS, numbers_only
from streamlog.sql.functions.table_accumulators import exact_total
from streamlog.sql.functions.types import widened
from streamlog.sql.persistent.common.flows import StepContext
from streamlog.sql.persistent.common.row_expressions import RowSchema
from streamlog.sql.typedefs import RowStruct, SqlValue
from streamlog.streams.for_sql.aggregates import Aggregate, AggregateState, Partial
from streamlog.streams.for_sql.rows import col, has_none

WIDE_ROWS: Final = 1_000
"""From this many rows on, exact arithmetic for a statistic is faster than reading each frame in full."""


class OverFunction:
    """A ranking function, LAG or LEAD, and the base class of the other window functions.

    Attributes:
        reach: How many earlier and how many later rows a result depends on. None means any number.
        is_causal: Whether results depend only on earlier rows and on peers, which have the same sort key.
        uses_peers: Whether results depend on which rows are peers.
        span_ms: If results depend only on a range of ORDER BY values, how far back that reaches.
    """

    def __init__(self, step: StepContext, schema: RowSchema, call: syntax.Over) -> None:
        self._call = call = with_common_type(call, lambda part: step.expressions(schema).check(part).type)
        given = [argument for argument in call.arguments if not isinstance(argument, syntax.Star)]
        self._computes = [step.rows(schema).compute(argument) for argument in given]
        self.reach: tuple[int | None, int | None] = None, None
        self.is_causal = call.name in ("ROW_NUMBER", "RANK", "DENSE_RANK")
        self.uses_peers = call.name in ("RANK", "DENSE_RANK", "PERCENT_RANK")
        self.span_ms: int | None = None
        if call.name == "ROW_NUMBER":
            self.reach = None, 0
        elif call.name == "NTILE":
            _integer(step, schema, call, 0, least=1)
        elif call.name in ("LAG", "LEAD"):
            offset = 1 if len(given) < 2 else _integer(step, schema, call, 1)
            back = offset if call.name == "LAG" else -offset
            self.reach, self.is_causal = (max(0, back), max(0, -back)), back >= 0

    def arguments(self, rows: list[RowStruct]) -> list[list[SqlValue]]:
        """Compute the columns that `WindowPartition.arguments` must have."""
        return [compute(rows) for compute in self._computes]

    def results(
        self, part: WindowPartition, first: int, last: int, summary: AggregateState, is_stream: bool
    ) -> tuple[list[SqlValue], int]:
        """Return the results for a range of rows, and the index of the first row that later rows can need."""
        results = FUNCTIONS[self._call.name][0](part)[first:last]
        if summary:
            results = [summary + result for result in results]
        return results, len(part) - (self.reach[0] or 0)

    def summary(self, part: WindowPartition, count: int, summary: AggregateState) -> AggregateState:
        """Add the first `count` rows of a part to the summary of those before it."""
        if self._call.name == "DENSE_RANK":  # peers that remain in the part are counted there
            return (summary or 0) + len(set(part.peers[:count]).difference(part.peers[count : count + 1]))
        return (summary or 0) + count if self._call.name in ("ROW_NUMBER", "RANK") else None


def _integer(
    step: StepContext, schema: RowSchema, call: syntax.Over, index: int, least: int | None = None
) -> int:
    """Return an argument that must be a constant integer, or raise SqlError."""
    argument = call.arguments[index]
    is_constant = not step.expressions(schema).used([argument])
    value = step.rows(schema).compute(argument)([None])[0] if is_constant else None
    if type(value) is not int or (least is not None and value < least):
        kind = "an integer" if least is None else "a positive integer"
        raise step.error(argument, f"this argument of {call.name} must be {kind}, such as 2")
    return value


class _End(Aggregate):
    """FIRST_VALUE or LAST_VALUE. The state is a list of one value, which can be NULL."""

    def __init__(self, index: int) -> None:
        super().__init__()
        self._index = index

    def gather(self, values: list[SqlValue]) -> Partial:
        return [values[self._index]]

    def join(self, state: AggregateState, partial: Partial) -> AggregateState:
        return partial if state is None or self._index else state

    def result(self, state: AggregateState) -> SqlValue:
        return state[0]


class FrameFunction(OverFunction):
    """An aggregate, FIRST_VALUE or LAST_VALUE over a frame. Its summary is the aggregate's state."""

    def __init__(self, step: StepContext, schema: RowSchema, call: syntax.Over) -> None:
        super().__init__(step, schema, call)
        low, high = call.rows or call.span or (None, 0)
        self._is_cumulative = low is None
        self.is_causal, self.uses_peers = high is not None and high <= 0, call.rows is None
        if call.rows is not None:
            self.reach = (
                None if low is None else max(0, -int(low)),
                None if high is None else max(0, int(high)),
            )
        elif low is not None:
            self.span_ms = max(0, ceil(-low))
        self._about = COUNT_ROWS
        self._of_nothing: Any = None
        self._exact: Aggregate | None = None
        """A form of the aggregate that rounds only its result, for the frames of at least `_exact_rows` rows."""
        self._exact_rows = 0
        if call.name in ("FIRST_VALUE", "LAST_VALUE"):
            self._aggregate: Aggregate = _End(0 if call.name == "FIRST_VALUE" else -1)
        else:
            self._aggregate = self._planned(step, schema)
        self._keeps_nulls = isinstance(self._aggregate, (_End, WithNulls))

    def _planned(self, step: StepContext, schema: RowSchema) -> Aggregate:
        call, scope = self._call, step.expressions(schema)
        about = AGGREGATES[call.name] if self._computes else COUNT_ROWS
        constants = []
        for literal in call.arguments[about.columns :] if self._computes else ():
            constants.append(scope.constant(literal))
            if not about.constant(constants[-1]):
                raise step.error(literal, f"this argument of {call.name} must be {about.example}")
        del self._computes[about.columns :]
        self._types = [scope.check(argument).sure_type for argument in call.arguments[: about.columns]]
        self._about = about = about.for_call(self._types, constants)
        self._of_nothing = about.of_nothing
        aggregate = about.make(col if self._computes else None, *constants)
        if about.name in ("SUM", "AVG"):
            type = self._types[0]
            self._exact = exact_total(col, type, about.name == "AVG", type.name != "DOUBLE", False)
        elif isinstance(aggregate, (Correlation, Deviation, Variance)):
            self._exact, self._exact_rows = RetractableMoments(col, aggregate), WIDE_ROWS
        elif about.name in ("SUM_DISTINCT", "AVG_DISTINCT") and self._types[0].name == "DOUBLE":
            total = exact_total(col, self._types[0], about.name == "AVG_DISTINCT", False, False)
            self._exact = OfDistinct(col, total)
        return aggregate

    def arguments(self, rows: list[RowStruct]) -> list[list[SqlValue]]:
        columns = super().arguments(rows)
        if self._about.takes_numbers:
            columns = [numbers_only(column, type) for column, type in zip(columns, self._types, strict=True)]
        elif self._about.compares:  # Undeclared columns may hold values of other types.
            columns[0] = list(conformed(columns[0], widened(self._types[0])))
        if len(columns) > 1:
            return [[None if None in row else row for row in zip(*columns, strict=True)]]
        return columns or [[1] * len(rows)]

    def results(
        self, part: WindowPartition, first: int, last: int, summary: AggregateState, is_stream: bool
    ) -> tuple[list[SqlValue], int]:
        values, frames = part.arguments[0], frames_of(self._call, part)[first:last]
        start, end = frames[-1]
        needed = end if self._is_cumulative else start
        if self._is_cumulative and isinstance(self._aggregate, (Distinct, Percentile)):
            earlier = summary or []  # Their state is a list of values.
            values, frames = earlier + values, [(0, len(earlier) + stop) for _, stop in frames]
            return frame_results(self._aggregate, values, frames, self._of_nothing), needed
        if self._is_cumulative and isinstance(self._aggregate, Mode):
            running = self._aggregate.running(summary, values[:end])
            return [running[stop] for _, stop in frames], needed
        if self._is_cumulative:
            states, covered = [], 0
            for _, stop in frames:
                if stop > covered:
                    summary, covered = self._added(summary, values[covered:stop]), stop
                states.append(summary)
            return list(map(self._result, states)), needed
        if is_stream or not self._rounds(values):
            return frame_results(self._aggregate, values, frames, self._of_nothing, self._keeps_nulls), needed
        # In a table, rounding must not make a recomputed result differ from the one that was emitted.
        results = {}
        if self._exact is not None:
            wide = [(low, high) for low, high in frames if high - low >= self._exact_rows]
            results = dict(zip(wide, frame_results(self._exact, values, wide, self._of_nothing), strict=True))
        for low, high in set(frames) - results.keys():
            check_cancelled()
            results[low, high] = self._result(self._added(None, values[low:high]))
        return [results[frame] for frame in frames], needed

    def _result(self, state: AggregateState) -> SqlValue:
        return self._of_nothing if state is None else self._aggregate.result(state)

    def _rounds(self, values: list[SqlValue]) -> bool:
        """Return whether a result can depend on how the values of its frame are split into partial aggregates."""
        adds = self._about.takes_numbers and not isinstance(self._aggregate, Percentile)
        has_floats = adds and float in set(map(type, values))
        return has_floats or isinstance(self._aggregate, (Correlation, Deviation, Variance))

    def summary(self, part: WindowPartition, count: int, summary: AggregateState) -> AggregateState:
        return self._added(summary, part.arguments[0][:count]) if self._is_cumulative else None

    def _added(self, state: AggregateState, values: list[SqlValue]) -> AggregateState:
        if not self._keeps_nulls and has_none(values):
            values = [value for value in values if value is not None]
        return self._aggregate.join(state, self._aggregate.gather(values)) if values else state


def function_of(step: StepContext, schema: RowSchema, call: syntax.Over) -> OverFunction:
    """Plan a window function, or raise SqlError if its arguments are invalid."""
    return (OverFunction if call.name in FUNCTIONS else FrameFunction)(step, schema, call)
