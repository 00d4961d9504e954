"""The store of a stream-stream join: the records of both sides that may still find a match.

Each record is one changelog record:

    key     <record key>@<timestamp>#<number><L or R>     numbered within the key and timestamp
    value   =<value>                                      matched, or already emitted as unmatched
            ?<value>                                      unmatched so far
            !<MessagePack of headers and value>           the same, for a record with headers

Expired records get no tombstones, because the changelog is trimmed by stream time (see `trimming.py`).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from itertools import chain, count, islice
from operator import attrgetter
from typing import Any, Final

import msgspec

from streamlog.record import Headers
from streamlog.streams.rows.formats import Bytes, Format
from streamlog.streams.tasks.expiry import ExpiryIndex
from streamlog.streams.tasks.store import Change
from streamlog.streams.tasks.stream_time import StreamTime

LEFT, RIGHT = 0, 1
_LETTERS: Final = (b"L", b"R")
_timestamp: Final = attrgetter("timestamp")
_position: Final = attrgetter("timestamp", "number")
_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(tuple[Headers, bytes]).decode


class Buffered(msgspec.Struct, gc=False, eq=False):
    """A record in a join buffer.

    Attributes:
        number: Distinguishes the records of one side that have the same key and timestamp.
        is_unmatched: Whether the record will be emitted with None unless it finds a match in time.
        headers: The record's headers. They are kept only while `is_unmatched` is true.
    """

    side: int
    key: bytes
    timestamp: int
    number: int
    value: Any
    is_unmatched: bool
    headers: Headers


class JoinBuffer(StreamTime):
    """The records of both sides of a join, by key and in timestamp order."""

    def __init__(self, formats: Sequence[Format], keep_ms: int, reach_ms: Sequence[int]) -> None:
        """Create an empty buffer.

        Args:
            formats: The value format of each side.
            keep_ms: How long a record is retained, in stream time.
            reach_ms: For each side, how long after its timestamp a record can find a match, including the
                grace period.
        """
        super().__init__()
        self._formats, self._keep_ms, self._reach_ms = [format.exact for format in formats], keep_ms, reach_ms
        self._sides: tuple[dict[bytes, list[Buffered]], ...] = ({}, {})
        self._size = 0
        self._expiry = ExpiryIndex(keep_ms)
        self._unmatched: list[tuple[int, int, Buffered]] = []  # a heap, by deadline and then by arrival
        self._arrivals = count()
        self._changed: dict[Buffered, None] = {}
        self._changes: list[Change] = []

    def __len__(self) -> int:
        return self._size

    def between(self, side: int, key: bytes, first_ms: int, last_ms: int) -> list[Buffered]:
        """Return a key's unexpired records from `first_ms` to `last_ms`, inclusive."""
        records = self._sides[side].get(key)
        if not records:
            return []
        start = bisect_left(records, max(first_ms, self.next_now_ms - self._keep_ms), key=_timestamp)
        return records[start : bisect_right(records, last_ms, start, key=_timestamp)]

    def can_match(self, side: int, timestamp: int) -> bool:
        """Return whether a match for a record with this timestamp can still arrive in time."""
        return timestamp + self._reach_ms[side] >= self.next_now_ms

    def add(
        self, side: int, key: bytes, timestamp: int, value: Any, is_unmatched: bool, headers: Headers
    ) -> None:
        """Buffer a record, unless it has already expired."""
        if timestamp < self.next_now_ms - self._keep_ms:
            return
        records = self._sides[side].setdefault(key, [])
        index = bisect_right(records, timestamp, key=_timestamp)
        number = records[index - 1].number + 1 if index and records[index - 1].timestamp == timestamp else 0
        record = Buffered(side, key, timestamp, number, value, is_unmatched, headers if is_unmatched else ())
        self._insert(records, index, record)
        self._changed[record] = None

    def settle(self, record: Buffered) -> None:
        """Record that a record has been matched, or has been emitted as unmatched."""
        if record.is_unmatched:
            record.is_unmatched, record.headers = False, ()
            self._changed[record] = None

    def overdue(self) -> Iterator[Buffered]:
        """Yield the unmatched records that can no longer find a match, and settle each one afterwards."""
        while self._unmatched and self._unmatched[0][0] < self.next_now_ms:
            record = heappop(self._unmatched)[2]
            if record.is_unmatched:
                yield record
                self.settle(record)

    def write(self) -> None:
        """Serialize the changes for the changelog. Raises SerializationError if a value cannot be stored."""
        self._changes += self._encoded(list(self._changed))
        self._changed = {}

    def _insert(self, records: list[Buffered], index: int, record: Buffered) -> None:
        records.insert(index, record)
        self._size += 1
        self._expiry.add(record.key, record.timestamp)
        if record.is_unmatched:
            deadline_ms = record.timestamp + self._reach_ms[record.side]
            heappush(self._unmatched, (deadline_ms, next(self._arrivals), record))

    # -- the store interface ---------------------------------------------------------------------------------

    def changes(self) -> list[Change]:
        """Return the changelog records of the current batch."""
        return self._changes

    def records(self, count: int) -> Iterator[Change]:
        """Yield all records for a checkpoint, at most `count` at a time."""
        records = chain.from_iterable(chain.from_iterable(side.values() for side in self._sides))
        while block := list(islice(records, count)):
            yield from self._encoded(block)

    def _encoded(self, records: list[Buffered]) -> list[Change]:
        changes = []
        for side, letter in enumerate(_LETTERS):
            own = [record for record in records if record.side == side]
            if not own:
                continue
            keys: Bytes = [b"%b@%d#%d%b" % (one.key, one.timestamp, one.number, letter) for one in own]
            encoded = self._formats[side].encode([record.value for record in own])
            values: Bytes = [
                b"!" + _pack((record.headers, value or b""))
                if record.headers
                else (b"?" if record.is_unmatched else b"=") + (value or b"")
                for record, value in zip(own, encoded, strict=True)
            ]
            changes.append(Change(keys, values, [record.timestamp for record in own]))
        return changes

    def commit(self) -> None:
        """End the current batch, and remove the records whose retention has expired.

        Restoring removes nothing, because a later changelog record may still settle an expired record.
        """
        self._changes = []
        self.commit_time()
        oldest_ms = self.now_ms - self._keep_ms
        for key in self._expiry.pop(oldest_ms):
            for side in self._sides:
                records = side.get(key)
                if records is not None:
                    expired = bisect_left(records, oldest_ms, key=_timestamp)
                    self._size -= expired
                    del records[:expired]
                    if not records:
                        del side[key]

    def restore(self, keys: Sequence[bytes | None], values: Bytes, timestamps: Sequence[int]) -> None:
        """Apply records from the changelog or a checkpoint, in their order."""
        for side, letter in enumerate(_LETTERS):
            own = [
                (key, value, timestamp)
                for key, value, timestamp in zip(keys, values, timestamps, strict=True)
                if key is not None and value is not None and key.endswith(letter)
            ]
            if own:
                self._restore_side(side, own)
        self.pass_time(max(timestamps))

    def _restore_side(self, side: int, stored: list[tuple[bytes, bytes, int]]) -> None:
        parts = [_unpack(value[1:]) if value[:1] == b"!" else ((), value[1:]) for _, value, _ in stored]
        decoded = self._formats[side].decode([encoded for _, encoded in parts])
        by_key = self._sides[side]
        for (name, flagged, timestamp), (headers, _), value in zip(stored, parts, decoded, strict=True):
            key, _, rest = name.rpartition(b"@")
            number = 0 if rest[-3:-1] == b"#0" else int(rest[rest.index(b"#") + 1 : -1])
            record = Buffered(side, key, timestamp, number, value, flagged[:1] != b"=", headers)
            records = by_key.setdefault(key, [])
            index = len(records)
            if index and records[-1].timestamp >= timestamp:
                index = bisect_left(records, (timestamp, number), key=_position)
                if index < len(records) and _position(records[index]) == (timestamp, number):
                    # A record is written a second time only when it is settled.
                    if not record.is_unmatched:
                        records[index].is_unmatched, records[index].headers = False, ()
                    continue
            self._insert(records, index, record)
