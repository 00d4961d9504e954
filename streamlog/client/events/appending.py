"""Build conditional batches, send them to their leaders, and wait for the results.

Where a request can be resent, each append borrows a producer identity that no other append is using. The leader
then recognizes a resent batch by its sequence number before it compares versions, and a rejected batch leaves no
gap for another to follow.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from streamlog.broker.requests.api import Produce, Produced, Retrying
from streamlog.broker.requests.producer_identity import ProducerIdentity
from streamlog.broker.turns.pending import Pending
from streamlog.client.cluster.internals import backend_of
from streamlog.client.timeouts import DELIVERY_GRACE_MS
from streamlog.errors import (
    ConcurrentTransactionsError,
    OffsetNotAvailableError,
    RecordTooLargeError,
    StreamlogTimeoutError,
    VersionConflictError,
)
from streamlog.format.batch import seal_columnar
from streamlog.format.batch_columnar import CONSTANT_RECORDS_MAX
from streamlog.record import Headers

if TYPE_CHECKING:
    from collections.abc import Iterable

    from streamlog.client.backend import LogBackend
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.format.batch import Batch

T = TypeVar("T")
REQUEST_TIMEOUT_MS: Final = 30_000
BACKOFF_MS: Final = 2
BACKOFF_MS_MAX: Final = 64
UNCHECKED_BYTES: Final = 1024 * 1024
"""The size up to which only the leader compares an append with the topic's limit."""

EncodedEvent = tuple[bytes | None, Headers, int]
"""An event's value, headers and timestamp."""


class _Column(Generic[T]):
    """The values or the headers of a batch, which stores them only once if they are all equal."""

    def __init__(self, equal_max: float = math.inf) -> None:
        self._equal_max = equal_max
        self.items: list[T] = []
        self._size_bytes, self._is_constant = 0, True

    def add(self, item: T, size_bytes: int) -> int:
        """Add an item, and return a lower bound of the column's encoded size."""
        first = self.items[0] if self.items else item
        self._is_constant = self._is_constant and item == first and len(self.items) < self._equal_max
        self.items.append(first if self._is_constant else item)
        self._size_bytes += size_bytes + 1
        return size_bytes if self._is_constant else self._size_bytes


class EventBatch:
    """The events of one append. It rejects an oversized append before all of it is in memory."""

    def __init__(self, backend: LogBackend, topic: str) -> None:
        self.ends: dict[bytes, int] = {}
        """The position after the last event of each key."""
        self._backend, self._topic, self._allowed_bytes = backend, topic, UNCHECKED_BYTES
        self._keys: list[bytes] = []
        self._timestamps: list[int] = []
        self._values: _Column[bytes | None] = _Column(CONSTANT_RECORDS_MAX)
        self._headers: _Column[Headers] = _Column()

    def extend(self, key: bytes, number: int, events: Iterable[EncodedEvent]) -> None:
        """Add the events of a key in partition `number`. Raises RecordTooLargeError."""
        for value, headers, timestamp in events:
            self._keys.append(key)
            self._timestamps.append(timestamp)
            self.ends[key] = len(self._keys)
            header_bytes = sum(len(name) + len(data or b"") for name, data in headers) if headers else 0
            size_bytes = self._values.add(value, len(value or b"")) + self._headers.add(headers, header_bytes)
            if size_bytes > self._allowed_bytes:
                self._allowed_bytes = self._backend.topic_config(self._topic).max_message_bytes
                if size_bytes > self._allowed_bytes:
                    raise too_large_error(self._topic, number, size_bytes, self._allowed_bytes)

    def seal(self) -> Batch:
        headers = self._headers.items if any(self._headers.items) else None
        return seal_columnar(self._keys, self._values.items, headers=headers, timestamps=self._timestamps)


def too_large_error(
    topic: str, number: int, size_bytes: int | None, allowed_bytes: int | None
) -> RecordTooLargeError:
    return RecordTooLargeError(
        f"the events of one append to {topic!r} take at least {size_bytes} bytes, more than the topic's "
        f"max.message.bytes={allowed_bytes}; append fewer at a time, or raise that option",
        topic=topic,
        partition=number,
        size_bytes=size_bytes,
        allowed_bytes=allowed_bytes,
    )


class Appender:
    """The sender for all event stores of a cluster. Thread-safe."""

    def __init__(self, cluster: Cluster) -> None:
        self._backend: Any = backend_of(cluster)  # a `WritableBackend`, which belongs to a higher layer
        self._idle: list[ProducerIdentity] = []

    def close(self) -> None:
        """Do nothing, since every append has a caller that waits for it."""

    def append(self, topic: str, number: int, batch: Batch, timeout_ms: int) -> int:
        """Append a conditional batch, and return its base offset."""
        runtime = self._backend.runtime
        deadline_ms, left_ms, pause_ms = runtime.clock.monotonic_ms() + timeout_ms, timeout_ms, BACKOFF_MS
        while (produced := self._send(topic, number, batch, left_ms)).error is not None:
            # A dispatcher retries these errors itself, but a single broker has none.
            if not isinstance(produced.error, (ConcurrentTransactionsError, OffsetNotAvailableError)):
                raise produced.error
            runtime.waiter().wait(pause_ms)
            left_ms, pause_ms = deadline_ms - runtime.clock.monotonic_ms(), min(2 * pause_ms, BACKOFF_MS_MAX)
            if left_ms <= 0:
                raise StreamlogTimeoutError(
                    f"nothing was appended within {timeout_ms} ms: {produced.error}",
                    topic=topic,
                    partition=number,
                    timeout_ms=timeout_ms,
                    indefinite=False,
                ) from produced.error
        return produced.base_offset

    def _send(self, topic: str, number: int, batch: Batch, timeout_ms: int) -> Produced:
        backend, identity, retrying = self._backend, None, None
        put = backend.put_produce  # first: if it is a dispatcher's, `is_replicated` is already true
        if backend.is_replicated:
            identity = self._borrow_identity()
            retrying = Retrying(
                timeout_ms, REQUEST_TIMEOUT_MS, backoff_ms=BACKOFF_MS, backoff_max_ms=BACKOFF_MS_MAX
            )
        request = Produce([(topic, number, batch)], -1, REQUEST_TIMEOUT_MS, retrying, None, identity)
        pending = Pending(request, batch.size_bytes)
        backend.admit_produce()
        put(pending)
        backend.advance()
        if not pending.done:
            backend.wait(pending, timeout_ms + DELIVERY_GRACE_MS)
        produced: Produced = pending.result()[0]
        if identity is not None and (produced.error is None or type(produced.error) is VersionConflictError):
            self._idle.append(identity)  # after any other outcome, its batch may still be on the way
        return produced

    def _borrow_identity(self) -> ProducerIdentity:
        try:
            return self._idle.pop()
        except IndexError:
            return ProducerIdentity(self._backend.new_producer_id)
