"""Checkpoints: a log's summary and other derived state, stored right after its newest batch.

A checkpoint is written in the same LMDB transaction as the batches that it covers, usually on the same leaf
page. It is a cache, which `verification` can rebuild from the batches.
"""

from typing import Final, Protocol

import msgspec

from streamlog.errors import CorruptStoreError
from streamlog.storage.env_transactions import Snapshot, WriteTransaction
from streamlog.storage.keys import (
    CHECKPOINT_BASE,
    CHECKPOINT_VERSION,
    INDEXED_END,
    LOG_CHECKPOINT,
    CheckpointKind,
    checkpoint_key,
    pack_key,
)

type Reader = Snapshot | WriteTransaction
_pack: Final = LOG_CHECKPOINT.pack


class LogCheckpoint(msgspec.Struct, frozen=True, gc=False):
    """A log's summary (LOG_CHECKPOINT_LAYOUT), written in the same transaction as its batches."""

    log_start_offset: int = 0
    log_end_offset: int = 0
    high_watermark: int = 0
    size_bytes: int = 0
    max_timestamp: int = -1
    leader_epoch: int = -1

    def fits(self, newest: tuple[int, int] | None) -> bool:
        """Return whether the checkpoint is consistent with a log's newest batch.

        `newest` is that batch's last offset and running maximum timestamp, or None if there are no batches.
        """
        in_order = 0 <= self.log_start_offset <= self.high_watermark <= self.log_end_offset
        return in_order and newest in (None, (self.log_end_offset - 1, self.max_timestamp))


class CheckpointFields(Protocol):
    """The attributes that `put_checkpoint` reads."""

    @property
    def log_start_offset(self) -> int: ...
    @property
    def log_end_offset(self) -> int: ...
    @property
    def high_watermark(self) -> int: ...
    @property
    def size_bytes(self) -> int: ...
    @property
    def max_timestamp(self) -> int: ...
    @property
    def leader_epoch(self) -> int: ...


def put_checkpoint(transaction: WriteTransaction, log_id: int, checkpoint: CheckpointFields) -> None:
    """Store a log's checkpoint, given as a LogCheckpoint or any object with the same fields."""
    value = _pack(
        CHECKPOINT_VERSION,
        checkpoint.leader_epoch,
        checkpoint.log_start_offset,
        checkpoint.log_end_offset,
        checkpoint.high_watermark,
        checkpoint.size_bytes,
        checkpoint.max_timestamp,
    )
    transaction.put(pack_key(log_id, CHECKPOINT_BASE), value)


def load_checkpoint(reader: Reader, log_id: int) -> LogCheckpoint | None:
    """Load a log's checkpoint, or return None if it has none."""
    return decode_checkpoint(reader.get(checkpoint_key(log_id, CheckpointKind.LOG)), log_id)


def decode_checkpoint(value: bytes | None, log_id: int) -> LogCheckpoint | None:
    """Decode a log's stored checkpoint, if it has one. Raises CorruptStoreError."""
    if value is None:
        return None
    if len(value) != LOG_CHECKPOINT.size or value[0] != CHECKPOINT_VERSION:
        raise CorruptStoreError(
            f"the checkpoint of log {log_id} is corrupt: it starts with {value[:1]!r} and has {len(value)} "
            f"bytes, expected version {CHECKPOINT_VERSION} and {LOG_CHECKPOINT.size} bytes",
            log_id=log_id,
        )
    _, leader_epoch, start, end, high_watermark, size_bytes, max_timestamp = LOG_CHECKPOINT.unpack(value)
    return LogCheckpoint(start, end, high_watermark, size_bytes, max_timestamp, leader_epoch)


def put_extra(transaction: WriteTransaction, log_id: int, kind: int, value: bytes) -> None:
    """Store an additional checkpoint. `kind` is a CheckpointKind or a number that a higher layer defines."""
    transaction.put(checkpoint_key(log_id, kind), value)


def get_extra(reader: Reader, log_id: int, kind: int) -> bytes | None:
    """Return a checkpoint stored by `put_extra`, or None if there is none."""
    return reader.get(checkpoint_key(log_id, kind))


def load_compacted_end(reader: Reader, log_id: int) -> int:
    """Return the offset below which the records are that compaction has kept in place of earlier ones."""
    value = get_extra(reader, log_id, CheckpointKind.COMPACTED_END)
    return INDEXED_END.unpack(value)[0] if value is not None and len(value) == INDEXED_END.size else 0


def put_compacted_end(transaction: WriteTransaction, log_id: int, offset: int) -> None:
    """Store that offset, in the transaction that removes the records."""
    put_extra(transaction, log_id, CheckpointKind.COMPACTED_END, INDEXED_END.pack(offset))
