"""The producer ID and per-transaction epoch that a transaction's batches carry (KIP-890).

    begin --batches: epoch, sequences from 0--> end, whose response has the next epoch --renew--> begin

Source: Kafka TransactionManager (completeTransaction, bumpIdempotentEpochAndResetIdIfNeeded).
"""

from streamlog.broker.requests.api import InitProducerId
from streamlog.broker.requests.producer_identity import ProducerIdentity
from streamlog.core.transaction.transaction import PRODUCER_EPOCH_MAX
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.config import ProducerConfig
lazy from streamlog.format.batch import Batch


class TransactionalIdentity(ProducerIdentity):
    """A transaction's producer ID and epoch. The transaction commits only if its batches are in order."""

    __slots__ = ("has_sent", "last_response_ms", "partitions", "transactional_id")

    is_transactional = True

    def __init__(self, transactional_id: str, producer_id: int, producer_epoch: int) -> None:
        self.transactional_id = transactional_id
        self.last_response_ms = 0
        """The time of the coordinator's last response. Unused transactional IDs expire."""
        self.renew(producer_id, producer_epoch)

    def __repr__(self) -> str:
        return f"TransactionalIdentity({self.producer_id}, epoch {self.producer_epoch})"

    @property
    def stamp(self) -> tuple[int, int]:
        return self.producer_id, self.producer_epoch

    def keep(self, backend: WritableBackend, config: ProducerConfig) -> None:
        """Before a transaction, request a new epoch if the epochs are exhausted or the ID may have expired.

        Raises ProducerFencedError if another producer has taken over the ID.
        """
        is_exhausted = self.producer_epoch > PRODUCER_EPOCH_MAX
        now_ms = backend.runtime.clock.monotonic_ms()
        if (
            is_exhausted
            or now_ms - self.last_response_ms > backend.config.transactional_id_expiration_ms // 2
        ):
            self.renew(*take_over(backend, config, None if is_exhausted else self.stamp))
            self.last_response_ms = now_ms

    def renew(self, producer_id: int, producer_epoch: int) -> None:
        """Reset the state for the next transaction."""
        partitions: set[tuple[str, int]] = set()
        # These lines make no calls, so no signal handler can run between them.
        self.producer_id = producer_id
        self.producer_epoch = producer_epoch
        self.has_sent = False
        self.partitions = partitions
        self._guesses = {}
        self._next = {}

    def guess(self, key: tuple[str, int], records: int) -> int:
        """Return the first sequence number for a batch that is being sealed."""
        self.has_sent = True
        return super().guess(key, records)

    def stamped(self, key: tuple[str, int], batch: Batch, before: Batch | None) -> Batch:
        """Return the batch unchanged. A failed batch leaves a sequence gap, which aborts the transaction."""
        return batch

    def in_doubt(self) -> None:
        """Do nothing: a transaction that may have lost a record is aborted, and the next has a new epoch."""


def take_over(
    backend: WritableBackend, config: ProducerConfig, expected: tuple[int, int] | None = None
) -> tuple[int, int]:
    """Acquire the transactional ID, or renew it from `expected`. Return the next producer ID and epoch."""
    event = InitProducerId(config.transaction_timeout_ms, backend.new_producer_id(), expected)
    return backend.call_transaction(str(config.transactional_id), event, config.max_block_ms)
