"""Track the open producers and consumers of a cluster, and close those that the application drops.

The cluster keeps a reference to each client. The application gets a handle: a second object that shares the
client's state (see `client.lifeline`). A client is dropped when its handle is garbage-collected, and a
background thread then closes it. The finalizer cannot close it, because it may run while any lock is held.
"""

import sys
import weakref
from collections import deque
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Final
lazy import warnings

from streamlog.client.active_runs import ActiveRuns
from streamlog.client.services.deferred_commits import DeferredCommits
from streamlog.errors import StreamlogError
from streamlog.runtime import WARNING, Logger, Service, ThreadedRuntime, call_all
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.consuming.consumer import Consumer, engine_of
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.client.lifeline import Lifeline
lazy from streamlog.client.producing.producer import Producer

DROPPED_REMEMBERED_MAX: Final = 100


class OpenClients[ClientT]:
    """The open clients of one kind. Iterating yields the cluster's objects, not the application's handles."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._handles: dict[ClientT, Callable[[], ClientT | None]] = {}
        self._dropped: deque[ClientT] = deque()
        self._service: Service | None = None
        # A simulation must not depend on when the garbage collector runs.
        if isinstance(backend.runtime, ThreadedRuntime):
            self._service = Service(backend.runtime, "streamlog-closer", self._close_dropped)

    def __iter__(self) -> Iterator[ClientT]:
        return iter(self._handles.copy())

    def __len__(self) -> int:
        return len(self._handles)

    def add(self, client: ClientT, handle: ClientT, lifeline: Lifeline) -> None:
        """Track `client` until it is closed. Close it when `handle` and `lifeline` are garbage-collected."""
        if self._service is None:
            self._handles[client] = lambda: handle
        else:
            self._handles[client] = weakref.ref(handle)
            lifeline.on_dropped = partial(self._on_dropped, client)

    def remove(self, client: ClientT) -> None:
        """Stop tracking a client. Idempotent."""
        self._handles.pop(client, None)

    def handle_of(self, client: ClientT) -> ClientT | None:
        """Return the application's object for a client, or None if it was collected or closed."""
        reference = self._handles.get(client)
        return None if reference is None else reference()

    def renew_after_fork(self, kept: Collection[ClientT]) -> None:
        """In a forked child, stop tracking all clients but `kept`, and replace the parent's thread."""
        self._handles = {client: self._handles[client] for client in kept}
        self._dropped.clear()
        self._service = Service(self._backend.runtime, "streamlog-closer", self._close_dropped)

    def stop(self) -> None:
        """Stop the background thread. Dropped clients that it has not closed yet remain tracked."""
        if self._service is not None:
            self._service.stop()

    def _on_dropped(self, client: ClientT) -> None:
        if (
            client not in self._handles
            or sys.is_finalizing()
            or self._backend.closed
            or self._backend.is_foreign
        ):
            return
        self._drop(client)

    def _drop(self, client: ClientT) -> None:
        assert self._service is not None
        self._dropped.append(client)
        try:
            self._service.wake()
        except RuntimeError:
            pass  # no thread can be started: the client is closed with the cluster

    def _close_dropped(self, now_ms: int) -> None:
        while self._dropped:
            self._close(self._dropped.popleft())

    def _close(self, client: ClientT) -> None:
        raise NotImplementedError


class OpenConsumers(OpenClients["Consumer"]):
    """The open consumers of a cluster.

    A dropped consumer leaves its group. Its auto-commit is deferred if the application may still be
    processing its last records.
    """

    def __init__(self, backend: Backend) -> None:
        super().__init__(backend)
        self.never_closed: deque[str] = deque(maxlen=DROPPED_REMEMBERED_MAX)
        """Descriptions of the most recently dropped consumers, for the leak check of the test fixtures."""
        self.deferred_commits = DeferredCommits(backend)
        self.runs = ActiveRuns(backend.runtime)

    @staticmethod
    def engine_of(client: Consumer) -> ConsumerEngine:
        """Return a consumer's engine. The import is lazy, so that a program without consumers does not load them."""
        return engine_of(client)

    def _drop(self, client: Consumer) -> None:
        description, engine = repr(client), self.engine_of(client)
        engine.is_dropped = True
        if engine.is_internal:
            super()._drop(client)
            return
        self.never_closed.append(description)
        super()._drop(client)
        warnings.warn(f"unclosed {description}; use `with`, or call close()", ResourceWarning, stacklevel=4)

    def _close(self, client: Consumer) -> None:
        engine = self.engine_of(client)
        defer = [] if engine.is_drained else [partial(self.deferred_commits.add, client)]
        try:
            call_all([*defer, partial(engine.close, commit=engine.is_drained)])
        except StreamlogError as error:
            Logger("streamlog.consumer").log(
                WARNING, "closing a garbage-collected consumer failed: %s", error
            )


class OpenProducers(OpenClients["Producer"]):
    """The open producers of a cluster. A dropped producer is flushed and closed."""

    def __init__(self, backend: Backend) -> None:
        super().__init__(backend)
        self._failure: StreamlogError | None = None

    def raise_failure(self) -> None:
        """Raise the first error from closing a dropped producer, once."""
        failure, self._failure = self._failure, None
        if failure is not None:
            raise failure

    def _close(self, client: Producer) -> None:
        try:
            client.close()
        except StreamlogError as error:
            self._failure = self._failure or error
            Logger("streamlog.producer").log(
                WARNING, "closing a garbage-collected producer failed: %s", error
            )
