"""Report the records that are too late for a step, and write them to a topic unless they are to be dropped."""

from collections.abc import Sequence

from streamlog.streams.rows.formats import written
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.rows.topology import EVERY, Node, RepartitionNode, reached
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.tasks.task import Task

Read = tuple[bytes | None, bytes | None, int]
"""A record's key, value and timestamp."""


def read_at(rows: RowBatch, index: int) -> Read:
    """Return a row as a record: the original bytes if they are unchanged, or else its encoded value."""
    value = rows.shown[index] if rows.encoded is None else rows.encoded[index]
    return rows.keys[index], None if value is None else written(value), rows.timestamps[index]


def has_input_records(node: Node) -> bool:
    """Return whether each row that a step gets is computed from one input record of the current batch."""
    return not any(
        step.is_table
        or step.holds_results
        or step.kind == EVERY
        or (step.meets and not step.is_by_row)
        or (isinstance(step, RepartitionNode) and not step.is_inline)
        for step in reached(node.time_parents, lambda step: step.time_parents)
    )


def report_late(
    task: Task,
    node: Node,
    stream_ms: int,
    rows: Sequence[Read],
    order: Sequence[int] | None = None,
    topic: str | None = None,
    windows: object = None,
) -> None:
    """Count late rows, and write them to the program's `topic`, or under a default limit to NAME-late.

    Args:
        node: The step whose limit they have missed.
        order: Their positions in the batch, if NAME-late can get the input records instead of the rows.
        windows: Names the step in the notice.
    """
    default = None if node.has_grace else task.faults.late_topic
    grace_ms = getattr(windows, "grace_ms", 0)
    task.faults.drop_late(len(rows), repr(windows or node), stream_ms, topic or default, grace_ms)
    if default is not None and order is not None:
        task.sends.append(task.input_records(default, sorted(set(order))))
    elif topic := topic or default:
        keys, values, timestamps = (list(column) for column in zip(*rows, strict=True))
        task.sends.append(OutputRecords(topic, keys, values, timestamps))


def report_late_rows(task: Task, node: Node, stream_ms: int, rows: RowBatch) -> None:
    """Call `report_late` for some rows of the input of a step."""
    if len(rows):
        order = rows.order if has_input_records(node) else None
        is_needed = not node.has_grace and order is None
        reads = [read_at(rows, at) if is_needed else (None, None, 0) for at in range(len(rows))]
        report_late(task, node, stream_ms, reads, order)
