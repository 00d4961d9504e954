"""Cooperative cancellation of a blocking call that runs in another thread.

Ctrl-C interrupts only the main thread, or cancels an asyncio task. That thread or task then cancels the call.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final


class Cancelled(BaseException):
    """Ends a cancelled call. Like `KeyboardInterrupt`, it is not caught by `except Exception`."""


class Cancellation:
    """A handle with which any thread can stop the SQL statements that it was passed to.

    Attributes:
        is_set (bool): Whether `cancel` has been called.

    Example:
        ```python
        cancellation = streamlog.Cancellation()
        threading.Timer(5, cancellation.cancel).start()
        rows = cluster.sql("SELECT COUNT(*) FROM logs", cancellation=cancellation)
        ```
    """

    def __init__(self) -> None:
        self.is_set = False
        self._callbacks: list[Callable[[], None]] = []

    def cancel(self) -> None:
        """Make running and later statements raise `QueryCancelledError`, and end their push queries."""
        self.is_set = True
        for callback in self._callbacks.copy():
            callback()

    def run[T](self, call: Callable[[], T]) -> T | None:
        """Call a function in such a way that `cancel` stops the SQL statements that it executes.

        Args:
            call: The function to call.

        Returns:
            Its result, or `None` if it was cancelled.
        """
        token = _current.set(self)
        try:
            return call()
        except Cancelled:
            return None
        finally:
            _current.reset(token)


_current: Final[ContextVar[Cancellation | None]] = ContextVar("streamlog.cancellation", default=None)


def on_cancel(cancellation: Cancellation, callback: Callable[[], None]) -> None:
    """Call an idempotent function on cancellation, or immediately if that has already happened."""
    cancellation._callbacks.append(callback)
    if cancellation.is_set:
        callback()


def current_cancellation() -> Cancellation | None:
    """Return the cancellation that the current call runs under, if any."""
    return _current.get()


def check_cancelled() -> None:
    """Raise `Cancelled` if the current call has been cancelled. Call this once per block of work."""
    cancellation = _current.get()
    if cancellation is not None and cancellation.is_set:
        raise Cancelled
