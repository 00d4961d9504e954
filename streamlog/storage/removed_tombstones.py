"""A log's record of the tombstones that compaction has removed, which tells a reader whether it has missed a deletion.

    offsets   0 ... k=1 ... | reader ... (k=None, removed) | end ......... | first dirty offset ...

Unlike other checkpoints, the record cannot be rebuilt from the batches. Format 5 did not keep it, so a log that was
compacted then gets an estimate: the end of its last gap.

Invariants:
 1. The record is raised in the transaction that removes a tombstone, or that stores a copy without it.
 2. It is written before a log is first compacted, so a compacted log without it is from an earlier format.
 3. It never exceeds the end of the log.
"""

from typing import NamedTuple
lazy from collections.abc import Iterator

from streamlog.errors import CorruptRecordError, InvalidRecordError
from streamlog.format.batch import parse_header
from streamlog.storage.checkpoints import get_extra, load_checkpoint, put_extra
from streamlog.storage.env_transactions import EngineError
from streamlog.storage.keys import (
    BATCH_START,
    CLEANER_CHECKPOINT,
    REMOVED_TOMBSTONES,
    CheckpointKind,
    checkpoint_key,
    unpack_key,
)
lazy from streamlog.format.batch_header import BatchHeader
lazy from streamlog.storage.checkpoints import Reader
lazy from streamlog.storage.env_transactions import WriteTransaction


class RemovedTombstones(NamedTuple):
    """The stored record (REMOVED_TOMBSTONES_LAYOUT)."""

    end_offset: int = 0
    """The offset after the last tombstone that was removed while it was its key's last record."""
    estimated_end_offset: int = 0
    """An upper bound on that offset for the removals before format 6."""

    def limited_to(self, offset: int) -> RemovedTombstones:
        """Return the record for a log that ends at an offset."""
        return RemovedTombstones(min(self.end_offset, offset), min(self.estimated_end_offset, offset))


def load_removed(reader: Reader, log_id: int) -> RemovedTombstones:
    """Return a log's record, or an estimate if it is corrupt or the log has not been upgraded."""
    value = get_extra(reader, log_id, CheckpointKind.REMOVED_TOMBSTONES)
    if value is not None and len(value) == REMOVED_TOMBSTONES.size:
        return RemovedTombstones(*REMOVED_TOMBSTONES.unpack(value))
    if value is None and get_extra(reader, log_id, CheckpointKind.CLEANER) is None:
        return RemovedTombstones()
    return RemovedTombstones(estimated_end_offset=_end_of_last_gap(reader, log_id))


def raise_removed(transaction: WriteTransaction, log_id: int, removed: RemovedTombstones) -> None:
    """Raise a log's record to these offsets, and store it even if it does not change."""
    raised = map(max, load_removed(transaction, log_id), removed)
    put_extra(transaction, log_id, CheckpointKind.REMOVED_TOMBSTONES, REMOVED_TOMBSTONES.pack(*raised))


def lower_removed(transaction: WriteTransaction, log_id: int, end_offset: int) -> None:
    """Adjust a log's record after a truncation, because other records will get the offsets from `end_offset` on."""
    removed = load_removed(transaction, log_id)
    if max(removed) > end_offset:
        value = REMOVED_TOMBSTONES.pack(*removed.limited_to(end_offset))
        put_extra(transaction, log_id, CheckpointKind.REMOVED_TOMBSTONES, value)


def load_clean_end(reader: Reader, log_id: int) -> int:
    """Return the offset below which compaction has left each key one record, so that no tombstone follows a row."""
    value = get_extra(reader, log_id, CheckpointKind.CLEANER) or b""
    return CLEANER_CHECKPOINT.unpack_from(value)[1] if len(value) >= CLEANER_CHECKPOINT.size else 0


def _end_of_last_gap(reader: Reader, log_id: int) -> int:
    """Return the offset from which a log has all its records, or 0 if only retention has removed any."""
    checkpoint = load_checkpoint(reader, log_id)
    if checkpoint is None:
        return 0
    offset = checkpoint.log_end_offset
    for header in _headers_backward(reader, log_id):
        is_whole = header.is_control or header.record_count == header.next_offset - header.base_offset
        if header.next_offset < offset or not is_whole:
            break
        offset = header.base_offset
    return offset if offset > checkpoint.log_start_offset else 0


def _headers_backward(reader: Reader, log_id: int) -> Iterator[BatchHeader]:
    """Yield the headers of a log that has a checkpoint, newest first, up to the first corrupt one."""
    try:
        cursor = reader.cursor()
        cursor.set_key(checkpoint_key(log_id, CheckpointKind.LOG))
        while cursor.prev() and unpack_key(cursor.key())[0] == log_id:
            yield parse_header(cursor.value(), BATCH_START)
    except CorruptRecordError, InvalidRecordError:
        return  # its records are unknown, like those of a gap
    except EngineError as error:
        raise reader.environment.named(error) from error
