"""Helpers for waiting on other threads."""

import sys
import threading
import time
from collections.abc import Callable
from types import FrameType

from streamlog.runtime import ThreadWaiter

SECONDS_MAX = 25.0
"""A timeout that is below the library's own (30 s) and far above what a loaded machine needs."""
LOOKS_A_SECOND = 1_000


def until(
    is_true: Callable[[], object],
    what: str | Callable[[], str] = "it never became true",
    seconds: float = 10.0,
) -> None:
    """Poll until a condition is true, or raise `AssertionError` with the message `what`.

    `seconds` is converted to 1,000 checks per second, so a busy machine gets proportionally more time.
    """
    for _ in range(int(seconds * LOOKS_A_SECOND)):
        if is_true():
            return
        time.sleep(1 / LOOKS_A_SECOND)
    raise AssertionError(what if isinstance(what, str) else what())


_left_behind: set[threading.Thread] = set()


def ignore_threads_of_others() -> None:
    """Make `all_others_wait` ignore threads left by other tests. Call this before opening a cluster."""
    _left_behind.update(threading.enumerate())


def all_others_wait() -> bool:
    """Return whether all library threads are blocked, so that none holds a producer or broker lock."""
    threads = set(threading.enumerate()) - _left_behind
    ours = [thread.ident for thread in threads if thread.name.startswith("streamlog-")]
    frames = sys._current_frames()
    return all(_is_blocked(frames[thread]) for thread in ours if thread in frames)


def _is_blocked(frame: FrameType) -> bool:
    """Return whether a thread is blocked. A woken thread stays in `wait` until it is scheduled."""
    if frame.f_code is ThreadWaiter.wait.__code__:
        waiter = frame.f_locals.get("self")
        return waiter is not None and waiter._lock.locked()
    return frame.f_code.co_name == "wait"
