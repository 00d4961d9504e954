"""Joins whose result is a table: those of tables by any key, and outer joins of streams without a time limit.

Any number of rows on each side can have the same join key. A result's key consists of the join key and the IDs
of its two rows. An outer join emits a row with None for the other side while it has no match, and deletes that
result when a match arrives.

A batch's left changes are joined with the old right rows, and then its right changes with the new left rows.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import compress, islice, product
from typing import Any, Final

from streamlog.client.cancellation import check_cancelled
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.topology import Node
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.group_rows import Changes, GroupInput, GroupRow, GroupRowsStep
from streamlog.streams.steps.joins.candidates import SCANNED_ROWS_MAX, NewSearch, RowSearch
from streamlog.streams.steps.joins.table_join import ValueJoiner
from streamlog.streams.steps.key_by import composite_key
from streamlog.streams.steps.keyed_state import Updates, add_step
lazy from streamlog.streams.tasks.task import Task

PAIRS_MAX: Final = 10_000
"""The number of pairs whose condition is tested at a time."""
type Pair = tuple[Value, Value]
"""The left and the right row of a result. One of them is None for an unmatched row."""
type Pairs = Iterator[tuple[GroupRow, GroupRow]]
"""Changed rows, each with a stored row of the other side."""


class ChangesJoin(GroupRowsStep):
    """The operator of one join in one task."""

    def __init__(
        self,
        task: Task,
        node: Node,
        inputs: Sequence[GroupInput],
        joiner: ValueJoiner,
        condition: ValueJoiner | None,
        emits_unmatched: tuple[bool, bool],
        new_search: NewSearch | None,
    ) -> None:
        super().__init__(task, node, inputs)
        self._joiner, self._condition, self._emits_unmatched = joiner, condition, emits_unmatched
        self._results: dict[bytes, list[Pair | None]] = {}
        """The rows of each changed result, before and after the batch."""
        self._new_search = new_search
        self._searches: dict[tuple[int, bytes], RowSearch] = {}
        """The index of each side and large group that has been searched."""

    def index(self, entries: Iterator[tuple[bytes, bytes]]) -> None:
        super().index(entries)
        self._searches = {}

    def expire(self, items: list[bytes]) -> None:
        super().expire(items)
        for side, group in list(self._searches) if items else ():
            self._drop_if_outdated(side, group)

    def _drop_if_outdated(self, side: int, group: bytes) -> None:
        if len(self._searches[side, group]) > 2 * len(self.groups[side].get(group, ())):
            del self._searches[side, group]

    def apply(self, *inputs: RowBatch | None) -> Updates:
        for side, rows in enumerate(inputs):
            if rows is not None:
                changes, recounted = self.changes(side, rows), Changes()
                for group, changed in changes.items():
                    if group in self.groups[1 - side] or self._emits_unmatched[side]:
                        self._join(side, group, list(changed.values()), recounted)
                self.write(side, changes)
                self.write(1 - side, recounted)
                for group in changes if self._searches else ():
                    if (side, group) in self._searches:
                        _add(self._searches[side, group], changes[group].values())
                        self._drop_if_outdated(side, group)
        results, self._results = self._results, {}
        olds, afters = (self._joined([pairs[at] for pairs in results.values()]) for at in (0, 1))
        is_changed = [old != new for old, new in zip(olds, afters, strict=True)]
        return Updates(*(list(compress(column, is_changed)) for column in (results, olds, afters)))

    def _join(self, side: int, group: bytes, changed: list[GroupRow], recounted: Changes) -> None:
        """Join the changed rows of one group with the other side. Note whose number of matches has changed."""
        olds = [member.old for member in changed if member.old is not None]
        afters = [member for member in changed if member.row is not None]
        candidates = self._candidates(1 - side, group, olds, afters)
        counts: dict[bytes, tuple[GroupRow, int]] = {}
        for members, pairs, sign in zip((olds, afters), candidates, (-1, 1), strict=True):
            for member, other in self._matches(side, pairs):
                self._change(side, group, member, other, sign)
                counts.setdefault(other.id, (other, other.matches))
                other.matches += sign
                member.matches += sign > 0
            for member in members if self._emits_unmatched[side] else ():
                if not member.matches:
                    self._change(side, group, member, None, sign)
        for other, count in counts.values() if self._emits_unmatched[1 - side] else ():
            other.matches = max(0, other.matches)  # a row that it matched may have expired and returned
            if other.matches != count:
                recounted.setdefault(group, {})[other.id] = other
                if not count or not other.matches:
                    self._change(1 - side, group, other, None, 1 if count else -1)

    def _candidates(self, side: int, group: bytes, *parts: list[GroupRow]) -> list[Pairs]:
        """Pair the rows of each part with the stored rows of a side that they may match."""
        if self._new_search is None or len(self.groups[side].get(group, ())) <= SCANNED_ROWS_MAX:
            stored = self.members(side, group)
            return [product(members, stored) for members in parts]
        if (side, group) not in self._searches:
            self._searches[side, group] = self._new_search(side)
            _add(self._searches[side, group], self.members(side, group))
        search = self._searches[side, group]
        by_id: dict[bytes, GroupRow] = {}

        def pairs(members: list[GroupRow]) -> Pairs:
            for member, found in zip(members, search.find([member.row for member in members]), strict=True):
                ids = dict.fromkeys(found)  # an updated row is in the index several times
                new = self.members(side, group, [id for id in ids if id not in by_id])
                by_id.update((other.id, other) for other in new)
                yield from ((member, by_id[id]) for id in ids if id in by_id)

        return list(map(pairs, parts))

    def _matches(self, side: int, candidates: Pairs) -> list[tuple[GroupRow, GroupRow]]:
        found: list[tuple[GroupRow, GroupRow]] = []
        while pairs := list(islice(candidates, PAIRS_MAX)):
            check_cancelled()
            if self._condition is None:
                found += pairs
            else:
                lefts, rights = ([pair[at].row for pair in pairs] for at in (side, 1 - side))
                found += compress(pairs, self._condition.of(lefts, rights))
        return found

    def _change(self, side: int, group: bytes, member: GroupRow, other: GroupRow | None, sign: int) -> None:
        """Add the result for a row and its match, or retract it if `sign` is negative."""
        # The prefix distinguishes an empty ID from a missing row.
        ids = b"=" + member.id, b"" if other is None else b"=" + other.id
        rows = member.row, None if other is None else other.row
        if side:
            ids, rows = ids[::-1], rows[::-1]
        known = self._results.setdefault(composite_key(group, *ids), [rows if sign < 0 else None, None])
        known[1] = None if sign < 0 else rows

    def _joined(self, pairs: list[Pair | None]) -> list[Any]:
        present = [pair for pair in pairs if pair is not None]
        results = iter(self._joiner.of([pair[0] for pair in present], [pair[1] for pair in present]))
        return [None if pair is None else next(results) for pair in pairs]


def _add(search: RowSearch, members: Iterable[GroupRow]) -> None:
    present = [member for member in members if member.row is not None]
    search.add([member.id for member in present], [member.row for member in present])


def join_changes(
    inputs: Sequence[GroupInput],
    joiner: ValueJoiner,
    condition: ValueJoiner | None,
    emits_unmatched: tuple[bool, bool],
    store: str,
    detail: str,
    new_search: NewSearch | None = None,
) -> Node:
    """Add a join of two inputs that are grouped by their join keys to the topology."""
    return add_step(
        "join",
        [side.rows for side in inputs],
        lambda task, node: ChangesJoin(task, node, inputs, joiner, condition, emits_unmatched, new_search),
        store=store,
        detail=detail,
        lifetimes=[side.lifetime for side in inputs],
        is_table=True,
        late_ms=[side.late_ms for side in inputs],
    )
