"""Sockets on Windows, where the local socket is a loopback TCP port. `posix_sockets` describes the names.

CPython has no Unix sockets there. The socket's file holds the port, a random secret and the pid instead.

Invariants:
 1. A peer sends the secret first, so only processes that may read the directory are admitted.
 2. The listener locks the file while it has the port. A peer sends nothing unless the file is locked both before
    and after it connects, so a program that has taken over the port of a killed listener receives nothing.
"""

# ruff: noqa: E402

import sys
lazy from socket import socketpair

assert sys.platform == "win32"  # mypy skips the rest elsewhere

import _socket
import errno
import os
import select
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from struct import Struct
from typing import Any, Final

from streamlog.runtime import SystemRandom
from streamlog.runtime.platform import windows

POLLIN: Final = 1
POLLOUT: Final = 4
SEND_FLAGS: Final = 0
SOCKETS_MAX: Final[int | None] = 480  # `select` accepts 512, including the listening sockets

_LOOPBACK: Final = "127.0.0.1"
_SECRET_BYTES: Final = 32
_ADDRESS: Final = Struct(f">H{_SECRET_BYTES}sI")
_CONNECT_SECONDS_MAX: Final = 1
_JOINED_BYTES_MAX: Final = 64 * 1024


def local_socket() -> _socket.socket:
    created = _socket.socket(_socket.AF_INET)
    created.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)  # accepted sockets inherit it
    return created


class Binding:
    """The locked file with a listener's address."""

    _descriptor = -1

    def __init__(self, listener: _socket.socket, path: str, mode: int) -> None:
        self.secret = SystemRandom().getrandbits(8 * _SECRET_BYTES).to_bytes(_SECRET_BYTES, "big")
        allow_rebinding(listener)
        listener.bind((_LOOPBACK, 0))
        listener.listen(_socket.SOMAXCONN)  # now, because Windows takes two seconds to refuse a connection
        self._descriptor = windows.open_descriptor(path, os.O_RDWR | os.O_CREAT)
        windows.pwrite(
            self._descriptor, _ADDRESS.pack(listener.getsockname()[1], self.secret, os.getpid()), 0
        )
        windows.flock(self._descriptor, windows.LOCK_EX)

    def release(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            windows.flock(descriptor, windows.LOCK_UN)
            os.close(descriptor)

    __del__ = release


def connect(peer: _socket.socket, path: str) -> int | None:
    descriptor = windows.open_descriptor(path, os.O_RDONLY)
    try:
        port, secret, pid = _live_address(descriptor)
        peer.settimeout(_CONNECT_SECONDS_MAX)
        peer.connect((_LOOPBACK, port))
        if _live_address(descriptor) != (port, secret, pid):
            raise ConnectionRefusedError
        peer.sendall(secret)
        peer.setblocking(False)
        return int(pid)
    except (ConnectionError, TimeoutError) as error:
        raise OSError(errno.ECONNREFUSED, "no process is listening") from error
    finally:
        os.close(descriptor)


def _live_address(descriptor: int) -> tuple[Any, ...]:
    try:
        windows.flock(descriptor, windows.LOCK_SH | windows.LOCK_NB)
    except BlockingIOError:
        return _ADDRESS.unpack(windows.pread(descriptor, _ADDRESS.size, 0).ljust(_ADDRESS.size, b"\0"))
    windows.flock(descriptor, windows.LOCK_UN)
    raise ConnectionRefusedError


def buffer_sender(connected: Any) -> Callable[..., int]:
    return getattr(connected, "sendmsg", None) or partial(_send_joined, connected)  # a TLS socket has its own


def _send_joined(connected: _socket.socket, buffers: Sequence[Any], *_: object) -> int:
    """Send the first buffer, together with the next ones as long as copying them is cheap."""
    count, size = 1, len(buffers[0])
    while count < len(buffers) and (size := size + len(buffers[count])) <= _JOINED_BYTES_MAX:
        count += 1
    return connected.send(buffers[0] if count == 1 else b"".join(buffers[:count]))


def allow_rebinding(listener: _socket.socket) -> None:
    """Keep other programs from taking the port. Windows allows rebinding by default."""
    listener.setsockopt(_socket.SOL_SOCKET, _socket.SO_EXCLUSIVEADDRUSE, 1)


def bind_listener(listener: _socket.socket, address: tuple[str, int]) -> None:
    listener.bind(address)


def stop_listening(listener: _socket.socket) -> bool:
    """Return False, because a socket cannot stop listening and keep its port."""
    return False


class Poll:
    """The methods of `select.poll`."""

    def __init__(self) -> None:
        self._events: dict[int, int] = {}
        self.register = self.modify = self._events.__setitem__
        self.unregister = self._events.pop

    def poll(self, timeout_ms: float | None) -> list[tuple[int, int]]:
        events = self._events.copy()
        reading = [descriptor for descriptor, mask in events.items() if mask & POLLIN]
        writing = [descriptor for descriptor, mask in events.items() if mask & POLLOUT]
        try:
            ready = select.select(reading, writing, [], None if timeout_ms is None else timeout_ms / 1000)
        except OSError:
            if events.keys() <= self._events.keys():
                raise
            return []  # another thread has closed one of the sockets
        return [(descriptor, events[descriptor]) for descriptor in {*ready[0], *ready[1]}]


class Bell:
    """A pair of sockets that wakes a poller, because `select` accepts no pipes."""

    _ends: tuple[_socket.socket, ...] = ()

    def __init__(self) -> None:
        self._ends = socketpair()
        self.heard = self._ends[0].fileno()
        for end in self._ends:
            end.setblocking(False)
            end.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)

    def __del__(self) -> None:
        for end in self._ends:
            end.close()

    def ring(self) -> None:
        with suppress(BlockingIOError):
            self._ends[1].send(b"x")

    def clear(self) -> None:
        with suppress(BlockingIOError):
            self._ends[0].recv(4096)
