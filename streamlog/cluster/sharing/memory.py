"""The transport of a simulation, in which all guests and the host are in one process.

Frames are encoded as on a socket, and travel through queues. `MemoryTransport.cut` breaks connections at any
point, so that requests, replies or both are lost.
"""

import os
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any

from streamlog.cluster.sharing.frames import FRAME_BYTES_MAX, split
from streamlog.runtime import Runtime

_transports: weakref.WeakKeyDictionary[Runtime, MemoryTransport] = weakref.WeakKeyDictionary()


def memory_transport(runtime: Runtime) -> MemoryTransport:
    """Return the transport that all clusters of a simulation use."""
    if runtime not in _transports:
        _transports[runtime] = MemoryTransport(weakref.proxy(runtime))
    return _transports[runtime]


class MemoryTransport:
    """A `Transport` that connects guests and the host through in-memory queues, for simulations."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self.listeners: dict[str, MemoryListener] = {}
        self.connections: list[MemoryConnection] = []
        """The guests' ends of the open connections."""
        self.cuts_before: Callable[[Any], bool] | None = None
        """A fault-injection hook that sees each frame before it is received. If it returns True, the connection breaks.
        """

    def listen(self, location: str) -> MemoryListener:
        listener = self.listeners[os.path.realpath(location)] = MemoryListener()
        return listener

    def connect(self, location: str) -> MemoryConnection | None:
        listener = self.listeners.get(os.path.realpath(location))
        if listener is None or listener.is_closed:
            return None
        near, far = MemoryConnection(self), MemoryConnection(self)
        near.peer, far.peer = far, near
        self.connections = [
            *(connection for connection in self.connections if not connection.is_broken),
            near,
        ]
        listener.inbox.append(far)
        listener.notify()
        return near

    def poller(self, *, is_single: bool = False) -> MemoryPoller:
        return MemoryPoller(self._runtime)

    def cut(self) -> None:
        """Break all connections. The frames that have not been received are lost."""
        for connection in self.connections:
            connection.abort()


class _Source:
    def __init__(self) -> None:
        self.inbox: deque[Any] = deque()
        self.poller: MemoryPoller | None = None
        self.is_broken = False

    def notify(self) -> None:
        if self.poller is not None:
            self.poller.wake()


class MemoryListener(_Source):
    """The in-memory `Listener` of a simulation. Its `inbox` holds the connections that have not been accepted yet."""

    is_closed = False

    def accept(self) -> MemoryConnection | None:
        return self.inbox.popleft() if self.inbox else None

    def is_deleted(self) -> bool:
        return False

    def close(self) -> None:
        self.is_closed = True
        while self.inbox:
            self.inbox.popleft().abort()


class MemoryConnection(_Source):
    """One end of an in-memory connection in a simulation. Its `inbox` holds the encoded frames that the peer has sent."""

    peer: MemoryConnection
    is_blocked = pauses_when_blocked = False
    frame_bytes_max = FRAME_BYTES_MAX

    def __init__(self, transport: MemoryTransport) -> None:
        super().__init__()
        self._transport = transport

    def queue(self, data: bytearray) -> None:
        if not self.is_broken:
            self.peer.inbox.append(data)

    def flush(self) -> None:
        if self.peer.inbox:
            self.peer.notify()

    def receive(self, decode: Callable[[Any], Any]) -> list[Any]:
        frames: list[Any] = []
        cuts_before = self._transport.cuts_before
        while self.inbox:
            [frame], _ = split(memoryview(self.inbox.popleft()), decode, self.frame_bytes_max)
            if cuts_before is not None and cuts_before(frame):
                self.abort()
            else:
                frames.append(frame)
        if self.is_broken and not frames:
            raise EOFError
        return frames

    def lend(self, is_lent: bool) -> bool:
        return False

    def await_frames(self, timeout_ms: int) -> bool:
        return False

    def abort(self) -> None:
        self.peer.inbox.clear()
        self._break()

    def close(self) -> None:
        self._break()  # as on a socket, the peer still receives what was sent
        if self.poller is not None:
            self.poller.remove(self)

    def _break(self) -> None:
        self.inbox.clear()
        for end in (self, self.peer):
            end.is_broken = True
            end.notify()


class MemoryPoller:
    """The in-memory `Poller` of a simulation. It blocks on one of the runtime's waiters instead of a system call."""

    def __init__(self, runtime: Runtime) -> None:
        self._waiter = runtime.waiter()
        self._sources: dict[_Source, None] = {}

    def add(self, source: _Source) -> None:
        source.poller = self
        self._sources[source] = None

    def remove(self, source: _Source) -> None:
        source.poller = None
        self._sources.pop(source, None)

    def wait(self, timeout_ms: int | None) -> list[Any]:
        self._waiter.wait(0 if self._ready() else timeout_ms)
        return self._ready()

    def _ready(self) -> list[Any]:
        return [source for source in self._sources if source.inbox or source.is_broken]

    def wake(self) -> None:
        self._waiter.set()

    def close(self) -> None:
        self._sources.clear()
