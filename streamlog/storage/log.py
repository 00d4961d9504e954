"""Operations on one log: append, read, delete from either end, and look up offsets by timestamp.

    log start offset          start_offset                end_offset (exclusive)      log end offset
          |                        |                            |                          |
    [ batch 0..9 ][ batch 10..19 ] . . gap  . . [ batch 30..30 ][ batch 31..44 ]  checkpoints
                                   (compacted)

A log is a contiguous range of keys in one environment (see `keys`). Each function works in a transaction that
the caller provides and ends. A `Reader` is a snapshot, or a write transaction, which sees its own writes.
Higher layers decide when to call these functions.

Each batch is stored with the *running maximum*, the largest timestamp in the log up to and including that
batch. Large deletions are split into *slices*, each small enough for one short write transaction.

Invariants:
 1. A batch's key is its last offset. Its base offset is greater than the previous batch's last offset.
 2. The running maximum timestamp never decreases from batch to batch, and is at least the batch's own
    maximum.
 3. Functions return copies or parsed values, never LMDB's memory. `iterate_values` is the exception.
 4. Batches are deleted whole, oldest first at the head and newest first at the tail, so the log is valid
    after every slice.
 5. A batch's entries in the index of `index=true` are deleted with it.

Sources: KIP-74 (the first batch is always returned), KIP-101 (truncation), KIP-79 (offsets by time).
Not implemented: segments and index files, because LMDB's tree is the index.
"""

from collections.abc import Iterator
from struct import Struct
from typing import Final

import msgspec

from streamlog.errors import CorruptRecordError, InvalidRecordError
from streamlog.format.batch import Batch, BatchHeader, parse_batch, parse_header
from streamlog.format.batch_header import HEADER_LAYOUT, LENGTH_END, PREFIX_FIELDS
from streamlog.record import OffsetAndTimestamp
from streamlog.storage.checkpoints import LogCheckpoint as LogCheckpoint
from streamlog.storage.checkpoints import Reader as Reader
from streamlog.storage.checkpoints import get_extra as get_extra
from streamlog.storage.checkpoints import load_checkpoint as load_checkpoint
from streamlog.storage.checkpoints import load_compacted_end, put_compacted_end
from streamlog.storage.checkpoints import put_checkpoint as put_checkpoint
from streamlog.storage.checkpoints import put_extra as put_extra
from streamlog.storage.env_transactions import EngineError, WriteTransaction
from streamlog.storage.keys import (
    BATCH_START,
    BATCH_VALUE_PREFIX,
    CHECKPOINT_BASE,
    CHECKPOINT_VERSION,
    CLEANER_CHECKPOINT,
    DOOMED,
    LOG_ID_MAX,
    PAUSED_CLEANER_VERSION,
    CheckpointKind,
    checkpoint_key,
    pack_key,
    unpack_key,
    unpack_running_max,
)
lazy from streamlog.storage.env_transactions import Cursor
lazy from streamlog.storage.key_entries import KEY_INDEXES, EntryChanges
lazy from streamlog.storage.removed_tombstones import lower_removed

# Packs everything before a stored batch's payload in one call: the running maximum and the header prefix.
_pack_head: Final = Struct(
    BATCH_VALUE_PREFIX.format + "".join(field.code for field in HEADER_LAYOUT[:PREFIX_FIELDS])
).pack

SLICE_BATCHES_MAX: Final = 4096
"""The most batches that one write transaction deletes. Even tiny ones take time: about 4 ms for 4,096."""


class StoredHeader(msgspec.Struct, frozen=True, gc=False):
    """The header of a stored batch, and the largest timestamp in the log up to and including that batch."""

    running_max_timestamp: int
    header: BatchHeader


class DeletedSlice(msgspec.Struct, frozen=True, gc=False):
    """The amount that one transaction of a large deletion has removed. `done` means that nothing is left to delete."""

    bytes: int
    batches: int
    done: bool


class TruncatedTail(msgspec.Struct, frozen=True, gc=False):
    """The result of a truncation: the amount removed, and the new end of the log."""

    bytes: int
    batches: int
    log_end_offset: int  # from_offset, or the base offset of the batch that contained it
    max_timestamp: int  # running maximum of the newest remaining batch; -1 = none
    done: bool


# -- appending and checkpoints ---------------------------------------------------------------------


def append(
    transaction: WriteTransaction,
    log_id: int,
    batch: Batch,
    base_offset: int,
    leader_epoch: int,
    max_timestamp: int,
) -> int:
    """Store a batch at `base_offset`, the log end offset, and return its size in bytes.

    `max_timestamp` is the log's running maximum including this batch, and must not be lower than the previous
    one. This is a single put; the caller writes the checkpoint in the same transaction.
    """
    size_bytes = batch.size_bytes
    head = _pack_head(
        max_timestamp, base_offset, size_bytes - LENGTH_END, leader_epoch, batch.magic, batch.crc
    )
    transaction.put(pack_key(log_id, base_offset + batch.last_offset_delta), head + batch.payload)
    return size_bytes


# -- reading ---------------------------------------------------------------------------------------


def read(
    snapshot: Reader, log_id: int, start_offset: int, end_offset: int, bytes_max: int, check_crcs: bool = True
) -> list[Batch]:
    """Return the whole batches in [start_offset, end_offset), up to `bytes_max` but at least one.

    `start_offset` may be inside a batch, whose earlier records are then included, or in a gap. A batch that
    extends beyond `end_offset` is not returned.

    Raises CorruptRecordError, with `log_id` and `last_offset`, if the first batch is corrupt. If a later
    batch is corrupt, the batches before it are returned.
    """
    batches: list[Batch] = []
    bytes_left = bytes_max
    try:
        cursor: Cursor = snapshot.transaction.cursor()
        found = cursor.set_range(pack_key(log_id, start_offset))
        while found:
            key, value = cursor.item()
            found_log_id, last_offset = unpack_key(key)
            # Checkpoint keys sort after every offset, so the offset comparison stops at them too.
            if last_offset >= end_offset or found_log_id != log_id:
                break
            bytes_left -= len(value) - BATCH_START
            if bytes_left < 0 and batches:
                break
            # The slice in `parse_batch` is the only copy of the bytes.
            batch = parse_batch(value, check_crc=check_crcs, position=BATCH_START)
            if batch.base_offset + batch.last_offset_delta != last_offset:
                raise CorruptRecordError(f"the batch header has a different last offset, {batch.last_offset}")
            batches.append(batch)
            if bytes_left <= 0 or last_offset + 1 >= end_offset:  # avoid a needless cursor step
                break
            found = cursor.next()
    except EngineError as error:
        raise snapshot.environment.named(error) from error
    except (CorruptRecordError, InvalidRecordError) as error:
        if batches:
            return batches
        raise corrupt(log_id, last_offset, error) from error
    return batches


def newest_batch_end(
    reader: Reader, log_id: int, below_offset: int = CHECKPOINT_BASE
) -> tuple[int, int] | None:
    """Find the newest batch that ends below `below_offset`.

    Return its last offset, and the log's largest timestamp up to that batch. Return None if there is no such batch.
    The header is not parsed, so this works even if it is corrupt.
    """
    try:
        cursor = reader.cursor()
        if not _to_newest(cursor, log_id, below_offset):
            return None
        key, value = cursor.item()
        return unpack_key(key)[1], unpack_running_max(value)[0]
    except EngineError as error:
        raise reader.environment.named(error) from error


def iterate_values(reader: Reader, log_id: int, start_offset: int = 0) -> Iterator[tuple[int, memoryview]]:
    """Yield (last offset, stored value) for the batches that end at or after `start_offset`, in order.

    The values point into LMDB's memory.
    """
    try:
        cursor = reader.cursor()
        found = cursor.set_range(pack_key(log_id, start_offset))
        while found:
            key, value = cursor.item()
            found_log_id, last_offset = unpack_key(key)
            if found_log_id != log_id or last_offset >= CHECKPOINT_BASE:
                return
            yield last_offset, value
            found = cursor.next()
    except EngineError as error:
        raise reader.environment.named(error) from error


def iterate_headers(reader: Reader, log_id: int, start_offset: int = 0) -> Iterator[StoredHeader]:
    """Yield the headers of the batches that end at or after `start_offset`, in order.

    The iterator is valid only while the transaction is open.
    """
    for last_offset, value in iterate_values(reader, log_id, start_offset):
        try:
            header = parse_header(value, BATCH_START)
        except (CorruptRecordError, InvalidRecordError) as error:
            raise corrupt(log_id, last_offset, error) from error
        yield StoredHeader(unpack_running_max(value)[0], header)


def log_ids(reader: Reader) -> list[int]:
    """Return the ids of all logs that have batches or checkpoints, except log 0."""
    found: list[int] = []
    try:
        cursor = reader.cursor()
        log_id = 1
        while log_id <= LOG_ID_MAX and cursor.set_range(pack_key(log_id, 0)):
            log_id = unpack_key(cursor.key())[0]
            found.append(log_id)
            log_id += 1
    except EngineError as error:
        raise reader.environment.named(error) from error
    return found


# -- offsets by time -------------------------------------------------------------------------------
#
# Timestamps need not increase with offsets, but the running maximum stored with each batch never decreases:
#
#     offset       0..9   10..19   20..29   30..39
#     max            10       30       20       40
#     running max    10       30       30       40      lookup 15 -> batch 10..19, then its records
#
# A binary search over the offsets finds the first batch whose running maximum reaches the timestamp. From
# there, the batches' own maxima are scanned. The scan covers more than one batch only if the record that
# raised the running maximum has been deleted. With LogAppendTime, every record has the batch's maximum as its
# timestamp. Control records count, as in Kafka.


def offset_for_timestamp(
    reader: Reader, log_id: int, start_offset: int, end_offset: int, timestamp: int
) -> OffsetAndTimestamp | None:
    """Find the first record in [start_offset, end_offset) whose timestamp is at least `timestamp`."""
    first = _first_reaching(reader, log_id, start_offset, end_offset, timestamp)
    for header in _headers(reader, log_id, first, end_offset):
        if header.max_timestamp >= timestamp:
            for offset, time in _times(reader, log_id, header, start_offset, end_offset, timestamp):
                return OffsetAndTimestamp(offset, time, header.leader_epoch)
    return None


def offset_of_max_timestamp(
    reader: Reader, log_id: int, start_offset: int, end_offset: int
) -> OffsetAndTimestamp | None:
    """Find the first record in [start_offset, end_offset) with the largest timestamp (ListOffsets -3)."""
    bound = _running_max(reader, log_id, end_offset)
    if bound is None:
        return None
    found = offset_for_timestamp(reader, log_id, start_offset, end_offset, bound)
    if found is not None:
        return found  # no timestamp exceeds the bound, so this one is the maximum
    best: OffsetAndTimestamp | None = None
    for header in _headers(reader, log_id, start_offset, end_offset):
        if best is not None and header.max_timestamp <= best.timestamp:
            continue
        for offset, time in _times(reader, log_id, header, start_offset, end_offset, -(2**63)):
            if best is None or time > best.timestamp:
                best = OffsetAndTimestamp(offset, time, header.leader_epoch)
    return best


def _first_reaching(reader: Reader, log_id: int, start_offset: int, end_offset: int, timestamp: int) -> int:
    """Return the offset at which to start scanning for the first record at or after `timestamp`.

    A binary search skips the batches up to which all of the log's timestamps are lower.
    """
    low = start_offset
    high = end_offset
    try:
        cursor = reader.cursor()
        while low < high:
            middle = (low + high) // 2
            if not cursor.set_range(pack_key(log_id, middle)):
                high = middle
                continue
            key, value = cursor.item()
            found_log_id, last_offset = unpack_key(key)
            beyond = found_log_id != log_id or last_offset >= CHECKPOINT_BASE
            if beyond or unpack_running_max(value)[0] >= timestamp:
                high = middle
            else:
                low = last_offset + 1
    except EngineError as error:
        raise reader.environment.named(error) from error
    return low


def _running_max(reader: Reader, log_id: int, end_offset: int) -> int | None:
    """Return an upper bound on the timestamps below `end_offset`, or None if the log is empty."""
    try:
        cursor = reader.cursor()
        if end_offset > 0 and cursor.set_range(pack_key(log_id, end_offset - 1)):
            key, value = cursor.item()
            found_log_id, last_offset = unpack_key(key)
            if found_log_id == log_id and last_offset < CHECKPOINT_BASE and len(value) > BATCH_START:
                bound: int = unpack_running_max(value)[0]
                return bound
    except EngineError as error:
        raise reader.environment.named(error) from error
    newest = newest_batch_end(reader, log_id)
    return None if newest is None else newest[1]


def _headers(reader: Reader, log_id: int, start_offset: int, end_offset: int) -> Iterator[BatchHeader]:
    """Yield the headers of the non-empty batches that overlap [start_offset, end_offset)."""
    for stored in iterate_headers(reader, log_id, start_offset):
        if stored.header.base_offset >= end_offset:
            return
        if stored.header.record_count:
            yield stored.header


def _times(
    reader: Reader, log_id: int, header: BatchHeader, start_offset: int, end_offset: int, earliest: int
) -> Iterator[tuple[int, int]]:
    """Yield (offset, timestamp) for a batch's records in [start_offset, end_offset), from a time on."""
    [batch] = read(reader, log_id, header.last_offset, header.next_offset, 1)
    try:
        columns = batch.columns(frozenset({"timestamp"}))
    except InvalidRecordError as error:
        raise corrupt(log_id, header.last_offset, error) from error
    for delta, time in zip(columns.offsets, columns.timestamps, strict=True):
        if time >= earliest and start_offset <= batch.base_offset + delta < end_offset:
            yield batch.base_offset + delta, time


# -- deleting --------------------------------------------------------------------------------------


def delete_head(
    transaction: WriteTransaction,
    log_id: int,
    below_offset: int,
    bytes_max: int,
    batches_max: int = SLICE_BATCHES_MAX,
) -> DeletedSlice:
    """Delete the oldest batches that end below `below_offset`, but only as many as one short transaction should.

    That is about `bytes_max` bytes, and at least one batch. A batch that contains `below_offset` is kept whole, and
    the log start offset hides its earlier records.
    """
    return _delete_forward(transaction, log_id, below_offset, bytes_max, batches_max)


def delete_all_slice(
    transaction: WriteTransaction, log_id: int, bytes_max: int, batches_max: int = SLICE_BATCHES_MAX
) -> bool:
    """Delete the next part of a log that is being removed entirely, checkpoints last. Return True when nothing is left.

    Until then the log is marked (see `is_doomed`), so that after a crash it is not mistaken for a complete log.
    """
    is_done = _delete_forward(transaction, log_id, None, bytes_max, batches_max).done
    if not is_done:
        transaction.put(pack_key(log_id, DOOMED), b"")
    return is_done


def is_doomed(reader: Reader, log_id: int) -> bool:
    """Return whether deletion of the log has started but not finished."""
    return reader.get(pack_key(log_id, DOOMED)) is not None


def truncate_tail(
    transaction: WriteTransaction, log_id: int, from_offset: int, bytes_max: int | None = None
) -> TruncatedTail:
    """Delete the batches that end at or after `from_offset`, newest first.

    With `bytes_max`, stop after about that many bytes. In that case `done` is false, and `log_end_offset` is
    the log's current end.
    """
    deleted_bytes = 0
    deleted_batches = 0
    end_offset = from_offset
    max_timestamp = -1
    done = True
    is_corrupt = False
    entries = EntryChanges(transaction, log_id)
    try:
        cursor = transaction.cursor()
        while _to_newest(cursor, log_id):
            last_offset = unpack_key(cursor.key())[1]
            value = cursor.value()
            if is_corrupt:  # the batch just deleted was corrupt, so its base offset is unknown
                end_offset = min(end_offset, last_offset + 1)
                is_corrupt = False
            if last_offset < from_offset:
                max_timestamp = unpack_running_max(value)[0]
                break
            if bytes_max is not None and deleted_batches and deleted_bytes >= bytes_max:
                max_timestamp = unpack_running_max(value)[0]
                end_offset = last_offset + 1
                done = False
                break
            try:
                header = parse_header(value, BATCH_START)
                is_corrupt = header.last_offset != last_offset
                end_offset = end_offset if is_corrupt else min(end_offset, header.base_offset)
            except CorruptRecordError, InvalidRecordError:
                is_corrupt = True
            deleted_bytes += len(value) - BATCH_START
            deleted_batches += 1
            entries.note(last_offset, value)
            transaction.delete_at(cursor)
        else:
            end_offset = 0 if is_corrupt else end_offset
        _lower_cleaner_checkpoint(transaction, log_id, end_offset)
        lower_removed(transaction, log_id, end_offset)
        entries.apply()
        for index in KEY_INDEXES:
            if index.end(transaction, log_id) > end_offset:
                index.put_end(transaction, log_id, end_offset)
    except EngineError as error:
        raise transaction.environment.named(error) from error
    return TruncatedTail(deleted_bytes, deleted_batches, end_offset, max_timestamp, done)


def _lower_cleaner_checkpoint(transaction: WriteTransaction, log_id: int, end_offset: int) -> None:
    """Move the compaction checkpoint back after a truncation to `end_offset`.

    Later records then count as uncompacted.

    Source: Kafka LogCleanerManager.maybeTruncateCheckpoint.
    """
    if load_compacted_end(transaction, log_id) > end_offset:
        put_compacted_end(transaction, log_id, end_offset)
    key = checkpoint_key(log_id, CheckpointKind.CLEANER)
    value = transaction.get(key)
    if value is not None and len(value) >= CLEANER_CHECKPOINT.size:
        version, first_dirty_offset, horizon_ms = CLEANER_CHECKPOINT.unpack_from(value)
        if version == PAUSED_CLEANER_VERSION:  # the pass must start again, since its dirty range may change
            first_dirty_offset = min(first_dirty_offset, end_offset)
            transaction.put(key, CLEANER_CHECKPOINT.pack(CHECKPOINT_VERSION, first_dirty_offset, horizon_ms))
        elif first_dirty_offset > end_offset:
            transaction.put(key, CLEANER_CHECKPOINT.pack(version, end_offset, horizon_ms))


def _delete_forward(
    transaction: WriteTransaction, log_id: int, below_number: int | None, bytes_max: int, batches_max: int
) -> DeletedSlice:
    """Delete a log's oldest batches that end below the offset `below_number`, up to the limits on bytes and batches.

    With None, delete all of the log's LMDB keys, including its checkpoints.
    """
    deleted_bytes = 0
    deleted_batches = 0
    done = True
    entries = None if below_number is None else EntryChanges(transaction, log_id)
    try:
        cursor = transaction.cursor()
        cursor.set_range(pack_key(log_id, 0))
        while key := cursor.key():  # empty after the last key
            found_log_id, number = unpack_key(key)
            if found_log_id != log_id or (below_number is not None and number >= below_number):
                break
            if deleted_batches and (deleted_bytes >= bytes_max or deleted_batches >= batches_max):
                done = False
                break
            size = len(cursor.value())
            if entries is not None:
                entries.note(number, cursor.value())
            transaction.delete_at(cursor)  # this moves the cursor to the next key
            deleted_bytes += size - BATCH_START
            deleted_batches += 1
    except EngineError as error:
        raise transaction.environment.named(error) from error
    if entries is not None:
        entries.apply()
    return DeletedSlice(deleted_bytes, deleted_batches, done)


# -- private ---------------------------------------------------------------------------------------


def _to_newest(cursor: Cursor, log_id: int, below_offset: int = CHECKPOINT_BASE) -> bool:
    """Move the cursor to a log's newest batch that ends below an offset; return False if there is none."""
    found = cursor.prev() if cursor.set_range(pack_key(log_id, below_offset)) else cursor.last()
    return found and unpack_key(cursor.key())[0] == log_id


def corrupt(log_id: int, last_offset: int, error: Exception) -> CorruptRecordError:
    return CorruptRecordError(
        f"log {log_id}, batch ending at offset {last_offset}: {error}",
        log_id=log_id,
        last_offset=last_offset,
    )
