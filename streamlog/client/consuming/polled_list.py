"""The list that `poll` returns to a member of a group, which shows whether a loop over it has ended early.

A poll advances past all the records that it returns. If the application leaves its loop by `break` or by an
exception that it catches, the rest are committed or accepted unread. The list keeps its ordinary iterators,
so the check costs nothing per record.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import length_hint
from typing import Any, TypeVar

ItemT = TypeVar("ItemT")


class PolledList(list[ItemT]):
    """The list that `poll` returns. It remembers its iterators, to detect a loop that ended before the last record."""

    _iterators: tuple[Iterator[ItemT], ...] = ()
    _indexes: set[int] | None = None
    """The positions that were read by index. An indexed loop may follow a search that ended early, such as `any()`."""
    _is_use_unknown = False

    def __iter__(self) -> Iterator[ItemT]:
        iterator = list.__iter__(self)
        if not self._iterators or length_hint(self._iterators[-1]):  # one finished loop is enough
            self._iterators += (iterator,)
        return iterator

    def __getitem__(self, index: Any) -> Any:
        item = list.__getitem__(self, index)
        if type(index) is slice:
            self._is_use_unknown = True  # the application may have kept the rest for later
        elif self._indexes is None:
            self._indexes = {index % len(self)}
        else:
            self._indexes.add(index % len(self))
        return item

    def __reversed__(self) -> Iterator[ItemT]:
        self._is_use_unknown = True
        return list.__reversed__(self)

    def copy(self) -> list[ItemT]:
        self._is_use_unknown = True
        return list.copy(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)

    def take_unread(self) -> list[ItemT]:
        """Return the items at the end that neither a loop nor an index reached, and forget the loops.

        Return an empty list if the list was never iterated, or was sliced, copied or reversed.
        """
        iterators = self._iterators
        self._iterators = ()
        if not iterators or self._is_use_unknown:
            return []
        start = len(self) - min(map(length_hint, iterators))
        indexes = self._indexes or ()
        return [self[index] for index in range(start, len(self)) if index not in indexes]
