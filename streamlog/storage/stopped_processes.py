"""Waiting for a lock that another process holds briefly, unless a signal or a debugger has stopped it."""

from collections.abc import Callable
from typing import Final

from streamlog.errors import StreamlogTimeoutError
from streamlog.runtime import ThreadWaiter
from streamlog.runtime.clock import SystemClock

WAIT_MS_MAX: Final = 30_000
"""Long enough for another process to recover the directory."""


def wait_for_process(try_to_lock: Callable[[], bool], path: str, holder: Callable[[], int | None]) -> None:
    """Call `try_to_lock` until it succeeds, or raise StreamlogTimeoutError with the pid that `holder` returns."""
    clock = SystemClock()
    deadline_ms = clock.monotonic_ms() + WAIT_MS_MAX
    while not try_to_lock():
        if clock.monotonic_ms() >= deadline_ms:
            pid = max(holder() or 0, 0) or None
            raise StreamlogTimeoutError(
                f"{f'process {pid}' if pid else 'another process'} has held a lock in {path} for "
                f"{WAIT_MS_MAX // 1000} s; check that it is not stopped, or wait until it has finished",
                timeout_ms=WAIT_MS_MAX,
                pid=pid,
            )
        ThreadWaiter().wait(1)
