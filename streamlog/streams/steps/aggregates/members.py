"""Aggregates that need each distinct value of a group, and store those values as separate entries.

    state     /cart                   2        only the result
    members   /cart, "ann"            1
              /cart, "bob"            1

A batch therefore writes only the values that it has changed, however large the group is. The members are in the
same changelog as the states, and expire with their window.

A member's key consists of `MEMBER_MARK`, a section, the length and bytes of the group's key, and the value's
identity. Over a table, each aggregate has its own section, and a member counts the rows that have its value.
Over a stream, distinct counts share a section, because they often differ only in their filters. A member then
has one bit for each of them that has seen its value.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final
lazy from hashlib import sha256

from streamlog._native import speedups
from streamlog.streams.rows.csv_cells import retyped
from streamlog.streams.rows.group_reduce import LISTS, reduce_groups
from streamlog.streams.rows.typedefs import AggregateState, Partial, Value
from streamlog.streams.steps.aggregates.base import Aggregate
from streamlog.streams.steps.aggregates.sorted_values import Rank, SortedValues
from streamlog.streams.tasks.store import MEMBER_MARK
from streamlog.values.identity import Identify, identity
lazy from streamlog.streams.rows.expressions import ColumnFunction
lazy from streamlog.streams.tasks.store import Store

IDENTITY_BYTES_MAX: Final = 64
"""A longer identity is replaced by its SHA-256 digest."""
_SECTION_BITS: Final = 60
"""The number of distinct counts that share a section, so that their bits fit into a C integer."""
_SHORT_LIST: Final = 8

_mark_members = getattr(speedups, "mark_members", None)


class Members:
    """The members of the groups that are being updated in one window.

    Attributes:
        entries: The stored members of all groups of the window.
        changed: The members to store when all aggregates have been updated. None deletes one.
    """

    def __init__(self, store: Store, start_ms: int | None, keys: Sequence[bytes]) -> None:
        self._store, self._start_ms, self._keys = store.members, start_ms, keys
        self.entries = self._store.at(start_ms)
        self.changed: dict[bytes, Any] = {}
        self._prefixes: dict[int, list[bytes]] = {}

    def prefixes(self, section: int) -> list[bytes]:
        """Return the start of the keys of each group's members."""
        if section not in self._prefixes:
            head = _head(section)
            self._prefixes[section] = [b"%b%d:%b" % (head, len(key), key) for key in self._keys]
        return self._prefixes[section]

    def scan(self, section: int) -> Iterator[tuple[bytes, bytes, Any]]:
        """Yield the prefix, key and value of each stored member of a section, in all groups."""
        head = _head(section)
        for key, member in self.entries.scan():
            if key.startswith(head):
                colon = key.index(b":", len(head))
                yield key[: colon + 1 + int(key[len(head) : colon])], key, member

    def net_changes(
        self, section: int, added: list[Partial], removed: list[Partial] | None, identify: Identify
    ) -> Iterator[tuple[bytes, int, Value, int]]:
        """Yield the key, group and value of each member whose number of rows changes, and that change."""
        changes: dict[bytes, list[Any]] = {}
        prefixes = self.prefixes(section)
        for sign, lists in ((1, added), (-1, removed or ())):
            for group, values in enumerate(lists):
                for value in values or ():
                    key = prefixes[group] + _shortened(identify, value)
                    changes.setdefault(key, [group, value, 0])[2] += sign
        return ((key, group, value, change) for key, (group, value, change) in changes.items() if change)

    def mark(self, position: int, lists: list[Partial], identify: Identify) -> list[int]:
        """Set an aggregate's bit for each group's values, and return how many were new in each group."""
        section, shift = divmod(position, _SECTION_BITS)
        prefixes, bit, changed, entries = self.prefixes(section), 1 << shift, self.changed, self.entries
        tail = partial(_shortened, identify)
        if _mark_members is not None and not entries.pending:
            found: list[int] | None = _mark_members(changed, entries.committed, prefixes, lists, bit, tail)
            if found is not None:
                return found
        counts = [0] * len(lists)
        for group, values in enumerate(lists):
            for value in values or ():
                key = prefixes[group] + tail(value)
                bits = changed.get(key) or entries.get(key) or 0
                if not bits & bit:
                    changed[key] = bits | bit
                    counts[group] += 1
        return counts

    def retype(self, section: int, column: ColumnFunction) -> None:
        """Store the members of an `OfSorted` with their type, if they are strings from before it was known.

        Otherwise they could neither be compared with new values nor be retracted.
        """
        changed: dict[bytes, Any] = {}
        for prefix, key, (stored, rows) in self.scan(section):
            if (value := retyped(column, [stored])[0]) is not stored:
                new_key = prefix + _shortened(identity, value)
                _, others = changed.get(new_key) or self.entries.get(new_key) or (value, 0)
                changed |= {key: None, new_key: [value, others + rows]}
        if changed:
            self._store.put(self._start_ms, list(changed), list(changed.values()), self.entries.newest_ms)

    def write(self, timestamp: int) -> None:
        """Put the changed members into the store."""
        if changed := self.changed:
            self._store.put(self._start_ms, list(changed), list(changed.values()), timestamp, by_key=changed)


def rearranged_members(
    members: Mapping[bytes, tuple[bytes, int]], sources: Sequence[int | None], parts: Sequence[Aggregate]
) -> dict[bytes, tuple[bytes, int]]:
    """Move serialized members and their timestamps from the positions `sources` to those of `parts`."""
    moved: dict[bytes, tuple[bytes, int]] = {}
    for position, (part, source) in enumerate(zip(parts, sources, strict=True)):
        if source is None or not isinstance(part, OfMembers):
            continue
        bits = _SECTION_BITS if isinstance(part, DistinctCount) else 1
        old_head, new_head = _head(source // bits), _head(position // bits)
        for key, (data, timestamp) in members.items():
            if not key.startswith(old_head):
                continue
            new_key = new_head + key[len(old_head) :]
            if bits == 1:
                moved[new_key] = data, timestamp
            elif int(data) >> source % bits & 1:
                others = int(moved[new_key][0]) if new_key in moved else 0
                moved[new_key] = b"%d" % (others | 1 << position % bits), timestamp
    return moved


def sorted_members(members: Mapping[bytes, Any], position: int) -> Iterator[tuple[bytes, bytes, list[Value]]]:
    """Yield the key and the group of each member of an `OfSorted`, and its value once for each row."""
    head = _head(position)
    for key, member in members.items():
        if key.startswith(head):
            size, _, rest = key[len(head) :].partition(b":")
            yield key, rest[: int(size)], [member[0]] * member[1]


def _head(section: int) -> bytes:
    return b"%b%d:" % (MEMBER_MARK, section)


def _shortened(identify: Identify, value: Value) -> bytes:
    found = identify(value)
    if len(found) <= IDENTITY_BYTES_MAX:
        return found
    return b"\xff" + sha256(found).digest()


class OfMembers(Aggregate):
    """The base class of the variants that `Aggregate.with_members` returns. A partial is a list of values."""

    holds = 2
    commutes = True

    def __init__(self, of: Aggregate) -> None:
        """Replace `of`, and take its name and argument, so that the store's signature stays the same."""
        self.name, self.argument, self.of_nothing = of.name, of.argument, of.of_nothing
        self.arguments = of.arguments

    @property
    def can_retract(self) -> bool:
        return True

    def gather_all(self, groups: list[int], count: int, column: Sequence[Value]) -> list[Partial]:
        return reduce_groups(LISTS, groups, count, column)

    def updated(
        self,
        members: Members,
        position: int,
        states: list[AggregateState],
        added: list[Partial],
        removed: list[Partial] | None,
    ) -> list[AggregateState]:
        """Apply each group's added and retracted values to its members, and return the next states.

        `position` is that of the aggregate in its step.
        """
        raise NotImplementedError


class DistinctCount(OfMembers):
    """The number of distinct values in a stream."""

    def __init__(self, of: Aggregate, identify: Identify = identity) -> None:
        super().__init__(of)
        self._identify = identify

    def gather_all(self, groups: list[int], count: int, column: Sequence[Value]) -> list[Partial]:
        lists = super().gather_all(groups, count, column)
        try:
            return [
                list(dict.fromkeys(values)) if values and len(values) > _SHORT_LIST else values
                for values in lists
            ]
        except TypeError:  # `updated` also recognizes repeated values that are not hashable
            return lists

    def updated(
        self,
        members: Members,
        position: int,
        states: list[AggregateState],
        added: list[Partial],
        removed: list[Partial] | None,
    ) -> list[AggregateState]:
        counts = members.mark(position, added, self._identify)
        return [state + new if state else new or None for state, new in zip(states, counts, strict=True)]


class RetractableDistinctCount(OfMembers):
    """The number of distinct values in a table."""

    def __init__(self, of: Aggregate, identify: Identify = identity) -> None:
        super().__init__(of)
        self._identify = identify

    def updated(
        self,
        members: Members,
        position: int,
        states: list[AggregateState],
        added: list[Partial],
        removed: list[Partial] | None,
    ) -> list[AggregateState]:
        states = states.copy()
        for key, group, _, change in members.net_changes(position, added, removed, self._identify):
            before = members.entries.get(key) or 0
            after = max(0, before + change)
            members.changed[key] = after or None
            states[group] = (states[group] or 0) + bool(after) - bool(before)
        return states


class OfSorted(OfMembers):
    """An aggregate over a table whose result is read from the group's sorted values. The state is the result.

    A member holds `[value, rows]`. The sorted values are an index in memory, which is built from the members
    after a restart.
    """

    def __init__(
        self,
        of: Aggregate,
        read: Callable[[SortedValues], Value],
        order: Callable[[Value], Value] | None = None,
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
        self,
        members: Members,
        position: int,
        states: list[AggregateState],
        added: list[Partial],
        removed: list[Partial] | None,
    ) -> list[AggregateState]:
        index, prefixes = self._index(members, position), members.prefixes(position)
        if self.argument is not None and self.argument.text_types:
            # A repartition topic may still have the strings of an earlier run.
            added = [values and retyped(self.argument, values) for values in added]
            removed = removed and [values and retyped(self.argument, values) for values in removed]
        changed: dict[int, SortedValues] = {}
        for key, group, given, change in members.net_changes(position, added, removed, identity):
            value, rows = members.entries.get(key) or (given, 0)
            values = changed.get(group)
            if values is None:
                values = changed[group] = index.setdefault(prefixes[group], SortedValues())
            rank = self._rank(key, value)
            for _ in range(change):
                values.add(rank, value)
            for _ in range(min(rows, -change)):
                values.remove(rank)
            members.changed[key] = [value, rows + change] if rows + change > 0 else None
        states = states.copy()
        for group, values in changed.items():
            states[group] = self._read(values) if values else None
            if not values:
                del index[prefixes[group]]
        return states

    def _rank(self, key: bytes, value: Value) -> Rank:
        """Return a sort key that differs for different values."""
        by = value if self._order is None else self._order(value)
        return (True, 0, key) if by != by else (False, by, key)

    def _index(self, members: Members, section: int) -> dict[bytes, SortedValues]:
        """Return the sorted values of all groups in a window, by their prefixes."""
        indexes = members.entries.indexes
        if section not in indexes:
            if self.argument is not None and self.argument.text_types:
                members.retype(section, self.argument)
            pairs: dict[bytes, list[tuple[Rank, Any]]] = {}
            for prefix, key, (value, rows) in members.scan(section):
                pairs.setdefault(prefix, []).extend([(self._rank(key, value), value)] * rows)
            indexes[section] = {prefix: SortedValues(some) for prefix, some in pairs.items()}
        index: dict[bytes, SortedValues] = indexes[section]
        return index
