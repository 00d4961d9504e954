"""The index of a log's aborted transactions, keyed by marker offset (Kafka's transaction index).

    log 7:  [ batches ... ][ checkpoints ][ 2**63 + 2**62 + marker offset: producer id, first offset ] ...

A `read_committed` reader looks up the transactions that overlap its range. Any later entry may be one of
them, because a transaction can be arbitrarily long. So that each fetch need not scan the rest of a large index,
a process keeps a summary in memory: the lowest first offset in each block of entries.

Invariants:
 1. An entry is written in the LMDB transaction that appends its marker. It is removed only together with the
    marker, by deletion of old records, truncation or compaction. Until then, an entry whose records were
    deleted is harmless.
 2. No two entries of one producer overlap.

Source: Kafka TransactionIndex, AbortedTxn, LogSegment.collectAbortedTxns.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from streamlog.errors import CorruptStoreError
from streamlog.storage.checkpoints import LogCheckpoint, Reader, load_checkpoint
from streamlog.storage.env_transactions import EngineError, Snapshot, WriteTransaction
from streamlog.storage.keys import (
    ABORTED_BASE,
    ABORTED_TRANSACTION,
    BATCH_START,
    DOOMED,
    OFFSET_BITS_MAX,
    pack_key,
    unpack_key,
)
from streamlog.storage.log import iterate_values
lazy from streamlog.storage.cleaned_transactions import AbortedTransaction
lazy from streamlog.storage.env import Environment

BLOCK_ENTRIES: Final = 128
SAMPLE_BATCHES: Final = 32
"""The number of batches from which the end of a read is estimated."""


class _Block(NamedTuple):
    """The entries whose markers are in [start_offset, end_offset)."""

    start_offset: int
    end_offset: int
    first_offset_min: int


class _Summary(NamedTuple):
    """Consecutive blocks of one log's index. Threads share it, so it is replaced and never changed."""

    blocks: Sequence[_Block]
    commit_id: int
    leader_epoch: int
    last_marker: bytes
    """The stored batch at the end of the last block."""

    def holds_in(self, snapshot: Snapshot, log_id: int, leader_epoch: int) -> bool:
        """Return whether the snapshot has no other entries within the blocks. Removed ones do no harm.

        An older snapshot can have more. A newer one can only if the log was truncated and written again, which
        changes the leader epoch and the batch at that offset.
        """
        return (
            snapshot.transaction.id() >= self.commit_id
            and leader_epoch == self.leader_epoch
            and snapshot.get(pack_key(log_id, self.blocks[-1].end_offset - 1)) == self.last_marker
        )


_summaries: Final[WeakKeyDictionary[Environment, dict[int, _Summary]]] = WeakKeyDictionary()
"""The summaries of each open store, by log ID."""


def put_aborted(transaction: WriteTransaction, log_id: int, aborted: AbortedTransaction) -> None:
    """Add an aborted transaction whose marker is being appended at its `last_offset`."""
    transaction.put(
        pack_key(log_id, ABORTED_BASE + aborted.last_offset),
        ABORTED_TRANSACTION.pack(aborted.producer_id, aborted.first_offset),
    )


def aborted_between(
    reader: Reader, log_id: int, start_offset: int, end_offset: int = OFFSET_BITS_MAX
) -> list[AbortedTransaction]:
    """Return the aborted transactions that overlap [start_offset, end_offset), in marker order."""
    return aborted_within(reader, log_id, start_offset, end_offset, None)[0]


def aborted_within(
    reader: Reader, log_id: int, start_offset: int, end_offset: int, bytes_max: int | None
) -> tuple[list[AbortedTransaction], int]:
    """Like `aborted_between`, but also return the end of the range. A large index shortens it to about `bytes_max`."""
    transactions = _transactions(reader, log_id, start_offset)
    found = list(islice(transactions, BLOCK_ENTRIES))
    if len(found) == BLOCK_ENTRIES and bytes_max is not None:
        end_offset = _end_of_read(reader, log_id, start_offset, end_offset, bytes_max)
    for aborted in transactions:
        # A write transaction may be rolled back, so it must not leave a summary.
        if aborted.last_offset >= end_offset and isinstance(reader, Snapshot):
            found += _later_candidates(reader, log_id, aborted.last_offset, end_offset)
            break
        found.append(aborted)
    return [aborted for aborted in found if aborted.first_offset < end_offset], end_offset


def _end_of_read(reader: Reader, log_id: int, start_offset: int, end_offset: int, bytes_max: int) -> int:
    """Return where a read of about `bytes_max` should end.

    The result is `end_offset` or the end of an earlier batch. It is an estimate, because measuring every batch
    takes half as long as reading it. A wrong one only changes the size of the read.
    """
    size_bytes = 0
    offsets = 0
    for last_offset, value in islice(iterate_values(reader, log_id, start_offset), SAMPLE_BATCHES):
        size_bytes += len(value) - BATCH_START
        offsets = last_offset + 1 - start_offset
        if size_bytes >= bytes_max:
            return min(end_offset, last_offset + 1)
    estimate = start_offset + offsets * bytes_max // max(size_bytes, 1)
    for last_offset, _ in iterate_values(reader, log_id, min(estimate, end_offset)):
        return min(end_offset, last_offset + 1)
    return end_offset


def _later_candidates(
    snapshot: Snapshot, log_id: int, marker_offset: int, end_offset: int
) -> list[AbortedTransaction]:
    """Return the entries from `marker_offset` on, without the blocks in which none begins before `end_offset`."""
    blocks, tail = _summarized(snapshot, log_id, marker_offset)
    found: list[AbortedTransaction] = []
    for block in blocks:
        if block.first_offset_min < end_offset and block.end_offset > marker_offset:
            found += _transactions(snapshot, log_id, block.start_offset, block.end_offset)
    return [aborted for aborted in found + tail if aborted.last_offset >= marker_offset]


def _summarized(
    snapshot: Snapshot, log_id: int, marker_offset: int
) -> tuple[Sequence[_Block], list[AbortedTransaction]]:
    """Return consecutive blocks that start at or before `marker_offset`, and the entries after them."""
    checkpoint = load_checkpoint(snapshot, log_id) or LogCheckpoint()
    summaries = _summaries.setdefault(snapshot.environment, {})
    summary = summaries.get(log_id)
    known: Sequence[_Block] = ()
    if (
        summary is not None
        and summary.blocks[0].start_offset <= marker_offset
        and summary.holds_in(snapshot, log_id, checkpoint.leader_epoch)
    ):
        known = summary.blocks
    offset = known[-1].end_offset if known else marker_offset
    transactions = _transactions(snapshot, log_id, offset)
    added = []
    while len(entries := list(islice(transactions, BLOCK_ENTRIES))) == BLOCK_ENTRIES:
        first_offset_min = min(aborted.first_offset for aborted in entries)
        added.append(_Block(offset, entries[-1].last_offset + 1, first_offset_min))
        offset = added[-1].end_offset
    if not added:
        return known, entries
    needed_offset = min(marker_offset, checkpoint.log_start_offset)
    blocks = [block for block in known if block.end_offset > needed_offset] + added
    last_marker = snapshot.get(pack_key(log_id, offset - 1))
    if last_marker is not None:
        summaries[log_id] = _Summary(blocks, snapshot.transaction.id(), checkpoint.leader_epoch, last_marker)
    return blocks, entries


def delete_aborted(
    transaction: WriteTransaction, log_id: int, start_offset: int, end_offset: int = OFFSET_BITS_MAX
) -> None:
    """Delete the entries whose marker is in [start_offset, end_offset)."""
    for last_offset, _ in list(_entries(transaction, log_id, start_offset, end_offset)):
        transaction.delete(pack_key(log_id, ABORTED_BASE + last_offset))


def _transactions(
    reader: Reader, log_id: int, start_offset: int, end_offset: int = OFFSET_BITS_MAX
) -> Iterator[AbortedTransaction]:
    """Yield the transactions whose marker is in [start_offset, end_offset)."""
    for last_offset, value in _entries(reader, log_id, start_offset, end_offset):
        if len(value) != ABORTED_TRANSACTION.size:
            raise CorruptStoreError(
                f"the aborted transaction entry at offset {last_offset} of log {log_id} is corrupt: it has "
                f"{len(value)} bytes, expected {ABORTED_TRANSACTION.size}",
                log_id=log_id,
            )
        producer_id, first_offset = ABORTED_TRANSACTION.unpack(value)
        yield AbortedTransaction(producer_id, first_offset, last_offset)


def _entries(reader: Reader, log_id: int, start_offset: int, end_offset: int) -> Iterator[tuple[int, bytes]]:
    try:
        cursor = reader.cursor()
        if not cursor.set_range(pack_key(log_id, ABORTED_BASE + start_offset)):
            return
        for key, value in cursor.iternext():
            found_log_id, number = unpack_key(key)
            if found_log_id != log_id or number == DOOMED or number - ABORTED_BASE >= end_offset:
                return
            yield number - ABORTED_BASE, bytes(value)
    except EngineError as error:
        raise reader.environment.named(error) from error
