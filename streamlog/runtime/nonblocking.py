"""Attempts to run blocking code in an event loop, which end where the code would block.

    loop:    attempt(function) --> ... --> check_may_block() --NeedsThread--> the caller repeats the call in a thread

Most lookups and serializations need no request, lock or disk, and take less time than a switch between threads.
Only the code itself can tell, so each of its branches that may block calls `check_may_block` first.

Invariant: whatever an attempted function does before such a check can be repeated.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from streamlog.errors import DeserializationError, SerializationError

_attempt: Final[ContextVar[list[bool] | None]] = ContextVar("streamlog.attempt", default=None)
"""The list is emptied when the attempt ends, because a task that a log handler has created keeps the context."""


class NeedsThread(BaseException):
    """Ends an attempt. It is not an error, so `except Exception` does not catch it."""


def attempt[T](function: Callable[..., T], *arguments: Any) -> T:
    """Call a function without blocking, or raise NeedsThread."""
    running = [True]
    try:
        _attempt.set(running)
        return function(*arguments)
    except SerializationError, DeserializationError:
        # A class's validator may fail only because a loop is running, as Django's queries do.
        raise NeedsThread from None
    finally:
        running.clear()


def may_block() -> bool:
    """Return False during an attempt."""
    return not _attempt.get()


def check_may_block() -> None:
    """Raise NeedsThread during an attempt."""
    if _attempt.get():
        raise NeedsThread
