"""A sorted multiset, from which aggregates such as the minimum are read after rows have been retracted."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import itemgetter
from typing import Any, Final

from streamlog.streams.rows.typedefs import Value

BLOCK_ITEMS: Final = 512
type Rank = tuple[Any, ...]
"""A sort key. Items with equal ranks are interchangeable."""
_last: Final = itemgetter(-1)


class SortedValues:
    """Values in the order of their ranks.

    The values are kept in short blocks, so that a change moves few of them. An item is a rank followed by its
    value. Searches compare items only with bare ranks, so the values themselves need not be comparable.
    """

    __slots__ = ("_blocks", "_count")

    def __init__(self, pairs: Iterable[tuple[Rank, Value]] = ()) -> None:
        items = [(*rank, value) for rank, value in sorted(pairs, key=itemgetter(0))]
        self._blocks = [items[start : start + BLOCK_ITEMS] for start in range(0, len(items), BLOCK_ITEMS)]
        self._count = len(items)

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Value]:
        return map(_last, chain.from_iterable(self._blocks))

    def __reversed__(self) -> Iterator[Value]:
        return map(_last, chain.from_iterable(map(reversed, reversed(self._blocks))))

    def __getitem__(self, index: int) -> Value:
        """Return the value at a position, which must not be negative."""
        for block in self._blocks:
            if index < len(block):
                return block[index][-1]
            index -= len(block)
        raise IndexError("position out of range")

    def add(self, rank: Rank, value: Value) -> None:
        """Add a value."""
        blocks = self._blocks
        if not blocks:
            blocks.append([(*rank, value)])
        else:
            number, index = self._find(rank)
            block = blocks[number]
            block.insert(index, (*rank, value))
            if len(block) > 2 * BLOCK_ITEMS:
                blocks[number : number + 1] = block[:BLOCK_ITEMS], block[BLOCK_ITEMS:]
        self._count += 1

    def remove(self, rank: Rank) -> None:
        """Remove one value with this rank, which must exist."""
        number, index = self._find(rank)
        del self._blocks[number][index]
        if not self._blocks[number]:
            del self._blocks[number]
        self._count -= 1

    def _find(self, rank: Rank) -> tuple[int, int]:
        """Return the block and index of the first item that does not sort before a rank."""
        blocks = self._blocks
        number = bisect_left(blocks, rank, 0, len(blocks) - 1, key=_last)
        return number, bisect_left(blocks[number], rank)
