"""Decode stored batches directly into records for consumers, without per-batch objects.

    cursor over [start, end) --value--> one copy of the payload --CRC, decode--> list[Record]
                             --a run of a few hundred single-record batches--> list[Record]

The guarantees are those of `storage.log.read`: batches are read whole, at least one is read if there is any,
and none extends beyond `end_offset`. Control batches are skipped. A batch that is corrupt, or whose codec is
not installed, ends the read, and raises an error only if it is the first. Intact batches therefore stay
readable.

Batches are read one at a time until several consecutive ones have a single record. The read then switches to
decoding a whole *run* of such batches in one step. If a batch in the run does not qualify, the run is read
again one batch at a time, and the next attempt is delayed with exponential backoff. Runs affect only the
speed of a read, never its result.

If the C extension is available, it reads batches of any size until it reaches one that its fast path cannot
decode. The Python code continues from there, and tries the extension again with the same backoff.

`Reading` implements the scan. Its subclasses, here and in `storage.columns`, build the result in `add`,
`add_run` and `add_natively`.
"""

from bisect import bisect_right
from itertools import accumulate, islice
from typing import Any, Final
lazy from collections.abc import Callable, Sequence

from streamlog._native import speedups
from streamlog.errors import CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError
from streamlog.format.batch import parse_batch, parse_header, records_of, single_record_of, single_records_of
from streamlog.format.compression import try_decompress
from streamlog.format.single_record_batches import RUN_RECORDS
from streamlog.record import Record
from streamlog.storage.env_transactions import EngineError
from streamlog.storage.keys import BATCH_START, pack_key, unpack_key
from streamlog.storage.log import Reader, corrupt
lazy from streamlog.storage.cleaned_transactions import AbortedTransaction
lazy from streamlog.storage.env_transactions import Cursor

_ATTRIBUTES_LOW: Final = BATCH_START + 22
_CONTROL: Final = 0x20
_TRANSACTIONAL: Final = 0x10
SINGLE_BYTES_MAX: Final = 4096
"""A batch below this size may hold just one record, so the cheaper single-record decoder is tried on it first."""
SINGLE_BATCHES_MIN: Final = 16
"""After this many single-record batches in a row, a read starts to decode such batches in bulk (as a run)."""
RUN_RECORDS_WORTHWHILE: Final = 128
"""The number of records from which bulk decoding of single-record batches is worthwhile.

If bulk decoding stops after fewer records, the read waits four times as long to retry it.
"""
NATIVE_BATCHES_WORTHWHILE: Final = 4
"""If the C extension has read this many batches, it is tried again right after the batch that stopped it."""
RUN_RECORDS_MIN: Final = 24
"""The fewest single-record batches that are decoded in bulk. With fewer, decoding them individually is as fast."""
STEP_RECORDS: Final = 32
"""The number of batches taken from the LMDB cursor at a time for bulk decoding.

It limits the wasted work if the batches do not qualify.
"""
EXPANDED_BYTES_MAX: Final = 4 << 20
"""A read of columns ends once it has decompressed this much, since a small read can expand to gigabytes."""


type Found = tuple[list[Record], int | None, int]
"""A read's records, the offset after its last batch (None if there was none), and the bytes read."""


def read_records(
    snapshot: Reader,
    log_id: int,
    topic: str,
    partition: int,
    start_offset: int,
    end_offset: int,
    bytes_max: int,
    check_crcs: bool = True,
    aborted: Sequence[AbortedTransaction] = (),
) -> Found:
    """Read the records in [start_offset, end_offset), from batches totaling at most `bytes_max`.

    The first batch is read even if it is larger. Records of the `aborted` transactions are skipped; the list
    must include all that overlap the range, in marker order.

    Raises CorruptRecordError, with `log_id` and `last_offset`, if the first batch is corrupt.
    """
    reading = _RecordReading(
        log_id=log_id,
        topic=topic,
        partition=partition,
        start_offset=start_offset,
        end_offset=end_offset,
        bytes_max=bytes_max,
        check_crcs=check_crcs,
    )
    reading.read(snapshot, aborted)
    return reading.records, reading.next_offset if reading.batches else None, reading.size_bytes


class Reading:
    """The parameters and progress of one read of a log. It has read up to `next_offset`."""

    __slots__ = (
        "log_id", "topic", "partition", "start_offset", "end_offset", "bytes_max", "check_crcs",
        "next_offset", "batches", "size_bytes", "singles_min", "run_max", "aborted", "expanded_bytes",
    )  # fmt: skip
    decompress: Callable[[int, bytes], bytes | None] = staticmethod(try_decompress)
    """Decompresses a body for the C extension, or returns None to leave its batch to `one_by_one`."""

    def __init__(
        self,
        log_id: int,
        topic: str,
        partition: int,
        start_offset: int,
        end_offset: int,
        bytes_max: int,
        check_crcs: bool,
    ) -> None:
        self.log_id = log_id
        self.topic = topic
        self.partition = partition
        self.start_offset = start_offset
        self.next_offset = start_offset
        self.end_offset = end_offset
        self.bytes_max = bytes_max
        self.check_crcs = check_crcs
        self.batches = 0
        self.size_bytes = 0
        self.expanded_bytes = 0
        """The size of the compressed batches so far, after decompression. Only a read of columns counts it."""
        self.singles_min = SINGLE_BATCHES_MIN
        self.run_max = RUN_RECORDS
        self.aborted: dict[int, list[int]] = {}
        """For each producer, the offsets at which its aborted transactions alternately begin and end."""

    def add(self, value: memoryview, last_offset: int, size_bytes: int) -> bool:
        """Add a stored batch's records, and return whether it had just one. Raises if it is corrupt."""
        raise NotImplementedError

    def add_run(self, values: list[memoryview], sizes: list[int]) -> bool:
        """Add a run of single-record batches. If any does not qualify, add nothing and return False."""
        raise NotImplementedError

    def add_natively(self, cursor: Cursor) -> bool:
        """Decode as many batches as the C extension can, and add them to the result.

        Return whether the read is finished.
        """
        raise NotImplementedError

    def read(self, snapshot: Reader, aborted: Sequence[AbortedTransaction]) -> None:
        """Read the range, skipping the `aborted` transactions: all that overlap it, in marker order."""
        for producer_id, first_offset, last_offset in aborted:
            self.aborted.setdefault(producer_id, []).extend((first_offset, last_offset + 1))
        try:
            cursor = snapshot.transaction.cursor()
            if speedups is None or not self.add_natively(cursor):
                self._alternate(cursor)
        except EngineError as error:
            raise snapshot.environment.named(error) from error

    def _alternate(self, cursor: Cursor) -> None:
        """Finish the read by decoding batches individually in Python, or faster where possible.

        The read switches to a faster method whenever one may apply. The faster methods are the C extension, and bulk
        decoding of consecutive single-record batches.
        """
        while self.one_by_one(cursor):
            before = self.batches
            if speedups is not None and self.add_natively(cursor):
                return
            if self.batches - before >= NATIVE_BATCHES_WORTHWHILE:
                self.singles_min = 1
            elif self.aborted:  # a run cannot skip records
                self.singles_min *= 4
            elif not self.in_runs(cursor):
                return

    def read_natively(self, cursor: Cursor, *columns: list[Any] | None) -> tuple[bool, list[Any]]:
        """Read as far as the C extension can. Return whether the read is finished, and the records.

        If lists for the timestamps, keys, values and headers are given, fill them and return the offsets instead.
        """
        assert speedups is not None
        is_finished, batches, (found, next_offset, size_bytes) = speedups.read_batches(
            cursor,
            self.log_id,
            self.topic,
            self.partition,
            self.start_offset,
            self.next_offset,
            self.end_offset,
            self.bytes_max - self.size_bytes,
            self.batches > 0,
            self.check_crcs,
            self.aborted or None,
            self.decompress,
            *columns,
        )
        if batches:
            self.next_offset = next_offset
            self.batches += batches
            self.size_bytes += size_bytes
        return is_finished, found

    def is_hidden(self, value: memoryview, last_offset: int) -> bool:
        """Return whether a stored batch belongs to an aborted transaction."""
        if (
            len(value) <= _ATTRIBUTES_LOW
            or value[_ATTRIBUTES_LOW] & (_TRANSACTIONAL | _CONTROL) != _TRANSACTIONAL
        ):
            return False
        bounds = self.aborted.get(parse_header(value, BATCH_START).producer_id, ())
        return bisect_right(bounds, last_offset) % 2 == 1

    def one_by_one(self, cursor: Cursor) -> bool:
        """Decode batches individually from `next_offset`.

        Return False when the read is done, or True to try a faster method. Raises CorruptRecordError if the first
        batch of the read is corrupt.
        """
        log_id = self.log_id
        end_offset = self.end_offset
        bytes_max = self.bytes_max
        next_offset = self.next_offset
        left = self.singles_min
        batches = self.batches
        size_bytes = self.size_bytes
        if not cursor.set_range(pack_key(log_id, next_offset)):
            return False
        is_run = False
        for key, value in cursor.iternext():
            found_log_id, found_offset = unpack_key(key)
            # Checkpoint keys sort after every offset, so the offset comparison stops at them too.
            if found_offset >= end_offset or found_log_id != log_id:
                break
            size = len(value) - BATCH_START
            if batches and (size_bytes + size > bytes_max or self.expanded_bytes >= EXPANDED_BYTES_MAX):
                break
            try:
                is_hidden = self.aborted and self.is_hidden(value, found_offset)
                is_single = not is_hidden and self.add(value, found_offset, size)
            except (CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError) as error:
                if batches:
                    break
                if isinstance(error, UnsupportedCompressionTypeError):
                    raise  # the batch is intact, but its codec is not installed
                raise corrupt(log_id, found_offset, error) from error
            next_offset = found_offset + 1
            batches += 1
            size_bytes += size
            if size_bytes >= bytes_max:
                break
            left = left - 1 if is_single or speedups is not None else self.singles_min
            if left <= 0 and end_offset - next_offset >= RUN_RECORDS_MIN:
                is_run = True
                break
        self.next_offset = next_offset
        self.batches = batches
        self.size_bytes = size_bytes
        return is_run

    def in_runs(self, cursor: Cursor) -> bool:
        """Decode consecutive single-record batches in bulk.

        Return False when the read is done, or True to use `one_by_one` again.
        """
        taken = 0
        while self.end_offset - self.next_offset >= RUN_RECORDS_MIN:
            wanted_count = min(self.run_max, self.end_offset - self.next_offset)
            values = self._take(cursor, wanted_count)
            sizes = list(map(len, values))
            bytes_left = self.bytes_max - self.size_bytes
            size_bytes = sum(sizes) - BATCH_START * len(sizes)
            is_full = size_bytes >= bytes_left
            if size_bytes > bytes_left:
                ends = list(accumulate([size - BATCH_START for size in sizes]))
                fitting = bisect_right(ends, bytes_left)
                values = values[:fitting]
                sizes = sizes[:fitting]
                size_bytes = ends[fitting - 1]
            if len(values) < RUN_RECORDS_MIN or not self.add_run(values, sizes):
                self.singles_min = (
                    SINGLE_BATCHES_MIN if taken >= RUN_RECORDS_WORTHWHILE else 4 * self.singles_min
                )
                self.run_max = STEP_RECORDS
                return True
            taken += len(values)
            self.next_offset += len(values)
            self.batches += len(values)
            self.size_bytes += size_bytes
            if is_full:
                return False
            if len(values) < wanted_count:
                self.singles_min = (
                    SINGLE_BATCHES_MIN if taken >= RUN_RECORDS_WORTHWHILE else 4 * self.singles_min
                )
                return True
            self.run_max = min(2 * self.run_max, RUN_RECORDS)
        return self.next_offset < self.end_offset

    def _take(self, cursor: Cursor, count: int) -> list[memoryview]:
        """Return up to `count` stored batches from `next_offset` whose last offsets are consecutive.

        Each such batch is likely to have one record.
        """
        values: list[memoryview] = []
        log_id = self.log_id
        first = self.next_offset
        if not cursor.set_key(pack_key(log_id, first)):
            return values
        coming = cursor.iternext(keys=False)
        while len(values) < count:
            known = len(values)
            step = min(STEP_RECORDS, count - known)
            values += islice(coming, step)
            # Keys strictly increase, so if the last key is as expected, all of them are consecutive.
            if cursor.key() != pack_key(log_id, first + known + step - 1):
                del values[known:]
                break
        return values


class _RecordReading(Reading):
    """A read that produces a list of records."""

    __slots__ = ("records",)

    def __init__(self, **parameters: Any) -> None:
        super().__init__(**parameters)
        self.records: list[Record] = []

    def add(self, value: memoryview, last_offset: int, size_bytes: int) -> bool:
        is_small = size_bytes < SINGLE_BYTES_MAX
        if is_small:
            single = single_record_of(
                value, self.topic, self.partition, last_offset, self.check_crcs, BATCH_START
            )
            if single is not None:
                self.records.append(single)
                return True
        decoded = self._decode(value, last_offset)
        self._extend(decoded)
        return is_small and len(decoded) == 1

    def _decode(self, value: memoryview, last_offset: int) -> list[Record]:
        if len(value) <= _ATTRIBUTES_LOW or not value[_ATTRIBUTES_LOW] & _CONTROL:
            return records_of(
                data=value,
                topic=self.topic,
                partition=self.partition,
                start_offset=self.start_offset,
                check_crc=self.check_crcs,
                position=BATCH_START,
                last_offset=last_offset,
            )
        if self.check_crcs:
            parse_batch(value, position=BATCH_START)  # a flipped bit must not turn data into a marker
        return []

    def add_natively(self, cursor: Cursor) -> bool:
        is_finished, records = self.read_natively(cursor)
        self._extend(records)
        return is_finished

    def _extend(self, records: list[Record]) -> None:
        if self.records:
            self.records += records
        else:
            self.records = records

    def add_run(self, values: list[memoryview], sizes: list[int]) -> bool:
        records = single_records_of(
            values=values,
            sizes=sizes,
            topic=self.topic,
            partition=self.partition,
            first_offset=self.next_offset,
            check_crc=self.check_crcs,
            position=BATCH_START,
        )
        if records is None:
            return False
        self.records += records
        return True
