"""The interface between `Producer` and the backends that send its records.

    Producer --validated records--> ProducerBackend <--await_batch, end_linger-- SendFuture

The implementations are `backends.local.accumulator`, for brokers in this process, and
`backends.kafka.producer`, for Apache Kafka through librdkafka.

`Producer` handles arguments, serializers and partitioners. A backend receives serialized records together
with their partition and size.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

lazy from streamlog.client.metrics import ProducerTraffic
lazy from streamlog.client.producing.callbacks import DeliveryCallbacks
lazy from streamlog.client.producing.exclusion import Exclusion
lazy from streamlog.client.producing.expiry import ExpiredRecords
lazy from streamlog.client.producing.outgoing import Outgoing
lazy from streamlog.client.producing.producer_batch import SendFuture, SentMany
lazy from streamlog.client.producing.topic_buffer import TopicBuffer
lazy from streamlog.client.transactions.backend import TransactionBackend
lazy from streamlog.config import ProducerConfig
lazy from streamlog.config.durations import Seconds
lazy from streamlog.record import Headers


class ProducerBackend(Protocol):
    """Backend that sends the records of one producer. Must be thread-safe."""

    topics: "dict[str, TopicBuffer]"
    """Buffers by topic. `Producer.send` looks here for an open batch before it calls `append`."""
    callbacks: "DeliveryCallbacks"
    closing: "Exclusion"
    """Makes a second `Producer.close` wait for the first, whose records would fail if the cluster closed next."""
    expired: "ExpiredRecords"
    traffic: "ProducerTraffic"
    timestamp_ms_min: int
    """The earliest timestamp that a record may have."""
    is_closed: bool

    @property
    def config(self) -> ProducerConfig: ...

    @property
    def given_config(self) -> ProducerConfig:
        """The options as the caller gave them, from which a forked child creates its own backend."""

    @property
    def transactions(self) -> TransactionBackend | None:
        """The transaction backend, or None if the producer has no `transactional_id`."""

    @property
    def is_foreign(self) -> bool:
        """Whether this is a forked child's copy, which must not shut down the parent's resources."""

    @property
    def pending_records(self) -> int: ...

    @property
    def records_failed(self) -> int:
        """The number of records that have failed so far."""

    def check_open(self) -> None:
        """Raise ClosedError if the producer or its cluster is closed."""

    def partition_count(self, topic: str) -> int:
        """Return the topic's number of partitions. Raises UnknownTopicOrPartitionError."""

    def buffer_of(self, topic: str) -> TopicBuffer:
        """Return the topic's buffer, which holds its partitioner and size limits.

        Raises UnknownTopicOrPartitionError, InvalidTopicError or any other error that prevents sending to the
        topic.
        """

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
        """Queue a record for sending.

        If this raises (RecordTooLargeError or BufferExhaustedError, for example), the record was not
        accepted.
        """

    def append_columns(self, topic: str, records: Outgoing, partition: int | None) -> SentMany:
        """Queue many records for sending, all to `partition` or, if it is None, through the partitioner."""

    def end_linger(self, batch: Any) -> None:
        """Ask the producer's background thread to send a batch without waiting for `linger_ms`."""

    def await_batch(self, batch: Any, timeout: Seconds | None) -> None:
        """Send a batch immediately and wait for its delivery result. Raises StreamlogTimeoutError."""

    def await_batches(self, batches: Sequence[Any], timeout: Seconds | None) -> None:
        """Send several batches immediately and wait for their delivery results."""

    def flush(self, timeout_ms: int) -> None:
        """Send all records and wait for their results. Raises DeliveryError for unreported failures."""

    def after_own_step(self, call: Callable[[], None]) -> bool:
        """Defer `call` if the current thread must not block, for example in a signal handler.

        A thread must not block inside a step (an operation that holds the producer's lock) or a broker's turn
        (a round of request processing). It then runs `call` when the step or turn ends, or at program exit.
        In the case of a turn, another thread may take the call first. If the thread holds some other lock, `call`
        runs in a new thread. Return False, without scheduling anything, if the thread may block.
        """

    def close(self, timeout_ms: int) -> None:
        """Flush and shut down, even if flushing raises a StreamlogError.

        If the call is interrupted, calling it again resumes closing.
        """


class LoopBackend(ProducerBackend, Protocol):
    """A backend created in an event loop. `append` never blocks there, so callers check for space first."""

    @property
    def is_full(self) -> bool:
        """Whether the next record must wait for buffer space."""

    def oldest(self) -> Any:
        """Return the batch that will free buffer space next."""

    def check_sending(self) -> None:
        """Raise the errors that `append` would raise, for a record whose sending is deferred."""

    def needs_topic(self, topic: str) -> bool:
        """Return whether `look_up` must be called before sending to the topic."""

    def look_up(self, topic: str) -> None:
        """Look up the topic, creating it if necessary. Must be called outside the loop's thread."""
