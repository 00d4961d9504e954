"""The interface of the connections between guests and the host, which `sockets` and `memory` implement."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol


class Connection(Protocol):
    """An ordered stream of frames in both directions. No method blocks, unless its name says so."""

    is_broken: bool
    is_blocked: bool
    """Whether the peer has not made room for all queued frames. The poller reports when it has."""
    frame_bytes_max: int
    pauses_when_blocked: bool
    """Whether the poller ignores incoming frames while the connection is blocked."""

    def queue(self, data: bytearray) -> None:
        """Append an encoded frame to those that `flush` sends."""

    def flush(self) -> None:
        """Send as much as the peer accepts. Any thread may call this."""

    def receive(self, decode: Callable[[Any], Any]) -> list[Any]:
        """Return the complete frames that have arrived. Raises EOFError or MalformedFrameError."""

    def lend(self, is_lent: bool) -> bool:
        """Stop or resume reporting incoming frames to the poller. Return False if that is not supported."""

    def await_frames(self, timeout_ms: int) -> bool:
        """Block until there is something to receive on a lent connection, and return whether there is."""

    def abort(self) -> None:
        """Break the connection, so that both ends get EOFError. Any thread may call this."""

    def close(self) -> None:
        """Release the connection and remove it from its poller."""


class Listener(Protocol):
    def accept(self) -> Connection | None:
        """Return a new connection, or None if there is none. Raises OSError if descriptors have run out."""

    def is_deleted(self) -> bool:
        """Return whether peers can no longer find this listener."""

    def close(self) -> None: ...


class Poller(Protocol):
    """The object on which one thread waits for its connections."""

    def add(self, source: Any) -> None:
        """Add a connection or a listener."""

    def remove(self, source: Any) -> None: ...

    def wait(self, timeout_ms: int | None) -> list[Any]:
        """Block until `wake` or until some sources need attention, and return those."""

    def wake(self) -> None: ...

    def close(self) -> None: ...


class Transport(Protocol):
    def listen(self, location: str) -> Listener:
        """Listen for a directory whose lock this process holds. Raises StorageError."""

    def connect(self, location: str) -> Connection | None:
        """Connect to a directory's host, or return None if there is none. Raises StorageError."""

    def poller(self) -> Poller: ...
