"""The interface of the connections between guests and the host, which `sockets` and `memory` implement."""

from collections.abc import Callable
from typing import Any, Protocol


class Connection(Protocol):
    """An ordered stream of frames in both directions. Only `await_frames` blocks."""

    is_broken: bool
    is_blocked: bool
    """Whether queued frames remain unsent because the peer is not reading. The poller reports when sending can resume.
    """
    frame_bytes_max: int
    pauses_when_blocked: bool
    """Whether the poller ignores incoming frames while the connection is blocked."""

    @property
    def queue(self) -> Callable[[bytearray], None]:
        """The function that appends an encoded frame to those that `flush` sends."""

    def flush(self) -> None:
        """Send as much as the peer accepts. Any thread may call this."""

    def receive(self, decode: Callable[[Any], Any]) -> list[Any]:
        """Return the complete frames that have arrived. Raises EOFError or MalformedFrameError."""

    def lend(self, is_lent: bool) -> bool:
        """Hand the reading of this connection to the calling thread (True), or back to the poller's thread (False).

        While it is lent, the poller ignores its incoming frames. Return False if the transport does not support
        lending.
        """

    def await_frames(self, timeout_ms: int) -> bool:
        """Wait up to `timeout_ms` for incoming data on a connection taken with `lend`.

        Return whether any data has arrived.
        """

    def abort(self) -> None:
        """Break the connection, so that both ends get EOFError. Any thread may call this."""

    def close(self) -> None:
        """Release the connection and remove it from its poller."""


class Listener(Protocol):
    def accept(self) -> Connection | None:
        """Return a new connection, or None if there is none. Raises OSError if descriptors have run out."""

    def is_deleted(self) -> bool:
        """Return whether the listener's socket file was deleted or replaced, so that no new peer can connect to it."""

    def close(self) -> None: ...


class Poller(Protocol):
    """Lets one thread wait for activity on many connections and listeners, like `select`."""

    def add(self, source: Any) -> None:
        """Add a connection or a listener."""

    def remove(self, source: Any) -> None: ...

    def wait(self, timeout_ms: int | None) -> list[Any]:
        """Return the connections and listeners that are ready.

        Block until one is ready, `wake` is called or the timeout expires.
        """

    def wake(self) -> None: ...

    def close(self) -> None: ...


class Transport(Protocol):
    def listen(self, location: str) -> Listener:
        """Start accepting connections for a directory.

        This process must hold the directory's lock. Raises StorageError.
        """

    def connect(self, location: str) -> Connection | None:
        """Connect to a directory's host, or return None if there is none. Raises StorageError."""

    def poller(self, *, is_single: bool = False) -> Poller:
        """Create a poller. With `is_single`, it is for one connection, takes no descriptor and cannot be woken."""
