"""The store of a stream-stream join: the records of both sides that may still find a match.

Records stay serialized in memory, which takes less than half the space of their objects. Only the values of a
custom serde stay decoded, because it need not preserve them. The records that a batch adds to one side are written
as a few changelog records, and are later removed together:

    key     <number>B
    value   a `BufferedBlock` in MessagePack, or a tombstone once all its records have expired

Invariant: a block that settles a record expires no earlier than the block that holds it. Otherwise compaction
could make the record unmatched again.
"""

from bisect import bisect_left, insort
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from heapq import heappop, heappush
from itertools import compress, count, filterfalse, islice, repeat
from operator import attrgetter, not_
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.record import Headers
from streamlog.streams.rows.formats import Bytes, Format
from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.rows.typedefs import ComputeColumn, Value
from streamlog.streams.tasks.deadlines import FOREVER
from streamlog.streams.tasks.stream_time import StreamTime
lazy from streamlog.streams.tasks.disk import DiskRegion

LEFT, RIGHT = 0, 1
BLOCK_RECORDS: Final = 1_000
BLOCK_BYTES: Final = 128 * 1024
"""The size at which blocks are cut, if their records have similar sizes. Larger ones are written in fragments."""
timestamp_of: Final = attrgetter("timestamp")
value_of: Final = attrgetter("value")
_position: Final = attrgetter("timestamp", "number")


class BufferedRecord(msgspec.Struct, gc=False, eq=False, array_like=True):
    """A record in a join buffer.

    Attributes:
        number: Distinguishes the records of one side that have the same key and timestamp, in order of arrival.
        value: The value during the batch that adds the record, and usually its bytes afterwards. It is None
            if those are on disk.
    """

    timestamp: int
    number: int
    value: Value


class UnmatchedRecord(NamedTuple):
    """The side, key and headers of a record that has not found a match yet."""

    side: int
    key: bytes
    headers: Headers


class BufferedBlock(msgspec.Struct, eq=False, array_like=True):
    """Records of one side that were added in the same batch.

    Attributes:
        number: The key in the changelog.
        expires_ms: The last stream time at which any of the records is needed.
        unmatched: The index and headers of each record that was unmatched when the block was written.
        settled: The side, key, timestamp and number of earlier records that are no longer unmatched.
    """

    number: int
    side: int
    expires_ms: int
    keys: tuple[bytes, ...]  # unlike lists, such tuples are not visited by the garbage collector
    records: tuple[BufferedRecord, ...]
    unmatched: tuple[tuple[int, Headers], ...] = ()
    settled: tuple[tuple[int, bytes, int, int], ...] = ()


_pack: Final = msgspec.msgpack.Encoder().encode
unpack_block: Final = msgspec.msgpack.Decoder(BufferedBlock).decode


def keys_in(key: bytes, value: bytes) -> tuple[bytes, ...]:
    """Return the join keys in a changelog record."""
    return unpack_block(value).keys if key[:-1].isdigit() else ()


class JoinBuffer(StreamTime):
    """The records of both sides of a join.

    Attributes:
        sides: For each side, the records of each key in timestamp order. They include expired records whose
            block has not expired yet.
        needs_checkpoints: Whether any record can expire. Otherwise a checkpoint would only copy the changelog.
    """

    def __init__(
        self, formats: Sequence[Format], keep_ms: int, reach_ms: Sequence[int], disk: DiskRegion | None = None
    ) -> None:
        """Create an empty buffer.

        Args:
            formats: The value format of each side.
            keep_ms: The longest time for which an unmatched record is retained.
            reach_ms: For each side, how long after its timestamp a record can find a match, including the
                grace period.
            disk: Where to keep the serialized values of records that never expire. By default they are in memory.
        """
        super().__init__()
        self.disk, self.needs_checkpoints = disk, False
        self._unmoved: list[BufferedBlock] = []
        """The blocks whose values are yet to be moved to disk."""
        self._formats, self._keep_ms, self._reach_ms = [format.exact for format in formats], keep_ms, reach_ms
        self._stays_decoded = [type(format) is Format for format in self._formats]
        self.sides: tuple[dict[bytes, list[BufferedRecord]], ...] = ({}, {})
        self._size = 0
        self._blocks: dict[int, BufferedBlock] = {}
        self._expiry: list[tuple[int, int]] = []  # a heap of the blocks that can expire
        self._unmatched: dict[BufferedRecord, UnmatchedRecord] = {}
        self._deadlines: list[tuple[int, int, BufferedRecord]] = []  # a heap, by deadline and then by arrival
        self._arrivals = count()
        self._next_number = self._first_number = 0
        self._settled: list[tuple[int, bytes, int, int]] = []
        self._changes: list[ChangelogRecords] = []

    def __len__(self) -> int:
        return self._size

    def begin(self) -> None:
        """Start a batch."""
        self._first_number = self._next_number

    def numbered(self, timestamps: Sequence[int], values: Sequence[Value]) -> list[BufferedRecord]:
        """Create the next records of the batch. The caller inserts them into `sides`, and later calls `keep`."""
        first, self._next_number = self._next_number, self._next_number + len(values)
        return list(map(BufferedRecord, timestamps, range(first, self._next_number), values))

    def values(self, records: Sequence[BufferedRecord], sides: Iterable[int]) -> list[Value]:
        """Return the values of some records, given the side of each. Call this before `keep`."""
        first, decoded = self._first_number, dict[BufferedRecord, Any]()
        older = [pair for pair in dict(zip(records, sides, strict=False)).items() if pair[0].number < first]
        if not older:
            return list(map(value_of, records))
        for side, format in enumerate(self._formats):
            own = [record for record, its_side in older if its_side == side]
            if own and not self._stays_decoded[side]:
                decoded.update(zip(own, format.decode(self._stored(own)), strict=True))
        return list(map(decoded.get, records, map(value_of, records)))

    def has(self, side: int, key: bytes, record: BufferedRecord) -> bool:
        """Return whether a record is still in the buffer."""
        return self._find(side, key, record.timestamp, record.number) is record

    def keep(
        self, side: int, keys: list[bytes], records: list[BufferedRecord], expires_ms: list[int]
    ) -> None:
        """Retain records that the batch has inserted, each until a stream time. Remove those past that time.

        Raises:
            SerializationError: A value cannot be stored.
        """
        self._size += len(records)
        now_ms = self.next_now_ms
        if records and min(expires_ms) < now_ms:
            is_kept = [time >= now_ms for time in expires_ms]
            is_expired = list(map(not_, is_kept))
            self._remove(side, list(compress(keys, is_expired)), list(compress(records, is_expired)))
            keys, records = list(compress(keys, is_kept)), list(compress(records, is_kept))
            expires_ms = list(compress(expires_ms, is_kept))
        if not records:
            return
        size = sum(map(len, keys)) + 1
        if not self._stays_decoded[side]:
            size += sum(map(len, filter(None, _convert(records, self._formats[side].encode))))
        last_ms = max(expires_ms)
        if last_ms == FOREVER:  # equal keys share one object
            keys = list(map(dict(zip(keys, keys, strict=True)).__getitem__, keys))
        step = max(1, min(BLOCK_RECORDS, len(records) * BLOCK_BYTES // size))
        if min(expires_ms) < FOREVER == last_ms:  # these must not keep the others from expiring
            order = sorted(range(len(records)), key=lambda index: expires_ms[index] == FOREVER)
            keys, records = [keys[index] for index in order], [records[index] for index in order]
            expires_ms = [expires_ms[index] for index in order]
            border = expires_ms.index(FOREVER)
            starts = [*range(0, border, step), *range(border, len(records), step)]
        else:
            starts = list(range(0, len(records), step))
        for some in map(slice, starts, [*starts[1:], None]):
            own = tuple(keys[some]), tuple(records[some])
            self._write(BufferedBlock(self._new_number(), side, max(expires_ms[some]), *own))

    def end(self) -> None:
        """Finish the batch: write which records were settled, and remove the blocks that have expired."""
        settled, self._settled = self._settled, []
        for start in range(0, len(settled), BLOCK_RECORDS):
            some = tuple(settled[start : start + BLOCK_RECORDS])
            self._write(
                BufferedBlock(self._new_number(), LEFT, self.newest_ms + self._keep_ms, (), (), (), some)
            )
        keys: Bytes = []
        while self._expiry and self._expiry[0][0] < self.next_now_ms:
            expires_ms, number = heappop(self._expiry)
            if number in self._blocks and self._blocks[number].expires_ms == expires_ms:
                self._drop(number)
                keys.append(b"%dB" % number)
        if keys:
            self._changes.append(ChangelogRecords(keys, [None] * len(keys), max(0, self.next_now_ms)))

    # -- unmatched records -----------------------------------------------------------------------------------

    def can_match(self, side: int, timestamp: int) -> bool:
        """Return whether a match for a record with this timestamp can still arrive in time."""
        return timestamp + self._reach_ms[side] >= self.next_now_ms

    def await_match(self, record: BufferedRecord, unmatched: UnmatchedRecord) -> None:
        """Note that a record becomes overdue unless it is settled in time."""
        self._unmatched[record] = unmatched
        deadline_ms = record.timestamp + self._reach_ms[unmatched.side]
        heappush(self._deadlines, (deadline_ms, next(self._arrivals), record))

    def settle(self, record: BufferedRecord) -> None:
        """Note that a record has been matched, or has been emitted as unmatched."""
        found = self._unmatched.pop(record, None)
        if found is not None and record.number < self._first_number:
            self._settled.append((found.side, found.key, record.timestamp, record.number))

    def next_overdue_ms(self) -> int | None:
        """Return the stream time at which the next unmatched record becomes overdue, if there is one."""
        while self._deadlines and self._deadlines[0][2] not in self._unmatched:
            heappop(self._deadlines)
        return self._deadlines[0][0] + 1 if self._deadlines else None

    def unmatched_count(self) -> int:
        return len(self._unmatched)

    def overdue(self) -> Iterator[tuple[BufferedRecord, UnmatchedRecord]]:
        """Settle and yield the unmatched records that can no longer find a match."""
        while self._deadlines and self._deadlines[0][0] < self.next_now_ms:
            record = heappop(self._deadlines)[2]
            found = self._unmatched.get(record)
            if found is not None:
                self.settle(record)
                yield record, found

    # -- blocks ----------------------------------------------------------------------------------------------

    def _new_number(self) -> int:
        self._next_number += 1
        return self._next_number - 1

    def _add(self, block: BufferedBlock) -> None:
        self._blocks[block.number] = block
        if block.expires_ms < FOREVER:
            heappush(self._expiry, (block.expires_ms, block.number))
            self.needs_checkpoints = True
        elif self.disk is not None and not self._stays_decoded[block.side]:
            self._unmoved.append(block)

    def _move_to_disk(self) -> None:
        records = [record for block in self._unmoved for record in block.records]
        self._unmoved = []
        if records and self.disk is not None:
            self.disk.write([(b"%016x" % record.number, record.value) for record in records], [])
            deque(map(setattr, records, repeat("value"), repeat(None)), maxlen=0)

    def _stored(self, records: Sequence[BufferedRecord]) -> Bytes:
        """Return the bytes of some records."""
        disk = self.disk
        if disk is None:
            return list(map(value_of, records))
        return [
            disk.get(b"%016x" % record.number) if record.value is None else record.value for record in records
        ]

    def _write(self, block: BufferedBlock) -> None:
        self._add(block)
        self._changes.append(self._encoded(block))

    def _encoded(self, block: BufferedBlock) -> ChangelogRecords:
        found = map(self._unmatched.get, block.records) if self._unmatched else ()
        unmatched = tuple(
            (index, unmatched.headers) for index, unmatched in enumerate(found) if unmatched is not None
        )
        records: Sequence[BufferedRecord] = block.records
        if records and self._stays_decoded[block.side]:
            records = list(map(copy, records))
            _convert(records, self._formats[block.side].encode)
        elif self.disk is not None:
            records = [
                BufferedRecord(*_position(record), data)
                for record, data in zip(records, self._stored(records), strict=True)
            ]
        value = _pack(msgspec.structs.replace(block, records=records, unmatched=unmatched))
        newest_ms = max(map(timestamp_of, block.records), default=max(0, self.next_now_ms))
        if block.records and self._keep_ms < FOREVER:
            # The changelog is trimmed by timestamp, and must keep a block of late records until it expires.
            newest_ms = max(newest_ms, block.expires_ms - self._keep_ms)
        return ChangelogRecords([b"%dB" % block.number], [value], [newest_ms])

    def _drop(self, number: int) -> None:
        block = self._blocks.pop(number, None)
        if block is not None and block.records:
            self._remove(block.side, block.keys, block.records)

    def _remove(self, side: int, keys: Sequence[bytes], records: Sequence[BufferedRecord]) -> None:
        by_key, removed = self.sides[side], set(records)
        for key, number in Counter(keys).items():
            own = by_key[key]
            if len(own) == number:
                del by_key[key]
            elif removed.issuperset(own[:number]):
                del own[:number]
            else:
                end = next(islice(compress(count(1), map(removed.__contains__, own)), number - 1, None))
                own[:end] = filterfalse(removed.__contains__, own[:end])
        for record in records if self._unmatched else ():
            self._unmatched.pop(record, None)
        self._size -= len(records)

    # -- the store interface ---------------------------------------------------------------------------------

    def changes(self) -> list[ChangelogRecords]:
        """Return the changelog records of the current batch."""
        return self._changes

    def records(self, count: int) -> Iterator[ChangelogRecords]:
        """Yield all blocks for a checkpoint."""
        return map(self._encoded, self._blocks.values())

    def commit(self) -> None:
        """Commit the current batch."""
        self._changes = []
        self._move_to_disk()
        self.commit_time()

    def restore(self, keys: Sequence[bytes | None], values: Bytes, timestamps: Sequence[int]) -> None:
        """Apply records from the changelog or a checkpoint, in their order."""
        for key, value in zip(keys, values, strict=True):
            if key and key[:-1].isdigit():  # see `deployment.old_forms` for other keys
                self._drop(int(key[:-1]))
                if value is not None:
                    self._restore_block(unpack_block(value))
        self._move_to_disk()
        self.pass_time(max(timestamps))

    def _restore_block(self, block: BufferedBlock) -> None:
        if block.records and self._stays_decoded[block.side]:
            _convert(block.records, self._formats[block.side].decode)
        self._add(block)
        for key, record in zip(block.keys, block.records, strict=True):
            self._insert(block.side, key, record)
        for index, headers in block.unmatched:
            self.await_match(block.records[index], UnmatchedRecord(block.side, block.keys[index], headers))
        for position in block.settled:
            if (found := self._find(*position)) is not None:
                self._unmatched.pop(found, None)
        self._next_number = max(self._next_number, block.number + 1)

    def _insert(self, side: int, key: bytes, record: BufferedRecord) -> None:
        records = self.sides[side].setdefault(key, [])
        if not records or records[-1].timestamp < record.timestamp:
            records.append(record)
        else:
            insort(records, record, key=_position)
        self._size += 1
        if record.number >= self._next_number:
            self._next_number = record.number + 1

    def _find(self, side: int, key: bytes, timestamp: int, number: int) -> BufferedRecord | None:
        records = self.sides[side].get(key, [])
        index = bisect_left(records, (timestamp, number), key=_position)
        is_found = index < len(records) and _position(records[index]) == (timestamp, number)
        return records[index] if is_found else None


def _convert(records: Sequence[BufferedRecord], convert: ComputeColumn) -> list[Any]:
    """Encode or decode the values of records in place, and return them."""
    values = convert(list(map(value_of, records)))
    deque(map(setattr, records, repeat("value"), values), maxlen=0)
    return values
