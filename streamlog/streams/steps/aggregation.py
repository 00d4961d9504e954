"""Add the nodes of an aggregation to a topology: `group_by`, a move if one is needed, and `aggregate`."""

from collections.abc import Callable
from functools import partial

from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.key_quotes import KeyQuotes
from streamlog.streams.rows.topology import (
    EACH,
    OLDS,
    VALUES,
    Node,
    Operate,
    RepartitionNode,
    StoreSpec,
    looks_at,
)
from streamlog.streams.rows.windows import FinalWindows, TimeWindows, Windows
from streamlog.streams.steps.aggregates.result_shapes import key_shape, result_encoding
from streamlog.streams.steps.empty_total import with_empty_total
from streamlog.streams.steps.global_aggregate import AggregationSpec, GlobalAggregate, needs_each
from streamlog.streams.steps.key_types import watch_keys
from streamlog.streams.steps.key_window_operators import aggregate_by_key
from streamlog.streams.steps.local_aggregate import LocalAggregate, LocalTableAggregate
from streamlog.streams.steps.partials import receive_partials, send_partials
from streamlog.streams.steps.result_types import reduced_type, result_type
from streamlog.streams.steps.sessions import KeyWindows
from streamlog.streams.steps.typedefs import AnyTable, StreamOrTable
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.rows.expressions import ColumnFunction
lazy from streamlog.streams.rows.formats import Format
lazy from streamlog.streams.steps.aggregates import Aggregates
lazy from streamlog.streams.tasks.task import Task


def add_aggregation(
    of: StreamOrTable,
    name: str,
    aggregates: Aggregates,
    key: ColumnFunction | None,
    key_format: Format,
    windows: Windows | None,
    *,
    late: str | None = None,
    start: ColumnFunction | None = None,
    counter: int | None = None,
    is_net: bool = False,
    is_local: bool = False,
    is_total: bool = False,
) -> AnyTable:
    """Aggregate a stream or table. The arguments are described in `AggregationSpec`.

    Args:
        name: The name of the store, and of the repartition topic.
        is_net: Whether one change for each row of a table and batch is enough. Otherwise even a row that is
            replaced within the batch creates its group, which then remains with a count of 0.
        is_local: Whether the rows of each group are known to be in one task already.
        is_total: Whether all rows have the key `TOTAL`, whose group exists even without them.
    """
    program = of.program
    is_total = is_total and program.hooks.has_empty_totals
    format = aggregates.store_format(program.format("json", "value"))
    if key is not None:
        watch_keys(program, key_format, name)
        key_format.key_shape = partial(key_shape, key, of.value_format)
        key_format.key_type = partial(result_type, key.given, of)
    store_spec = StoreSpec(name, format, key_format, windows)
    on_key_field = partial(program.check_key_field, name)
    spec = AggregationSpec(
        aggregates, key, late, store_spec, start, counter, key_format.numbers, on_key_field
    )
    program.aggregates[name] = aggregates
    program.results[name] = aggregates.results
    if late is not None:
        program.outputs.setdefault(late, None)
    is_table = of.kind == "table"
    has_key_windows = isinstance(windows, KeyWindows)

    def open_first(task: Task) -> Operate:
        (parent,) = last.parents
        is_here = not isinstance(parent, RepartitionNode) or parent.is_inline
        store = task.store(spec.store) if is_here else None
        kind = LocalTableAggregate if is_table else LocalAggregate
        step = kind(spec, task, first, store, needs_each(program.topology.nodes, last))
        step.quotes = KeyQuotes(program, key_format, task.faults.application)
        return step

    def open_last(task: Task) -> Operate:
        emits_each = needs_each(program.topology.nodes, last)
        step = (aggregate_by_key if has_key_windows else GlobalAggregate)(spec, task, last, emits_each)
        return with_empty_total(step, aggregates, task, last) if is_total else step

    parent = first = program.add(_first_node(of.node, spec, is_table, is_net, open_first))
    if (key is not None or of.is_moved) and not is_local:
        parent = program.add(_move(first, spec.store, aggregates))
    last = program.add(
        Node(
            "aggregate",
            [parent],
            open_last,
            detail=f"{name!r}, {aggregates}",
            functions=[part if hasattr(part, "given") else part.argument for part in aggregates.parts],
            passes=[EACH],
            store=spec.store,
            is_table=True,
            ticks=is_total,
            arguments=", ".join(filter(None, [aggregates.arguments, described(counter=counter)])),
        )
    )
    first.has_grace = last.has_grace = windows is None or windows.has_grace or late is not None
    program.result_encodings[last] = partial(result_encoding, aggregates, of.value_format)
    program.result_types[last] = partial(reduced_type, aggregates, of)
    return program.table(last, key_format, aggregates.state_format, windows, aggregates.results)


def close_together(program: ProgramBuilder, aggregate: Node) -> None:
    """Make all tasks of a windowed aggregation close their windows at the same watermark.

    Without repartitioning, each task follows the time of its own partition. A step that combines the final
    results of all tasks would then get those of an idle partition too late.
    """
    (first,) = aggregate.parents
    store = aggregate.store
    nodes = program.topology.nodes
    if not isinstance(first, RepartitionNode) and store is not None:
        program.check_not_running("group_by")
        move = _move(first, store, program.aggregates[store.name])
        program.topology.name_move(move)
        aggregate.parents = (move,)
        nodes.insert(nodes.index(aggregate), aggregate.parents[0])


def _move(first: Node, store: StoreSpec, aggregates: Aggregates) -> RepartitionNode:
    """Return the step that sends partial aggregates to the tasks of their keys."""
    return RepartitionNode(
        first,
        store.name,
        send=partial(send_partials, aggregates),
        receive=partial(receive_partials, aggregates),
        is_commutative=not aggregates.is_ordered and not isinstance(store.windows, KeyWindows),
    )


def _first_node(
    parent: Node, spec: AggregationSpec, is_table: bool, is_net: bool, open: Callable[[Task], Operate]
) -> Node:
    """Return the node of the first half, which runs before any repartitioning."""
    detail = ", ".join(str(part) for part in (spec.key, spec.store.windows) if part is not None)
    modifies = spec.aggregates.modifies or (spec.key is not None and spec.key.modifies)
    arguments = described(
        key=None if spec.key is None else spec.store.key_format,
        keep_ms=spec.store.keep_ms,
        late=spec.late,
        start=spec.start,
    )
    if is_table:
        nets = (is_net and spec.aggregates.commutes) or isinstance(spec.windows, FinalWindows)
        asks = [VALUES, OLDS] if nets else [VALUES, OLDS, EACH]
        return Node(
            "group_by",
            [parent],
            open,
            detail=detail,
            functions=[spec.key],
            asks=asks,
            passes=[EACH],
            modifies=modifies,
            arguments=arguments,
        )
    node = Node(
        "group_by" if spec.key is not None else "group_by_key",
        [parent],
        open,
        detail=detail,
        functions=[spec.key],
        asks=looks_at(spec.key, *spec.aggregates.columns),
        passes=[EACH],
        takes_values=spec.key is not None or bool(spec.aggregates.columns) or spec.late is not None,
        modifies=modifies,
        arguments=arguments,
    )
    node.has_stream_time = isinstance(spec.windows, TimeWindows)
    return node
