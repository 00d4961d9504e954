"""Represent changes to rows, and order them so that they satisfy the constraints of their tables."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec

from streamlog.connectors.databases.entries import Fields, RowEntry, is_captured
from streamlog.connectors.databases.tables import Target
from streamlog.record import Record

UPSERT: Final = "upsert"
MERGE: Final = "merge"
"""An update, or else an insert. An upsert checks its row as a new one even if the key exists."""
INSERT: Final = "insert"
UPDATE: Final = "update"
"""An update of some columns, if the row exists."""
DELETE: Final = "delete"
TRUNCATE: Final = "truncate"
MOVE: Final = "move"
"""An update of the primary key. Unlike a delete and an insert, it keeps the rows that reference the row."""


class Change(msgspec.Struct, gc=False):
    """A change to one table."""

    record: Record
    target: Target
    operation: str
    row: Fields
    key: object | None = None
    """A value that is equal for all changes to the same row in a batch, if the row is known."""
    new_key: Fields | None = None


def change_of(target: Target, entry: RowEntry, row: Fields, key: object | None, nulls: Fields) -> Change:
    """Return the change that an entry makes to a row. Raise `ValueError` if its new key does not fit.

    `nulls` has the columns that become NULL if the entry omits them.
    """
    if entry.fields is not None:
        is_complete = row.keys() >= target.required
        operation = (
            INSERT if key is None else UPSERT if is_complete and target.constraints.allows_upsert else MERGE
        )
        if not is_complete and target.keys and entry.is_partial:
            return Change(entry.record, target, UPDATE, row, key)
        return Change(entry.record, target, operation, nulls | row, key)
    if entry.truncates:
        return Change(entry.record, target, TRUNCATE, {})
    new_key = target.by_column(entry.new_key or {}) if target.constraints.cascades else {}
    if target.keys and new_key.keys() >= set(target.keys):
        new_key = target.converted({name: new_key[name] for name in target.keys})
        return Change(entry.record, target, MOVE, row, key, new_key)
    return Change(entry.record, target, DELETE, row, key)


def orders_to_try(changes: list[Change]) -> list[list[Change]]:
    """Return the sequences that can apply the changes. A later one is for when rows conflict in the first.

    Triggers see each change in its order. A conflict may only reorder their writes, except with change data
    capture, whose last resort would skip the triggers altogether.
    """
    net = _net_changes(changes)
    if net is None:
        return [changes]
    observed = [change for change in changes if change.target.constraints.triggers]
    if not observed:
        return [net, changes]
    writes = {id(change) for change in net if change.operation != DELETE}
    may_reorder = all(id(change) in writes or is_captured(change.record) for change in observed)
    return [changes, net] if may_reorder else [changes]


def _net_changes(changes: list[Change]) -> list[Change] | None:
    """Return the changes that no later one replaces, grouped by table so that a few statements can apply them.

    Truncations come first, then writes with referenced rows before referencing ones, then deletes in the
    opposite order. Returns `None` if only the original order gives the right result.
    """
    truncations: dict[Target, Change] = {}
    latest: dict[Target, dict[int, Change]] = defaultdict(dict)
    last_index: dict[Target, dict[object, int]] = defaultdict(dict)
    has_cascaded = False  # change data capture has its own records for cascaded changes
    inserted = {change.target for change in changes if change.operation == INSERT}
    for index, change in enumerate(changes):
        rows, indexes = latest[change.target], last_index[change.target]
        if change.operation == DELETE:
            has_cascaded = has_cascaded or (
                any(change.target.constraints.cascades) and not is_captured(change.record)
            )
        elif change.operation == MOVE or (has_cascaded and change.target.constraints.foreign_keys):
            return None
        if change.operation == TRUNCATE:
            truncations[change.target] = change
            rows.clear()
        elif change.key is None:
            rows[index] = change
        elif change.target in inserted:  # the database may generate this key for another row
            return None
        else:
            if (previous := rows.get(indexes.get(change.key, -1))) is not None:
                if _replaces(change, previous):
                    del rows[indexes[change.key]]
                elif previous.operation == DELETE or _referenced_tables(change.target, [change.target]):
                    return None  # the two changes might be swapped
            rows[index], indexes[change.key] = change, index
    targets = _referenced_first(latest, lambda target: _referenced_tables(target, latest))
    writes: list[Change] = []
    deletes: list[Change] = []
    for target in targets:
        written = [change for change in latest[target].values() if change.operation != DELETE]
        deleted = [change for change in latest[target].values() if change.operation == DELETE]
        writes += _referenced_rows_first(target, written)
        deletes[:0] = deleted
    return [
        *(truncations[target] for target in reversed(targets) if target in truncations),
        *writes,
        *deletes,
    ]


def runs(changes: list[Change]) -> Iterator[list[Change]]:
    """Split changes into the consecutive groups that one statement can apply."""
    run: list[Change] = []
    keys: set[object] = set()
    target: Target | None = None
    operation, names = "", Fields().keys()
    for change in changes:
        if (
            change.target is not target
            or change.operation != operation
            or change.key in keys
            or change.row.keys() != names
        ):
            if run:
                yield run
            run, keys = [], set()
            target, operation, names = change.target, change.operation, change.row.keys()
        run.append(change)
        if change.key is not None:
            keys.add(change.key)
    if run:
        yield run


def _replaces(change: Change, previous: Change) -> bool:
    """Return whether a change leaves no trace of the previous one to its row.

    Two changes are never merged, because the result could pass a constraint that one of them violates.
    """
    if change.operation in (UPDATE, DELETE):
        return change.operation == DELETE
    if previous.operation == DELETE:
        # The delete restores defaults and may cascade. Change data capture has records for cascaded changes.
        is_whole = change.row.keys() >= change.target.types.keys() - change.target.computed
        return is_whole and (not change.target.constraints.cascades or is_captured(previous.record))
    return previous.row.keys() <= change.row.keys()


def _referenced_tables(target: Target, targets: Iterable[Target]) -> list[Target]:
    names = {key["referred_table"] for key in target.constraints.foreign_keys}
    return [target for target in targets if target.table.name in names] if names else []


def _referenced_rows_first(target: Target, changes: list[Change]) -> list[Change]:
    """Order the rows of a table that references itself."""
    references = [
        (
            key["constrained_columns"],
            {
                tuple(repr(change.row.get(name)) for name in key["referred_columns"]): at
                for at, change in enumerate(changes)
            },
        )
        for key in target.constraints.foreign_keys
        if key["referred_table"] == target.table.name
    ]
    if not references:
        return changes

    def parents(index: int) -> list[int]:
        row = changes[index].row
        indexes = (rows.get(tuple(repr(row.get(name)) for name in columns)) for columns, rows in references)
        return [at for at in indexes if at is not None]

    return [changes[index] for index in _referenced_first(range(len(changes)), parents)]


def _referenced_first[T](items: Iterable[T], referenced: Callable[[T], list[T]]) -> list[T]:
    """Sort topologically, keeping the given order where possible. Unlike `graphlib`, this tolerates cycles."""
    ordered: list[T] = []
    visited: set[T] = set()
    stack = [(item, False) for item in reversed(list(items))]
    while stack:
        item, is_ready = stack.pop()
        if is_ready:
            ordered.append(item)
        elif item not in visited:
            visited.add(item)
            stack += [(item, True), *((parent, False) for parent in referenced(item))]
    return ordered
