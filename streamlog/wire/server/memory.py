"""Limit the memory that all clients of a listener use for partial requests, queued requests and responses.

Below `bytes_max`, every connection is read. Above it, responses are kept small, and only these connections
are read:

- Those that hold little memory, so that heartbeats and small fetches still work.
- One connection at a time that has a partially received large request. That request can always complete,
  which frees its memory.

Invariants:
 1. The total is bounded by roughly `bytes_max` + one request + HELD_BYTES_SMALL for each connection.
 2. A paused connection is always resumed, either when memory is available or when it is next in line.
 3. A stalled client cannot block the others. While the limit is reached, a connection that has started a
    large request and sends almost none of it for STALL_TIMEOUT_MS is closed.

Source: Kafka's `queued.max.request.bytes` (KIP-72). Unlike this module, Kafka reserves memory for whole
requests and waits for stalled clients.
"""

from typing import Final
lazy from collections.abc import Callable, Iterable

lazy from streamlog.wire.server.connection import Connection
lazy from streamlog.wire.server.reactor import Reactor

RECEIVE_BYTES: Final = 256 * 1024
HELD_BYTES_SMALL: Final = 16 * 1024
RESPONSE_BYTES_MIN: Final = 64 * 1024
STALL_TIMEOUT_MS: Final = 10_000


class ClientMemory:
    """The memory accounting of a listener. It belongs to the reactor thread."""

    def __init__(
        self, bytes_max: int, reactor: Reactor, connections: Callable[[], Iterable[Connection]]
    ) -> None:
        self.bytes_max = bytes_max
        self.used_bytes = 0
        self._reactor = reactor
        self._connections = connections
        self._waiting: dict[Connection, None] = {}
        self._favoured: Connection | None = None
        """The one connection whose large request is read although the limit is reached."""
        self._seen: dict[Connection, tuple[int, int]] | None = None
        """Each connection's progress at the last check for stalls.

        This is the time of its latest request and the number of bytes received of its next one.
        """

    def __repr__(self) -> str:
        return f"ClientMemory({self.used_bytes} of {self.bytes_max} bytes, {len(self._waiting)} connections waiting)"

    @property
    def response_bytes_max(self) -> int:
        """The size limit for a response's records: half the free memory, so slow readers never use it all."""
        return max((self.bytes_max - self.used_bytes) // 2, RESPONSE_BYTES_MIN)

    def may_receive(self, connection: Connection) -> int:
        """Return how many bytes to read from a readable connection, or 0 if it must wait."""
        if self.used_bytes < self.bytes_max:
            return RECEIVE_BYTES
        if connection.held_bytes < HELD_BYTES_SMALL:
            return HELD_BYTES_SMALL
        if self._seen is None:
            self._close_stalled()
        if self._favoured is None and connection.unfinished_bytes:
            self._favoured = connection
        if connection is self._favoured:
            return RECEIVE_BYTES
        self._waiting[connection] = None
        return 0

    def is_waiting(self, connection: Connection) -> bool:
        """Return whether a connection is paused for lack of memory."""
        return connection in self._waiting

    def stopped_reading(self, connection: Connection) -> None:
        """Exempt a connection from the stall check, because the server has stopped reading it."""
        if self._seen:
            self._seen.pop(connection, None)

    def hold(self, connection: Connection, held_bytes: int) -> None:
        """Record the memory that a connection now uses, which is 0 once it is closed."""
        self.used_bytes += held_bytes - connection.held_bytes
        connection.held_bytes = held_bytes
        if connection is self._favoured and not connection.unfinished_bytes:
            self._favoured = None
        if connection.closed or held_bytes < HELD_BYTES_SMALL:
            self._waiting.pop(connection, None)
        if self._waiting and (self._favoured is None or self.used_bytes < self.bytes_max):
            self._reactor.soon(self._resume)

    def _resume(self) -> None:
        """Resume the connections that may be read. Each is checked again when it becomes readable."""
        if self.used_bytes < self.bytes_max:
            resumed, self._waiting = self._waiting, {}
        else:
            first = next((waiter for waiter in self._waiting if waiter.unfinished_bytes), None)
            if self._favoured is not None or first is None:
                return
            del self._waiting[first]
            self._favoured, resumed = first, {first: None}
        for connection in resumed:
            connection.watch()

    def _close_stalled(self) -> None:
        """Close connections that were being read but sent almost nothing since the last check."""
        before, self._seen = self._seen or {}, None
        if self.used_bytes < self.bytes_max:
            return
        reading = [connection for connection in self._connections() if connection.is_reading]
        for connection in reading:
            used_us, unfinished_bytes = before.get(connection, (-1, 0))
            if connection.used_us == used_us and (
                HELD_BYTES_SMALL <= connection.unfinished_bytes < unfinished_bytes + HELD_BYTES_SMALL
            ):
                connection.close(
                    f"its request stalled for {STALL_TIMEOUT_MS} ms while other connections were waiting for memory"
                )
        self._seen = {connection: (connection.used_us, connection.unfinished_bytes) for connection in reading}
        self._reactor.later(STALL_TIMEOUT_MS, self._close_stalled)
