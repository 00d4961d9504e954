"""The check that makes a producer apply backpressure when its buffer is full."""

from typing import Final

SPACE_POLL_MS: Final = 10
"""Interval at which a blocked `send` checks later batches, in case the oldest one has no leader."""


class Gate:
    """The size threshold above which a record must pass `BufferPool.admit` before it joins a batch."""

    __slots__ = ("record_bytes_max",)

    def __init__(self, record_bytes_max: int) -> None:
        # A larger record may exceed `max_request_size` or need a new batch (see `TopicBuffer.large_bytes`).
        # The value -1 means that the buffer is full, so every record is checked.
        self.record_bytes_max = record_bytes_max
