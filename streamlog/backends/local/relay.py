"""Requests from any process to the handlers of all processes that have a directory open for writing.

    ask(DIR, {"verb": "pause"}) --> DIR/OWNER --> the owner's handlers, and those of its guests
               [answers other than None] <-----------'

Asking takes no lock, so it also works next to an exclusive owner and from a read-only cluster. An exclusive
owner serves the socket only while it has handlers.
"""

import os
from collections.abc import Callable
from typing import Any, Final

from streamlog.backends.local.kinds import is_broker_cluster, shared_directory_of
from streamlog.client.services.internals import backend_of
from streamlog.errors import StorageError, StreamlogTimeoutError
from streamlog.runtime import WARNING, Logger, ThreadedRuntime, new_process_lock
from streamlog.runtime.hooks import forks
from streamlog.storage.ownership import live_owner, read_owner
from streamlog.version import VERSION
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.sharing import frames
lazy from streamlog.cluster.sharing.frames import Answers
lazy from streamlog.cluster.sharing.server import Server
lazy from streamlog.cluster.sharing.sockets import SocketTransport
lazy from streamlog.cluster.sharing.transport import Connection
lazy from streamlog.storage import guests

REPLY_MS_MAX: Final = 60_000
"""The default time limit. Restarting a connector first completes its current batch."""
GRACE_MS: Final = 250
"""The asker waits this much longer than the host, which can name a guest that does not respond."""
TAKEOVER_POLL_MS: Final = 5

type Handler = Callable[[dict[str, Any]], Any]

_lock: Final = new_process_lock()
_servers: Final[dict[BrokerCluster, tuple[Server, list[Handler]]]] = {}
"""The servers of exclusive owners, with their handlers."""


class NoListenerError(Exception):
    """No process is listening on the directory's socket."""


def answering(cluster: Cluster, handler: Handler, *, in_memory: bool = False) -> Callable[[], None]:
    """Register a handler for requests to the cluster's directory, and return a function that unregisters it.

    The handler runs in a separate thread. It returns None for requests that are not addressed to it. Nothing
    is registered for a cluster that is read-only or remote, nor without `in_memory` for one that is in memory.
    """
    if (shared := shared_directory_of(cluster)) is not None:
        return shared.add_handler(handler)
    backend = backend_of(cluster)
    if not is_broker_cluster(backend):
        return _nothing
    if (backend.directory.in_memory and not in_memory) or not isinstance(backend.runtime, ThreadedRuntime):
        return _nothing
    with _lock:
        try:
            server, handlers = _servers[backend] = _servers.get(backend) or _serve(backend)
        except StorageError as error:
            Logger().log(WARNING, "other processes cannot query or control this one: %s", error)
            return _nothing
        handlers.append(handler)

    def end() -> None:
        with _lock:
            if handler in handlers:
                handlers.remove(handler)
                if not handlers and _servers.pop(backend, None) is not None:
                    server.close()

    return end


def _serve(backend: BrokerCluster) -> tuple[Server, list[Handler]]:
    backend.check_usable()
    transport = SocketTransport(backend.runtime)
    location = backend.directory.location
    handlers: list[Handler] = []
    server = Server(backend.runtime, transport, transport.listen(location), location, handlers)
    server.start()
    return server, handlers


def ask(
    location: str | os.PathLike[str],
    request: dict[str, Any],
    ms_max: int = REPLY_MS_MAX,
    *,
    plugin: str | None = None,
) -> list[Any]:
    """Send a request to all handlers of a directory, and return their answers, the owner's first.

    Args:
        ms_max: The time limit.
        plugin: One of `shared_opening.PLUGINS`, to ask only that module in the owner of a shared directory.

    Raises:
        NoListenerError: The directory has no owner, or an exclusive one without handlers.
        RuntimeError: A handler failed.
        StreamlogTimeoutError: A process did not respond. The message names it.
        StorageError: This user may not connect.
    """
    path = os.fspath(location)
    runtime = ThreadedRuntime()
    transport = SocketTransport(runtime)
    deadline_ms = runtime.clock.monotonic_ms() + ms_max
    while True:
        left_ms = max(0, deadline_ms - runtime.clock.monotonic_ms())
        frame = frames.Ask(frames.PROTOCOL, VERSION, request, plugin, left_ms)
        data = frames.encode(frame, frames.FIRST_FRAME_BYTES_MAX)
        answers = None
        connection = transport.connect(path)
        if connection is not None:
            answers = _exchange(runtime, connection, data, deadline_ms + GRACE_MS)
        if answers is not None:
            break
        if connection is None and not _expects_host(path):
            raise NoListenerError(f"no process is listening in {path}")
        if runtime.clock.monotonic_ms() >= deadline_ms:
            raise _timed_out(path, f"process {read_owner(path).pid} is not responding", ms_max)
        runtime.waiter().wait(TAKEOVER_POLL_MS)
    if answers.failure is not None:
        raise (
            _timed_out(path, answers.failure, ms_max) if answers.is_timeout else RuntimeError(answers.failure)
        )
    return answers.values


def _exchange(
    runtime: ThreadedRuntime, connection: Connection, data: bytearray, deadline_ms: int
) -> Answers | None:
    """Send a request and return the response, or None if the connection or the time ends first."""
    poller = SocketTransport(runtime).poller()
    try:
        poller.add(connection)  # type: ignore[arg-type]
        connection.queue(data)
        while (left_ms := deadline_ms - runtime.clock.monotonic_ms()) > 0:
            connection.flush()
            poller.wait(left_ms)
            for answers in connection.receive(frames.decoder(frames.Answers)):
                found: Answers = answers
                return found
    except EOFError, frames.MalformedFrameError:
        pass
    finally:
        connection.close()
        poller.close()
    return None


def _expects_host(path: str) -> bool:
    """Return whether a shared directory is between two owners."""
    owner = live_owner(path)
    return owner.shared if owner is not None else bool(guests.live_guests(path))


def _timed_out(path: str, reason: str, ms_max: int) -> StreamlogTimeoutError:
    return StreamlogTimeoutError(
        f"no answer from {path} within {ms_max / 1000:g} s: {reason}; check that it is not stopped",
        timeout_ms=ms_max,
    )


def _nothing() -> None:
    pass


forks.in_child(_servers.clear)
