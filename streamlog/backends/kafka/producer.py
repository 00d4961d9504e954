"""The producer backend for a Kafka cluster. librdkafka does the batching and sending.

    Producer.send --buffer_of, append--> librdkafka's queue --linger, batch, compress, retry--> brokers
    delivery reports --producer's thread--> futures, callbacks

streamlog chooses the partition, not librdkafka, so that a key maps to the same partition on an embedded
cluster and on Kafka. Partition counts are cached, so partitions that another client adds are noticed after
`METADATA_MS`. Code that runs in an event loop never queries a broker or blocks; the caller looks the topic up
first (see `LoopBackend`).

Invariant: only the producer's thread polls librdkafka, so callbacks run there, in order per partition.

Sources: librdkafka, INTRODUCTION.md (producer); KIP-794 (records without a key stick to one partition for a
batch's worth of bytes).
"""

import sys
from collections.abc import Callable, Sequence
from itertools import repeat
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException

from streamlog.backends.kafka.delivery import Delivery
from streamlog.backends.kafka.failures import kafka_error_of
from streamlog.backends.kafka.handles import Producer as Librdkafka
from streamlog.backends.kafka.options import KafkaProducerConfig, producer_options
from streamlog.backends.kafka.own_commits import WrittenRow
from streamlog.client.handles import declared_tables
from streamlog.client.metrics import ProducerTraffic
from streamlog.client.producing import write_hooks
from streamlog.client.producing.callbacks import DeliveryCallbacks
from streamlog.client.producing.checks import check_size
from streamlog.client.producing.exclusion import Exclusion
from streamlog.client.producing.expiry import ExpiredRecords
from streamlog.client.producing.failures import FailedBatches
from streamlog.client.producing.gate import Gate
from streamlog.client.producing.outgoing import RECORD_OVERHEAD_BYTES, Outgoing
from streamlog.client.producing.partitioner import Crc32Partitioner, Murmur2Partitioner
from streamlog.client.producing.producer_batch import SendFuture, SentMany
from streamlog.client.producing.topic_buffer import TopicBuffer
from streamlog.client.timeouts import DELIVERY_GRACE_MS, milliseconds
from streamlog.config import TopicConfig
from streamlog.core.cluster.topic_changes import validate_topic_name
from streamlog.errors import (
    BufferExhaustedError,
    ClosedError,
    InvalidTimestampError,
    StreamlogError,
    StreamlogTimeoutError,
    TopicAuthorizationError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import Headers
from streamlog.runtime import ERROR, Logger, Service, may_be_interrupt
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.transactions.backend import TransactionBackend
lazy from streamlog.config.durations import Seconds
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.runtime import Runtime

PURGED: Final = (KafkaError._PURGE_QUEUE, KafkaError._PURGE_INFLIGHT)
METADATA_MS: Final = 300_000
PROPAGATION_MS: Final = 5_000
"""For this long after a topic was created or expanded, some brokers may not know of the change."""
SERVE_SECONDS: Final = 0.001
SERVE_SECONDS_MAX: Final = 0.032
FLUSH_SECONDS: Final = 0.05
PRODUCE_RETRY_MS: Final = 5
STICKY_MS: Final = 10
"""The minimum time that keyless records stick to a partition, like `sticky.partitioning.linger.ms`."""
RECORDS_MAX: Final = "queue.buffering.max.messages"
SPARE_KBYTES: Final = 4 * 1024
"""The capacity that librdkafka's queue has beyond `buffer_memory` in an event loop.

Once a record or a chunk of `send_many` has passed the check for free space, all of it must fit.
"""


class Placement(TopicBuffer):
    """Chooses partitions for one topic's records. Unlike its base class, it never holds an open batch."""

    __slots__ = ("clock", "hashes_keys", "keyless_bytes", "seen_ms", "since_ms", "sticky_ms", "version")

    def __init__(
        self,
        image: TopicImage,
        version: int,
        config: KafkaProducerConfig,
        topic: TopicConfig,
        runtime: Runtime,
        expired: ExpiredRecords,
    ) -> None:
        """Initialize the placement. `version` is `Connection.version` at the time of the lookup."""
        super().__init__(
            image,
            {image.name: image},
            config,
            topic,
            runtime.random,
            Gate(config.max_request_size),
            runtime.clock.wall_ns,
            expired,
        )
        self.clock = runtime.clock
        self.version = version
        self.seen_ms = self.since_ms = self.clock.monotonic_ms()
        self.keyless_bytes = 0
        self.sticky_ms = max(config.linger_ms, STICKY_MS)
        self.hashes_keys = isinstance(self.partitioner, (Crc32Partitioner, Murmur2Partitioner))
        self.place = self._place

    def is_stale(self, now_ms: int, version: int) -> bool:
        """Return whether the cached metadata may be out of date."""
        return version != self.version or now_ms - self.seen_ms >= METADATA_MS

    def _place(self, key: bytes | None, value: bytes | None) -> int:
        """Choose a partition. Unless the key determines it, switch after a batch's worth of bytes."""
        partition = self.partitioner.one(key, self.count, value)
        if key is not None and self.hashes_keys:
            return partition
        now_ms = self.clock.monotonic_ms()
        self.keyless_bytes += RECORD_OVERHEAD_BYTES + len(key or b"") + len(value or b"")
        if self.keyless_bytes >= self.batch_bytes or now_ms - self.since_ms >= self.sticky_ms:
            self.partitioner.on_batch_closed(partition)
            self.keyless_bytes, self.since_ms = 0, now_ms
        return partition

    def checked_timestamp(self, timestamp: object, count: int = 1, column: list[int] | None = None) -> int:
        if type(timestamp) is int and timestamp == 0:
            raise InvalidTimestampError(
                "invalid timestamp=0: expected at least 1, because librdkafka treats 0 as the current time",
                timestamp=0,
            )
        return super().checked_timestamp(timestamp, count, column)


class KafkaProducer:
    """The producer backend for a Kafka cluster."""

    timestamp_ms_min = 1

    def __init__(
        self, connection: Connection, config: KafkaProducerConfig, loop: CallersLoop | None = None
    ) -> None:
        """Create the backend. `loop` is the caller's event loop, which must never be blocked."""
        self.config = self.given_config = config
        self.is_in_loop = loop is not None
        self.topics: dict[str, TopicBuffer] = {}  # stays empty, so `send` always calls `append`
        self.in_flight: dict[Delivery, None] = {}
        self.buffered_bytes = 0
        self.records_failed = 0
        self.is_closed = False
        self.fatal: StreamlogError | None = None
        """The fatal error, if any: a newer producer fenced this one, or its sequence numbers have a gap."""
        self._connection = connection
        self._loop = loop
        self._runtime = runtime = connection.runtime
        self.clock = runtime.clock
        self._default_timeout_ms = config.delivery_timeout_ms + DELIVERY_GRACE_MS
        self._placements: dict[str, Placement] = {}
        self._awaited: dict[Delivery, None] = {}
        """The deliveries that a caller is waiting for. While there are any, records do not linger."""
        self._failed = FailedBatches()
        self.expired = ExpiredRecords(self._options_unless_in_loop)
        self._serve_seconds = SERVE_SECONDS
        self._service_thread: int | None = None  # the ID of the producer's thread
        self._is_idle = True
        """Whether the producer's thread is idle. `append` only needs to wake it in that case."""
        self.lock = runtime.turn_lock()
        self._service = Service(runtime, "streamlog-producer", self._serve)
        self.callbacks = DeliveryCallbacks(self.lock, self._service, runtime)
        self.closing = Exclusion(runtime, self.callbacks, "closing the producer")
        self.traffic = ProducerTraffic(connection.metrics, self, self.clock.monotonic_ms())
        self._records_max = sys.maxsize
        self.librdkafka = self.make_client()

    def make_client(self) -> Librdkafka:
        options, overrides = producer_options(self.config), self.config.librdkafka
        if self._loop is not None:
            # librdkafka would reject records beyond its limits. Callers wait instead; see `is_full`.
            options = {
                **options, "queue.buffering.max.kbytes": self.config.buffer_memory // 1024 + SPARE_KBYTES
            }  # fmt: skip
            configured: Any = self._connection.user_option(RECORDS_MAX, overrides)
            self._records_max = int(configured or 0) or sys.maxsize
            overrides = {**overrides, RECORDS_MAX: 0}
        return self._connection.create_client(Librdkafka, options, overrides, self._on_error)

    def __repr__(self) -> str:
        state = "closed" if self.is_closed else f"{len(self.in_flight)} records in flight"
        return f"<KafkaProducer acks={'all' if self.config.acks == -1 else self.config.acks} {state}>"

    @property
    def transactions(self) -> TransactionBackend | None:
        return None

    @property
    def is_foreign(self) -> bool:
        return self._connection.is_foreign

    @property
    def pending_records(self) -> int:
        return len(self.in_flight)

    @property
    def _is_called_by_loop(self) -> bool:
        return self._loop is not None and self._loop.is_running()

    def check_open(self) -> None:
        if self.is_closed:
            raise ClosedError("this producer is closed; create a new one with cluster.producer(...)")
        self._connection.check_usable()

    # -- topics ----------------------------------------------------------------------------------------------

    def partition_count(self, topic: str) -> int:
        return len(self._connection.topic(topic).partitions)

    def buffer_of(self, topic: str) -> Placement:
        if write_hooks.guard is not None:
            write_hooks.guard(self._connection.directory, topic)
        if self._cannot_send:
            self.check_sending()
        now_ms = self.clock.monotonic_ms()
        placement = self._placements.get(topic) if type(topic) is str else None
        if placement is None or placement.is_stale(now_ms, self._connection.version):
            return self._look_up(topic, now_ms)
        return placement

    @property
    def _cannot_send(self) -> bool:
        """Whether sending is currently impossible. A fork closes the connection in the child."""
        return self.is_closed or self._connection.closed

    def check_sending(self) -> None:
        self.check_open()

    def _look_up(self, topic: str, now_ms: int) -> Placement:
        """Refresh a topic's placement. May raise UnknownTopicOrPartitionError or InvalidTopicError."""
        before = self._placements.get(topic) if type(topic) is str else None
        if before is not None and self._is_called_by_loop:
            return before  # `needs_topic` has already checked its age
        validate_topic_name(topic)
        try:
            image, version = self._connection.topic(topic), self._connection.version
        except UnknownTopicOrPartitionError:
            self._placements.pop(topic, None)  # it may be created again with fewer partitions
            raise
        if before is not None and before.count == len(image.partitions) and before.version == version:
            before.seen_ms = now_ms
            return before
        placement = Placement(
            image, version, self.config, self._options_of(topic), self._runtime, self.expired
        )
        self._placements[topic] = placement
        return placement

    def _options_of(self, topic: str) -> TopicConfig:
        try:
            return self._connection.topic_config(topic)
        except TopicAuthorizationError:
            # Permission to write does not imply DescribeConfigs. The brokers enforce the limits anyway.
            return TopicConfig()

    def _options_unless_in_loop(self, topic: str) -> TopicConfig | None:
        return None if self._is_called_by_loop else self._options_of(topic)

    def needs_topic(self, topic: str) -> bool:
        placement = self._placements.get(topic) if type(topic) is str else None
        return placement is None or placement.is_stale(self.clock.monotonic_ms(), self._connection.version)

    def look_up(self, topic: str) -> None:
        before = self._placements.get(topic) if type(topic) is str else None
        placement = self._look_up(topic, self.clock.monotonic_ms())
        if before is not None and before.count < placement.count:
            self._wait_for_partitions(topic, placement.count)

    def _wait_for_partitions(self, topic: str, count: int) -> None:
        """Refresh librdkafka's metadata too, because it rejects partitions that it does not know."""
        deadline_ms = self.clock.monotonic_ms() + self.config.max_block_ms
        while self.clock.monotonic_ms() < deadline_ms:
            try:
                seen = self.librdkafka.list_topics(topic, self._connection.request_seconds)
            except KafkaException as error:
                raise self._connection.translated(error, f"topic {topic!r} could not be looked up") from error
            if len(seen.topics[topic].partitions) >= count:
                return
            self._runtime.waiter().wait(PRODUCE_RETRY_MS)

    # -- sending ---------------------------------------------------------------------------------------------

    def append(
        self,
        buffer: TopicBuffer,
        partition: int,
        key: bytes | None,
        value: bytes | None,
        headers: Headers,
        timestamp: int,
        size_bytes: int,
    ) -> SendFuture:
        topic = buffer.image.name
        if size_bytes > self.config.max_request_size:
            check_size(size_bytes, self.config.max_request_size, topic)
        delivery = Delivery(self, topic, partition, key, value, headers, timestamp, size_bytes)
        self.in_flight[delivery] = None
        try:
            self._produce(delivery)
        except BaseException:
            self.in_flight.pop(delivery, None)
            raise
        self.buffered_bytes += size_bytes
        if self._is_idle:
            self._service.wake()
        return SendFuture(delivery, 0)

    def append_columns(self, topic: str, records: Outgoing, partition: int | None) -> SentMany:
        """Send columns as individual records, because librdkafka accepts nothing else."""
        buffer = self.buffer_of(topic)
        if partition is not None:
            buffer.checked_partition(partition)
        keys, values, times, headers = records
        if isinstance(times, int):
            times = [times] * len(values)
        columns = zip(keys, values, headers or repeat(()), times, records.sizes(), strict=False)
        futures = []
        for key, value, record_headers, timestamp, size_bytes in columns:
            chosen = buffer.place(key, value) if partition is None else partition
            futures.append(self.append(buffer, chosen, key, value, record_headers, timestamp, size_bytes))
        return SentMany([(future.batch, 0, 1) for future in futures], None, futures)

    def _produce(self, delivery: Delivery) -> None:
        """Put a record into librdkafka's queue, waiting for free space if necessary."""
        options: dict[str, Any] = {"on_delivery": delivery.delivered, "timestamp": delivery.timestamp}
        if delivery.headers:
            options["headers"] = list(delivery.headers)
        topic, partition = delivery.topic, delivery.partition
        deadline_ms = 0
        while True:
            try:
                self.librdkafka.produce(topic, delivery.value, delivery.key, partition, **options)
                return
            except (BufferError, KafkaException) as error:
                now_ms = self.clock.monotonic_ms()
                deadline_ms = deadline_ms or now_ms + self.config.max_block_ms
                self._wait_before_retry(error, delivery, now_ms >= deadline_ms or self._is_called_by_loop)

    def _wait_before_retry(self, error: Exception, delivery: Delivery, is_expired: bool) -> None:
        """Handle a record that librdkafka rejected, and return when it is worth retrying.

        Raises BufferExhaustedError if the queue stayed full, or else the translated error.
        """
        if isinstance(error, KafkaException):
            topic, partition = delivery.topic, delivery.partition
            context = f"the record could not be sent to {topic}-{partition}"
            rejection = self._connection.translated(error, context, topic=topic, partition=partition)
            if is_expired or not isinstance(rejection, UnknownTopicOrPartitionError):
                raise rejection from error
            now_ms = self.clock.monotonic_ms()
            known = self._placements.get(topic)
            if known is None or now_ms - known.seen_ms >= PROPAGATION_MS:
                self._look_up(topic, now_ms)  # raises if the topic was deleted
            try:
                # Partitions were added since librdkafka last fetched metadata, so refresh it.
                self.librdkafka.list_topics(topic, self._connection.request_seconds)
            except KafkaException as failure:
                raise self._connection.translated(failure, context, topic=topic) from failure
        elif is_expired:
            raise BufferExhaustedError(
                f"the producer's buffer is full: {len(self.in_flight) - 1} records are waiting to be written, more than "
                f"buffer_memory={self.config.buffer_memory} holds, and no space was freed within "
                f"max_block_ms={self.config.max_block_ms}",
                buffered_bytes=self.buffered_bytes,
                allowed_bytes=self.config.buffer_memory,
            ) from error
        self._service.wake()
        self._runtime.waiter().wait(PRODUCE_RETRY_MS)

    @property
    def is_full(self) -> bool:
        return self.buffered_bytes > self.config.buffer_memory or len(self.in_flight) >= self._records_max

    def oldest(self) -> Delivery | None:
        while True:
            try:
                delivery = next(iter(self.in_flight), None)
            except RuntimeError:
                continue  # a delivery report changed the dict between iter() and next()
            return None if delivery is None or delivery.is_settled else delivery

    # -- waiting ---------------------------------------------------------------------------------------------

    def flush(self, timeout_ms: int) -> None:
        self._wait_for(list(self.in_flight), timeout_ms)
        self._failed.raise_unreported()

    def await_batch(self, batch: Any, timeout: Seconds | None) -> None:
        self.await_batches((batch,), timeout)

    def await_batches(self, batches: Sequence[Any], timeout: Seconds | None) -> None:
        if self._loop is not None:
            self._loop.refuse_waiting(batches)
        self._wait_for(batches, milliseconds("result", timeout, self._default_timeout_ms))

    def _wait_for(self, deliveries: Sequence[Delivery], timeout_ms: int) -> None:
        """Send lingering records now and wait for every delivery. May raise StreamlogTimeoutError."""
        clock = self.clock
        deadline_ms = clock.monotonic_ms() + timeout_ms
        waiter = self._runtime.waiter()
        unsettled = [delivery for delivery in deliveries if not delivery.is_settled]
        if unsettled and self.is_foreign:
            self._connection.check_usable()  # only the parent receives the results
        for delivery in unsettled:
            self._awaited[delivery] = None
        self._service.wake()
        # Wait for the last record first, because most others are settled by then. In forward order, this
        # thread would wake up for every record and contend with the thread that handles delivery reports.
        for delivery in reversed(unsettled):
            if delivery.is_settled:
                continue
            with self.lock:
                delivery.waiters = [*(delivery.waiters or ()), waiter]
            # A callback runs in the only thread that polls librdkafka, so it must poll while it waits.
            is_service_thread = self._service_thread == self._runtime.caller()
            while not delivery.is_settled:
                left_ms = deadline_ms - clock.monotonic_ms()
                if left_ms <= 0:
                    raise delivery.not_written_within(timeout_ms)
                if is_service_thread:
                    self.take_reports()
                else:
                    waiter.wait(left_ms)

    def end_linger(self, batch: Any) -> None:
        self._awaited[batch] = None
        self._service.wake()

    # -- the producer's thread -------------------------------------------------------------------------------

    def _serve(self, now_ms: int) -> int | None:
        """Handle delivery reports and run callbacks. Return `now_ms` to run again, or None when idle."""
        self._service_thread = self._runtime.caller()
        self._is_idle = False
        self.take_reports()
        for delivery in list(self._awaited):
            if delivery.is_settled:
                self._awaited.pop(delivery, None)
        self.callbacks.run()
        self._is_idle = True  # set before the check, so that a later `append` wakes this thread
        if self.in_flight or self.callbacks.waiting:
            self._is_idle = False
            return now_ms
        return None

    def take_reports(self) -> None:
        if self._awaited and not self._has_failed:
            self._run_callbacks(self.librdkafka.flush, FLUSH_SECONDS)  # flushing disables lingering
        else:
            served = self._run_callbacks(self.librdkafka.poll, self._serve_seconds)
            longer = min(2 * self._serve_seconds, SERVE_SECONDS_MAX)
            self._serve_seconds = SERVE_SECONDS if served else longer

    def _run_callbacks(self, serve: Callable[[float], int], seconds: float) -> int:
        """Let librdkafka run pending callbacks: delivery reports and the user's `stats_cb`, `error_cb`."""
        try:
            return serve(seconds)
        except KafkaException as error:
            self._on_error(kafka_error_of(error))
        except BaseException as error:
            if may_be_interrupt(error):
                raise
            Logger("streamlog.producer").log(
                ERROR, "a librdkafka callback raised an exception", exc_info=error
            )
        return 0

    def on_delivered(self, delivery: Delivery, error: KafkaError | None) -> None:
        if error is not None:
            delivery.error = self._failure(delivery, error)
            if isinstance(delivery.error, UnknownTopicOrPartitionError):
                self._placements.pop(delivery.topic, None)  # the next send looks it up and fails fast
            self.records_failed += 1
        elif delivery.topic in declared_tables and delivery.key is not None:
            self._note_row((delivery.topic, delivery.partition, delivery.offset, delivery.key))
        with self.lock:
            delivery.is_settled = True
            if error is not None and self._is_reported(error):
                self._failed.add(delivery)
            waiters = delivery.waiters or ()
        self.in_flight.pop(delivery, None)
        self.buffered_bytes -= delivery.size_bytes
        for waiter in waiters:
            waiter.set()
        settled: Any = delivery
        self.traffic.settled(settled)

    def _note_row(self, row: WrittenRow) -> None:
        self._connection.own_commits.add_rows([row])

    def _on_error(self, error: KafkaError) -> None:
        """Record a fatal error. librdkafka reports it before the records that fail because of it."""
        if error.fatal():
            self.fatal = self._connection.translated(
                error, "this producer had a fatal error; close it and create a new one"
            )

    def _is_reported(self, error: KafkaError) -> bool:
        """Return whether `flush` raises this error if the record's future has not reported it."""
        return True

    def _failure(self, delivery: Delivery, error: KafkaError) -> StreamlogError:
        if self.fatal is not None and error.code() == KafkaError._PURGE_QUEUE:
            return self.fatal
        if self.fatal is not None and error.code() == KafkaError._PURGE_INFLIGHT:
            return type(self.fatal)(str(self.fatal), **{**self.fatal.facts, "indefinite": True})
        context = f"the record for {delivery.topic}-{delivery.partition} was not written"
        return self._connection.translated(error, context, topic=delivery.topic, partition=delivery.partition)

    # -- closing ---------------------------------------------------------------------------------------------

    def after_own_step(self, call: Callable[[], None]) -> bool:
        return False  # another thread polls librdkafka, so waiting here blocks nothing

    def close(self, timeout_ms: int) -> None:
        """Flush and close. Records that are not written in time are purged, and their futures fail."""
        with self.lock:
            if self.is_closed:
                return
            self.is_closed = True
        try:
            self._connection.check_usable()
            self.flush(timeout_ms)
        except StreamlogError as error:
            if isinstance(error, StreamlogTimeoutError):
                self.librdkafka.purge()
            self._end()
            raise
        except BaseException:
            self.is_closed = False  # interrupted; the next `close` continues
            raise
        self._end()

    @property
    def _has_failed(self) -> bool:
        """Whether the librdkafka client has failed permanently."""
        return self.fatal is not None

    def _end(self) -> None:
        self._service.stop()
        if not self._connection.is_foreign and not self._has_failed:
            # A failed client is skipped, because it would warn about a transaction that is already aborted.
            self._run_callbacks(self.librdkafka.poll, 0)  # collects the reports of purged records
            self._connection.close_client(self.librdkafka)
        self.callbacks.close()
        self.traffic.close()
