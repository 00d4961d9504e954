"""Bring the rows of a stream or table to the task of a computed key, which is called their group.

    stream   key, row          -->   group, row                or group, (key, row) if the key is needed
    table    key, old, new     -->   old group, (key, None)    only if the row leaves that group
                                     new group, (key, new)

The two messages for a table's change can go to different tasks, so the keys of any results must include the group.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from streamlog.streams.rows.batch import RowBatch, has_none, types_in
from streamlog.streams.rows.expressions import ColumnFunction
from streamlog.streams.rows.formats import Bytes, Format, json_column, written_keys
from streamlog.streams.rows.key_quotes import KeyQuotes
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.rows.topology import EACH, OLDS, VALUES, Node, Operate, RepartitionNode
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.evaluation import computed
from streamlog.streams.steps.missing_keys import has_computed_keys, keyed_rows, with_null_keys
from streamlog.streams.steps.typedefs import StreamOrTable
from streamlog.streams.tasks.store import WINDOW_MARK
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.tasks.task import Task

_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(tuple[bytes | None, bytes | None, bool]).decode


class KeyedInput(NamedTuple):
    """The input of a step that works on groups of rows."""

    program: "ProgramBuilder"
    node: Node
    format: Format
    """The exact format in which the rows are repartitioned and stored."""
    is_table: bool


class GroupingRule(NamedTuple):
    """The rule that assigns rows to groups. In SQL, rows whose group is None are dropped.

    Attributes:
        key: A column that computes the group from the value, or a function that returns the group of each row.
        requires: A column that must not be None for a row to belong to any group. It must not change the values.
        keeps_ungrouped: Whether the rows of a stream are passed on even if their group is None.
        keeps_windows: Whether the window at the end of a row's key is appended to its group.
        key_format: The format of the groups, if an application computes them with the column `key`.
        spell: Converts those groups to the form in which they are written. Each task sets it.
    """

    key: ColumnFunction | Callable[[RowBatch], Bytes]
    requires: ColumnFunction | None = None
    keeps_ungrouped: bool = False
    keeps_windows: bool = False
    key_format: Format | None = None
    spell: Callable[[list[Value]], list[Value]] | None = None


def regrouped(
    of: StreamOrTable, grouping: GroupingRule, format: Format, name: str | None, *, with_keys: bool = False
) -> KeyedInput:
    """Add the steps that group the rows of a stream or table.

    Args:
        of: The stream or table.
        grouping: The rule that assigns groups.
        format: The format of the rows.
        name: The name of the repartition topic, or None if the rows of each group are already in one task.
        with_keys: Whether the rows of a stream are paired with their keys, and keep their original bytes.
    """
    program, is_table, exact = of.program, of.kind == "table", format.exact

    def open(task: Task) -> Operate:
        rule = grouping
        if (key_format := grouping.key_format) is not None:
            quotes = KeyQuotes(program, key_format, task.faults.application)

            def spell(groups: list[Value]) -> list[Value]:
                if key_format.numbers is not None:
                    key_format.numbers.check(groups)
                return quotes.applied(groups)

            rule = grouping._replace(spell=spell)

        def of_stream(rows: RowBatch) -> RowBatch:
            if has_none(rows.shown):
                rows = rows.where([value is not None for value in rows.shown])
            rows = task.owned(node, rows)
            groups = _groups(task, rule, rows, node)
            values = list(zip(rows.keys, rows.shown, strict=True)) if with_keys else rows.shown
            rows = rows.with_values(values, rows.encoded if with_keys else None).with_keys(groups)
            if grouping.keeps_ungrouped or not has_none(groups):
                return rows
            return rows.where([group is not None for group in groups])

        return (lambda rows: _changes(task, rule, task.owned(node, rows), node)) if is_table else of_stream

    def send(task: Task, topic: str) -> Operate:
        def write(rows: RowBatch) -> None:
            if is_table or with_keys:
                is_original = format.is_named and rows.encoded is not None
                data = (is_original and rows.encoded) or exact.encode([row for _, row in rows.shown])
                pairs = zip(rows.shown, data, strict=True)
                values: Bytes = [_pack((key, value, is_original)) for (key, _), value in pairs]
            else:
                values = exact.encode(rows.shown)
            task.sends.append(OutputRecords(topic, rows.keys, values, rows.timestamps, headers=rows.headers))

        return write

    def read(rows: RowBatch) -> RowBatch:
        stored: list[Any] = rows.encoded or []
        if not is_table and not with_keys:
            return rows.with_values(exact.decode(stored))
        keys, data, are_original = map(list, zip(*map(_unpack, stored), strict=True))
        values = list(zip(keys, exact.decode(data), strict=True))
        return rows.with_values(values, data if all(are_original) else None)

    node = Node(
        "group_by",
        [of.node],
        open,
        detail=grouping.key if isinstance(grouping.key, ColumnFunction) else grouping.key.__name__.strip("_"),
        asks=[VALUES, OLDS] if is_table else [VALUES],
        passes=[EACH],
        is_by_row=not is_table,
        modifies=isinstance(grouping.key, ColumnFunction) and grouping.key.modifies,
        reuses_bytes=with_keys and format.is_named,
    )
    last = program.add(node)
    if name is not None:
        last = program.add(RepartitionNode(node, name, send=send, receive=lambda task: read))
    return KeyedInput(program, last, exact, is_table)


def _changes(task: Task, grouping: GroupingRule, rows: RowBatch, node: Node) -> RowBatch:
    """Convert the changes of a table to messages for their old and new groups."""

    def groups_of(values: list[Any]) -> Bytes:
        some = rows.with_values(values)
        if not has_none(values):
            return _groups(task, grouping, some, node)
        groups = iter(_groups(task, grouping, some.where([value is not None for value in values]), node))
        return [None if value is None else next(groups) for value in values]

    befores, afters = task.on_olds(groups_of, rows.olds or [None] * len(rows)), groups_of(rows.shown)
    if befores.count(None) == len(befores) and not has_none(afters):
        pairs = list(zip(rows.keys, rows.shown, strict=True))
        return RowBatch(afters, pairs, None, rows.timestamps, rows.order)
    messages: list[tuple[bytes, Any, int, int]] = []
    for key, row, before, after, timestamp, position in zip(
        rows.keys, rows.shown, befores, afters, rows.timestamps, rows.order, strict=True
    ):
        if before is not None and before != after:
            messages.append((before, (key, None), timestamp, position))
        if after is not None:
            messages.append((after, (key, row), timestamp, position))
    groups, values, timestamps, order = map(list, zip(*messages, strict=True)) if messages else ([],) * 4
    return RowBatch(groups, values, None, timestamps, order)


def _groups(task: Task, grouping: GroupingRule, rows: RowBatch, node: Node) -> Bytes:
    """Return the group of each row. It is None for a row that has none, or that failed and was skipped."""
    if not len(rows):
        return []
    key, every = grouping.key, range(len(rows))
    indexes: Any = every
    some = rows.with_keys(indexes)  # the indexes identify the rows that remain
    if grouping.requires is not None:
        results, some = computed(task, grouping.requires, some, node)
        if has_none(results):
            some = some.where([result is not None for result in results])
    if isinstance(key, ColumnFunction):
        results, some = computed(task, key, some, node)
        if grouping.spell is not None:
            results = grouping.spell(results)
        groups, indexes = encoded_keys(results), some.keys
    else:
        indexes = some.keys
        groups = key(rows if len(some) == len(rows) else rows.at(indexes))
    if not grouping.keeps_ungrouped and has_none(groups):
        if not task.faults.needs_keys or node.omits_none_in == task.faults.application:
            task.faults.drop(groups.count(None))
        elif isinstance(key, ColumnFunction) or has_computed_keys(node):
            groups = with_null_keys(groups)
        else:
            keyed_rows(task, some.with_keys(groups), node)
    if len(some) < len(rows):
        groups = list(map(dict(zip(indexes, groups, strict=True)).get, every))
    if not grouping.keeps_windows:
        return groups
    return [
        None if group is None or own is None else group + own[own.rindex(WINDOW_MARK) :]
        for group, own in zip(groups, rows.keys, strict=True)
    ]


def encoded_keys(keys: list[Value]) -> Bytes:
    """Encode keys like `written_keys`, with fast paths for integers and bytes."""
    kinds = types_in(keys)
    if kinds <= {bytes, type(None)}:
        return keys
    return json_column(keys) if kinds == {int} else written_keys(keys)


def composite_key(*parts: bytes) -> bytes:
    """Join keys with `|`, escaping them so that different parts never give the same result."""
    key = b"|".join(parts)
    if key.count(b"|") < len(parts) and b"\\" not in key:
        return key
    return b"|".join([part.replace(b"\\", b"\\\\").replace(b"|", b"\\|") for part in parts])
