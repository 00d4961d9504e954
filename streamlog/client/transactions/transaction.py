"""Transactions, which atomically write records and commit the offsets of their input records.

    with cluster.producer(transactional_id="t-1") as producer:
        with producer.transaction(consumer) as transaction:     commits at the end, aborts on an exception
            producer.send(...)

    begin --send, send--> open --commit--> all records become visible, and the offsets are committed
                               --abort---> `read_committed` consumers never see the records

The broker commits the records and the consumer's offsets together. If a record could not be written or the
consumer lost its partitions, the commit raises an error and the transaction is aborted. When another producer
takes over the transactional ID, the old one is fenced and can only be closed.

Invariants:
 1. Leaving `with producer.transaction()` commits or aborts the transaction. If ending it fails, an error is
    raised, and the next transaction aborts it before beginning.
 2. A block that ends without an error was committed, unless the application itself ended the transaction.

Sources: Kafka KafkaProducer, TransactionManager; KIP-98, KIP-447, KIP-890.
"""

import sys
from typing import Any
lazy from collections.abc import Callable, Mapping

from streamlog.client.consuming.commits import checked_offsets
from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.client.producing.failures import attach
from streamlog.client.transactions.queue import Entry, nesting_error
from streamlog.errors import (
    ClosedError,
    ConfigError,
    IllegalStateError,
    InvalidProducerIdMappingError,
    ProducerFencedError,
    StreamlogError,
)
from streamlog.errors.kept_errors import fresh_copy
lazy from streamlog.client.consuming.commits import Commits
lazy from streamlog.client.transactions.backend import TransactionBackend
lazy from streamlog.record import TopicPartition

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
        "is_aborted_by_close",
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
        self.is_aborted_by_close = False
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

    def check_not_aborted_by_close(self) -> None:
        """Raise ClosedError if `close` has aborted the transaction, so that its block does not end normally."""
        if self.is_aborted_by_close:
            raise ClosedError(
                "the transaction was aborted, because its producer was closed before the commit"
            )


class Transaction:
    """A producer transaction, whose records and consumer offsets are committed atomically.

    Create one with `producer.transaction()` and use it in a `with` statement. It is committed when the block
    ends and aborted if the block raises an exception. You can also end it earlier by calling `commit()` or
    `abort()`. A transaction can be used only once.

    A producer runs one transaction at a time. Other threads that enter a block wait, in order of arrival, for
    up to `max_block_ms`.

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
        self._entry: Entry | None = None
        self._has_ended = False
        self._offsets_error: StreamlogError | None = None
        """The error from a failed `commit_offsets`. The records must not be committed without the offsets."""
        self._has_chosen_offsets = False
        """Whether the application passed explicit offsets for the transaction's own consumer."""

    def __repr__(self) -> str:
        state = "ended" if self._has_ended else "open" if self._ongoing.has_begun else "not begun"
        return f"<Transaction of {self._backend.config.transactional_id!r}, {state}>"

    def __enter__(self) -> Transaction:
        backend = self._backend
        if self._ongoing.has_begun or (self._entry is not None and self._entry in backend.queue):
            raise IllegalStateError(
                "a transaction can be used only once; call producer.transaction() to create a new one"
            )
        caller = backend.runtime.caller()
        if self._would_wait_for_itself(caller):
            backend.check_may_begin()  # a fatal error takes precedence
            raise nesting_error()
        entry = self._entry = Entry(backend.queue, caller, self._ongoing.commits, backend.runtime.waiter())
        try:
            self._wait_in_queue(entry)
            backend.exclusively(self._begin, self._ongoing)
        except BaseException:
            self._undo_begin(entry)
            raise
        return self

    def _would_wait_for_itself(self, caller: int) -> bool:
        """Return whether this thread has a transaction that could not end while the thread waits.

        A web framework may begin one request's transaction in a pool thread, and then use that thread for
        another request. That one has a different context, and can wait.
        """
        queue = self._backend.queue
        if not queue or not queue.has_caller(caller):
            return False
        own = queue.context_entry()
        return (own is not None and own in queue) or _is_in_event_loop()

    def _wait_in_queue(self, entry: Entry) -> None:
        self._backend.producer.check_open()  # a forked child must not wait for the parent's threads
        entry.queue.join(entry)
        while (wait_ms := entry.queue.wait_ms(entry)) is not None:
            entry.waiter.wait(wait_ms)

    def _begin(self) -> None:
        self._backend.queue.check_open()  # `close` may have run since the wait ended
        if self._consumer is not None:
            engine_of(self._consumer).commits.enter_transaction()
        self._backend.begin(self._ongoing)

    def _undo_begin(self, entry: Entry) -> None:
        """Clean up after a failed or interrupted attempt to begin the transaction."""
        try:
            if self.is_open:
                self._abort_with_retry()
            elif self._consumer is not None and not entry.queue.is_consumer_in_use(entry):
                rewind_unprocessed(self._consumer)
        finally:
            entry.queue.leave(entry)

    def __exit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        try:
            if self._backend.is_foreign:  # a forked child leaves it to the parent
                return
            if exception is None:
                return self._end_with(self._commit_unless_ended)
        except BaseException:
            self._abort_with_retry()  # in case it was interrupted before the commit started
            raise
        try:
            self._abort_with_retry()
        except Exception as error:
            attach(exception, error)  # keep the user's exception as the primary one

    def _commit_unless_ended(self) -> None:
        if self._ongoing.is_aborted_by_close or not self._has_ended:
            self._commit()

    def _abort_unless_ended(self) -> None:
        if not self._has_ended:
            self._abort()

    def _abort_with_retry(self) -> None:
        """Abort, and retry once if the attempt was interrupted before it took effect.

        Without the retry, the consumer would not rewind and would skip the transaction's input records.
        """
        try:
            self._end_with(self._abort_unless_ended)
        except BaseException:
            self._end_with(self._abort_unless_ended)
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
        four errors below, the transaction is aborted.

        Raises:
            TransactionAbortableError: A record could not be written.
            RowConflictError: A row was read with `get` and sent, and another writer changed it in between.
            CommitFailedError: The consumer lost its partitions.
            ProducerFencedError: A newer producer has the same `transactional_id`.
            IllegalStateError: The transaction is not open.
        """
        self._end_with(self._commit)

    def _commit(self) -> None:
        self._check_open()
        try:
            if self._offsets_error is not None:
                raise fresh_copy(self._offsets_error)
            if self._consumer is not None and not self._has_chosen_offsets:
                self.commit_offsets(self._consumer)
            if self._backend.sent_keys.has_reads:
                self._backend.write_all(self._ongoing)
                self._backend.sent_keys.check_reads(self._backend.written_rows)
            self._backend.commit(self._ongoing)
            self._ongoing.check_not_aborted_by_close()  # by a signal handler, just before the commit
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
        self._backend.sent_keys.clear()

    def abort(self) -> None:
        """Abort the transaction.

        Its records are never visible to `read_committed` consumers. The consumer passed to
        `producer.transaction()` rewinds so that it returns its uncommitted records again.

        Raises:
            IllegalStateError: The transaction is not open.
        """
        self._end_with(self._abort)

    def _abort(self) -> None:
        self._check_open()
        self._backend.abandon(self._ongoing)
        if self._consumer is not None:
            # The consumer returns no records until the outcome is known.
            engine_of(self._consumer).commits.undecided = self
        self._has_ended = True
        self._settle()

    def _end_with(self, end: Callable[[], None]) -> None:
        """Call `end` while no other thread ends the transaction, and then let the next one begin."""
        try:
            if self._has_finished:
                end()  # do not wait for the next transaction's begin or commit
            else:
                self._backend.exclusively(end, self._ongoing)
        finally:
            if self._has_ended and self._entry is not None:
                self._backend.queue.leave(self._entry)

    @property
    def _has_finished(self) -> bool:
        """Whether the call that ended the transaction has returned."""
        return self._has_ended and self._entry is not None and self._entry not in self._backend.queue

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
    def is_open(self) -> bool:
        """Whether the transaction has begun and has not ended."""
        return self._ongoing.has_begun and not self._has_ended

    def _check_open(self) -> None:
        if self._has_ended:
            self._ongoing.check_not_aborted_by_close()
        if not self.is_open:
            raise IllegalStateError(
                "this transaction has ended"
                if self._has_ended
                else "this transaction has not begun; use it in a `with` statement"
            )


def rewind_unprocessed(consumer: Consumer) -> None:
    """Rewind the consumer of a transaction that could not begin.

    Otherwise the next transaction would commit the offsets of its records as if they had been processed.
    """
    commits = engine_of(consumer).commits
    if commits.undecided is None:
        commits.enter_transaction()  # seeks before this point are not undone
        commits.rewind()


def _is_in_event_loop() -> bool:
    asyncio = sys.modules.get("asyncio")
    return asyncio is not None and asyncio._get_running_loop() is not None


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
