"""The public `Producer` class, which validates, serializes and partitions records.

    send --serialize, partition--> the partition's open batch, or ProducerBackend.append

A backend then delivers the records: `backends.local.accumulator` and `backends.local.sender` for brokers in
this process, or `backends.kafka.producer` for an Apache Kafka cluster.

Invariant: if `send` returns a future, the record is either written or its failure is reported. The future
reports it; if the future is never read, `flush` or leaving the `with` block raises DeliveryError.

Source: Kafka KafkaProducer.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, Generic, NoReturn, Self, overload

from streamlog._native import speedups
from streamlog.client.handles import Handle, name_of
from streamlog.client.metrics import REJECTIONS
from streamlog.client.producing.checks import (
    check_headers,
    checked_columns,
    checked_outgoing,
    split_items,
)
from streamlog.client.producing.failures import attach
from streamlog.client.producing.gate import Gate
from streamlog.client.producing.outgoing import Outgoing
from streamlog.client.producing.producer_batch import ProducerBatch, SendFuture, SentMany
from streamlog.client.producing.topic_buffer import TopicBuffer
from streamlog.client.producing.watched_topics import send_outgoing, send_record, watchers
from streamlog.client.serde import to_bytes
from streamlog.client.suggestions import SuggestsNames, unknown_argument
from streamlog.client.timeouts import DELIVERY_GRACE_MS, milliseconds
from streamlog.config import ProducerConfig
from streamlog.dates import datetime
from streamlog.errors import IllegalStateError, StreamlogError
from streamlog.record import HeadersLike, K_contra, RecordLike, V_contra
from streamlog.runtime.clock import SystemClock
from streamlog.runtime.hooks import forks
from streamlog.runtime.hooks.forks import is_current
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.lifeline import Lifeline
lazy from streamlog.client.producing.backend import ProducerBackend
lazy from streamlog.client.producing.tombstones import TombstoneCheck
lazy from streamlog.client.record_serdes import RecordSerializer
lazy from streamlog.client.running_function import WRITE_ADVICE, check_outside_function
lazy from streamlog.client.topic_metadata import TopicInfo
lazy from streamlog.client.transactions.transaction import Transaction
lazy from streamlog.config.durations import Seconds


class Producer(SuggestsNames, Generic[K_contra, V_contra]):
    """A client that sends records to topics.

    Create a producer with `cluster.producer(...)`. It is thread-safe. Records are collected in one batch per
    partition, and a batch is sent when it reaches `batch_size`, when `linger_ms` expires, or when you call
    `flush()` or wait for a result. Leaving the `with` block flushes and closes the producer.

    Example:
        ```python
        with cluster.producer() as producer:
            future = producer.send("orders", b"2 coffees", key=b"alice")
            print(future.result().offset)
        ```
    """

    # `_topics` and `_newest` are slots because they are read for every record. The C extension caches the
    # most recently used buffer in `_newest`.
    __slots__ = ("_topics", "_newest", "__dict__", "__weakref__")
    _is_internal = False

    def __init__(
        self,
        backend: ProducerBackend,
        on_close: Callable[[Producer], object],
        lifeline: Lifeline | None,
        serializer: RecordSerializer,
        tombstones: TombstoneCheck,
    ) -> None:
        config = backend.config
        self._lifeline = lifeline
        self._backend = backend
        # `send` looks for a topic's buffer here first. It is empty if every record must go to the backend.
        self._topics = backend.topics
        self._on_close = on_close
        self._serializer = serializer
        self._tombstones = tombstones
        self._default_timeout_ms = config.delivery_timeout_ms + DELIVERY_GRACE_MS

    def __repr__(self) -> str:
        return repr(self._backend)

    def __enter__(self) -> Self:
        forks.notice()
        self._backend.check_open()
        return self

    def __exit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        try:
            self.close()
        except Exception as error:
            if exception is None:
                raise
            attach(exception, error)  # keep the user's exception as the primary one

    # -- sending ---------------------------------------------------------------------------------------------

    @overload
    def send[K, V](
        self,
        topic: TopicInfo[K, V],
        value: V | None = None,
        key: K | None = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        timestamp: int | datetime | None = None,
    ) -> SendFuture: ...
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
    ) -> SendFuture: ...
    def send(
        self,
        topic: str | Handle,
        value: Any = None,
        key: Any = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        timestamp: int | datetime | None = None,
        on_delivery: None = None,
    ) -> SendFuture:
        """Send a record asynchronously and return a future for its result.

        The record is added to its partition's current batch. The batch is sent when it is full, when
        `linger_ms` expires, or when you call `flush()` or wait for the future. If `buffer_memory` is used up,
        the call blocks for up to `max_block_ms`.

        If this method raises one of the errors below, the record was not sent. Later failures are reported by
        the future or, if you never read it, by `flush()` and `close()`.

        Args:
            topic: The name of the topic, or a declared topic, whose formats apply where no serializer is set.
            value: The value, as bytes or any object that `value_serializer` accepts. None is a tombstone.
            key: The key, as bytes or any object that `key_serializer` accepts. None means no key.
            headers: A dict or `(name, value)` pairs. Each value is bytes, None, or a string to send as UTF-8.
            partition: The partition to write to. By default the partitioner chooses.
            timestamp: An aware `datetime`, or milliseconds since the epoch. Defaults to the current time.
                Retention counts from it, and a warning is logged if it has already expired.
            on_delivery: Not supported; any value but None raises an error. Use
                `send(...).add_done_callback(callback)` instead.

        Returns:
            A future that resolves to the record's `RecordMetadata`.

        Raises:
            UnknownTopicOrPartitionError: The topic or partition does not exist.
            SerializationError: The key, value or headers cannot be serialized, or a declared topic could not
                read them.
            InvalidTimestampError: The timestamp is invalid or outside the range that the topic accepts.
            RecordTooLargeError: The record is larger than `max_request_size`.
            BufferExhaustedError: The buffer was still full after `max_block_ms`.
            IllegalStateError: The producer has a `transactional_id` and no transaction is open.
            ClosedError: The producer or the cluster is closed.

        Example:
            ```python
            future = producer.send("orders", b"2 coffees", key=b"alice", headers=[("source", b"web")])
            metadata = future.result()  # blocks until the record is written
            ```
        """
        if on_delivery is not None:
            raise unknown_argument(self.send, {"on_delivery": on_delivery})
        if not is_current[0]:
            forks.notice()
        serializer = self._serializer
        if type(topic) is not str:
            formats, name, key_of, value_of = serializer.shortcut
            is_simple = headers is None and partition is None and timestamp is None
            if is_simple and getattr(topic, "_formats", None) is formats:
                # With a name and bytes, the C extension does the rest.
                key = key if key_of is None else key_of(key)
                return _send(self, name, value if value_of is None else value_of(value), key)
            topic, serializer = serializer.for_topic(topic)
        try:
            buffer = self._topics[topic]
            is_known = buffer.image is buffer.images.get(topic)
        except KeyError, TypeError:
            is_known = False
        if not is_known:
            buffer = self._backend.buffer_of(topic)
        key_data: Any = key
        data: Any = value
        if serializer.converts:
            key_data, data, headers = serializer.serialize(topic, key, value, headers)
        if type(data) is not bytes and data is not None:
            data = to_bytes(data, "value_serializer")
        if type(key_data) is not bytes and key_data is not None:
            key_data = to_bytes(key_data, "key_serializer")
        checked = () if headers is None else check_headers(headers)
        try:
            partition, timestamp, size = buffer.checked(
                key_data, data, checked, partition, timestamp, self._tombstones
            )
        except REJECTIONS:
            self._backend.traffic.rejected(topic, 1)
            raise
        if size <= buffer.gate.record_bytes_max and not (watchers and watchers.get(topic)):
            batch = buffer.batches[partition]
            if batch is not None and (total := batch.size_bytes + size) < batch.size_limit:
                batch.size_bytes = total
                if checked:
                    batch.has_headers = True
                future = SendFuture(batch, len(batch.tail), key_data, data, timestamp, checked)
                # Append unless the batch is closed (`append` returns None). No other thread can close it
                # between the check and the append; see `producer_batch`.
                if (batch.is_closed or batch.tail.append(future)) is None:  # type: ignore[func-returns-value]
                    return future
        return send_record(self._sender(), buffer, partition, key_data, data, checked, timestamp, size)

    def _sender(self) -> ProducerBackend:
        """Return the backend for a send. Raise IllegalStateError in a `transact` function."""
        if not self._is_internal:
            check_outside_function("a producer's send", WRITE_ADVICE)
        return self._backend

    @overload
    def send_many[K, V](
        self, topic: TopicInfo[K, V], items: Iterable[tuple[K | None, V | None] | RecordLike[K, V]]
    ) -> SentMany: ...
    @overload
    def send_many(
        self,
        topic: str,
        items: Iterable[tuple[K_contra | None, V_contra | None] | RecordLike[K_contra, V_contra]],
    ) -> SentMany: ...
    def send_many(self, topic: str | Handle, items: Iterable[Any]) -> SentMany:
        """Send many records in one call, which is several times faster than calling `send()` for each.

        This method raises the same errors as `send()`. If it does, records before the offending one may
        already have been sent.

        Args:
            topic: The name of the topic, or a declared topic, whose formats apply where no serializer is set.
            items: `(key, value)` pairs or `Record` objects. A `Record` supplies its key, value, headers,
                timestamp and partition.

        Returns:
            A sequence of futures in the order of `items`. Its `result()` method waits for all of them.

        Example:
            ```python
            sent = producer.send_many("orders", [(b"alice", b"2 coffees"), (b"bob", b"1 tea")])
            offsets = [metadata.offset for metadata in sent.result()]
            ```
        """
        forks.notice()
        self._sender().check_open()
        listed: list[Any] = items if isinstance(items, list) else list(items)
        columns = split_items(listed)
        name, serializer = self._serializer.for_topic(topic)
        if columns is None or serializer.adds_headers:
            return self._send_mixed(topic, listed)
        keys, values, are_bytes = columns
        if serializer.converts:
            self._backend.buffer_of(name)  # a missing topic must not get a subject
            keys, values = serializer.columns(name, keys, values)
        if not are_bytes or serializer.converts:
            keys, values = checked_columns(keys, values)
        buffer = self._backend.buffer_of(name)
        records = Outgoing(keys, values, buffer.wall_ns() // 1_000_000)
        self._tombstones.check_all(buffer, records, None)
        return send_outgoing(self._backend, name, records, None)

    def send_columns(
        self,
        topic: str | Handle,
        values: Sequence[bytes | None],
        keys: Sequence[bytes | None] | None = None,
        *,
        timestamps: int | datetime | Sequence[int | datetime] | None = None,
        headers: Sequence[HeadersLike] | None = None,
        partition: int | None = None,
    ) -> SentMany:
        """Send many records given as columns, which is much faster than `send_many()`.

        Serializers are not applied. The columns are validated first, so nothing is sent if one of the errors
        below is raised for them. Other errors behave as in `send_many()`.

        Args:
            topic: The name of the topic, or a declared topic, whose formats must be able to read the bytes.
            values: The value of each record, as bytes or None.
            keys: The key of each record, as bytes or None. By default no record has a key.
            timestamps: One timestamp for all records or one per record, as for `send()`.
            headers: The headers of each record, as for `send()`.
            partition: The partition for all records. By default the partitioner chooses for each record.

        Returns:
            A sequence of futures in the order of `values`. Its `result()` method waits for all of them.

        Raises:
            SerializationError: A column or one of its elements has the wrong type.
            ConfigError: The columns differ in length.
            InvalidTimestampError: A timestamp is invalid or outside the range that the topic accepts.

        Example:
            ```python
            producer.send_columns("totals", values=[b"12", b"7"], keys=[b"alice", b"bob"])
            ```
        """
        forks.notice()
        backend = self._sender()
        name = name_of(topic)
        buffer = backend.buffer_of(name)
        try:
            records = checked_outgoing(buffer, values, keys, timestamps, headers)
        except REJECTIONS:
            backend.traffic.rejected(name, len(values))
            raise
        self._tombstones.check_all(buffer, records, partition)
        if name is not topic:
            self._serializer.check_bytes(topic, records)
        return send_outgoing(backend, name, records, partition)

    def _send_mixed(self, topic: Any, items: list[Any]) -> SentMany:
        futures: list[SendFuture] = []
        for item in items:
            if isinstance(item, tuple):
                key, value = item
                futures.append(_send(self, topic, value, key))
            else:
                futures.append(
                    _send(
                        self,
                        topic,
                        item.value,
                        item.key,
                        headers=getattr(item, "headers", None) or None,
                        partition=None if getattr(item, "partition", -1) in (None, -1) else item.partition,
                        timestamp=None if getattr(item, "timestamp", -1) in (None, -1) else item.timestamp,
                    )
                )
        return SentMany([(future.batch, 0, 1) for future in futures], None, futures)

    def flush(self, timeout: Seconds | None = None, **others: NoReturn) -> None:
        """Send all buffered records and block until each one is written or has failed.

        Args:
            timeout: Maximum time to wait, in seconds. Defaults to `delivery_timeout_ms` plus one second.

        Raises:
            DeliveryError: Some records failed, and their errors were not retrieved from their futures.
            StreamlogTimeoutError: Some records were not written in time. They may still be written.
            ClosedError: The producer or the cluster is closed.
        """
        if others:
            raise unknown_argument(self.flush, others)
        forks.notice()
        self._backend.check_open()
        self._backend.flush(milliseconds("flush", timeout, self._default_timeout_ms))

    def close(self, timeout: Seconds | None = None, **others: NoReturn) -> None:
        """Abort any open transaction, flush buffered records and close the producer.

        The producer is closed even if one of the errors below is raised. Closing it again has no effect,
        unless the first call was interrupted (by Ctrl-C, for example), in which case closing resumes. If a
        signal handler calls this method while the same thread is inside a producer operation, the producer
        closes when that operation finishes. If another thread is closing the producer, this call waits for it.

        Args:
            timeout: Maximum time to wait, in seconds. Defaults to `delivery_timeout_ms` plus one second.

        Raises:
            DeliveryError: Some records failed, and their errors were not retrieved from their futures.
            StreamlogTimeoutError: Some records were not written in time.
        """
        if others:
            raise unknown_argument(self.close, others)
        forks.notice()
        backend = self._backend
        timeout_ms = milliseconds("close", timeout, self._default_timeout_ms)
        if backend.is_foreign:
            # In a forked child, skip the lock, which a thread of the parent may have held.
            backend.is_closed = True
            return
        if backend.is_closed and not backend.closing.is_running:
            return
        if not backend.after_own_step(partial(self.close, timeout)):
            backend.closing.run(partial(self._close, timeout, timeout_ms), timeout_ms)

    def _close(self, timeout: Seconds | None, timeout_ms: int) -> None:
        backend = self._backend
        if backend.is_closed:
            return
        try:
            try:
                if backend.transactions is not None:
                    backend.transactions.end_all(timeout)
            except StreamlogError:
                backend.close(timeout_ms)
                raise
            backend.close(timeout_ms)
        finally:
            if self._backend.is_closed:
                self._on_close(self)
                backend.expired.report()

    def transaction(self, consumer: Consumer | None = None) -> Transaction:
        """Create a transaction for use in a `with` statement.

        The transaction begins when the block is entered. It is committed when the block ends and aborted if
        the block raises an exception. The producer must have a `transactional_id`.

        If another thread has a transaction open, entering the block waits for it, for up to `max_block_ms`.
        While a transaction is open, it includes the records that any thread sends with this producer.

        Args:
            consumer: A consumer whose offsets are committed atomically with the records, for exactly-once
                processing. If the transaction is aborted, the consumer rewinds so that it returns its
                uncommitted records again. It must belong to a group and have `enable_auto_commit=False`.

        Returns:
            A transaction that has not begun yet.

        Raises:
            IllegalStateError: The producer has no `transactional_id` or, on entering the block, the same
                thread has a transaction open.
            ProducerBusyError: On entering the block, the wait for other threads exceeded `max_block_ms`.
            ClosedError: The producer was closed before the block ended, so nothing was committed.
            ConfigError: The consumer has no group or has auto-commit enabled.
            ProducerFencedError: On entering the block, a newer producer has the same `transactional_id`.

        Example:
            ```python
            with cluster.producer(transactional_id="t-1") as producer:
                with producer.transaction(consumer):
                    for record in consumer.poll():
                        producer.send("shouted", record.value.upper())
            ```
        """
        transactions = self._backend.transactions
        if transactions is None:
            raise not_transactional_error()
        return transactions.transaction(consumer, self._lifeline)

    @property
    def config(self) -> ProducerConfig:
        """The producer's configuration."""
        return self._backend.config

    @property
    def pending_records(self) -> int:
        """The number of accepted records that are not yet known to be written or to have failed."""
        forks.notice()
        return self._backend.pending_records

    def partitions_for(self, topic: str | Handle) -> list[int]:
        """Return the partition numbers of a topic.

        Args:
            topic: The name of the topic.

        Returns:
            The partition numbers in ascending order.

        Raises:
            UnknownTopicOrPartitionError: The topic does not exist.
        """
        forks.notice()
        return list(range(self._backend.partition_count(name_of(topic))))


def not_transactional_error() -> IllegalStateError:
    """Return the error for calling `transaction()` on a producer without a `transactional_id`."""
    return IllegalStateError(
        'this producer has no transactional_id; create one with `cluster.producer(transactional_id="t-1")`'
    )


def backend_of(producer: Producer) -> ProducerBackend:
    """Return a producer's backend, for use by other parts of the library."""
    return producer._backend


def record_serializer_of(producer: Producer) -> RecordSerializer:
    """Return a producer's serializer."""
    return producer._serializer


def tombstones_of(producer: Producer) -> TombstoneCheck:
    """Return a producer's check of its tombstones."""
    return producer._tombstones


def mark_internal(producer: Producer) -> Producer:
    """Mark and return a producer that only streamlog calls. Tracing ignores it."""
    producer._is_internal = True
    return producer


def is_internal(producer: object) -> bool:
    """Return whether `mark_internal` has marked a producer."""
    return isinstance(producer, Producer) and producer._is_internal


def known_topics(producer: Producer) -> list[str]:
    """Return the topics to which an application's producer can send without its backend."""
    return [] if producer._is_internal else list(producer._topics)


def closes_later(producers: Iterable[Producer], close: Callable[[], None]) -> bool:
    """Postpone `close` if it is called by a signal handler or finalizer that has interrupted one of the producers.

    Return whether it was postponed. If so, it runs when the interrupted operation ends.
    """
    return any(producer._backend.after_own_step(close) for producer in producers)


def detach_after_fork(producer: Producer) -> None:
    """Detach a forked child's producer from the open batches, which belong to the parent."""
    producer._topics = {}


def survives_fork(producer: Producer) -> bool:
    """Return whether a producer of a shared directory can continue in a forked child, with a new backend."""
    backend = producer._backend
    return not (backend.is_closed or backend.transactions is not None or getattr(backend, "is_in_loop", True))


def replace_backend(producer: Producer, backend: ProducerBackend) -> None:
    """Give a forked child's producer another backend."""
    producer._backend = backend
    producer._topics = backend.topics


if speedups is not None:
    # The C version handles a record that joins an open batch, and calls the Python method for all others.
    Producer.send = speedups.sender(  # type: ignore[method-assign]
        Producer, TopicBuffer, ProducerBatch, Gate, SendFuture, SystemClock.wall_ns, watchers
    )
_send: Final[Callable[..., SendFuture]] = Producer.send
"""`Producer.send` as it is before tracing wraps it. Internal calls use this, so that no record is traced twice."""
