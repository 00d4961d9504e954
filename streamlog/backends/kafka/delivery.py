"""The delivery state of a record that was sent to a Kafka cluster.

A `SendFuture` queries a `Delivery` in the same way as it queries a `ProducerBatch` on an embedded cluster.

    producer --produce--> librdkafka's queue --> broker --delivery report--> Delivery.delivered

Invariant: the result is set once and completely before any waiter is notified (`is_settled` is set last).
"""

from typing import Any, ClassVar, Final

import msgspec
lazy from confluent_kafka import KafkaError, Message

from streamlog.client.producing.failures import error_for_record
from streamlog.errors import StreamlogTimeoutError
from streamlog.record import NO_OFFSET, Headers, Record, RecordMetadata

LOG_APPEND_TIME: Final = 2


class Delivery(msgspec.Struct, eq=False):
    """A record that was passed to librdkafka."""

    producer: Any  # a KafkaProducer
    topic: str
    partition: int
    key: bytes | None
    value: bytes | None
    headers: Headers
    timestamp: int
    size_bytes: int
    offset: int = NO_OFFSET
    error: BaseException | None = None
    is_known: bool = False
    """Whether the failure has been reported to the user."""
    is_settled: bool = False
    waiters: Any = None
    callbacks: Any = None
    arrivals: Any = None
    pending: Any = None
    """Set to `self` once the record is written, because the producer metrics read `pending.took_us`."""
    on_done: Any = None
    """Set when a callback is added, but never called: callbacks run after every poll for reports."""
    took_us: int = 0
    record_count: ClassVar[int] = 1
    starts: ClassVar[None] = None

    def __repr__(self) -> str:
        state = "failed" if self.error else "done" if self.is_settled else "sent"
        return f"Delivery({self.topic}-{self.partition}, {state})"

    @property
    def sent_bytes(self) -> int:
        return self.size_bytes

    def delivered(self, error: KafkaError | None, message: Message) -> None:
        """Handle librdkafka's delivery report. This runs in the producer's thread."""
        if error is None:
            offset, (kind, timestamp) = message.offset(), message.timestamp()
            self.offset = NO_OFFSET if offset is None or offset < 0 else offset
            if kind == LOG_APPEND_TIME:
                self.timestamp = timestamp
            self.took_us = int((message.latency() or 0) * 1_000_000)
            self.pending = self
        self.producer.on_delivered(self, error)

    def settle(self) -> bool:
        """Return whether the delivery result is known."""
        return self.is_settled

    def metadata(self, index: int) -> RecordMetadata:
        """Return the record's metadata, or raise the error that prevented it from being written."""
        if self.error is not None:
            batch: Any = self
            error = error_for_record(batch, index)
            self.is_known = True
            raise error
        return RecordMetadata(self.topic, self.partition, self.offset, self.timestamp)

    @property
    def has_unreported_failures(self) -> bool:
        return self.error is not None and not self.is_known

    def unreported_failures(self) -> list[Record]:
        """Return the record in a list if it failed and the failure has not been reported."""
        if not self.has_unreported_failures:
            return []
        return [
            Record(self.topic, self.partition, NO_OFFSET, self.timestamp, self.key, self.value, self.headers)
        ]

    def not_written_within(self, timeout_ms: int) -> StreamlogTimeoutError:
        """Return the error for a caller whose wait has timed out."""
        return StreamlogTimeoutError(
            f"1 record for {self.topic}-{self.partition} was not written within {timeout_ms} ms; "
            "it may still be written",
            topic=self.topic,
            partition=self.partition,
            timeout_ms=timeout_ms,
        )
