"""The state of steps that must remember every row of a group, because rows can be updated or deleted later.

    key     MessagePack of the input's number, the group and the row's ID
    value   <deadline> <number of matches> <row>

The ID of a table's row is its key. The rows of a stream are numbered in order of arrival. Only the IDs, and the
sort keys of sorted groups, stay in memory with `store="disk"`.
"""

from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Iterator, Sequence
from struct import Struct
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.sort_order import SortOrder
from streamlog.streams.rows.topology import Node
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.key_by import KeyedInput
from streamlog.streams.steps.keyed_state import Lifetime, UpdatingStep
from streamlog.streams.tasks.deadlines import FOREVER
lazy from streamlog.streams.tasks.task import Task

type SortKey = tuple[Any, ...]
"""The result of `SortOrder.keys` for a row, followed by the row's ID."""
FEW_CHANGES: Final = 32
"""With more changes than this, sorting a group again is faster than moving its elements for each change."""
_NEXT_ID: Final = b"next"
_HEADER: Final = Struct(">qI")
_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(tuple[int, bytes, bytes]).decode


class GroupInput(NamedTuple):
    """One input of a step. Rows of a stream that are more than `late_ms` older than stream time are late."""

    rows: KeyedInput
    lifetime: Lifetime = Lifetime()
    late_ms: int | None = None


class GroupRow(msgspec.Struct, gc=False):
    """A row of a group, or a change of one.

    Attributes:
        row: The row, or None if it is deleted.
        matches: For an outer join, the number of rows that it is joined with.
        old: For a change, the member that it replaces.
    """

    id: bytes
    row: Value
    deadline_ms: int = FOREVER
    matches: int = 0
    old: GroupRow | None = None


Changes = dict[bytes, dict[bytes, GroupRow]]
"""The changed members of each group, by ID."""


class GroupRowsStep(UpdatingStep):
    """The base class of operators that store all rows of their inputs.

    With one input, a group expires as a whole. With two, each row expires on its own.
    """

    def __init__(self, task: Task, node: Node, inputs: Sequence[GroupInput]) -> None:
        super().__init__(task, node)
        self._inputs = inputs
        self.groups: list[dict[bytes, dict[bytes, bytes]]] = []
        """For each input and group, the key in the store for each ID."""

    def index(self, entries: Iterator[tuple[bytes, bytes]]) -> None:
        self.groups = [{} for _ in self._inputs]
        for key, value in entries:
            if key != _NEXT_ID:
                side, group, id = _unpack(key)
                self.groups[side].setdefault(group, {})[id] = key
                item = group if len(self._inputs) == 1 else key
                self.deadlines.extend([(item, _HEADER.unpack_from(value)[0])])

    def changes(self, side: int, rows: RowBatch) -> Changes:
        """Return the net changes that some rows of an input make, without applying them."""
        (_, _, _, is_table), lifetime, late_ms = self._inputs[side]
        groups: list[Any] = rows.keys
        ids, values = (
            map(list, zip(*rows.shown, strict=True)) if is_table else (self._ids(len(rows)), rows.shown)
        )
        deadlines = self.expiry_times(lifetime, rows, values)
        # A change can have any timestamp of its batch, so lateness is judged by the time before the batch.
        now_ms, ends = self.store.now_ms, lifetime.until is not None and (is_table or len(self._inputs) == 1)
        oldest_ms = -1 if late_ms is None or is_table else now_ms - late_ms
        changes: Changes = {}
        are_late: list[bool] = []
        for group, member, timestamp in zip(
            groups, map(GroupRow, ids, values, deadlines), rows.timestamps, strict=True
        ):
            if ends and member.row is None:
                is_late = all(
                    member.id not in groups.get(group, ()) for groups in (changes, self.groups[side])
                )
            else:
                is_late = timestamp < oldest_ms or (ends and member.deadline_ms < now_ms)
            are_late.append(is_late)
            if is_late:
                continue
            if group in changes:
                changes[group][member.id] = member
            else:
                changes[group] = {member.id: member}
        if True in are_late:
            self.report_late(rows.where(are_late))
        if is_table:
            self._find_olds(side, changes)
        return changes

    def _ids(self, count: int) -> list[Any]:
        first = int(self.store.entries.get(_NEXT_ID) or 0)
        self.put([_NEXT_ID], [b"%d" % (first + count)])
        return [b"%012x" % number for number in range(first, first + count)]

    def _find_olds(self, side: int, changes: Changes) -> None:
        replacing, keys = [], []
        for group, members in changes.items():
            if known := self.groups[side].get(group):
                for id in members.keys() & known.keys():
                    replacing.append(members[id])
                    keys.append(known[id])
        olds = self._members(side, [member.id for member in replacing], keys)
        for member, old in zip(replacing, olds, strict=True):
            member.old = old

    def members(self, side: int, group: bytes, ids: Iterable[bytes] | None = None) -> list[GroupRow]:
        """Return the stored members of a group, or those of them that have some IDs."""
        known = self.groups[side].get(group)
        if known and ids is not None:
            known = {id: known[id] for id in ids if id in known}
        return self._members(side, known, known.values()) if known else []

    def _members(self, side: int, ids: Collection[bytes], keys: Collection[bytes]) -> list[GroupRow]:
        stored = self.store.entries.values_of(keys)
        rows = self._inputs[side].rows.format.decode([value[_HEADER.size :] for value in stored])
        headers = map(_HEADER.unpack_from, stored)
        return [GroupRow(id, row, *header) for id, row, header in zip(ids, rows, headers, strict=True)]

    def stored_rows(self, group: bytes, ids: Sequence[bytes]) -> list[Value]:
        """Return some stored rows of the first input."""
        if not ids:
            return []
        stored = self.store.entries.values_of(list(map(self.groups[0][group].__getitem__, ids)))
        return self._inputs[0].rows.format.decode([value[_HEADER.size :] for value in stored])

    def write(self, side: int, changes: Changes) -> None:
        """Apply changes to the store."""
        groups, keys, members = self.groups[side], [], []
        for group, changed in changes.items():
            known = groups.setdefault(group, {})
            for id, member in changed.items():
                if member.row is not None:
                    keys.append(known.get(id) or known.setdefault(id, _pack((side, group, id))))
                    members.append(member)
                elif id in known:
                    keys.append(known.pop(id))
                    members.append(member)
            if not known:
                del groups[group]
        if not keys:
            return
        encoded, header = (
            self._inputs[side].rows.format.encode([member.row for member in members]),
            _HEADER.pack,
        )
        values = [
            None if data is None else header(member.deadline_ms, member.matches) + data
            for member, data in zip(members, encoded, strict=True)
        ]
        self.put(keys, values)
        if self._inputs[side].lifetime.is_limited:
            items = keys if len(self._inputs) > 1 else [_unpack(key)[1] for key in keys]
            pairs = zip(items, members, strict=True)
            self.deadlines.extend(
                (item, group_row.deadline_ms) for item, group_row in pairs if group_row.row is not None
            )

    def expire(self, items: list[bytes]) -> None:
        keys: list[bytes] = []
        for item in items:
            if len(self._inputs) == 1:
                keys += self.groups[0].pop(item, {}).values()
                continue
            side, group, id = _unpack(item)
            known = self.groups[side].get(group, {})
            if id in known:
                keys.append(known.pop(id))
                if not known:
                    del self.groups[side][group]
        super().expire(keys)


class SortedChanges(NamedTuple):
    """The changes of one sorted group. `sorted` has the group's order before them, until `apply` is called."""

    group: bytes
    changed: dict[bytes, GroupRow]
    sorted: list[SortKey]
    removed: list[SortKey]
    added: list[SortKey]

    def apply(self) -> None:
        keys = self.sorted
        if len(self.changed) > FEW_CHANGES and len(self.changed) > len(keys) // 200:
            keys[:] = [key for key in keys if key[-1] not in self.changed]
            keys += self.added
            keys.sort()
            return
        for key in self.removed:
            index = bisect_left(keys, key)
            if index == len(keys) or keys[index][-1] != key[-1]:  # the sort expression is not deterministic
                index = [key[-1] for key in keys].index(key[-1])
            del keys[index]
        for key in self.added:
            insort(keys, key)


class SortedStep(GroupRowsStep):
    """The base class of operators that keep the groups of one input sorted. Equal rows are sorted by their IDs."""

    def __init__(self, task: Task, node: Node, input: GroupInput, order: SortOrder) -> None:
        super().__init__(task, node, [input])
        self._order = order
        self._sorted: dict[bytes, list[SortKey]] = {}
        """The order of the groups that have changed since the store was restored."""

    def index(self, entries: Iterator[tuple[bytes, bytes]]) -> None:
        super().index(entries)
        self._sorted = {}

    def expire(self, items: list[bytes]) -> None:
        super().expire(items)
        for group in items:
            self._sorted.pop(group, None)

    def reorderings(self, rows: RowBatch) -> Iterator[SortedChanges]:
        """Yield the changes of each group, which the caller must apply. The store changes after the last one."""
        changes = self.changes(0, rows)
        members = [member for changed in changes.values() for member in changed.values()]
        olds = iter(self._keys([member.old for member in members if member.old is not None]))
        afters = iter(self._keys([member for member in members if member.row is not None]))
        for group, changed in changes.items():
            keys = self._sorted.get(group)
            if keys is None:
                stored = self.members(0, group)
                keys = self._sorted[group] = sorted(self._keys(stored)) if stored else []
            removed = [next(olds) for member in changed.values() if member.old is not None]
            added = [next(afters) for member in changed.values() if member.row is not None]
            if removed or added:
                yield SortedChanges(group, changed, keys, removed, added)
            if not keys:
                del self._sorted[group]
        self.write(0, changes)

    def _keys(self, members: list[GroupRow]) -> list[SortKey]:
        return self._order.keys([member.row for member in members], [member.id for member in members])

    def rows_of(
        self, change: SortedChanges, olds: list[bytes], afters: list[bytes]
    ) -> tuple[list[Value], list[Value]]:
        """Return the rows with some IDs as they are before a change, and those with others as they are after it."""
        changed = change.changed
        ids = [id for id in dict.fromkeys(olds + afters) if id not in changed]
        same = dict(zip(ids, self.stored_rows(change.group, ids), strict=True))
        return (
            [same[id] if id in same else changed[id].old.row for id in olds],  # type: ignore[union-attr]
            [same[id] if id in same else changed[id].row for id in afters],
        )
