"""Transaction tracking for the cleaner: which batches were aborted, and which markers have no data left.

1. A batch is aborted if it is transactional and within an aborted range of its producer. A range ends at its
   recorded offset even if its marker has been compacted away, so the producer's later transactions are not
   affected.
2. A marker can be removed if the scan found no batch of its transaction.

Source: Kafka CleanedTransactionMetadata.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from streamlog.format.batch import Batch, ControlType
from streamlog.format.batch_header import BatchHeader


class AbortedTransaction(NamedTuple):
    """The offset range of an aborted transaction, from its first record to its marker, inclusive."""

    producer_id: int
    first_offset: int
    last_offset: int


class CleanedTransactions:
    """The state of a scan. Pass every batch from `start_offset`, in order, to `on_batch` or `on_marker`."""

    __slots__ = ("_committed", "_met", "_next", "_open", "_ranges", "_start_offset")

    def __init__(
        self, aborted: Sequence[AbortedTransaction], start_offset: int, unfinished: Collection[int] = ()
    ) -> None:
        """Start a scan. `aborted` must include every range that ends at or after `start_offset`.

        To continue an earlier scan, pass its `unfinished`.
        """
        self._start_offset = start_offset
        within = (transaction for transaction in aborted if transaction.last_offset >= start_offset)
        self._ranges = sorted(within, key=lambda transaction: transaction.first_offset)
        self._next = 0
        self._open: dict[int, AbortedTransaction] = {}  # by producer
        self._met = set(unfinished)  # producers whose current aborted transaction still has a batch
        self._committed = set(unfinished)  # producers with non-aborted batches since their last marker

    @property
    def unfinished(self) -> list[int]:
        """The producers of which the scan has found a batch, but not yet the marker."""
        return sorted(self._met | self._committed)

    def on_batch(self, batch: BatchHeader) -> bool:
        """Return whether the batch belongs to an aborted transaction."""
        self._advance(batch.last_offset)
        if not batch.is_transactional:
            return False
        producer_id = batch.producer_id
        transaction = self._open.get(producer_id)
        if transaction is not None and batch.last_offset <= transaction.last_offset:
            self._met.add(producer_id)
            return True
        self._committed.add(producer_id)
        return False

    def on_marker(self, batch: Batch) -> bool:
        """Return whether the marker's transaction has no data left, so that the marker can expire."""
        self._advance(batch.last_offset)
        if not batch.record_count:
            return True
        producer_id = batch.producer_id
        kind = batch.control_record().kind
        if kind is ControlType.ABORT:
            met = producer_id in self._met
            self._open.pop(producer_id, None)
            self._met.discard(producer_id)
            self._committed.discard(producer_id)
            return not met
        if kind is ControlType.COMMIT:
            met = producer_id in self._committed
            self._committed.discard(producer_id)
            self._met.discard(producer_id)
            return not met
        return False

    def _advance(self, offset: int) -> None:
        ranges = self._ranges
        while self._next < len(ranges) and ranges[self._next].first_offset <= offset:
            transaction = ranges[self._next]
            self._open[transaction.producer_id] = transaction
            if transaction.first_offset >= self._start_offset:
                self._met.discard(transaction.producer_id)
            self._next += 1
