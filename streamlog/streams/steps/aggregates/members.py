"""Aggregates that need each distinct value of a group, and store those values as separate entries.

    state     /cart                   2        only the result
    members   /cart, "ann"            1        how many rows have the value
              /cart, "bob"            3

A batch therefore writes only the values that it has changed, however large the group is. The members are in the
same changelog as the states, and expire with their window. A member's key consists of `MEMBER_MARK`, the
position of its aggregate, the length and bytes of the group's key, and the value's identity.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from itertools import chain, compress, repeat
from operator import add, not_
from typing import TYPE_CHECKING, Any, Final

from streamlog.streams.rows.groupwise import LISTS, fold_groups
from streamlog.streams.steps.aggregates.base import Aggregate
from streamlog.streams.steps.aggregates.identity import Identify, identities
from streamlog.streams.steps.aggregates.sorted_values import Rank, SortedValues
from streamlog.streams.tasks.store import MEMBER_MARK

if TYPE_CHECKING:
    from streamlog.streams.rows.formats import Bytes
    from streamlog.streams.tasks.store import Store

IDENTITY_BYTES_MAX: Final = 64
"""A longer identity is replaced by its SHA-256 digest."""


class Members:
    """The members of one aggregate, for the groups of one window that are being updated.

    Attributes:
        entries: The members of all aggregates and groups of the window.
        head: The start of the keys of this aggregate.
        prefixes: The start of the keys of each group.
    """

    def __init__(
        self, store: Store, start_ms: int | None, keys: Sequence[bytes], time_ms: int, number: int
    ) -> None:
        self._store, self._start_ms, self._time_ms = store.members, start_ms, time_ms
        self.entries = self._store.at(start_ms)
        self.head = head = b"%b%d:" % (MEMBER_MARK, number)
        self.prefixes = [b"%b%d:%b" % (head, len(key), key) for key in keys]

    def flattened(
        self, partials: list[Any] | None, identify: Identify
    ) -> tuple[list[bytes], list[int], list[Any]]:
        """Return the key, group number and value of each element in the groups' lists."""
        lists = list(filter(None, partials or ()))
        if not lists or partials is None:
            return [], [], []
        numbers = compress(range(len(partials)), partials)
        groups = list(chain.from_iterable(map(repeat, numbers, map(len, lists))))
        values = list(chain.from_iterable(lists))
        tails = identify(values)
        if max(map(len, tails)) > IDENTITY_BYTES_MAX:
            from hashlib import sha256

            tails = [
                b"\xff" + sha256(one).digest() if len(one) > IDENTITY_BYTES_MAX else one for one in tails
            ]
        return list(map(add, map(self.prefixes.__getitem__, groups), tails)), groups, values

    def prefix_of(self, key: bytes) -> bytes:
        """Return the part of a member's key that identifies its group."""
        colon = key.index(b":", len(self.head))
        return key[: colon + 1 + int(key[len(self.head) : colon])]

    def put(self, keys: list[bytes], values: list[Any], encoded: Bytes | None = None) -> None:
        """Change members. A value of None deletes one."""
        if keys:
            self._store.put(self._start_ms, keys, values, self._time_ms, encoded)


class OfMembers(Aggregate):
    """The base class of the variants that `Aggregate.with_members` returns. A partial is a list of values."""

    holds = 2
    commutes = True

    def __init__(self, of: Aggregate) -> None:
        """Replace `of`, and take its name and argument, so that the store's signature stays the same."""
        self.name, self.argument = of.name, of.argument

    @property
    def can_retract(self) -> bool:
        return True

    def gather_all(self, groups: list[int], count: int, column: Sequence[Any]) -> list[Any]:
        return fold_groups(LISTS, groups, count, column)

    def updated(
        self, members: Members, states: list[Any], added: list[Any], removed: list[Any] | None
    ) -> list[Any]:
        """Apply each group's added and retracted values to its members, and return the next states."""
        raise NotImplementedError


class DistinctCount(OfMembers):
    """The number of distinct values. Earlier releases stored the list of them as the state."""

    def __init__(self, of: Aggregate, is_table: bool, identify: Identify = identities) -> None:
        super().__init__(of)
        self._is_table, self._identify = is_table, identify

    def gather_all(self, groups: list[int], count: int, column: Sequence[Any]) -> list[Any]:
        lists = super().gather_all(groups, count, column)
        if self._is_table:
            return lists
        try:
            return [one if one is None or len(one) == 1 else list(dict.fromkeys(one)) for one in lists]
        except TypeError:  # `updated` also recognizes repeated values that are not hashable
            return lists

    def updated(
        self, members: Members, states: list[Any], added: list[Any], removed: list[Any] | None
    ) -> list[Any]:
        if list in set(map(type, states)):
            pairs = zip(states, added, strict=True)
            added = [[*state, *(new or ())] if type(state) is list else new for state, new in pairs]
            states = [0 if type(state) is list else state for state in states]
        keys, groups, _ = members.flattened(added, self._identify)
        group_of = dict(zip(keys, groups, strict=True))
        if self._is_table:
            changes = self._count_rows(members, keys, group_of, removed)
        else:
            new = list(compress(group_of, map(not_, members.entries.values_of(group_of))))
            members.put(new, [1] * len(new), [b"1"] * len(new))
            changes = Counter(map(group_of.__getitem__, new))
        states = states.copy()
        for group, change in changes.items():
            states[group] = (states[group] or 0) + change
        return states

    def _count_rows(
        self, members: Members, added: list[bytes], group_of: dict[bytes, int], removed: list[Any] | None
    ) -> Counter[int]:
        """Update the row count of each value, and return the change in each group's number of values."""
        keys, groups, _ = members.flattened(removed, self._identify)
        group_of.update(zip(keys, groups, strict=True))
        rows = Counter(added)
        rows.subtract(keys)
        keys = list(compress(rows, rows.values()))
        before = members.entries.values_of(keys)
        after = [max(0, (old or 0) + rows[key]) or None for key, old in zip(keys, before, strict=True)]
        members.put(keys, after)
        changes: Counter[int] = Counter()
        for key, old, new in zip(keys, before, after, strict=True):
            changes[group_of[key]] += (old is None) - (new is None)
        return changes

    def result(self, state: Any) -> Any:
        return len(state) if type(state) is list else state


class OfSorted(OfMembers):
    """An aggregate over a table whose result is read from the group's sorted values. The state is the result.

    A member holds `[value, rows]`. The sorted values are an index in memory, which is built from the members
    after a restart.
    """

    def __init__(
        self,
        of: Aggregate,
        read: Callable[[SortedValues], Any],
        order: Callable[[Any], Any] | None = None,
    ) -> None:
        """Define the aggregate.

        Args:
            of: The aggregate that it replaces.
            read: Returns the result for one or more values.
            order: Returns the sort key of a value. By default values sort as they are. NaN sorts last.
        """
        super().__init__(of)
        self._read, self._order = read, order

    def updated(
        self, members: Members, states: list[Any], added: list[Any], removed: list[Any] | None
    ) -> list[Any]:
        index = self._index(members)
        changes: dict[bytes, list[Any]] = {}
        for sign, partials in ((1, added), (-1, removed)):
            for key, group, value in zip(*members.flattened(partials, identities), strict=True):
                changes.setdefault(key, [group, value, 0])[2] += sign
        keys = [key for key, change in changes.items() if change[2]]
        changed: dict[int, SortedValues] = {}
        after = []
        for key, old in zip(keys, members.entries.values_of(keys), strict=True):
            group, value, change = changes[key]
            value, rows = old or (value, 0)
            values = changed.get(group)
            if values is None:
                values = changed[group] = index.setdefault(members.prefixes[group], SortedValues())
            rank = self._rank(key, value)
            for _ in range(change):
                values.add(rank, value)
            for _ in range(min(rows, -change)):
                values.remove(rank)
            after.append([value, rows + change] if rows + change > 0 else None)
        members.put(keys, after)
        states = states.copy()
        for group, values in changed.items():
            states[group] = self._read(values) if values else None
            if not values:
                del index[members.prefixes[group]]
        return states

    def _rank(self, key: bytes, value: Any) -> Rank:
        """Return a sort key that differs for different values."""
        by = value if self._order is None else self._order(value)
        return (True, 0, key) if by != by else (False, by, key)

    def _index(self, members: Members) -> dict[bytes, SortedValues]:
        """Return the sorted values of all groups in a window, by their prefixes."""
        indexes = members.entries.indexes
        if members.head not in indexes:
            pairs: dict[bytes, list[tuple[Rank, Any]]] = {}
            for key, member in members.entries.scan():
                if key.startswith(members.head):
                    value, rows = member
                    pairs.setdefault(members.prefix_of(key), []).extend(
                        [(self._rank(key, value), value)] * rows
                    )
            indexes[members.head] = {prefix: SortedValues(some) for prefix, some in pairs.items()}
        index: dict[bytes, SortedValues] = indexes[members.head]
        return index
