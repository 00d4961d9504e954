"""Per-partition producer state, which detects duplicate and out-of-order batches (sans-I/O).

    batch (producer id, epoch, sequences) --admit--> accepted: appended, and the producer's state advances
                                              +----> duplicate: answered with the original offsets
                                              +----> INVALID_PRODUCER_EPOCH, OUT_OF_ORDER_SEQUENCE_NUMBER

Only the leader validates batches (`admit`). Followers and log replay only update the state (`observed`),
because everything in the log has already been validated. The state can therefore be rebuilt by replaying the
log's batch headers, and its checkpoint (see `storage.checkpoints`) is only an optimization.

Invariants (`ProducerState.check_invariants` checks the batch count and offsets):
 1. The state keeps the latest batches of the current epoch, in order, up to WINDOW_BATCHES. Each continues
    the sequence of the previous one at a higher offset, except for gaps left by deletion or compaction.
 2. The producer epoch never decreases.

Sequence numbers count records. They start at 0 in each epoch and wrap to 0 after 2**31 - 1.

A transaction is open in a partition from its first record there until its marker. Open transactions hold back
the last stable offset (see `replica`). The marker's epoch is one higher than that of the records (KIP-890),
so no late record can reopen the transaction.

Sources: KIP-98, KIP-360, KIP-890; Kafka ProducerStateEntry, ProducerAppendInfo, ProducerStateManager.
"""

from typing import Final

import msgspec

from streamlog.errors import (
    InvalidProducerEpochError,
    InvalidTxnStateError,
    OutOfOrderSequenceError,
    TransactionCoordinatorFencedError,
)
from streamlog.format.batch_header import NO_SEQUENCE, NO_TIMESTAMP, SEQUENCE_MASK, TRANSACTIONAL
lazy from streamlog.format.batch import BatchHeader

NO_OFFSET: Final = -1
WINDOW_BATCHES: Final = 5
"""The number of batches remembered to detect retries. A producer may have this many in flight."""
_RETAINED_ON_APPEND: Final = slice(1 - WINDOW_BATCHES, None)


class KnownBatch(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The metadata of a batch in the log that is needed to recognize a retry."""

    first_sequence: int
    last_sequence: int
    base_offset: int
    last_offset: int
    max_timestamp: int


class ProducerState(msgspec.Struct, frozen=True, array_like=True):
    """The state of one producer in one partition."""

    producer_epoch: int
    batches: tuple[KnownBatch, ...]
    open_offset: int = NO_OFFSET
    """The offset of the first record of the open transaction, or -1 if there is none."""
    coordinator_epoch: int = -1
    """The epoch of the coordinator that wrote the producer's last marker."""
    marker_timestamp: int = NO_TIMESTAMP
    """The timestamp of that marker, if the producer has written nothing since."""

    @property
    def last_sequence(self) -> int:
        return self.batches[-1].last_sequence if self.batches else NO_SEQUENCE

    @property
    def last_offset(self) -> int:
        """The last offset of the producer's latest batch, or -1 if there is none."""
        return self.batches[-1].last_offset if self.batches else -1

    @property
    def last_timestamp(self) -> int:
        """The timestamp of the producer's latest batch or marker, or -1 if unknown."""
        if self.marker_timestamp >= 0 or not self.batches:
            return self.marker_timestamp
        return self.batches[-1].max_timestamp

    def duplicate_of(self, header: BatchHeader) -> KnownBatch | None:
        """Return the batch in the log that `header` is a retry of, or None."""
        if header.producer_epoch != self.producer_epoch:
            return None
        first, last = header.base_sequence, header.last_sequence
        for known in self.batches:
            if known.first_sequence == first and known.last_sequence == last:
                return known
        return None

    def check_invariants(self) -> None:
        assert len(self.batches) <= WINDOW_BATCHES, self
        for before, after in zip(self.batches, self.batches[1:], strict=False):
            assert before.last_offset < after.base_offset <= after.last_offset, self


def next_sequence(sequence: int) -> int:
    """Return the next sequence number. After -1, which means none yet, comes 0."""
    return (sequence + 1) & SEQUENCE_MASK


def admit(
    state: ProducerState | None, header: BatchHeader, topic: str, partition: int, keeps_epoch: bool = False
) -> KnownBatch | None:
    """Validate a producer's batch. Return the batch that it duplicates, or None if it should be appended.

    Args:
        state: None if the producer is unknown or has expired. Any first sequence is then accepted,
            except that a KIP-890 transaction must start at 0.
        keeps_epoch: Whether the client predates KIP-890, so that sequences continue across transactions.

    Raises InvalidProducerEpochError, OutOfOrderSequenceError or InvalidTxnStateError if the batch must not be
    appended.
    """
    if state is None:
        if header.is_transactional and header.base_sequence != 0 and not keeps_epoch:
            # Each transaction has a new epoch, so its sequence starts at 0.
            raise _out_of_order(header, 0, topic, partition)
        return None
    is_new_epoch = header.producer_epoch != state.producer_epoch
    expected = 0 if is_new_epoch else next_sequence(state.last_sequence)
    if is_new_epoch or header.base_sequence != expected:
        duplicate = state.duplicate_of(header)
        if duplicate is not None:
            return duplicate
        if header.producer_epoch < state.producer_epoch:
            raise _old_epoch(state, header, topic, partition)
        if header.base_sequence != expected:
            raise _out_of_order(header, expected, topic, partition)
    if state.open_offset >= 0 and not header.is_transactional:
        raise InvalidTxnStateError(
            f"producer {header.producer_id} sent a non-transactional batch to {topic}-{partition} "
            "while it has an open transaction on that partition",
            topic=topic,
            partition=partition,
            producer_id=header.producer_id,
        )
    return None


def _out_of_order(header: BatchHeader, expected: int, topic: str, partition: int) -> OutOfOrderSequenceError:
    return OutOfOrderSequenceError(
        f"producer {header.producer_id} (epoch {header.producer_epoch}) sent sequence number {header.base_sequence} to "
        f"{topic}-{partition}, but {expected} was expected",
        topic=topic,
        partition=partition,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        sequence=header.base_sequence,
        expected_sequence=expected,
    )


def _old_epoch(
    state: ProducerState, header: BatchHeader, topic: str, partition: int
) -> InvalidProducerEpochError:
    what = "end a transaction in" if header.is_control else "write to"
    return InvalidProducerEpochError(
        f"producer {header.producer_id} cannot {what} {topic}-{partition} with epoch {header.producer_epoch}: "
        f"its current epoch on that partition is {state.producer_epoch}",
        topic=topic,
        partition=partition,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        current_epoch=state.producer_epoch,
    )


def admit_marker(
    state: ProducerState | None,
    header: BatchHeader,
    coordinator_epoch: int,
    topic: str,
    partition: int,
    keeps_epoch: bool = False,
) -> bool:
    """Validate a transaction marker. Return True to append it, or False if it is already in the log.

    `keeps_epoch` means that the marker has the same epoch as the records, as for clients before KIP-890.

    Raises:
        InvalidProducerEpochError: The marker belongs to an earlier transaction.
        TransactionCoordinatorFencedError: A newer coordinator has already written a marker.
    """
    if state is None:
        return True
    if coordinator_epoch < state.coordinator_epoch:
        raise TransactionCoordinatorFencedError(
            f"cannot write a transaction marker to {topic}-{partition} with coordinator epoch {coordinator_epoch}: "
            f"the partition already has a marker from coordinator epoch {state.coordinator_epoch}",
            topic=topic,
            partition=partition,
            coordinator_epoch=coordinator_epoch,
        )
    if header.producer_epoch == state.producer_epoch and state.open_offset < 0:
        return False
    if header.producer_epoch < state.producer_epoch + (not keeps_epoch):
        raise _old_epoch(state, header, topic, partition)
    return True


def observed(state: ProducerState | None, header: BatchHeader, base_offset: int) -> ProducerState:
    """Return the producer's state after a batch is appended, without validating the batch.

    `base_offset` is passed separately because a leader assigns offsets only when it appends the batch.
    """
    last_offset = base_offset + header.last_offset_delta
    known = KnownBatch(
        header.base_sequence, header.last_sequence, base_offset, last_offset, header.max_timestamp
    )
    epoch, open_offset = (
        header.producer_epoch,
        base_offset if header.attributes & TRANSACTIONAL else NO_OFFSET,
    )
    if state is None:
        return ProducerState(epoch, (known,), open_offset)
    if state.open_offset >= 0:
        open_offset = state.open_offset
    batches = (*state.batches[_RETAINED_ON_APPEND], known) if epoch == state.producer_epoch else (known,)
    return ProducerState(epoch, batches, open_offset, state.coordinator_epoch)


def ended(state: ProducerState | None, header: BatchHeader, coordinator_epoch: int) -> ProducerState:
    """Return the producer's state after a transaction marker is appended."""
    batches: tuple[KnownBatch, ...] = ()
    if state is not None and header.producer_epoch == state.producer_epoch:
        batches = state.batches
    return ProducerState(header.producer_epoch, batches, NO_OFFSET, coordinator_epoch, header.max_timestamp)
