"""The map from the values of one field to the rows of a table, which `find` and SQL use. This module does no I/O.

Decoding can run a program's code, so it happens outside the lock of the table's copy. A row that has changed is
`unmapped` until then, and is a candidate for every value. A caller therefore compares the candidates itself.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from typing import Any, Final, NamedTuple

lazy from streamlog.columns import Columns

ENTRY_BYTES: Final = 260
"""The memory of a row in a map, with a short value."""
IRREGULAR = sentinel("IRREGULAR")
"""Stands for a value that cannot be decoded or hashed, or that may equal a value with another hash."""
type RowPlace = tuple[int, bytes]
"""A partition and a stored key."""


class Selector(NamedTuple):
    """The condition that a field has one of some values. Selectors with equal names and definitions must decode alike."""

    name: Hashable
    decode: "Callable[[Columns], Sequence[Any]]"
    """Returns the field of each record, or `IRREGULAR`. It gets no tombstones."""
    values: Collection[Hashable]
    definition: object = None
    """Anything else on which `decode` depends. A map with another definition is replaced."""


class ValueMap:
    """The rows of each value. This class is not thread-safe."""

    def __init__(self, places: Iterable[RowPlace], definition: object) -> None:
        self.definition = definition
        self.unmapped = set(places)
        self.used_ms = 0
        self._value_at: dict[RowPlace, Hashable] = {}
        self._places: dict[Hashable, RowPlace | set[RowPlace]] = {}
        """A value with one row has no set, which would double the memory of a unique field."""

    def put(self, place: RowPlace, value: Any) -> None:
        """Map a row to its current value."""
        self.remove(place)
        try:
            others = self._places.setdefault(value, place)
        except TypeError:
            return self.put(place, IRREGULAR)
        self._value_at[place] = value
        if isinstance(others, set):
            others.add(place)
        elif others is not place:
            self._places[value] = {others, place}

    def remove(self, place: RowPlace) -> None:
        """Forget a row."""
        self.unmapped.discard(place)
        if place in self._value_at:
            value = self._value_at.pop(place)
            places = self._places[value]
            if isinstance(places, set) and len(places) > 1:
                places.remove(place)
            else:
                del self._places[value]

    def candidates(self, values: Collection[Hashable]) -> list[Collection[RowPlace]]:
        """Return groups of rows that include all those with one of some values."""
        groups: list[Collection[RowPlace]] = [self.unmapped]
        for value in (*values, IRREGULAR):
            if (places := self._places.get(value)) is not None:
                groups.append(places if isinstance(places, set) else (places,))
        return groups


def common_candidates(each: list[list[Collection[RowPlace]]], count_max: float) -> set[RowPlace] | None:
    """Return the rows that are `candidates` of several maps, or None if each map has more than `count_max`."""
    fewest, *others = sorted(each, key=_count) if len(each) > 1 else each
    if _count(fewest) > count_max:
        return None
    places = set[RowPlace]().union(*fewest)
    for groups in others:
        places = {place for place in places if any(place in group for group in groups)}
    return places


def _count(groups: list[Collection[RowPlace]]) -> int:
    return sum(map(len, groups))
