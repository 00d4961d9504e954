"""Cooperative cancellation of a blocking call that runs in another thread.

Ctrl-C interrupts only the main thread, or cancels an asyncio task. That thread or task then cancels the call.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final, TypeVar

T = TypeVar("T")


class Cancelled(BaseException):
    """Ends a cancelled call. Like `KeyboardInterrupt`, it is not caught by `except Exception`."""


class Cancellation:
    """A flag that one thread sets, and that `check_cancelled` tests in another."""

    def __init__(self) -> None:
        self.is_set = False

    def run(self, call: Callable[[], T]) -> T | None:
        """Return the result of `call`, or None if it was cancelled."""
        token = _current.set(self)
        try:
            return call()
        except Cancelled:
            return None
        finally:
            _current.reset(token)


_current: Final[ContextVar[Cancellation | None]] = ContextVar("streamlog.cancellation", default=None)


def check_cancelled() -> None:
    """Raise `Cancelled` if the current call has been cancelled. Call this once per block of work."""
    cancellation = _current.get()
    if cancellation is not None and cancellation.is_set:
        raise Cancelled
