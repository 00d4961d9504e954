"""Sinks, which write rows to a fixed topic or to a topic computed for each record."""

from collections.abc import Callable
from functools import partial
from typing import Any

from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.expressions import ColumnFunction, Selector
from streamlog.streams.rows.formats import Bytes, Format, written_format
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.rows.topology import VALUES, Node, Operate
from streamlog.streams.steps.evaluation import computed, filled, kept
from streamlog.streams.steps.output_check import OutputCheck
from streamlog.streams.tasks.task import written
lazy from streamlog.streams.tasks.task import Task

type ConvertKey = Callable[[bytes], bytes | None]
type Write = Callable[[Task, OutputCheck, RowBatch], None]
type CheckOf = Callable[[Any], OutputCheck]
"""Returns the checks of a topic, given as a name or a handle."""


def sink(
    parent: Node,
    topic: str | Selector,
    check_of: CheckOf,
    format: Format | None,
    converts: bool,
    convert_key: ConvertKey | None = None,
) -> Node:
    """Create a sink node. If `converts` is true, the values are always serialized again."""
    encode = (format or written_format()).encode

    def write(task: Task, output: OutputCheck, rows: RowBatch) -> None:
        if convert_key is not None:
            (keys,), rows = converted(task, convert_key, rows.keys, rows, node)
            rows = rows.with_keys(keys)
        if rows.changes is not None and not converts and isinstance(topic, str):
            sends = written(rows.changes, topic)
            if all(output.accepts(task, records) for records in sends):
                task.sends += sends
                return
        values = rows.encoded
        if values is None or converts:
            shown = rows.shown
            try:
                values = encode(shown)
            except Exception:  # find the values that cannot be serialized
                (values,), rows = converted(task, lambda value: encode([value])[0], shown, rows, node)
        output.send(
            task,
            node,
            rows,
            OutputRecords(output.topic, rows.keys, values, rows.timestamps, headers=rows.headers),
        )

    node = sink_node(parent, topic, check_of, write, converts, described(value=format if converts else None))
    return node


def sink_node(
    parent: Node, topic: str | Selector, check_of: CheckOf, write: Write, converts: bool, arguments: str
) -> Node:
    """Create the node that calls `write` with the rows of each topic."""
    chosen = None if isinstance(topic, str) else ColumnFunction(topic, "to")

    def open(task: Task) -> Operate:
        def write_each(rows: RowBatch) -> None:
            assert chosen is not None
            topics, rows = computed(task, chosen, task.owned(node, rows), node)
            for name in dict.fromkeys(topics):
                if name is not None:
                    write(task, check_of(name), rows.where([topic == name for topic in topics]))

        return partial(write, task, check_of(topic)) if isinstance(topic, str) else write_each

    node = Node(
        "to",
        [parent],
        open,
        detail=repr(topic) if chosen is None else chosen,
        asks=[VALUES] if converts or chosen is not None else [],
        is_by_row=True,
        modifies=chosen is not None and chosen.modifies,
        arguments=arguments,
    )
    node.output = topic if isinstance(topic, str) else None
    return node


def converted(
    task: Task, convert: Callable[[Any], Any], given: list[Any], rows: RowBatch, step: Node, *others: Bytes
) -> tuple[list[list[Any]], RowBatch]:
    """Convert one value of each row. Rows that fail are omitted from the results, `others` and `rows`."""

    def fill(results: list[Any], values: Any) -> None:
        results.extend(None if value is None else convert(value) for value in values)

    failed: set[int] = set()
    return kept([filled(task, fill, given, rows, step, failed), *others], rows, failed)
