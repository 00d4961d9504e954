"""Warn when a group, after a reset, handles both a dead letter's original and its resent copy.

A copy does not name its original's offset, so the original is searched for by its content. The offsets that a
group has handled are kept only in memory: a replay is noticed if one process handles both records.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary
from zlib import crc32

import msgspec

from streamlog import pitfalls
from streamlog.client.groups.resent_copies import content_of, original_offsets
from streamlog.errors import StreamlogError
from streamlog.format.resent_headers import is_copy_for_group
from streamlog.record import Record, TopicPartition

if TYPE_CHECKING:
    from streamlog.client.backend import Backend
    from streamlog.client.consuming.consumer import Consumer

WARNING: Final = "resent-record-repeats"
REMEDY: Final = "To replay each record once, use a group with a new name, which skips the copies."
RANGES_MAX: Final = 100
FAILURES_MAX: Final = 10_000
FREE_SEARCHES: Final = 16
"""A search may read much of a partition, so a worker's further ones are made at doubling intervals."""


class _Range(msgspec.Struct):
    """Offsets that one worker has finished without a rebalance, so that no other process had any of them."""

    first: int
    last: int
    tenure: object


class HandledOffsets:
    """The records of one partition that a group has finished in this process, since it last went back."""

    def __init__(self) -> None:
        self._ranges: deque[_Range] = deque(maxlen=RANGES_MAX)
        self._failures: set[tuple[int, int, int]] = set()
        """The fingerprints of the records that were given up."""

    def add(self, first: int, last: int, tenure: object) -> None:
        if not self._ranges or first <= self._ranges[-1].last:
            self._clear()
        if self._ranges and self._ranges[-1].tenure == tenure:
            self._ranges[-1].last = last
        else:
            self._ranges.append(_Range(first, last, tenure))

    def add_failure(self, stored: Record) -> None:
        if len(self._failures) >= FAILURES_MAX:
            self._clear()
        self._failures.add(_fingerprint(stored))

    def has_failed(self, stored: Record) -> bool:
        """Return whether a record with this content was given up, be it the original, its twin or a copy."""
        return _fingerprint(stored) in self._failures

    def __contains__(self, offset: int) -> bool:
        return any(known.first <= offset <= known.last for known in self._ranges.copy())

    def _clear(self) -> None:
        self._ranges.clear()
        self._failures.clear()


_handled: Final[WeakKeyDictionary[Backend, dict[tuple[str, str, int], HandledOffsets]]] = WeakKeyDictionary()
"""By group, topic and partition."""


class ReplayCheck:
    """The check of one worker. It takes records with their keys and values as they are stored."""

    def __init__(self, backend: Backend, group_id: str) -> None:
        self._group_id = group_id
        self._handled = _handled.setdefault(backend, {})
        self._worker = object()
        self._searches = 0
        self.failures: list[Record] = []
        """The records of the current poll that were given up."""
        self.copies: list[Record] = []
        """The copies in the current poll that are passed to the handler."""

    def _offsets_of(self, record: Record) -> HandledOffsets:
        key = self._group_id, record.topic, record.partition
        return self._handled.get(key) or self._handled.setdefault(key, HandledOffsets())

    def start_poll(self) -> None:
        self.failures.clear()
        self.copies.clear()

    def on_commit(self, records: list[Record], generation: int) -> None:
        """Note the finished records of a poll."""
        for first, last in _runs(records):
            self._offsets_of(first).add(first.offset, last.offset, (self._worker, generation))
        for stored in self.failures:
            with suppress(TypeError):  # a handler's letter may be for a decoded record of an earlier poll
                self._offsets_of(stored).add_failure(stored)

    def check(self, make_reader: Callable[[], Consumer]) -> None:
        """Warn of the poll's copies whose originals have succeeded too. This reads their partitions."""
        suspects: dict[TopicPartition, list[Record]] = {}
        for copy in filter(is_copy_for_group, self.copies):
            handled = self._offsets_of(copy)
            if copy.offset in handled and not handled.has_failed(copy):
                suspects.setdefault(TopicPartition(copy.topic, copy.partition), []).append(copy)
        if not suspects or pitfalls.is_ignored(WARNING):
            return
        self._searches += 1
        if self._searches > FREE_SEARCHES and self._searches.bit_count() > 1:
            return
        with suppress(StreamlogError), make_reader() as reader:  # a failed check must not end the run
            self._search(reader, suspects)

    def _search(self, reader: Consumer, suspects: dict[TopicPartition, list[Record]]) -> None:
        for tp, copies in suspects.items():
            reader.assign([tp])
            for copy, original in original_offsets(reader, tp, copies).items():
                if original in self._offsets_of(copies[0]):
                    message = (
                        f"record {original} of {tp} was handled twice: after the group went back to it, and as "
                        f"record {copy}, the copy that was resent for its dead letter"
                    )
                    pitfalls.warn(WARNING, f"group {self._group_id!r}", message, count=0, remedy=REMEDY)


def _runs(records: list[Record]) -> Iterator[tuple[Record, Record]]:
    """Yield the first and last record of each partition's part of a poll, without visiting every record.

    If a partition has several parts, the search may pass over others between them. Both records of a pair are
    still of one partition, so that can cost a warning but cannot cause one.
    """

    def is_elsewhere(record: Record) -> bool:
        return record.partition != first.partition or record.topic != first.topic

    start = 0
    while start < len(records):
        first = records[start]
        start = bisect_left(records, True, start + 1, key=is_elsewhere)
        yield first, records[start - 1]


def _fingerprint(stored: Record) -> tuple[int, int, int]:
    timestamp, key, value = content_of(stored)
    return timestamp, crc32(key or b""), crc32(value or b"")
