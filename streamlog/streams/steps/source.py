"""Sources: the steps that turn input records into rows. Values are decoded only if a later step needs them."""

from typing import Final, cast

from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.event_time import TimeRule
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.formats import Format, uses_registry
from streamlog.streams.rows.topology import FIELD, VALUES, Node, Operate, SourceNode, handed_on
from streamlog.streams.steps.evaluation import filled, kept
lazy from streamlog.streams.tasks.task import Task

_CONDITIONS: Final = ("filter", "split")


def source(
    topic: str,
    format: Format,
    key_format: Format,
    timestamp: ColumnFunction | None,
    max_ahead_ms: int | None = None,
) -> Node:
    """Create the step that reads a topic."""

    def open(task: Task) -> Operate:
        seen = format_for(format, node.wanted)
        read: Operate = handed_on if seen is None else lambda rows: decoded(task, seen, rows, node)
        if (
            seen is not None
            and seen is not format
            and any(step.kind in _CONDITIONS for step in task.plan.nodes)
        ):
            read = _with_fallback(seen, lambda rows: decoded(task, format, rows, node))

        def read_checked(rows: RowBatch) -> RowBatch:
            key_format.check_keys(rows.keys, rows.headers)
            return cast(RowBatch, read(rows))

        return read_checked if key_format.is_binary else read

    node = SourceNode(
        "stream",
        [],
        open,
        detail=f"{topic!r}, value={format.name}" + (f", timestamp={timestamp}" if timestamp else ""),
        functions=[timestamp],
        topic=topic,
        format=format,
        is_by_row=True,
        takes_values=timestamp is not None or uses_registry(key_format),  # headers are read only with values
        shares=False,
        arguments=described(key=key_format, max_ahead_ms=max_ahead_ms),
    )
    node.key_format = key_format
    if timestamp is not None or max_ahead_ms is not None:
        node.time_rule = TimeRule(format, timestamp, max_ahead_ms)
    return node


def _with_fallback(fields: Format, read_whole: Operate) -> Operate:
    """Return a function that decodes only some fields, or the whole values of a batch in which one is missing.

    A condition may exclude that record before any step needs the field.
    """

    def read(rows: RowBatch) -> RowBatch:
        try:
            return rows.with_values(fields.decode(rows.encoded or []), rows.encoded)
        except Exception:
            return cast(RowBatch, read_whole(rows))

    return read


def format_for(format: Format, wanted: frozenset[str]) -> Format | None:
    """Return a format that decodes only the wanted fields, or None if the values need no decoding."""
    if VALUES in wanted:
        return format
    names = frozenset(name.removeprefix(FIELD) for name in wanted if name.startswith(FIELD))
    return format.only(names) if names else None


def decoded(task: Task, format: Format, rows: RowBatch, step: object) -> RowBatch:
    """Decode the rows' values, and apply the error policy to those that cannot be decoded."""
    stored = rows.encoded or []
    try:
        values = format.decode(stored)
    except Exception:
        failed: set[int] = set()
        values = filled(task, format.fill, stored, rows, step, failed)
        (values,), rows = kept([values], rows, failed)
    return rows.with_values(values, rows.encoded)
