"""The list that `poll` returns, which knows the records that a loop over it has not reached.

A poll advances past all the records that it returns. If the application leaves its loop by `break` or by an
exception that it catches, the consumer has to put the rest back. The list keeps its ordinary iterators, so that
costs nothing per record.
"""

import sys
from collections.abc import Callable, Iterator
from operator import length_hint
from typing import Any, Final

from streamlog.runtime.hooks.pollers import caller_id


class PolledList[ItemT](list[ItemT]):
    """The list that `poll` returns. It remembers its iterators, to detect a loop that ended before the last record."""

    owner: object = None
    """The `caller_id` of the thread or task that polled."""
    on_loop: Callable[[], None] | None = None
    """Called when the owner starts a loop."""
    _iterators: tuple[Iterator[ItemT], ...] = ()
    _indexes: set[int] | None = None
    """The positions that were read by index. An indexed loop may follow a search that ended early, such as `any()`."""
    _is_use_unknown = False

    def __iter__(self) -> Iterator[ItemT]:
        iterator = list.__iter__(self)
        if caller_id() != self.owner:
            self._is_use_unknown = True
        elif not self._iterators or not _has_ended(self._iterators[-1]):  # one finished loop is enough
            self._iterators += (iterator,)
            if self.on_loop is not None:
                self.on_loop()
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

    def __add__(self, other: Any) -> Any:
        return self.copy() + other

    def __radd__(self, other: Any) -> Any:
        self._is_use_unknown = True
        return NotImplemented

    def copy(self) -> list[ItemT]:
        self._is_use_unknown = True
        return list.copy(self)

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (self.copy(),)

    @property
    def has_running_loop(self) -> bool:
        """Whether the application still has an iterator that has not reached the end."""
        counts = _reference_counts(self._iterators)
        return any(
            count > _UNUSED and length_hint(own) for count, own in zip(counts, self._iterators, strict=True)
        )

    def unread(self) -> list[ItemT]:
        """Return the items at the end that neither a loop nor an index has reached.

        There are none if the list was never iterated, was iterated by another thread or task than its owner, or was
        sliced, copied or reversed.
        """
        if not self._iterators or self._is_use_unknown:
            return []
        left = min(map(length_hint, self._iterators))
        indexes = self._indexes or ()
        return [
            list.__getitem__(self, index)
            for index in range(len(self) - left, len(self))
            if index not in indexes
        ]

    def abandoned(self) -> list[ItemT]:
        """Return the item at which the furthest loop was left, in a list that is empty if there is none."""
        counts = _reference_counts(self._iterators)
        if not counts or self._is_use_unknown or _has_ended(self._iterators[-1]) or max(counts) > _UNUSED:
            return []
        index = len(self) - min(map(length_hint, self._iterators)) - 1
        return [] if index < 0 or index in (self._indexes or ()) else [list.__getitem__(self, index)]

    def detach(self) -> None:
        """Stop following the loops. An unfinished iterator and the list would otherwise keep each other alive."""
        self.owner = self.on_loop = None
        self._iterators = ()


def _has_ended(iterator: Iterator[Any]) -> bool:
    """Return whether a loop has asked a list's iterator for more than it has. It then pickles without a position."""
    return not length_hint(iterator) and len(iterator.__reduce__()) == 2


def _reference_counts(iterators: tuple[Iterator[Any], ...]) -> list[int]:
    return list(map(sys.getrefcount, iterators))


# A list's iterator supports no weak references, and a wrapper would slow down every loop.
_UNUSED: Final = _reference_counts((iter([0]),))[0]
