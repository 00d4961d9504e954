"""Backpressure for a producer: `buffer_memory` limits the total size of ready and in-flight batches.

    send --large record or full buffer--> BufferPool.admit --responses free space--> batch
                                                           --max_block_ms----------> BufferExhaustedError

While there is space, the only cost per record is one comparison with the threshold in `Gate`. The sender sets
that threshold to -1 when the buffer is full.

Source: Kafka BufferPool.
"""

from streamlog.client.producing.checks import check_size
from streamlog.client.producing.failures import buffer_exhausted
from streamlog.client.producing.gate import SPACE_POLL_MS
from streamlog.errors import ReentrantCallError, StreamlogTimeoutError
from streamlog.runtime import interrupts_lock_holder
lazy from streamlog.backends.local.sender import Sender
lazy from streamlog.client.producing.awaiting import CallersLoop


class BufferPool:
    """The buffer space of one producer."""

    def __init__(self, sender: Sender, loop: CallersLoop | None) -> None:
        """Create the pool. `loop` is the caller's event loop, whose thread must not be blocked."""
        self.gate = sender.gate
        self._sender = sender
        self._config = sender.config
        self._loop = loop
        self._threshold_bytes = sender.config.max_request_size

    @property
    def is_full(self) -> bool:
        """Whether the next record must wait for buffer space."""
        sender = self._sender
        if sender.buffered_bytes > self._config.buffer_memory:
            sender.reap(out_of_order=True)
        return sender.buffered_bytes > self._config.buffer_memory

    def lower_threshold(self, record_bytes: int) -> None:
        """Lower the gate's threshold to `record_bytes`, so that larger records go through `admit`."""
        if record_bytes < self._threshold_bytes:
            self._threshold_bytes = record_bytes
            self.gate.record_bytes_max = min(self.gate.record_bytes_max, record_bytes)

    def admit(self, size_bytes: int, topic: str) -> None:
        """Reject an oversized record and wait while the buffer is full, before the record is accepted."""
        if size_bytes > self._config.max_request_size:
            check_size(size_bytes, self._config.max_request_size, topic)
        sender = self._sender
        if sender.buffered_bytes > self._config.buffer_memory and not sender.has_lock():
            if self._loop is not None and self._loop.is_running():
                return  # the asyncio producer has already waited for space; see `LoopBackend`
            if interrupts_lock_holder():
                return  # the threads that would free space may be waiting for this one
            sender.advance()
            try:
                self._wait()
            except ReentrantCallError:
                return  # this thread is itself doing the broker's work that frees space, so it cannot wait
        self.gate.record_bytes_max = self._threshold_bytes

    def _wait(self) -> None:
        sender = self._sender
        buffer_memory = self._config.buffer_memory
        clock = sender.backend.runtime.clock
        deadline_ms = clock.monotonic_ms() + self._config.max_block_ms
        while sender.buffered_bytes > buffer_memory:
            try:
                oldest = sender.in_flight[0]
            except IndexError:
                return
            left_ms = deadline_ms - clock.monotonic_ms()
            if oldest.pending is not None and left_ms > 0:
                try:
                    sender.backend.wait(oldest.pending, min(left_ms, SPACE_POLL_MS))
                except StreamlogTimeoutError:
                    sender.reap(out_of_order=True)
                    continue
            sender.reap(out_of_order=left_ms <= 0)
            if left_ms <= 0 and sender.buffered_bytes > buffer_memory:
                raise buffer_exhausted(sender.buffered_bytes, self._config)
