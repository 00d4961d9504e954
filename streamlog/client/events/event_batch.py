"""The batch that holds the events of one append."""

import math
from typing import Final
lazy from collections.abc import Iterable

from msgspec import Struct

from streamlog.errors import RecordTooLargeError
from streamlog.format.batch import seal_columnar
from streamlog.format.batch_columnar import CONSTANT_RECORDS_MAX
from streamlog.record import Headers
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.format.batch import Batch

UNCHECKED_BYTES: Final = 1024 * 1024
"""The size up to which only the leader compares an append with the topic's limit."""

type EncodedEvent = tuple[bytes | None, Headers, int]
"""An event's value, headers and timestamp."""


class _Column[T](Struct):
    """The keys, values or headers of a batch, which stores them only once if they are all equal."""

    _equal_max: float = math.inf
    items: list[T] = []
    _size_bytes: int = 0
    _is_constant: bool = True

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
        self._keys: _Column[bytes] = _Column()
        self._timestamps: list[int] = []
        self._values: _Column[bytes | None] = _Column(CONSTANT_RECORDS_MAX)
        self._headers: _Column[Headers] = _Column()

    def extend(self, key: bytes, number: int, events: Iterable[EncodedEvent]) -> None:
        """Add the events of a key in partition `number`. Raises RecordTooLargeError."""
        for value, headers, timestamp in events:
            self._timestamps.append(timestamp)
            self.ends[key] = len(self._timestamps)
            header_bytes = sum(len(name) + len(data or b"") for name, data in headers) if headers else 0
            size_bytes = self._values.add(value, len(value or b"")) + self._headers.add(headers, header_bytes)
            size_bytes += self._keys.add(key, len(key))
            if size_bytes > self._allowed_bytes:
                self._allowed_bytes = self._backend.topic_config(self._topic).max_message_bytes
                if size_bytes > self._allowed_bytes:
                    raise too_large_error(self._topic, number, size_bytes, self._allowed_bytes)

    def seal(self) -> Batch:
        headers = self._headers.items if any(self._headers.items) else None
        return seal_columnar(
            self._keys.items, self._values.items, headers=headers, timestamps=self._timestamps
        )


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
