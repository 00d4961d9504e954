"""The id, epoch and sequence numbers by which a leader recognizes an idempotent producer's batches.

    sealing    the batch is stamped with a predicted sequence number
    sending    the batch is restamped if the prediction was wrong, which is rare
    response   written                        --> the next sequence number follows the batch
               failed, definitely not written --> later batches reuse its sequence numbers
               failed, possibly written       --> a new epoch starts at 0, leaving no gap or ambiguity

A batch's stamp is the producer id, epoch and sequence number in its header. The sequence number cannot be
final when the batch is sealed (encoded): an earlier batch may still fail, and the leader would reject
everything after the resulting gap. The number is assigned when the batch is first sent, and retries keep it.

Invariants:
 1. A batch that was sent keeps its stamp until a leader has confirmed that the batch is not in the log.
 2. Within a partition and epoch, sequence numbers are assigned without gaps, in the order of sending.
 3. The prediction only determines whether a batch has to be restamped.

Sources: KIP-98, KIP-360; Kafka TransactionManager (adjustSequencesDueToFailedBatch,
bumpIdempotentProducerEpoch, canRetry).
"""

from collections.abc import Callable
from typing import Final

from streamlog.core.transaction.producer_state import next_sequence
from streamlog.format.batch_header import SEQUENCE_MASK
lazy from streamlog.format.batch import Batch

type Key = tuple[str, int]

PRODUCER_EPOCH_MAX: Final = 32_766
"""The last epoch that a producer uses before it takes a new id. Kafka reserves 32,767 for fencing."""


class ProducerIdentity:
    """A producer's id, epoch and sequence numbers.

    The producer's lock guards the predictions (`_guesses`). The dispatcher's lock guards everything else.
    """

    __slots__ = ("_guesses", "_new_id", "_next", "producer_epoch", "producer_id")

    is_transactional = False

    def __init__(self, new_id: Callable[[], int]) -> None:
        """Create an identity. `new_id` returns an unused id, and is called again when epochs run out."""
        self._new_id = new_id
        self.producer_id = new_id()
        self.producer_epoch = 0
        self._guesses: dict[Key, int] = {}
        # The producer id, epoch and sequence number that follow the last written batch.
        self._next: dict[Key, tuple[int, int, int]] = {}

    def __repr__(self) -> str:
        return f"ProducerIdentity({self.producer_id}, epoch {self.producer_epoch})"

    # -- sealing ---------------------------------------------------------------------------------------------

    def guess(self, key: Key, records: int) -> int:
        """Predict the first sequence number of a batch being sealed, assuming no earlier batch fails."""
        first = self._guesses.get(key, 0)
        self._guesses[key] = (first + records) & SEQUENCE_MASK
        return first

    # -- sending ---------------------------------------------------------------------------------------------

    def stamped(self, key: Key, batch: Batch, before: Batch | None) -> Batch:
        """Return `batch` with the next sequence number, for its first transmission to the leader.

        Args:
            before: This producer's preceding batch in the same request, if any.
        """
        stamp = self._next_stamp(key, before)
        if _stamp_of(batch) == stamp:
            return batch
        sequence = stamp[2]
        if batch.base_sequence >= 0:
            guess = self._guesses.get(key, 0)
            sealed_since = (guess - next_sequence(batch.last_sequence)) & SEQUENCE_MASK
            if sealed_since < SEQUENCE_MASK // 2:  # otherwise an earlier batch has already corrected it
                self._guesses[key] = (guess + sequence - batch.base_sequence) & SEQUENCE_MASK
        return batch.with_producer(self.producer_id, self.producer_epoch, sequence)

    def _next_stamp(self, key: Key, before: Batch | None) -> tuple[int, int, int]:
        """Return the stamp for the next batch in the current epoch."""
        begun = self._next.get(key) if before is None else _stamp_after(before)
        if begun is None or begun[0] != self.producer_id or begun[1] != self.producer_epoch:
            return self.producer_id, self.producer_epoch, 0
        return begun

    # -- responses -------------------------------------------------------------------------------------------

    def written(self, key: Key, batch: Batch) -> None:
        """Record that a batch was written to its log."""
        self._next[key] = _stamp_after(batch)

    def in_doubt(self) -> None:
        """Start a new epoch, because a failed batch may be in the log or a leader has lost our state."""
        if self.producer_epoch < PRODUCER_EPOCH_MAX:
            self.producer_epoch += 1
        else:
            self.producer_id = self._new_id()
            self.producer_epoch = 0

    def expects(self, key: Key, batch: Batch) -> bool:
        """Return whether a batch has the next expected stamp, assuming no earlier batch is pending."""
        return _stamp_of(batch) == self._next_stamp(key, None)

    def is_of_former_epoch(self, batch: Batch) -> bool:
        """Return whether a sent batch was stamped before the current epoch began."""
        return _stamp_of(batch)[:2] != (self.producer_id, self.producer_epoch)


def _stamp_of(batch: Batch) -> tuple[int, int, int]:
    return batch.producer_id, batch.producer_epoch, batch.base_sequence


def _stamp_after(batch: Batch) -> tuple[int, int, int]:
    """Return the stamp that follows a stamped batch."""
    sequence = (batch.base_sequence + batch.last_offset_delta + 1) & SEQUENCE_MASK
    return batch.producer_id, batch.producer_epoch, sequence
