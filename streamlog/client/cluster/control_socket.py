"""A Unix socket through which other processes query and control the process that owns a cluster directory.

    ask(DIR, {"verb": "pause", "name": "logs"}) --> DIR/CONTROL --> each handler registered with `answering`
                          [results that are not None] <------------'

Each connection carries one request and one response, each a single line of JSON.

Invariants:
 1. The socket is created while the directory lock is held, so an existing socket is stale and is removed.
 2. Other users cannot connect: the mode is set to 0600 before the socket starts listening.
 3. A misbehaving client cannot block the others: each request has its own thread, a timeout and a size limit,
    and the number of clients is limited.
 4. A forked child closes its copy. Otherwise the socket would keep accepting requests after the parent died.

Source: unix(7).
Not implemented: directory paths that are too long for a socket address, on systems without /proc.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.runtime import WARNING, Logger, Runtime, new_lock
from streamlog.runtime.clock import SystemClock

if TYPE_CHECKING:
    from selectors import BaseSelector
    from socket import socket as Socket

    from streamlog.client.cluster.cluster import Cluster

SOCKET: Final = "CONTROL"
ADDRESS_BYTES_MAX: Final = 100
"""The longest socket path used directly. The limit is 108 bytes on Linux and 104 on macOS."""
REQUEST_BYTES_MAX: Final = 64 * 1024
REQUEST_MS_MAX: Final = 5_000
"""The time allowed for a client to send its request, and again to receive the response."""
REPLY_MS_MAX: Final = 60_000
"""The time a client waits for the response. Restarting a connector first completes its current batch."""
CLIENTS_MAX: Final = 32

Handler = Callable[[dict[str, Any]], Any]


class NoListenerError(Exception):
    """No process is listening on the directory's control socket."""


def answering(cluster: Cluster, handler: Handler) -> Callable[[], None]:
    """Register a handler for requests to the cluster's directory, and return a function that unregisters it.

    The handler runs in a separate thread. It returns None for requests that are not addressed to it.
    """
    backend = cluster._backend
    directory = backend.directory
    if directory.in_memory or directory.read_only:
        # Other processes cannot find an in-memory cluster, and this process cannot control a read-only one.
        return _nothing
    with _lock:
        control = _controls.get(backend)
        if control is None:
            try:
                control = _Control(directory.location, backend.runtime)
            except OSError as error:
                Logger().log(
                    WARNING,
                    "cannot create a control socket in %s (%s), so other processes cannot query or control "
                    "the workers of this process",
                    directory.location,
                    error.strerror or error,
                )
                return _nothing
            _controls[backend] = control
        control.handlers.append(handler)

    def end() -> None:
        with _lock:
            if handler in control.handlers:
                control.handlers.remove(handler)
                if not control.handlers:
                    _controls.pop(backend, None)
                    control.close()

    return end


def ask(location: str | os.PathLike[str], request: dict[str, Any], ms_max: int = REPLY_MS_MAX) -> list[Any]:
    """Send a request to the directory's owner, and return one response per worker that handled it.

    `ms_max` is the timeout. Raise NoListenerError if no process is listening, RuntimeError if a handler
    failed, or OSError.
    """
    import socket

    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(ms_max / 1000)
        try:
            with _address(os.fspath(location)) as address:
                client.connect(address)
        except (FileNotFoundError, ConnectionRefusedError) as error:
            raise NoListenerError from error
        client.sendall(msgspec.json.encode(request) + b"\n")
        reply = msgspec.json.decode(
            _line(client, ms_max, None)
            or b'{"error": "the process closed the connection without responding"}'
        )
    if "error" in reply:
        raise RuntimeError(reply["error"])
    responses: list[Any] = reply["answers"]
    return responses


class _Control:
    """The control socket and its listener thread."""

    def __init__(self, location: str, runtime: Runtime) -> None:
        import socket

        self.handlers: list[Handler] = []
        self._runtime = runtime
        self._path = os.path.join(location, SOCKET)
        self._clients: set[Socket] = set()
        self._waiter = runtime.waiter()
        self._listener = socket.socket(socket.AF_UNIX)
        try:
            with suppress(FileNotFoundError):
                os.unlink(self._path)
            with _address(location) as address:
                self._listener.bind(address)
            os.chmod(self._path, 0o600)
            self._inode = os.stat(self._path).st_ino
            self._listener.listen(CLIENTS_MAX)
            self._listener.setblocking(False)
            self._stop_receiver, self._stop_sender = socket.socketpair()
        except BaseException:
            self._listener.close()
            raise
        self._task = runtime.spawn("streamlog-control", self._listen)

    def close(self) -> None:
        """Stop listening and remove the socket. Requests in progress still get their response."""
        self._stop_sender.close()
        self._task.join()
        with suppress(OSError):
            if os.stat(self._path).st_ino == self._inode:  # otherwise it belongs to a newer owner
                os.unlink(self._path)

    def close_in_child(self) -> None:
        """Close a forked child's copies of the sockets without affecting the parent."""
        self.handlers.clear()
        for one in (self._listener, self._stop_receiver, self._stop_sender):
            one.close()

    def _listen(self) -> None:
        from selectors import EVENT_READ, DefaultSelector

        with self._listener, self._stop_receiver, DefaultSelector() as selector:
            selector.register(self._listener, EVENT_READ)
            selector.register(self._stop_receiver, EVENT_READ)
            self._accept_until_closed(selector)

    def _accept_until_closed(self, selector: BaseSelector) -> None:
        while all(key.fileobj is not self._stop_receiver for key, _ in selector.select()):
            try:
                client, _ = self._listener.accept()
            except BlockingIOError:
                continue  # the client has already disconnected
            except OSError:  # too many open files
                self._waiter.wait(100)
                continue
            if len(self._clients) >= CLIENTS_MAX:
                client.close()
                continue
            self._clients.add(client)
            self._runtime.spawn("streamlog-control-client", partial(self._serve, client))

    def _serve(self, client: Socket) -> None:
        try:
            with client:
                request = msgspec.json.decode(_line(client, REQUEST_MS_MAX, REQUEST_BYTES_MAX), type=dict)
                reply = self._reply(request)
                client.settimeout(REQUEST_MS_MAX / 1000)
                client.sendall(msgspec.json.encode(reply) + b"\n")
        except (OSError, msgspec.MsgspecError):
            pass  # the client disconnected or sent an invalid request
        finally:
            self._clients.discard(client)

    def _reply(self, request: dict[str, Any]) -> dict[str, Any]:
        try:
            responses = [handler(request) for handler in [*self.handlers]]
        except Exception as error:
            return {"error": str(error) or type(error).__name__}
        return {"answers": [response for response in responses if response is not None]}


def _line(client: Socket, ms_max: int, bytes_max: int | None) -> bytes:
    """Read until a newline, end of file or `bytes_max`. Raise TimeoutError after `ms_max`."""
    clock = SystemClock()
    until_ms = clock.monotonic_ms() + ms_max
    line = bytearray()
    while not line.endswith(b"\n") and (bytes_max is None or len(line) < bytes_max):
        client.settimeout(max(until_ms - clock.monotonic_ms(), 1) / 1000)
        received = client.recv(REQUEST_BYTES_MAX)
        if not received:
            break
        line += received
        if clock.monotonic_ms() >= until_ms:
            raise TimeoutError
    return bytes(line)


@contextmanager
def _address(location: str) -> Iterator[str]:
    """Yield the socket's path, or a shorter equivalent through /proc if it is too long."""
    path = os.path.join(location, SOCKET)
    if len(os.fsencode(path)) <= ADDRESS_BYTES_MAX:
        yield path
        return
    descriptor = os.open(location, os.O_RDONLY)
    try:
        yield f"/proc/self/fd/{descriptor}/{SOCKET}"
    finally:
        os.close(descriptor)


def _nothing() -> None:
    pass


_lock = new_lock()
_controls: dict[Any, _Control] = {}


def _reset_after_fork() -> None:
    global _lock
    _lock = new_lock()
    for control in _controls.values():
        control.close_in_child()
    _controls.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
