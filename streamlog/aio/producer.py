"""The asyncio producer, which batches records in the loop's thread and does all later work elsewhere.

    send --loop--> open batch --full--> ready --producer's thread--> encode, write, callbacks --> await

`send` and `send_many` are not coroutines: they add records to batches and return an awaitable. If that would
block (the buffer is full, the topic must be created, or there are too many records for one call), the records
wait in an ordered queue; see `deferred`.

Invariants:
 1. The batches of a partition are encoded in the order in which they were opened, so full batches that are
    waiting to be sent come before the open one.
 2. Deferred records are batched before any record that is sent after them.
 3. Cancelling an `await` never withdraws a record. `flush` and leaving `async with` still report its failure.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Generic, NoReturn, Self, cast, overload

from streamlog.aio.call_hooks import methods_outside_transact
from streamlog.aio.deferred import (
    PORTION_BYTES_MAX,
    PORTION_RECORDS_MAX,
    DeferredSend,
    SendingColumns,
    SendingMany,
    portion_of,
)
from streamlog.aio.missing_await import NeedsAsyncWith
from streamlog.aio.waiting import Workers
from streamlog.client.handles import Handle, name_of
from streamlog.client.metrics import REJECTIONS
from streamlog.client.producing.awaiting import settled
from streamlog.client.producing.checks import checked_outgoing
from streamlog.client.producing.failures import attach
from streamlog.client.producing.gate import SPACE_POLL_MS
from streamlog.client.producing.producer import Producer as BlockingProducer
from streamlog.client.producing.producer import (
    backend_of,
    mark_internal,
    not_transactional_error,
    record_serializer_of,
    tombstones_of,
)
from streamlog.client.producing.producer_batch import SentMany
from streamlog.client.producing.watched_topics import send_outgoing
from streamlog.client.running_function import WRITE_ADVICE, check_outside_function, running_function
from streamlog.client.suggestions import SuggestsNames, unknown_argument
from streamlog.config import ProducerConfig
from streamlog.dates import datetime
from streamlog.errors import BufferExhaustedError, DeliveryError
from streamlog.errors.wording import plural
from streamlog.record import HeadersLike, K_contra, RecordLike, RecordMetadata, V_contra
from streamlog.runtime.clock import monotonic_seconds
lazy from streamlog.aio.consumer import Consumer
lazy from streamlog.aio.transactions import Transaction, checked
lazy from streamlog.client.producing.backend import LoopBackend
lazy from streamlog.client.topic_metadata import TopicInfo
lazy from streamlog.client.transactions.backend import TransactionBackend
lazy from streamlog.config.durations import Seconds


@methods_outside_transact
class Producer(NeedsAsyncWith, SuggestsNames, Generic[K_contra, V_contra]):
    """The asyncio version of `streamlog.Producer`.

    Create one with `cluster.producer(...)`. The send methods are not coroutines: they queue records
    immediately and return an awaitable for the result. Leaving the `async with` block flushes and closes the
    producer.

    Example:
        ```python
        async with cluster.producer() as producer:
            metadata = await producer.send("orders", b"2 coffees", key=b"alice")
            print(metadata.offset)
        ```
    """

    def __init__(
        self,
        workers: Workers,
        blocking: BlockingProducer,
        on_close: Callable[[Producer], object],
        on_failure: Callable[[Producer], object],
    ) -> None:
        """Create a producer. Applications call `cluster.producer()` instead.

        Args:
            workers: The cluster's thread pools.
            blocking: The blocking producer to wrap, which must have been created in this event loop.
            on_close: Called with the producer once it is closed.
            on_failure: Called with the producer when a record fails before it reaches `blocking`.
        """
        self._backend = cast("LoopBackend", backend_of(blocking))
        self._workers = workers
        self._blocking = mark_internal(blocking)
        self._serializer = record_serializer_of(blocking)
        self._on_close = on_close
        self._on_failure = on_failure
        self._deferred: deque[DeferredSend | SendingMany] = deque()
        self._batching_task: asyncio.Task[None] | None = None
        self._failed_deferred: list[DeferredSend | SendingMany] = []
        self._transaction: Transaction | None = None
        self._ending: asyncio.Future[Any] | None = None
        transactions = self._backend.transactions
        self._transaction_queue = None if transactions is None else transactions.new_queue()

    def __repr__(self) -> str:
        return f"<aio {repr(self._blocking)[1:]}"

    @property
    def config(self) -> ProducerConfig:
        """The producer's configuration."""
        return self._blocking.config

    @property
    def pending_records(self) -> int:
        """The number of accepted records that are not yet known to be written or to have failed.

        A `send_many()` or `send_columns()` call that is still queued counts as one.
        """
        return len(self._deferred) + self._blocking.pending_records

    async def __aenter__(self) -> Self:
        self._backend.check_open()
        transactions = self._backend.transactions
        if transactions is not None:
            try:
                await self._take_over(transactions)
            except Exception:
                await self.close()
                raise
        return self

    async def _take_over(self, transactions: TransactionBackend) -> None:
        """Acquire the transactional ID, even if the task is cancelled. The next transaction waits for it."""
        await self._wait_for_transitions()
        acquiring = self._workers.submit(transactions.take_over, waits=True)
        self._track_transition(acquiring)
        await asyncio.shield(acquiring)

    async def __aexit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        try:
            await self.close()
        except Exception as error:
            if exception is None:
                raise
            attach(exception, error)  # keep the user's exception as the primary one

    @overload
    def send[K, V](
        self,
        topic: TopicInfo[K, V],
        value: V | None = None,
        key: K | None = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        timestamp: int | datetime | None = None,
    ) -> Awaitable[RecordMetadata]: ...
    @overload
    def send(
        self,
        topic: str,
        value: V_contra | None = None,
        key: K_contra | None = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        timestamp: int | datetime | None = None,
        on_delivery: None = None,
    ) -> Awaitable[RecordMetadata]: ...
    def send(
        self,
        topic: str | Handle,
        value: Any = None,
        key: Any = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        timestamp: int | datetime | None = None,
        on_delivery: None = None,
    ) -> Awaitable[RecordMetadata]:
        """Queue a record for sending and return an awaitable for its result.

        Awaiting the result sends the record's batch immediately. You can instead ignore it and call `flush()`
        later. Serializers run in the event loop.

        This method raises the same errors as `streamlog.Producer.send()`, but never blocks. If the buffer is
        full or the topic must be created, the record waits in an unbounded queue, and its errors are raised
        when you await it. If you send many records without awaiting them, call `await producer.drain()`
        periodically to apply backpressure.

        Args:
            topic: The name of the topic, or a declared topic, whose formats apply where no serializer is set.
            value: The value, as bytes or any object that `value_serializer` accepts. None is a tombstone.
            key: The key, as bytes or any object that `key_serializer` accepts. None means no key.
            headers: A dict or `(name, value)` pairs. Each value is bytes, None, or a string to send as UTF-8.
            partition: The partition to write to. By default the partitioner chooses.
            timestamp: An aware `datetime`, or milliseconds since the epoch. Defaults to the current time.
            on_delivery: Not supported; any value but None raises an error. Use
                `send(...).add_done_callback(callback)` instead.

        Returns:
            An awaitable that resolves to the record's `RecordMetadata`.

        Raises:
            BufferExhaustedError: On awaiting, the buffer was still full after `max_block_ms`.
        """
        if on_delivery is not None:
            raise unknown_argument(self.send, {"on_delivery": on_delivery})
        if self._transaction is not None or running_function.get():
            self._check_sender()
        record: tuple[Any, ...] = (topic, value, key, headers, partition, timestamp)
        if not self._deferred and not self._needs_look_up(topic) and not self._backend.is_full:
            return self._blocking.send(*record)
        self._backend.check_sending()
        deferred = DeferredSend(record)
        self._defer(deferred)
        return deferred

    @overload
    def send_many[K, V](
        self, topic: TopicInfo[K, V], items: Iterable[tuple[K | None, V | None] | RecordLike[K, V]]
    ) -> Awaitable[SentMany]: ...
    @overload
    def send_many(
        self,
        topic: str,
        items: Iterable[tuple[K_contra | None, V_contra | None] | RecordLike[K_contra, V_contra]],
    ) -> Awaitable[SentMany]: ...
    def send_many(self, topic: str | Handle, items: Iterable[Any]) -> Awaitable[SentMany]:
        """Queue many records in one call, which is several times faster than calling `send()` for each.

        As with `send()`, the records are sent whether or not you await the result, and cancelling the await
        does not withdraw them. The errors are those of `send()`, and records before the offending one may
        already have been sent.

        Args:
            topic: The name of the topic, or a declared topic, whose formats apply where no serializer is set.
            items: `(key, value)` pairs or `Record` objects. A `Record` supplies its key, value, headers,
                timestamp and partition.

        Returns:
            An awaitable that waits until all records are written, and raises the first error if any failed.
                It resolves to a sequence of completed futures in the order of `items`, whose `result()`
                method returns the metadata of all records.
        """
        if self._transaction is not None or running_function.get():
            self._check_sender()
        blocking, backend = self._blocking, self._backend
        listed = items if isinstance(items, list) else list(items)
        must_wait = bool(self._deferred) or self._needs_look_up(topic) or backend.is_full
        if not must_wait and len(portion_of(listed)) == len(listed):
            sending = SendingMany(topic, listed)
            sending.batched(blocking.send_many(sending.destination, listed))
            return sending
        backend.check_sending()
        sending = SendingMany(topic, list(listed))  # copy, because the caller may modify the list
        self._defer(sending)
        return sending

    def send_columns(
        self,
        topic: str | Handle,
        values: Sequence[bytes | None],
        keys: Sequence[bytes | None] | None = None,
        *,
        timestamps: int | datetime | Sequence[int | datetime] | None = None,
        headers: Sequence[HeadersLike] | None = None,
        partition: int | None = None,
    ) -> Awaitable[SentMany]:
        """Queue many records given as columns, which is much faster than `send_many()`.

        Serializers are not applied. Invalid columns raise an error immediately or, if the topic must be
        created first, when you await the result.

        Args:
            topic: The name of the topic.
            values: The value of each record, as bytes or None.
            keys: The key of each record, as bytes or None. By default no record has a key.
            timestamps: One timestamp for all records or one per record, as for `send()`.
            headers: The headers of each record, as for `send()`.
            partition: The partition for all records. By default the partitioner chooses for each record.

        Returns:
            An awaitable like the one that `send_many()` returns.

        Raises:
            SerializationError: A column or one of its elements has the wrong type.
            ConfigError: The columns differ in length.
            InvalidTimestampError: A timestamp is invalid or outside the range that the topic accepts.
        """
        if self._transaction is not None or running_function.get():
            self._check_sender()
        backend, destination, topic = self._backend, topic, name_of(topic)
        backend.check_sending()
        columns: tuple[Any, ...] = (values, keys, timestamps, headers)
        if backend.needs_topic(topic):
            # Copy the lists, because the caller may modify them.
            copies = tuple([list(column) if isinstance(column, list) else column for column in columns])
            sending = SendingColumns(destination, copies, partition, is_checked=False)
            self._defer(sending)
            return sending
        try:
            records = checked_outgoing(backend.buffer_of(topic), *columns)
        except REJECTIONS:
            backend.traffic.rejected(topic, len(values))
            raise
        self._serializer.check_bytes(destination, records)
        tombstones_of(self._blocking).check_all(backend.buffer_of(topic), records, partition)
        checked = (records.values, records.keys, records.timestamps, records.headers)
        sending = SendingColumns(topic, checked, partition, is_checked=True)
        if self._deferred or backend.is_full or records.size_bytes() > PORTION_BYTES_MAX:
            self._defer(sending)
        else:
            sending.batched(send_outgoing(backend, topic, records, partition))
        return sending

    def _check_sender(self) -> None:
        check_outside_function("a producer's send", WRITE_ADVICE)
        if self._transaction is not None:
            self._transaction._check_sender()

    def transaction(self, consumer: Consumer | None = None) -> Transaction:
        """Create a transaction for use in an `async with` statement.

        The transaction is committed when the block ends. It is aborted if the block raises an exception or
        the task is cancelled. While it is open, it includes the records that any task sends with this
        producer. If another task has a transaction open, entering the block waits for it, for up to
        `max_block_ms`.

        Args:
            consumer: A `streamlog.aio` consumer whose offsets are committed atomically with the records. If
                the transaction is aborted, the consumer rewinds so that it returns its uncommitted records
                again. It must belong to a group and have `enable_auto_commit=False`.

        Returns:
            A transaction that has not begun yet.

        Raises:
            IllegalStateError: The producer has no `transactional_id` or, on entering the block, the same
                task has a transaction open.
            ProducerBusyError: On entering the block, the wait for other tasks exceeded `max_block_ms`.
            ClosedError: The producer was closed before the block ended, so nothing was committed.
            ConfigError: The consumer is not an asyncio consumer or, on entering the block, has no group or
                has auto-commit enabled.
            ProducerFencedError: On entering the block, a newer producer has the same `transactional_id`.

        Example:
            ```python
            async with producer.transaction(consumer):
                for record in await consumer.poll():
                    producer.send("shouted", record.value.upper())
            ```
        """
        self._backend.check_open()
        if self._transaction_queue is None:
            raise not_transactional_error()
        if consumer is not None:
            checked(consumer)
        return Transaction(self, consumer, self._transaction_queue)

    def _track_transition(self, ending: asyncio.Future[Any]) -> None:
        """Track the beginning or end of a transaction, so that the next operation waits for it."""

        def ended(finished: asyncio.Future[Any]) -> None:
            if self._ending is finished:
                self._ending = None
            if not finished.cancelled():
                finished.exception()  # mark as retrieved, since there may be no task awaiting it

        self._ending = ending
        ending.add_done_callback(ended)

    async def _wait_for_transitions(self) -> None:
        while self._ending is not None:
            await asyncio.wait([self._ending])

    async def drain(self) -> None:
        """Wait until all queued records are batched and the buffer has space for more.

        Call this periodically to apply backpressure when you send records without awaiting them.
        """
        await self._wait_until_batched()
        while self._backend.is_full:
            oldest = self._backend.oldest()
            await (asyncio.sleep(0) if oldest is None else settled(oldest))

    async def flush(self, timeout: Seconds | None = None, **others: NoReturn) -> None:
        """Send all buffered records and wait until each one is written or has failed.

        Args:
            timeout: Maximum time to wait, in seconds. Defaults to `delivery_timeout_ms` plus one second.

        Raises:
            DeliveryError: Some records failed, and their errors were not retrieved from their futures.
            StreamlogTimeoutError: Some records were not written in time. They may still be written.
            ClosedError: The producer or the cluster is closed.
        """
        if others:
            raise unknown_argument(self.flush, others)
        self._backend.check_open()
        await self._finish(self._blocking.flush, timeout)

    async def close(self, timeout: Seconds | None = None, **others: NoReturn) -> None:
        """Abort any open transaction, flush buffered records and close the producer.

        The producer is closed even if one of the errors below is raised. Closing it again has no effect.

        Args:
            timeout: Maximum time to wait, in seconds. Defaults to `delivery_timeout_ms` plus one second.

        Raises:
            DeliveryError: Some records failed, and their errors were not retrieved from their futures.
            StreamlogTimeoutError: Some records were not written in time.
        """
        if others:
            raise unknown_argument(self.close, others)
        if self._backend.is_closed or self._workers.is_foreign:
            return
        if self._transaction_queue is not None:
            self._transaction_queue.close()
        try:
            if self._transaction is not None and self._backend.transactions is not None:
                self._backend.transactions.close_within(timeout)
                await self._transaction._abandon()
        finally:
            await self._wait_for_transitions()
            try:
                await self._finish(self._blocking.close, timeout)
            finally:
                self._on_close(self)

    def partitions_for(self, topic: str | Handle) -> list[int]:
        """Return the partition numbers of a topic.

        Args:
            topic: The name of the topic.

        Returns:
            The partition numbers in ascending order.

        Raises:
            UnknownTopicOrPartitionError: The topic does not exist.
        """
        return self._blocking.partitions_for(topic)

    # -- deferred records ----------------------------------------------------------------------------------

    def _needs_look_up(self, topic: str | Handle) -> bool:
        """Return whether sending to a topic would block, to create it or to register its schemas."""
        name, serializer = self._serializer.for_topic(topic)
        return self._backend.needs_topic(name) or not serializer.is_prepared(name)

    async def _finish(self, finish: Callable[[Seconds | None], None], timeout: Seconds | None) -> None:
        try:
            await self._wait_until_batched()
        finally:
            await asyncio.shield(self._workers.submit(lambda: finish(timeout), waits=True))
        self._raise_deferred()

    async def _wait_until_batched(self) -> None:
        while self._deferred:
            if self._batching_task is None:  # it was cancelled, as all tasks are at the end of `asyncio.run`
                self._batching_task = asyncio.get_running_loop().create_task(self._batch_deferred())
            await asyncio.wait([self._batching_task])

    def _drop_deferred(self, error: Exception) -> None:
        """Fail all deferred records with `error` instead of sending them."""
        if self._batching_task is not None:
            self._batching_task.cancel()
            self._batching_task = None
        for deferred in self._deferred:
            if not deferred.batching.done():
                deferred.batching.set_exception(error)
                deferred.batching.exception()  # avoid asyncio's "never retrieved" warning
        self._deferred.clear()

    def _take_unreported_failures(self) -> list[DeferredSend | SendingMany]:
        """Return the failed deferred sends that have not been reported, and clear the list."""
        failed, self._failed_deferred = self._failed_deferred, []
        return [deferred for deferred in failed if not deferred.is_reported]

    def _defer(self, deferred: DeferredSend | SendingMany) -> None:
        self._deferred.append(deferred)
        if self._batching_task is None:
            self._batching_task = asyncio.get_running_loop().create_task(self._batch_deferred())

    async def _batch_deferred(self) -> None:
        try:
            await self._batch_each()
        finally:
            if self._batching_task is asyncio.current_task():
                self._batching_task = None

    async def _batch_each(self) -> None:
        count = 0
        while self._deferred:
            deferred = self._deferred[0]
            try:
                if self._backend.needs_topic(deferred.topic):
                    await self._workers.call(self._backend.look_up, deferred.topic)
                _, serializer = self._serializer.for_topic(deferred.destination)
                if not isinstance(deferred, SendingColumns) and not serializer.is_prepared(deferred.topic):
                    self._backend.buffer_of(deferred.topic)  # a missing topic must not get a subject
                    await self._workers.call(serializer.prepare, deferred.topic)
                await deferred.add_to_batches(self)
            except Exception as error:
                self._failed_deferred.append(deferred)
                self._on_failure(self)
                deferred.batching.set_exception(error)
                # Avoid asyncio's "never retrieved" warning. `flush` reports the error if no task awaits it.
                deferred.batching.exception()
            self._deferred.popleft()
            count += 1
            if count % PORTION_RECORDS_MAX == 0:
                await asyncio.sleep(0)  # let other tasks run

    async def _wait_for_space(self) -> None:
        config = self._blocking.config
        deadline = monotonic_seconds() + config.max_block_ms / 1000
        while self._backend.is_full:
            left = deadline - monotonic_seconds()
            oldest = self._backend.oldest()
            try:
                if oldest is None:
                    await asyncio.sleep(0)
                    continue
                await asyncio.wait_for(settled(oldest), min(left, SPACE_POLL_MS / 1000))
            except TimeoutError:
                if left > 0 or not self._backend.is_full:
                    continue
                raise BufferExhaustedError(
                    f"the producer's buffer is full: more than buffer_memory={config.buffer_memory} bytes "
                    "are waiting to be written, and no space became available within "
                    f"max_block_ms={config.max_block_ms}",
                    allowed_bytes=config.buffer_memory,
                ) from None

    def _raise_deferred(self) -> None:
        unreported = self._take_unreported_failures()
        if not unreported:
            return
        first = unreported[0].batching.exception()
        records = [record for deferred in unreported for record in deferred.records()]
        raise DeliveryError(
            f"{plural(len(records), 'record')} could not be sent; first error, for {unreported[0].topic}: {first}",
            count=len(records),
            failed=records,
        ) from first
