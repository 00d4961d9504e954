"""The index of a log's aborted transactions, keyed by marker offset (Kafka's transaction index).

    log 7:  [ batches ... ][ checkpoints ][ 2**63 + 2**62 + marker offset: producer id, first offset ] ...

A `read_committed` reader looks up the transactions that overlap its range. That costs one seek, plus one
cursor step per entry from there on.

Invariants:
 1. An entry is written in the LMDB transaction that appends its marker. It is removed only together with the
    marker, by deletion of old records, truncation or compaction. Until then, an entry whose records were
    deleted is harmless.
 2. No two entries of one producer overlap.

Source: Kafka TransactionIndex, AbortedTxn, LogSegment.collectAbortedTxns.
"""

from __future__ import annotations

from collections.abc import Iterator

from streamlog.errors import CorruptStoreError
from streamlog.storage.checkpoints import Reader
from streamlog.storage.cleaned_transactions import AbortedTransaction
from streamlog.storage.env_transactions import EngineError, WriteTransaction
from streamlog.storage.keys import (
    ABORTED_BASE,
    ABORTED_TRANSACTION,
    DOOMED,
    OFFSET_BITS_MAX,
    pack_key,
    unpack_key,
)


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
    found: list[AbortedTransaction] = []
    for last_offset, value in _entries(reader, log_id, start_offset):
        if len(value) != ABORTED_TRANSACTION.size:
            raise CorruptStoreError(
                f"the aborted transaction entry at offset {last_offset} of log {log_id} is corrupt: it has "
                f"{len(value)} bytes, expected {ABORTED_TRANSACTION.size}",
                log_id=log_id,
            )
        producer_id, first_offset = ABORTED_TRANSACTION.unpack(value)
        if first_offset < end_offset:
            found.append(AbortedTransaction(producer_id, first_offset, last_offset))
    return found


def delete_aborted(
    transaction: WriteTransaction, log_id: int, start_offset: int, end_offset: int = OFFSET_BITS_MAX
) -> None:
    """Delete the entries whose marker is in [start_offset, end_offset)."""
    doomed = [
        last_offset
        for last_offset, _ in _entries(transaction, log_id, start_offset)
        if last_offset < end_offset
    ]
    for last_offset in doomed:
        transaction.delete(pack_key(log_id, ABORTED_BASE + last_offset))


def _entries(reader: Reader, log_id: int, start_offset: int) -> Iterator[tuple[int, bytes]]:
    try:
        cursor = reader.cursor()
        found = cursor.set_range(pack_key(log_id, ABORTED_BASE + start_offset))
        while found:
            key, value = cursor.item()
            found_log_id, number = unpack_key(key)
            if found_log_id != log_id or number == DOOMED:
                return
            yield number - ABORTED_BASE, bytes(value)
            found = cursor.next()
    except EngineError as error:
        raise reader.environment.named(error) from error
