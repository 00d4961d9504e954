"""Sinks, which write rows to a fixed topic or to a topic computed for each record."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.expressions import ColumnFunction, Selector
from streamlog.streams.rows.formats import Bytes, Format, written_format
from streamlog.streams.rows.topology import VALUES, Node, Operate
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.evaluation import computed
from streamlog.streams.tasks.task import OutputRecords, written

if TYPE_CHECKING:
    from streamlog.streams.tasks.task import Task


def sink(parent: Node, topic: str | Selector, format: Format | None, converts: bool) -> Node:
    """Create a sink node. If `converts` is true, the values are always serialized again."""
    chosen = None if isinstance(topic, str) else ColumnFunction(topic, "to")
    fixed_topic = cast(str, topic)  # used only if `chosen` is None
    encode = (format or written_format()).encode

    def stored(task: Task, rows: RowBatch) -> tuple[Bytes, RowBatch]:
        if rows.encoded is not None and not converts:
            return rows.encoded, rows
        values = rows.shown
        try:
            return encode(values), rows
        except Exception:
            (encoded,), rows = computed_one_by_one(task, encode, rows, node)
            return encoded, rows

    def open(task: Task) -> Operate:
        def write(rows: RowBatch) -> None:
            if rows.changes is not None and not converts:
                task.sends += written(rows.changes, fixed_topic)
                return
            values, rows = stored(task, rows)
            task.sends.append(
                OutputRecords(fixed_topic, rows.keys, values, rows.timestamps, headers=rows.headers)
            )

        def write_each(rows: RowBatch) -> None:
            assert chosen is not None
            topics, rows = computed(task, chosen, task.owned(node, rows), node)
            for name in dict.fromkeys(topics):
                if name is None:
                    continue
                some = rows.where([topic == name for topic in topics])
                values, some = stored(task, some)
                task.sends.append(
                    OutputRecords(str(name), some.keys, values, some.timestamps, headers=some.headers)
                )

        return write if chosen is None else write_each

    node = Node(
        "to",
        [parent],
        open,
        detail=repr(topic) if chosen is None else chosen,
        asks=[VALUES] if converts or chosen is not None else [],
        is_by_row=True,
        modifies=chosen is not None and chosen.modifies,
        arguments=described(value=format if converts else None),
    )
    return node


def computed_one_by_one(
    task: Task, encode: Callable[[list[Value]], Bytes], rows: RowBatch, step: object
) -> tuple[list[list[Value]], RowBatch]:
    """Encode the values individually, to find the ones that cannot be serialized."""
    from streamlog.streams.steps.evaluation import filled, kept

    failed: set[int] = set()

    def fill(results: list[Any], values: Any) -> None:
        results.extend(encode([value])[0] for value in values)

    return kept([filled(task, fill, rows.shown, rows, step, failed)], rows, failed)
