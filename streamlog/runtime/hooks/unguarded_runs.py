"""Warn about a run in another thread that SIGTERM would cut off, because only the main thread can handle signals.

A program usually starts its threads before its main thread enters a run or installs a handler. The warning
therefore waits for `STARTUP_MS_MAX`, and is dropped if the run ends or is guarded by then.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Final

from streamlog.runtime import ThreadWaiter, platform, start_bare_thread

CHECK_MS: Final = 100
STARTUP_MS_MAX: Final = 5_000
PITFALLS: Final = "streamlog.pitfalls"
"""The package that logs named warnings. It imports `runtime`, so it is imported by name to avoid a cycle."""


def watch(is_unguarded: Callable[[], bool]) -> None:
    """Start a thread that warns if `is_unguarded()` stays true for `STARTUP_MS_MAX`.

    A run is unguarded if SIGTERM would kill the process in the middle of its records. There is no warning in tests,
    which stop their own threads, or on Windows, which has no SIGTERM to handle.
    """
    is_test = "pytest" in sys.modules or "streamlog.testing" in sys.modules
    if not (is_test or platform.IS_WINDOWS) and is_unguarded():
        start_bare_thread(partial(_watch, is_unguarded))


def _watch(is_unguarded: Callable[[], bool]) -> None:
    for _ in range(STARTUP_MS_MAX // CHECK_MS):
        ThreadWaiter().wait(CHECK_MS)
        if not is_unguarded():
            return
    pitfalls = import_module(PITFALLS)
    message = "SIGTERM would cut off the current records of a run, because the main thread is not in one"
    pitfalls.warn("run-outside-main-thread", "this process", message, count=0)
