"""Transactions, which atomically write records and commit the offsets of their input records.

    with cluster.producer(transactional_id="t-1") as producer:
        with producer.transaction(consumer) as transaction:     commits at the end, aborts on an exception
            producer.send(...)

    begin --send, send--> open --commit--> all records become visible, and the offsets are committed
                               --abort---> `read_committed` consumers never see the records

The broker commits the records and the consumer's offsets together. If a record could not be written or the
consumer lost its partitions, the commit raises an error and the transaction is aborted. When another producer
takes over the transactional ID, the old one is fenced and can only be closed.

Invariant: leaving `with producer.transaction()` commits or aborts the transaction. If ending it fails, an
error is raised, and the next transaction aborts it before beginning.

Sources: Kafka KafkaProducer, TransactionManager; KIP-98, KIP-447, KIP-890.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from streamlog.client.consuming.commits import checked_offsets
from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.client.producing.failures import attach
from streamlog.errors import (
    ConfigError,
    IllegalStateError,
    InvalidProducerIdMappingError,
    ProducerFencedError,
    StreamlogError,
)
from streamlog.errors.kept_errors import fresh_copy

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from streamlog.client.consuming.commits import Commits
    from streamlog.client.transactions.backend import TransactionBackend
    from streamlog.record import TopicPartition


FATAL = (ProducerFencedError, InvalidProducerIdMappingError)
"""Errors that make a producer unusable because another producer has taken its transactional ID."""


class Ongoing:
    """The state that a `Transaction` shares with its backend."""

    __slots__ = (
        "abort",
        "commits",
        "committing",
        "failed_before",
        "has_begun",
        "is_committed",
        "offsets",
        "stamp",
    )

    def __init__(self, abort: Callable[[], None], commits: Commits | None) -> None:
        """Create the state. `abort` is called if the producer is closed.

        `commits` belongs to the transaction's consumer, whose poll may have to wait for the outcome.
        """
        self.abort = abort
        self.commits = commits
        self.has_begun = False
        self.stamp = (-1, -1)
        """The transaction's producer ID and epoch."""
        self.failed_before = 0
        """The producer's count of failed records when the transaction began."""
        self.offsets: dict[str, Any] = {}
        """The offset commit for each group ID."""
        self.committing: list[tuple[Consumer, dict[TopicPartition, Any]]] = []
        self.is_committed: bool | None = None
        """The outcome, or None while it is unknown."""

    @property
    def is_stored(self) -> bool:
        """Whether a group's committed offsets match this transaction's, which shows that it was committed.

        The result is reliable only once no open transaction can change those offsets.
        """
        return any(
            not engine_of(consumer).is_closed
            and any(consumer.committed(tp) == where.offset for tp, where in positions.items())
            for consumer, positions in self.committing
        )


class Transaction:
    """A producer transaction, whose records and consumer offsets are committed atomically.

    Create one with `producer.transaction()` and use it in a `with` statement. It is committed when the block
    ends and aborted if the block raises an exception. You can also end it earlier by calling `commit()` or
    `abort()`. A transaction can be used only once.

    Example:
        ```python
        with producer.transaction():
            producer.send("debits", b"10", key=b"alice")
            producer.send("credits", b"10", key=b"bob")
        ```
    """

    def __init__(
        self, backend: TransactionBackend, consumer: Consumer | None, lifeline: object = None
    ) -> None:
        if consumer is not None:
            check_consumer(consumer)
        self._backend = backend
        self._consumer = consumer
        self._lifeline = lifeline  # keeps the producer from being garbage-collected and closed
        self._ongoing = Ongoing(self.abort, None if consumer is None else engine_of(consumer).commits)
        self._has_ended = False
        self._offsets_error: StreamlogError | None = None
        """The error from a failed `commit_offsets`. The records must not be committed without the offsets."""
        self._has_chosen_offsets = False
        """Whether the application passed explicit offsets for the transaction's own consumer."""

    def __repr__(self) -> str:
        state = "ended" if self._has_ended else "open" if self._ongoing.has_begun else "not begun"
        return f"<Transaction of {self._backend.config.transactional_id!r}, {state}>"

    def __enter__(self) -> Transaction:
        if self._ongoing.has_begun:
            raise IllegalStateError(
                "a transaction can be used only once; call producer.transaction() to create a new one"
            )
        self._backend.check_may_begin()
        try:
            if self._consumer is not None:
                engine_of(self._consumer).commits.enter_transaction()
            self._backend.begin(self._ongoing)
        except BaseException:
            self._undo_begin()
            raise
        return self

    def _undo_begin(self) -> None:
        """Clean up after a failed or interrupted attempt to begin the transaction.

        The consumer rewinds to its uncommitted records. Otherwise the next transaction would commit their
        offsets as if they had been processed.
        """
        if self._ongoing.has_begun:
            self._abort_with_retry()
        elif self._consumer is not None and engine_of(self._consumer).commits.undecided is None:
            engine_of(self._consumer).commits.rewind()

    def __exit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        if self._has_ended or self._backend.is_foreign:  # a forked child leaves it to the parent
            return
        try:
            if exception is None:
                return self.commit()
        except BaseException:
            if not self._has_ended:  # interrupted before the commit started
                self._abort_with_retry()
            raise
        try:
            self._abort_with_retry()
        except Exception as error:
            attach(exception, error)  # keep the user's exception as the primary one

    def _abort_with_retry(self) -> None:
        """Abort, and retry once if the attempt was interrupted before it took effect.

        Without the retry, the consumer would not rewind and would skip the transaction's input records.
        """
        try:
            self.abort()
        except BaseException:
            if not self._has_ended:
                self.abort()
            raise

    def commit_offsets(self, consumer: Consumer, offsets: Mapping[TopicPartition, Any] | None = None) -> None:
        """Add a consumer's offsets to this transaction.

        The offsets are committed only if the transaction commits. Offsets from several calls are combined.
        For the consumer passed to `producer.transaction()`, you need this method only to commit offsets other
        than its current positions.

        Args:
            consumer: A consumer that belongs to a group and has `enable_auto_commit=False`.
            offsets: The next offset to read for each partition, as an `int` or an `OffsetAndMetadata`.
                Defaults to the position after the last record that the consumer has returned from each
                partition.

        Raises:
            ConfigError: The consumer has no group or has auto-commit enabled.
            IllegalStateError: The transaction is not open, or it already has offsets from another member of
                the same group.
            CommitFailedError: The consumer lost partitions while their records were being processed.
        """
        self._check_open()
        check_consumer(consumer)
        self._backend.check_consumer(consumer)
        chosen = None if offsets is None else checked_offsets(offsets)
        group_id = str(consumer.config.group_id)
        committing = self._ongoing.committing
        if any(other is not consumer and other.config.group_id == group_id for other, _ in committing):
            raise IllegalStateError(
                f"this transaction already has offsets from another member of group {group_id!r}; a "
                "transaction can commit offsets for only one member of each group"
            )
        try:
            commits = engine_of(consumer).commits
            positions = commits.positions()
            if chosen is not None:
                before = [known for other, known in committing if other is consumer]
                positions = {**(before[-1] if before else {}), **chosen}
                self._has_chosen_offsets = self._has_chosen_offsets or consumer is self._consumer
            if positions:
                self._ongoing.offsets[group_id] = commits.offset_commit(positions)
                committing.append((consumer, positions))
        except StreamlogError as error:
            self._offsets_error = fresh_copy(error)
            raise

    def commit(self) -> None:
        """Commit the transaction's records and offsets.

        The records become visible to `read_committed` consumers. If the commit fails with one of the first
        three errors below, the transaction is aborted.

        Raises:
            TransactionAbortableError: A record could not be written.
            CommitFailedError: The consumer lost its partitions.
            ProducerFencedError: A newer producer has the same `transactional_id`.
            IllegalStateError: The transaction is not open.
        """
        self._check_open()
        try:
            if self._offsets_error is not None:
                raise fresh_copy(self._offsets_error)
            if self._consumer is not None and not self._has_chosen_offsets:
                self.commit_offsets(self._consumer)
            self._backend.commit(self._ongoing)
            self._ongoing.is_committed = True
            self._notify_consumers()
        except BaseException as error:
            try:
                self._abort_with_retry()
            except Exception as another:
                attach(error, another)
            translated = self._backend.explained(error)
            if translated is not error:
                raise translated from error
            raise
        self._has_ended = True

    def abort(self) -> None:
        """Abort the transaction.

        Its records are never visible to `read_committed` consumers. The consumer passed to
        `producer.transaction()` rewinds so that it returns its uncommitted records again.

        Raises:
            IllegalStateError: The transaction is not open.
        """
        self._check_open()
        self._backend.abandon(self._ongoing)
        if self._consumer is not None:
            # The consumer returns no records until the outcome is known.
            engine_of(self._consumer).commits.undecided = self
        self._has_ended = True
        self._settle()

    def learn(self) -> None:
        """Resolve the outcome before the consumer continues. For internal use.

        If this raises a retriable error, the consumer's positions are unchanged.
        """
        try:
            self._settle()
        except FATAL:
            pass  # the producer reports this error itself

    def _settle(self) -> None:
        """Resolve the outcome and apply it to the consumer's positions.

        If this is interrupted, the consumer's next call repeats it through `learn`.
        """
        consumer = self._consumer
        try:
            self._backend.decide(self._ongoing)
        finally:
            if self._ongoing.is_committed is not None:
                if self._ongoing.is_committed:
                    self._notify_consumers()
                elif consumer is not None:
                    engine_of(consumer).commits.rewind()
                if consumer is not None and engine_of(consumer).commits.undecided is self:
                    engine_of(consumer).commits.undecided = None

    def _notify_consumers(self) -> None:
        for consumer, _ in self._ongoing.committing:
            if consumer is self._consumer or not self._backend.is_in_loop:
                self.tell(consumer)

    def tell(self, consumer: Consumer) -> None:
        """Notify a consumer of the offsets that were committed for it, if any. For internal use.

        With asyncio, this runs as a separate call on that consumer.

        Args:
            consumer: The consumer to notify.
        """
        if self._ongoing.is_committed:
            for committed_for, positions in self._ongoing.committing:
                if committed_for is consumer:
                    engine_of(committed_for).commits.stored(positions)

    def forget_consumer(self) -> None:
        """Detach the consumer so that an abort does not rewind it. For internal use."""
        self._consumer = None

    @property
    def patience_ms(self) -> int:
        """The maximum time to wait for the transaction to end, in milliseconds."""
        return self._backend.end_timeout_ms(self._ongoing)

    @property
    def is_open(self) -> bool:
        """Whether the transaction has begun and has not ended."""
        return self._ongoing.has_begun and not self._has_ended

    def _check_open(self) -> None:
        if not self.is_open:
            raise IllegalStateError(
                "this transaction has ended"
                if self._has_ended
                else "this transaction has not begun; use it in a `with` statement"
            )


def check_consumer(consumer: Consumer) -> None:
    """Raise ConfigError if the consumer's offsets cannot be committed in a transaction."""
    if not isinstance(consumer, Consumer):
        raise ConfigError(
            f"invalid consumer={consumer!r:.80}: expected a consumer that belongs to a group",
            option="consumer",
            value=consumer,
            allowed="a consumer of a group",
        )
    if consumer.config.group_id is None:
        raise ConfigError(
            "a transaction cannot commit offsets for a consumer that has no group; use cluster.consumer_group(...)",
            option="group_id",
            value=None,
            allowed="a group",
        )
    if consumer.config.enable_auto_commit:
        raise ConfigError(
            "a transaction cannot commit offsets for a consumer that has auto-commit enabled; pass "
            "enable_auto_commit=False",
            option="enable_auto_commit",
            value=True,
            allowed="False",
        )


def state_of(transaction: Transaction) -> tuple[TransactionBackend, Ongoing]:
    """Return a transaction's backend and state, for use by the backends."""
    return transaction._backend, transaction._ongoing
