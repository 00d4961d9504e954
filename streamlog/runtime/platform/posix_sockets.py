"""Sockets on Linux and macOS, where the local socket is a Unix socket. `windows_sockets` has the same names.

Source: unix(7).
"""

import _socket  # gevent does not patch it
import os
import select
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, Final
lazy from tempfile import TemporaryDirectory

ADDRESS_BYTES_MAX: Final = 100
"""The longest socket path that is used directly. The limit is 108 bytes on Linux and 104 on macOS."""
PROC_DESCRIPTORS: Final = "/proc/self/fd"
POLLIN: Final = select.POLLIN
POLLOUT: Final = select.POLLOUT
SEND_FLAGS: Final[int] = getattr(_socket, "MSG_NOSIGNAL", 0)  # a program may have restored SIGPIPE
SOCKETS_MAX: Final[int | None] = None
"""The number of connections that one thread can wait for, if that is limited."""
Poll: Any = None
"""A replacement for `select.poll`, on a system that lacks it."""


def local_socket() -> _socket.socket:
    return _socket.socket(_socket.AF_UNIX)


class Binding:
    """The file through which other processes find a local socket. It replaces a stale one."""

    secret = b""
    """The bytes that a peer must send first. A Unix socket needs none, because its file has permissions."""

    def __init__(self, listener: _socket.socket, path: str, mode: int) -> None:
        with suppress(FileNotFoundError):
            os.unlink(path)
        with _address(path) as address:
            listener.bind(address)
        os.chmod(path, mode)

    def release(self) -> None:
        """Call this before the socket is closed."""


def connect(peer: _socket.socket, path: str) -> int | None:
    """Connect a non-blocking local socket. Raises OSError.

    Returns:
        The listener's pid if the connection may stay open after that process is killed, as it can under Wine.
    """
    with _address(path) as address:
        peer.connect(address)
    return None


@contextmanager
def _address(path: str) -> Iterator[str]:
    """Yield the socket's path, or a shorter equivalent if it is too long for a socket address."""
    if len(os.fsencode(path)) <= ADDRESS_BYTES_MAX:
        yield path
        return
    location, name = os.path.split(path)
    if os.path.isdir(PROC_DESCRIPTORS):
        descriptor = os.open(location, os.O_RDONLY)
        try:
            yield f"{PROC_DESCRIPTORS}/{descriptor}/{name}"
        finally:
            os.close(descriptor)
    else:
        with TemporaryDirectory(dir="/tmp") as folder:  # the default one may have a long path itself
            link = os.path.join(folder, "d")
            os.symlink(os.path.abspath(location), link)
            yield os.path.join(link, name)


def buffer_sender(connected: Any) -> Callable[..., int]:
    """Return the socket's `sendmsg`, which sends a list of buffers in one call."""
    sender: Callable[..., int] = connected.sendmsg
    return sender


def allow_rebinding(listener: _socket.socket) -> None:
    """Let a TCP socket bind a port that has only closed connections."""
    listener.setsockopt(_socket.SOL_SOCKET, _socket.SO_REUSEADDR, 1)


def bind_listener(listener: _socket.socket, address: tuple[str, int]) -> None:
    """Bind a TCP socket that allows rebinding, so that it keeps its port after `stop_listening`."""
    if address[1] or sys.platform != "linux":
        listener.bind(address)
        return
    # Linux would release a port that it has chosen itself, so another socket chooses it and this one names it.
    with closing(_socket.socket(listener.family)) as chooser:
        allow_rebinding(chooser)
        chooser.bind(address)
        listener.bind(chooser.getsockname())


def stop_listening(listener: _socket.socket) -> bool:
    """Refuse connections until the next `listen`, and keep the port. Return False if the system cannot do that."""
    if sys.platform != "linux":
        return False
    listener.shutdown(_socket.SHUT_RD)
    return True


class Bell:
    """A pipe that wakes a poller. It closes with its last reference, so no thread rings a reused descriptor."""

    heard = _rung = -1

    def __init__(self) -> None:
        self.heard, self._rung = os.pipe()
        os.set_blocking(self.heard, False)
        os.set_blocking(self._rung, False)

    def __del__(self, close: Callable[[int], None] = os.close) -> None:
        if self.heard >= 0:
            close(self.heard)
            close(self._rung)

    def ring(self) -> None:
        try:
            os.write(self._rung, b"x")
        except BlockingIOError:
            pass  # the pipe is full, so the poller will wake up

    def clear(self) -> None:
        try:
            os.read(self.heard, 4096)
        except BlockingIOError:
            pass
