"""Top-N, deduplication and SELECT DISTINCT in nested queries, built on the operators of `streams`.

... ROW_NUMBER() OVER (PARTITION BY page ORDER BY ms DESC) AS n ... WHERE n <= 2

operator    ["/cart"] -> [row, row]
result      ["/cart",1] -> row, ["/cart",2] -> row          or /cart -> row if only the first row is kept
"""

from collections.abc import Callable
from itertools import chain, repeat, zip_longest
from typing import Any

from streamlog.sql import syntax
from streamlog.sql.functions.types import BIGINT
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.persistent.common.flows import ExpiryTime, RankSpec, RowFlow, StepContext, schema_of
from streamlog.sql.persistent.common.row_expressions import RowSchema, StreamExpression
from streamlog.sql.persistent.nested.stored_rows import (
    ALL_ROWS,
    is_in_time_order,
    lifetime_of,
    order_of,
    partitioned,
    row_loop,
    sorting_grace_ms,
    spread_of,
)
from streamlog.sql.persistent.nested.time_ranges import range_of
from streamlog.sql.typedefs import RowStruct
from streamlog.streams.for_sql.programs import EACH, OLDS, VALUES, Node
from streamlog.streams.for_sql.rows import RowBatch, SortOrder
from streamlog.streams.for_sql.steps import ROW_NUMBER, Ranking, Updates, add_distinct, in_time_order, top

type Number = Callable[[list[Any]], list[RowStruct]]
"""Converts the ranked rows of a partition to result rows."""


def rank(step: StepContext, flow: RowFlow, spec: RankSpec) -> RowFlow:
    """Add the steps that keep the first rows of each partition, and return them."""
    call, program = spec.call, flow.of.program
    ranking = _ranking(step, flow, spec)
    schema, number = _numbering(flow.schema, spec, ranking)
    is_single = spec.limit == 1 and call.name == ROW_NUMBER
    rows = partitioned(step, flow, call.partition_by, as_list=not is_single)
    lifetime, spread = lifetime_of(step, flow, spec.until), spread_of(flow, call.partition_by)
    detail = f"{written(call, step.parameters)} <= {spec.limit}"
    keys, format = program.key_format(None), program.format(schema.type, "value")
    if step.is_final and not flow.is_table and spec.until is not None:
        node = top(rows, ranking, step.name, detail, lifetime, grace_ms=spec.until.grace_ms)
        lists = program.stream(node, keys, None)
        numbered = StreamExpression("ranked rows", lambda some: list(map(number, some)))
        return RowFlow(lists.flat_map(numbered, value=schema.type), schema, False, spread=spread)
    is_first_to_arrive = spec.is_by_arrival and not ranking.prefers_later
    is_earliest = step.is_final and len(call.order_by) == 1 and is_in_time_order(flow, call.order_by)
    if is_single and (is_first_to_arrive or is_earliest):
        if is_earliest:
            rows = in_time_order(rows, f"{step.name}-waiting", sorting_grace_ms(flow), waits_for_ties=False)
        firsts = program.stream(add_distinct(rows, step.name, detail, lifetime), keys, None)
        numbered = StreamExpression("first rows", lambda some: [number([row])[0] for row in some])
        return RowFlow(firsts.map(numbered, value=schema.type), schema, False, spread=spread)
    node = _result_rows(top(rows, ranking, step.name, detail, lifetime), number, is_single)
    names = [
        expression.name if isinstance(expression, syntax.Name) else None for expression in call.partition_by
    ]
    if not is_single:
        names.append(spec.number if call.name == ROW_NUMBER else None)
    key_columns = tuple(name for name in names if name in schema.columns and name is not None)
    of = program.table(program.add(node), keys, format)
    return RowFlow(
        of, schema, True, key_columns=key_columns if len(key_columns) == len(names) else (), spread=spread
    )


def _ranking(step: StepContext, flow: RowFlow, spec: RankSpec) -> Ranking:
    """Compile the order. If it is by descending time, the later of two records with the same time is the newer."""
    call = spec.call
    last = call.order_by[-1] if call.order_by else None
    prefers_later = (
        last is not None
        and last.is_descending
        and (spec.is_by_arrival or range_of(last.expression, flow, step.expressions(flow.schema)) is not None)
    )
    is_plain_arrival = spec.is_by_arrival and call.name == ROW_NUMBER  # The clock can go back.
    order = SortOrder() if is_plain_arrival else order_of(step, flow, call.order_by, is_time=False)
    return Ranking(order, spec.limit, call.name, prefers_later)


def _numbering(schema: RowSchema, spec: RankSpec, ranking: Ranking) -> tuple[RowSchema, Number]:
    """Return the schema of the result, and the function that adds the rank to rows if it is used."""
    if spec.number is None:
        return schema, _unchanged
    result = schema_of(
        {**{name: schema.columns[name] for name in spec.columns}, spec.number: BIGINT}, schema.unsure
    )
    sources = {**{name: f"r.{field}" for name, field in schema.fields.items()}, spec.number: "n"}
    loop = row_loop(result, sources, "r", "n")
    if ranking.numbering == ROW_NUMBER:
        return result, lambda rows: loop(rows, range(1, len(rows) + 1))
    return result, lambda rows: loop(rows, ranking.numbers(ranking.order.keys(rows)))


def _unchanged(rows: list[RowStruct]) -> list[RowStruct]:
    return rows


def _result_rows(parent: Node, number: Number, is_single: bool) -> Node:
    """Return the step that converts the changes of each partition's list to those of its rows."""

    def only_rows(lists: list[Any]) -> list[Any]:
        if number is _unchanged:
            return [rows and rows[0] for rows in lists]
        return [rows and number(rows)[0] for rows in lists]

    def of_singles(rows: RowBatch) -> RowBatch:
        olds = only_rows(rows.olds or []) if OLDS in node.wanted else None
        return RowBatch(rows.keys, only_rows(rows.shown), None, rows.timestamps, rows.order, olds)

    def of_lists(rows: RowBatch) -> RowBatch:
        updates, counts = Updates([], [], []), []
        keys, olds, afters = updates
        for group, old, new in zip(rows.keys, rows.olds or [], rows.shown, strict=True):
            count = len(keys)
            pattern = (
                b"%d" if group == ALL_ROWS or group is None else group[:-1].replace(b"%", b"%%") + b",%d]"
            )
            if old is None:
                keys += [pattern % position for position in range(1, len(new) + 1)]
                olds += [None] * len(new)
                afters += number(new)
            else:
                for position, (before, after) in enumerate(zip_longest(number(old), number(new or [])), 1):
                    if before != after:
                        updates.add(pattern % position, before, after)
            counts.append(len(keys) - count)
        timestamps, order = (
            list(chain.from_iterable(map(repeat, column, counts))) for column in (rows.timestamps, rows.order)
        )
        return RowBatch(keys, afters, None, timestamps, order, olds)

    operate = of_singles if is_single else of_lists
    node = Node(
        "ranked_rows", [parent], lambda task: operate, asks=[VALUES, OLDS], passes=[EACH], is_table=True
    )
    return node


def distinct(step: StepContext, flow: RowFlow, until: ExpiryTime | None) -> RowFlow:
    """Add the steps that remove duplicate rows, and return the remaining ones."""
    program, names = flow.of.program, tuple(flow.schema.columns)
    columns = [syntax.Name(name) for name in names]
    rows, lifetime, spread = (
        partitioned(step, flow, columns),
        lifetime_of(step, flow, until),
        spread_of(flow, columns),
    )
    keys, format = program.key_format(None), flow.of.value_format
    if not flow.is_table:
        node = add_distinct(rows, step.name, "", lifetime)
        return RowFlow(program.stream(node, keys, format), flow.schema, False, spread=spread)
    node = _result_rows(top(rows, Ranking(SortOrder(), 1), step.name, "distinct", lifetime), _unchanged, True)
    return RowFlow(
        program.table(program.add(node), keys, format), flow.schema, True, key_columns=names, spread=spread
    )
