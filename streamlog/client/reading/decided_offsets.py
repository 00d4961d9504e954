"""Find the offsets of a partition that belong to no open transaction. This module does no I/O.

    offsets     0 1 2 | 3  4  5  6  7      A is open, and B has committed. The last stable offset is 3,
    producer    . . . | A  .  B  A  B's marker       but only 3 and 6 are undecided.

A consumer stops at 3, because it resumes from one offset. A table needs only the highest committed offset of each
key, so it can read the others first.
"""

from collections.abc import Hashable, Iterable
from operator import attrgetter

import msgspec

lazy from streamlog.format.batch import BatchHeader


class OpenTransaction(msgspec.Struct):
    """The part of a transaction that a reader has passed over."""

    batches: list[range] = []
    keys: dict[Hashable, tuple[int, set[bytes | None]]] = {}
    """A cache for the reader: by the name of a spelling, a number of batches and their canonical keys."""


class DecidedOffsets:
    """One reader's progress in one partition."""

    def __init__(self, next_offset: int) -> None:
        self.next_offset = next_offset
        self.open: dict[int, OpenTransaction] = {}
        """The transactions that have no marker before `next_offset`, by producer ID."""

    def advance(self, stable_offset: int, end_offset: int, headers: Iterable[BatchHeader]) -> list[range]:
        """Return the offsets that were decided since the last call, in order. They include aborted records.

        Args:
            stable_offset: The last stable offset.
            end_offset: The offset to advance to.
            headers: The batches before `end_offset`, from the later of `next_offset` and `stable_offset`.
        """
        start = self.next_offset
        self.next_offset = end_offset
        if stable_offset == end_offset and not self.open:
            return [range(start, end_offset)]
        decided: list[range] = []
        for producer_id, transaction in list(self.open.items()):
            if transaction.batches[-1].stop <= stable_offset:
                decided += self.open.pop(producer_id).batches
        for header in headers:
            if header.is_control:
                if header.producer_id in self.open:
                    decided += self.open.pop(header.producer_id).batches
            elif header.is_transactional:
                decided.append(range(start, header.base_offset))
                transaction = self.open.setdefault(header.producer_id, OpenTransaction())
                transaction.batches.append(range(max(start, header.base_offset), header.next_offset))
                start = header.next_offset
        return joined_ranges([*decided, range(start, end_offset)])


def joined_ranges(ranges: Iterable[range]) -> list[range]:
    """Sort disjoint ranges, and join the adjacent ones."""
    joined: list[range] = []
    for offsets in sorted(filter(None, ranges), key=attrgetter("start")):
        if joined and joined[-1].stop == offsets.start:
            joined[-1] = range(joined[-1].start, offsets.stop)
        else:
            joined.append(offsets)
    return joined
