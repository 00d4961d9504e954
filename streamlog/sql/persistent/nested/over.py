"""Window functions (OVER) in nested queries.

Over a stream that is ordered by its event time, functions that need no later rows give a stream: the rows are
sorted within the grace period, and each result is emitted once. Rows that are ordered by processing time need no
sorting. Anything else gives a table, whose results are updated when rows arrive or change.
"""

from collections.abc import Mapping, Sequence
from itertools import accumulate, chain
from typing import Any

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns import window_functions
from streamlog.sql.formats.column_decoders import conformed
from streamlog.sql.functions.types import widened
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.persistent.common.flows import ExpiryTime, RowFlow, StepContext, schema_of
from streamlog.sql.persistent.nested.over_functions import function_of
from streamlog.sql.persistent.nested.stored_rows import (
    is_in_time_order,
    lifetime_of,
    order_of,
    partitioned,
    row_loop,
    sorting_grace_ms,
    spread_of,
)
from streamlog.sql.typedefs import RowStruct
from streamlog.streams.for_sql.steps import GroupSlice, add_window_functions, in_time_order


def over(
    step: StepContext,
    flow: RowFlow,
    calls: Mapping[str, syntax.Over],
    columns: Sequence[str],
    until: ExpiryTime | None,
    is_by_arrival: bool = False,
) -> RowFlow:
    """Add the steps for window functions with the same PARTITION BY and ORDER BY, and return their rows.

    `is_by_arrival` tells whether the rows are ordered only by processing time.
    """
    program, first = flow.of.program, next(iter(calls.values()))
    is_by_arrival = is_by_arrival and not first.order_by[0].is_descending
    if is_by_arrival:  # Rows that happen to be processed in the same batch are not peers.
        calls = {
            name: call if call.rows or call.span else replace(call, rows=(None, 0))
            for name, call in calls.items()
        }
    functions = SqlOverFunctions(step, flow, calls, columns)
    rows, lifetime = partitioned(step, flow, first.partition_by), lifetime_of(step, flow, until)
    is_causal = all(function.is_causal for function in functions.all)
    if is_by_arrival and not is_causal:
        message = (
            "a window function that is ordered by processing time cannot use later rows; order by event time"
        )
        raise step.error(first, message)
    is_stream = is_causal and (is_by_arrival or is_in_time_order(flow, first.order_by))
    if is_stream and not is_by_arrival:
        waits_for_ties = len(first.order_by) > 1 or any(function.uses_peers for function in functions.all)
        rows = in_time_order(rows, f"{step.name}-waiting", sorting_grace_ms(flow), waits_for_ties)
        spans = [function.span_ms for function in functions.all if function.span_ms is not None]
        if len(spans) == len(functions.all):
            lifetime = lifetime._replace(keep_ms=max(spans))
    detail = ", ".join(written(call, step.parameters) for call in calls.values())
    node = add_window_functions(rows, functions, step.name, detail, lifetime, is_stream)
    wrap = program.stream if is_stream else program.table
    of = wrap(node, program.key_format(None), program.format(functions.schema.type, "value"))
    return RowFlow(of, functions.schema, not is_stream, spread=spread_of(flow, first.partition_by))


class SqlOverFunctions:
    """The window functions of one step. Their arguments are computed for all parts of a batch together."""

    def __init__(
        self, step: StepContext, flow: RowFlow, calls: Mapping[str, syntax.Over], columns: Sequence[str]
    ) -> None:
        schema = flow.schema
        scope, order_by = step.expressions(schema), next(iter(calls.values())).order_by
        types = {name: scope.check(call).type for name, call in calls.items()}
        unsure = [
            name for name, call in calls.items() if not schema.unsure.isdisjoint(scope.used(call.arguments))
        ]
        self.all = [function_of(step, schema, call) for call in calls.values()]
        self.schema = schema_of(
            {name: schema.columns[name] for name in columns} | types, schema.unsure.union(unsure)
        )
        before, after = (
            None if None in reaches else max(reaches)
            for reaches in zip(*(function.reach for function in self.all), strict=True)
        )
        self.reach = before, after
        self._types = [None if name in unsure else type for name, type in types.items()]
        has_offsets = any(call.span is not None for call in calls.values())
        self.order = order_of(step, flow, order_by, is_time=has_offsets)
        self._positions = step.rows(schema).compute(order_by[0].expression) if has_offsets else None
        variables = {name: f"v{number}" for number, name in enumerate(calls)}
        sources = {name: f"r.{field}" for name, field in schema.fields.items()} | variables
        self._build = row_loop(self.schema, sources, "r", *variables.values())

    def results(self, parts: list[GroupSlice]) -> list[RowStruct]:
        """Return the result row for each wanted row of each part."""
        return self._evaluate(parts, advances=False)

    def advance(self, parts: list[GroupSlice]) -> list[RowStruct]:
        """Return the same, and move the rows that no later row needs from each part to its summary."""
        return self._evaluate(parts, advances=True)

    def _evaluate(self, parts: list[GroupSlice], advances: bool) -> list[RowStruct]:
        if not parts:
            return []
        rows = list(chain.from_iterable(part.rows for part in parts))
        wanted = list(chain.from_iterable(part.rows[part.first : part.last] for part in parts))
        arguments = [function.arguments(rows) for function in self.all]
        keys = self.order.keys(rows) if any(function.uses_peers for function in self.all) else None
        positions = [] if self._positions is None else self._positions(rows)
        columns: list[list[Any]] = [[] for _ in self.all]
        for part, end in zip(parts, accumulate(len(part.rows) for part in parts), strict=True):
            own = slice(end - len(part.rows), end)
            peers = list(range(len(part.rows))) if keys is None else window_functions.peers_of(keys[own])
            views = [
                window_functions.WindowPartition([column[own] for column in some], peers, positions[own])
                for some in arguments
            ]
            summaries = part.summary or [None] * len(views)
            needed = len(part.rows)
            for function, view, summary, column in zip(self.all, views, summaries, columns, strict=True):
                results, first_needed = function.results(view, part.first, part.last, summary, advances)
                column += results
                needed = min(needed, first_needed)
            if advances and needed > 0:
                triples = zip(self.all, views, summaries, strict=True)
                part.summary = [
                    function.summary(view, needed, summary) for function, view, summary in triples
                ]
                part.rows = part.rows[needed:]
        pairs = zip(columns, self._types, strict=True)
        return self._build(
            wanted, *(column if type is None else conformed(column, widened(type)) for column, type in pairs)
        )
