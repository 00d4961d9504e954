"""The records that a consumer has delivered last, and those of them that must not count as processed.

Invariant: a seek, an explicitly committed offset, a rewind after an abort and a revocation each decide where a
partition continues, so the records that they pass over are not held back.
"""

import sys
from collections.abc import Iterable, Sequence
from typing import Any

from streamlog.record import Record, TopicPartition
lazy from streamlog.client.consuming.polled_list import PolledList


class LastPoll:
    """The last poll of one consumer, or the records that its iterator is delivering."""

    def __init__(self) -> None:
        self.delivered: Sequence[Any] = ()
        """The records or columns, for a consumer with a group. For an iterator, only the first record."""
        self.returned: PolledList[Record] | None = None
        """The list that the application has got, if a loop over it can end early."""
        self.is_unfinished = False
        """Whether the consumer is being closed by another thread or task than the one that has the records."""
        self._decided: dict[TopicPartition, int] = {}

    def clear(self) -> None:
        """Treat the records as processed."""
        if self.returned is not None:
            self.returned.detach()
            self.returned = None
        self.delivered = ()
        if self._decided:
            self._decided = {}

    def decide(self, tp: TopicPartition, offset: int = sys.maxsize) -> None:
        """Hold back none of a partition's records, or none before an offset."""
        self._decided[tp] = max(offset, self._decided.get(tp, 0))

    def uncommittable(self) -> dict[TopicPartition, int]:
        """Return the first offset of each partition that a commit of the positions must leave out."""
        if self.is_unfinished:
            return self._firsts(self.delivered)
        return {} if self.returned is None else self._firsts(self.returned.unread())

    def abandoned(self) -> dict[TopicPartition, int]:
        """Return the first offset of each partition that a loop has left unread, and can no longer reach."""
        returned = self.returned
        if returned is None or not (unread := returned.unread()) or returned.has_running_loop:
            return {}
        return self._firsts(unread)

    def _firsts(self, items: Iterable[Any]) -> dict[TopicPartition, int]:
        firsts: dict[Any, int] = {}
        for item in items:
            place: Any = item.topic, item.partition
            offset = item.offset if isinstance(item, Record) else item.offsets[0]
            if self._decided.get(place, 0) <= offset < firsts.get(place, sys.maxsize):
                firsts[place] = offset
        return {TopicPartition(*place): offset for place, offset in firsts.items()}
