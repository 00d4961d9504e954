"""Materialize a table by storing the latest value of each key."""

from typing import Any

from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch, has_none
from streamlog.streams.rows.formats import UNNAMED
from streamlog.streams.rows.topology import EACH, VALUES, Node, Operate, StoreSpec
from streamlog.streams.steps.missing_keys import (
    NO_KEY,
    NO_ROW_KEY,
    check_has_keys,
    has_computed_keys,
    keyed_rows,
    with_null_keys,
)
from streamlog.streams.steps.repartition import settled
from streamlog.streams.steps.typedefs import AnyStream, AnyTable
lazy from streamlog.streams.tasks.task import Task


def kept(parent: Node, spec: StoreSpec, kind: str, is_encoded: bool = True) -> Node:
    """Return a node that stores the latest value of each key and emits the table's changes.

    `is_encoded` tells whether the bytes that rows may arrive with are their values in the store's format.
    """

    def open(task: Task) -> Operate:
        store = task.store(spec)
        has_keys = kind != "table"

        def operate(rows: RowBatch) -> RowBatch:
            nonlocal has_keys
            if has_none(rows.keys):
                if not has_keys and parent.topic is not None:
                    check_has_keys(task.faults.cluster, parent.topic)
                    has_keys = True
                if task.faults.needs_keys and has_computed_keys(parent):
                    rows = rows.with_keys(with_null_keys(rows.keys))
                elif task.faults.needs_keys:
                    rows = keyed_rows(task, rows, node, NO_ROW_KEY if kind == "table" else NO_KEY)
                else:
                    task.faults.drop(rows.keys.count(None))
                    rows = rows.where([key is not None for key in rows.keys])
            if not len(rows):
                return rows
            keys: list[Any] = rows.keys
            last = dict(zip(keys, range(len(keys)), strict=True))
            entries = store.entries
            has_repeats = len(last) < len(keys)
            newest = rows.at(list(last.values())) if has_repeats else rows
            newest_keys: list[Any] = newest.keys
            olds = entries.values_of(newest_keys)
            if has_repeats and EACH in node.wanted:
                olds, before = [], dict(zip(newest_keys, olds, strict=True))
                for key, value in zip(keys, rows.shown, strict=True):
                    olds.append(before[key])
                    before[key] = value
            else:
                rows = newest
            store.put(
                None, newest_keys, newest.shown, newest.timestamps, newest.encoded if is_encoded else None
            )
            return RowBatch(
                rows.keys, rows.values, rows.encoded, rows.timestamps, rows.order, olds, headers=rows.headers
            )

        return operate

    node = Node(
        kind,
        [parent],
        open,
        detail=repr(spec.name),
        asks=[VALUES],
        passes=[EACH],
        store=spec,
        is_table=True,
        reuses_bytes=is_encoded,
        arguments=described(value=spec.format),
    )
    return node


def materialized(table: AnyTable) -> AnyTable:
    """Return the table, backed by a store if it does not have one yet."""
    if table.node.store is not None and not table.node.store.is_internal:
        return table
    name = _default_name(table)
    _, owner = table.program.topology.stores.get(name, (None, None))
    if owner is not None and owner.kind == "kept" and owner.parents == (table.node,):  # joined before
        format = table.value_format or table.program.format(UNNAMED, "value")
        return table.program.table(owner, table.key_format, format, table.windows)
    return kept_as(table, name)


def kept_as(table: AnyTable, store: str) -> AnyTable:
    """Return the table, backed by a new store with this name."""
    program = table.program
    format = table.value_format or program.format(UNNAMED, "value")
    spec = StoreSpec(store, format.exact, table.key_format)
    node = program.add(kept(table.node, spec, "kept", format.is_named))
    return program.table(node, table.key_format, format, table.windows)


def _default_name(of: AnyStream | AnyTable) -> str:
    """Name a store after its contents, so that unrelated changes to the program do not rename it."""
    return of.program.topology.generated_name(f"table-of-{of.node.meaning}")


def table_of(stream: AnyStream, store: str | None, value: object) -> AnyTable:
    """Add `stream.to_table()` to the topology."""
    stream = settled(stream)
    program = stream.program
    format = stream.value_format if value is None else program.format(value, "value")
    format = format or program.format(UNNAMED, "value")
    spec = StoreSpec(store or _default_name(stream), format.exact, stream.key_format)
    node = program.add(kept(stream.node, spec, "to_table", format is stream.value_format and format.is_named))
    return program.table(node, stream.key_format, format)
