"""Trace a value that became NULL back to its record, and count each value once.

Blocks do not carry offsets through filters and joins, because that would slow down every query. Instead, a
source announces each block that it decodes, and a failed conversion searches those blocks for its inputs.
A query can decode a record or evaluate a cast several times, so repeated failures are recognized here too.
"""

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final

import msgspec

from streamlog.sql.typedefs import Column, SqlValue

type Position = tuple[str, int, int]
"""The topic, partition and offset of a record."""
ENTRIES_MAX: Final = 100_000
"""The size at which the memory of counted failures is cleared. A push query can run indefinitely."""
_PAGE_OFFSETS: Final = 1024


class BlockOrigin(msgspec.Struct):
    """A decoded block of records."""

    columns: Callable[[], Mapping[str, Column]]
    position: Callable[[int], Position]
    """Returns the position of the row with the given index."""
    mask: Sequence[bool] | None = None
    """The rows that satisfy WHERE, once it has been applied."""


class _Trace:
    def __init__(self) -> None:
        self.origin: BlockOrigin | None = None
        self.counts: dict[Hashable, int] = {}
        self.pages: dict[Hashable, int] = {}
        """Bit sets of the offsets that have been counted."""


_trace: Final[ContextVar[_Trace | None]] = ContextVar("streamlog.sql.provenance", default=None)


@contextmanager
def tracing() -> Iterator[None]:
    """Trace the blocks that the current thread decodes. Outside of this context, nothing is traced."""
    token = _trace.set(_Trace())
    try:
        yield
    finally:
        _trace.reset(token)


def announce(origin: BlockOrigin | None) -> None:
    """Record the block that the following expressions are evaluated on, or None if it has no positions."""
    if (trace := _trace.get()) is not None:
        trace.origin = origin


def keep(mask: Sequence[bool]) -> None:
    """Record which rows of the current block satisfy WHERE."""
    trace = _trace.get()
    if trace is not None and trace.origin is not None and trace.origin.mask is None:
        trace.origin.mask = mask


def locate(value: SqlValue) -> Position | None:
    """Return the position of the first record in the current block that has this value in any column."""
    return _search(lambda columns: [[(column, value)] for column in columns.values()])


def locate_row(values: Mapping[str, SqlValue]) -> Position | None:
    """Return the position of the first record in the current block that has these values, by column."""

    def candidates(columns: Mapping[str, Sequence[Any]]) -> list[list[tuple[Sequence[Any], Any]]]:
        pairs = [(columns[name], value) for name, value in values.items() if name in columns]
        return [pairs] if pairs else []

    return _search(candidates)


def _search(
    candidates: Callable[[Mapping[str, Column]], list[list[tuple[Sequence[Any], Any]]]],
) -> Position | None:
    """Find the first row that matches all the column-value pairs of any candidate."""
    trace = _trace.get()
    if trace is None or trace.origin is None:
        return None
    origin = trace.origin
    alternatives = candidates(origin.columns())
    size = len(alternatives[0][0][0]) if alternatives else 0
    mask = origin.mask if origin.mask is not None and len(origin.mask) == size else None
    for index in range(size):
        if mask is None or mask[index]:
            for pairs in alternatives:
                if all(column[index] is value or column[index] == value for column, value in pairs):
                    return origin.position(index)
    return None


def uncounted(conversion: Hashable, count: int) -> int:
    """Return how many of `count` failures in the current block go beyond those of earlier evaluations."""
    trace = _trace.get()
    if trace is None or trace.origin is None:
        return count
    if len(trace.counts) >= ENTRIES_MAX:
        trace.counts.clear()
    key = conversion, trace.origin.position(0)
    earlier = trace.counts.get(key, 0)
    trace.counts[key] = max(earlier, count)
    return max(0, count - earlier)


def is_new(conversion: str, position: Position) -> bool:
    """Return whether this conversion fails for this record for the first time."""
    trace = _trace.get()
    if trace is None:
        return True
    if len(trace.pages) >= ENTRIES_MAX:
        trace.pages.clear()
    topic, partition, offset = position
    page, bit = divmod(offset, _PAGE_OFFSETS)
    key = conversion, topic, partition, page
    bits = trace.pages.get(key, 0)
    trace.pages[key] = bits | 1 << bit
    return not bits >> bit & 1
