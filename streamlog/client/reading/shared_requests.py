"""A request that the threads which wait together share.

Invariant: a caller gets the outcome of a request that began after its call. A request that is already under way
could miss the caller's own write, so the caller waits for the next one.
"""

from collections.abc import Callable

from streamlog.errors import StreamlogError
from streamlog.errors.kept_errors import fresh_copy
lazy from streamlog.runtime import Lock, Runtime


class _Round[T]:
    """One request. The first of its callers holds the lock while it sends it."""

    def __init__(self, lock: Lock) -> None:
        self.lock = lock
        self.outcome: tuple[int, T] | StreamlogError | None = None


class SharedRequests[T]:
    """Repeats one request, with at most one under way. Thread-safe."""

    def __init__(self, runtime: Runtime, request: Callable[[], T]) -> None:
        self._runtime = runtime
        self._request = request
        self._sending = runtime.lock()
        self._next: _Round[T] = _Round(runtime.lock())
        self._count = 0

    def result(self) -> tuple[int, T]:
        """Return the number of the next request, counted from 1, and its result."""
        joined = self._next
        with joined.lock:
            if joined.outcome is None:  # also if the first caller was interrupted
                joined.outcome = self._send(joined)
        if isinstance(joined.outcome, StreamlogError):
            raise fresh_copy(joined.outcome)
        return joined.outcome

    def _send(self, joined: _Round[T]) -> tuple[int, T]:
        with self._sending:
            self._next = _Round(self._runtime.lock())
            self._count += 1
            try:
                return self._count, self._request()
            except StreamlogError as error:
                joined.outcome = fresh_copy(error)
                raise
