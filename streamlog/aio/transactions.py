"""Transactions for asyncio, which wrap the blocking ones and begin and end them in worker threads.

    async with producer.transaction(consumer):  begin in a thread -> body in the loop -> end in a thread

Invariants:
 1. A producer runs only one begin, commit or abort at a time. Each runs to completion even if the awaiting
    task is cancelled. Tasks wait for their transactions in the loop, in a `TransactionQueue`, without
    occupying a thread.
 2. A commit or abort has exclusive access to the consumer passed to `producer.transaction()`. Other
    consumers passed to `commit_offsets` are then notified of their committed offsets, one at a time.
 3. Deferred records are those that `send` queued because batching them would have blocked. A commit waits
    until all of them have been batched or have failed. An abort fails them.
 4. A task that was created in a block, and outlives its abort, cannot send in another task's transaction.
"""

import asyncio
import weakref
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import Context
from typing import Any, Self

from streamlog.aio.consumer import Consumer, calls_of
from streamlog.aio.missing_await import NeedsAsyncWith
from streamlog.client.producing.failures import attach
from streamlog.client.transactions.queue import Entry, TransactionQueue, nesting_error
from streamlog.client.transactions.transaction import rewind_unprocessed, state_of
from streamlog.errors import (
    ClosedError,
    ConfigError,
    IllegalStateError,
    InvalidProducerIdMappingError,
    ProducerFencedError,
    TransactionAbortableError,
)
from streamlog.errors.wording import plural
lazy from streamlog.aio.producer import Producer
lazy from streamlog.aio.waiting import LoopWaiter
lazy from streamlog.client.transactions.transaction import Transaction as BlockingTransaction
lazy from streamlog.record import TopicPartition


class Transaction(NeedsAsyncWith):
    """The asyncio version of a producer transaction.

    Create one with `producer.transaction()` and use it in an `async with` statement. It is committed when the
    block ends, and aborted if the block raises an exception or the task is cancelled. A transaction can be
    used only once.

    A producer runs one transaction at a time. Other tasks that enter a block wait, in order of arrival, for
    up to `max_block_ms`.
    """

    def __init__(self, producer: Producer, consumer: Consumer | None, queue: TransactionQueue) -> None:
        self._producer = producer
        self._queue = queue
        self._entry: Entry | None = None
        self._consumer = consumer
        self._others: list[Consumer] = []
        self._blocking: BlockingTransaction | None = None
        self._ending: asyncio.Future[None] | None = None

    def __repr__(self) -> str:
        return (
            "<aio Transaction, not begun>" if self._blocking is None else f"<aio {repr(self._blocking)[1:]}"
        )

    async def __aenter__(self) -> Self:
        producer = self._producer
        queue = self._queue
        if self._blocking is not None or (self._entry is not None and self._entry in queue):
            raise IllegalStateError(
                "a transaction can be used only once; call producer.transaction() to create a new one"
            )
        caller = weakref.ref(asyncio.current_task() or self)
        other = producer._transaction
        if other is not None and other._entry is not None and other._entry.caller == caller:
            raise nesting_error()
        waiter = producer._workers.waiter()
        entry = self._entry = Entry(queue, caller, self._consumer, waiter)
        queue.join(entry)
        try:
            await self._wait_in_queue(entry, waiter)
            producer._transaction = self
            await producer._wait_for_transitions()
            await self._begin()
        except BaseException as error:
            await self._undo_begin(entry, error)
            raise
        return self

    async def _wait_in_queue(self, entry: Entry, waiter: LoopWaiter) -> None:
        while (wait_ms := self._queue.wait_ms(entry)) is not None:
            await waiter.park(wait_ms / 1000)

    async def _undo_begin(self, entry: Entry, error: BaseException) -> None:
        """Let the next task begin, and rewind the consumer to the records that were polled for this one."""
        if self._producer._transaction is self:
            self._producer._transaction = None
        must_rewind = not (
            self._queue.is_consumer_in_use(entry) or isinstance(error, (ConfigError, GeneratorExit))
        )
        self._queue.leave(entry)
        if self._consumer is not None and must_rewind:
            with suppress(ClosedError):
                await calls_of(self._consumer).run(rewind_unprocessed)

    async def _begin(self) -> None:
        producer = self._producer
        consumer = self._consumer
        blocking_consumer = (
            None if consumer is None else await calls_of(consumer).run(lambda blocking: blocking)
        )
        blocking = producer._blocking.transaction(blocking_consumer)
        # In the thread's own context, other tasks' calls would appear to be inside this transaction.
        beginning = producer._workers.submit(lambda: Context().run(blocking.__enter__), waits=True)
        producer._track_transition(beginning)
        try:
            await asyncio.shield(beginning)
        except asyncio.CancelledError:
            blocking.forget_consumer()  # `_undo_begin` rewinds it, with exclusive access
            producer._track_transition(
                asyncio.ensure_future(_abort_cancelled_begin(producer, beginning, blocking))
            )
            raise
        self._blocking = blocking

    async def __aexit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        if self._producer._workers.is_foreign:
            return
        if self._queue.context_entry() is self._entry:
            self._queue.clear_context()
        if not self._is_open:
            if self._blocking is not None and exception is None:
                state_of(self._blocking)[1].check_not_aborted_by_close()
            if self._ending is not None and exception is None:
                await asyncio.wait([self._ending])  # another task is ending it and receives any error
            return
        if exception is None:
            await self.commit()
            return
        try:
            await self.abort()
        except Exception as error:
            attach(exception, error)  # keep the user's exception as the primary one

    async def commit_offsets(
        self, consumer: Consumer, offsets: Mapping[TopicPartition, Any] | None = None
    ) -> None:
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
        blocking = self._open()
        checked(consumer)
        await calls_of(consumer).run(
            lambda blocking_consumer: blocking.commit_offsets(blocking_consumer, offsets)
        )
        if consumer is not self._consumer and consumer not in self._others:
            self._others.append(consumer)

    async def commit(self) -> None:
        """Commit the transaction's records and offsets.

        The records become visible to `read_committed` consumers. If the commit fails with one of the first
        three errors below, the transaction is aborted.

        If the task is cancelled while records are still waiting for buffer space, the transaction is aborted.
        After that point, cancellation does not stop the commit.

        Raises:
            TransactionAbortableError: A record could not be written.
            CommitFailedError: The consumer lost its partitions.
            ProducerFencedError: A newer producer has the same `transactional_id`.
            IllegalStateError: The transaction is not open.
        """
        blocking = self._open()
        producer = self._producer
        try:
            await producer._wait_until_batched()
            unwritten = producer._take_unreported_failures()
            if unwritten:
                count = sum(len(deferred.records()) for deferred in unwritten)
                first = unwritten[0].batching.exception()
                raise TransactionAbortableError(
                    f"the transaction was aborted because {plural(count, 'record')} could not be written; "
                    f"first error: {first}",
                    count=count,
                ) from first
        except BaseException as error:
            if self._is_open:  # otherwise another task has already ended it
                try:
                    await self.abort()
                except Exception as another:
                    attach(error, another)
            raise
        self._open()
        await self._end(blocking.commit)

    async def abort(self) -> None:
        """Abort the transaction.

        Its records are never visible to `read_committed` consumers. The consumer passed to
        `producer.transaction()` rewinds so that it returns its uncommitted records again. Cancelling the task
        does not stop the abort, and the next transaction waits for it to finish.

        Raises:
            IllegalStateError: The transaction is not open.
        """
        blocking = self._open()
        self._producer._drop_deferred(
            TransactionAbortableError("the transaction ended before this record was sent")
        )
        await self._end(blocking.abort)

    async def _abandon(self) -> None:
        """Abort the transaction because its producer is being closed."""
        await self._producer._wait_for_transitions()  # the transaction may still be beginning
        if self._is_open:
            state_of(self._open())[1].is_aborted_by_close = True
            try:
                await self.abort()
            except ClosedError, ProducerFencedError, InvalidProducerIdMappingError:
                pass  # the coordinator has aborted it, or will

    @property
    def _is_open(self) -> bool:
        return self._blocking is not None and self._blocking.is_open and self._producer._transaction is self

    def _open(self) -> BlockingTransaction:
        blocking = self._blocking
        if blocking is None:
            raise IllegalStateError("this transaction has not begun; use it in an `async with` statement")
        if not self._is_open:
            state_of(blocking)[1].check_not_aborted_by_close()
            raise IllegalStateError("this transaction has ended")
        return blocking

    async def _end(self, end: Callable[[], None]) -> None:
        producer = self._producer
        producer._transaction = None
        if producer._backend.transactions is not None:
            producer._backend.transactions.current = None  # reject further sends
        producer._take_unreported_failures()  # do not report this transaction's failures later
        self._ending = asyncio.ensure_future(self._ended(end))
        producer._track_transition(self._ending)
        self._ending.add_done_callback(lambda _: self._leave_queue())
        await asyncio.shield(self._ending)

    def _leave_queue(self) -> None:
        entry = self._entry
        blocking = self._blocking
        assert entry is not None
        entry.is_aborted = blocking is not None and not state_of(blocking)[1].is_committed
        self._queue.leave(entry)

    def _check_sender(self) -> None:
        """Reject a send by a task that belongs to another task's aborted transaction."""
        inherited = self._queue.context_entry()
        own = self._entry
        if (
            inherited is not None
            and inherited.is_aborted
            and own is not None
            and inherited.caller != own.caller
        ):
            raise TransactionAbortableError(
                "the record was not sent: this task was started in a transaction that has been aborted, and "
                "the open transaction belongs to another task"
            )

    async def _ended(self, end: Callable[[], None]) -> None:
        blocking = self._blocking
        assert blocking is not None
        try:
            await _run_exclusively(self._producer, self._consumer, end)
        finally:
            for other in self._others:
                try:
                    await calls_of(other).run(blocking.tell)
                except ClosedError:
                    pass


async def _run_exclusively(producer: Producer, consumer: Consumer | None, end: Callable[[], None]) -> None:
    """Run `end` in a thread, with exclusive access to the consumer if there is one and it is open."""
    has_begun = False

    def run(blocking: object) -> None:
        nonlocal has_begun
        has_begun = True
        end()

    if consumer is not None:
        try:
            await calls_of(consumer).run(run, waits=True)
            return
        except ClosedError:
            if has_begun:
                raise
    await asyncio.shield(producer._workers.submit(end, waits=True))


async def _abort_cancelled_begin(
    producer: Producer, beginning: asyncio.Future[Any], blocking: BlockingTransaction
) -> None:
    """Abort a transaction whose task was cancelled while it was beginning."""
    await asyncio.wait([beginning])
    if not beginning.cancelled() and beginning.exception() is None:
        await asyncio.shield(producer._workers.submit(blocking.abort, waits=True))


def checked(consumer: object) -> None:
    """Raise ConfigError unless `consumer` is an asyncio consumer."""
    if not isinstance(consumer, Consumer):
        raise ConfigError(
            f"invalid consumer={consumer!r:.80}: expected a streamlog.aio consumer that belongs to a group",
            option="consumer",
            value=consumer,
            allowed="a consumer of streamlog.aio, of a group",
        )
