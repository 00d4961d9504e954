"""Run a call under a profile function, without replacing the program's profiler.

A thread has one profile function. Profilers that are written in C, such as pyinstrument and yappi, install one that
Python code cannot put back, and `sys.getprofile` does not even show yappi's. The call therefore runs in a new thread.
"""

import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from types import FrameType
from typing import Any, Final

from streamlog.runtime import greenlets

WAIT_SECONDS_MAX: Final = 2.0

type ProfileFunction = Callable[[FrameType, str, Any], None]


def profiled_call(function: Callable[[], Any], on_event: ProfileFunction) -> Any:
    """Return the result of `function`, and pass each event of the call to `on_event`, as `sys.setprofile` does.

    The function may be called twice, so it must have no side effects.
    """
    results: list[Any] = []
    # gevent's threads and locks would run the call in this system thread, which has the program's profiler.
    finished = greenlets.unpatched("_thread", "allocate_lock")()
    finished.acquire()

    def run() -> None:
        try:
            with suppress(Exception):  # the second call raises it in the caller's thread
                results.append(_call_in_this_thread(function, on_event))
        finally:
            finished.release()

    with suppress(RuntimeError):  # the process cannot start another thread
        greenlets.unpatched("_thread", "start_new_thread")(copy_context().run, (run,))
        finished.acquire(timeout=WAIT_SECONDS_MAX)
    if results:
        return results[0]
    # The function needs something that only this thread has, such as a thread-local value or the lock of a module
    # that is being imported. The right result matters more than a profiler that cannot be restored.
    return _call_in_this_thread(function, on_event)


def _call_in_this_thread(function: Callable[[], Any], on_event: ProfileFunction) -> Any:
    profiler: Any = sys.getprofile()
    try:
        sys.setprofile(on_event)
        return sys.call_tracing(function, ())  # a plain call has no events at a debugger's prompt
    finally:
        sys.setprofile(profiler if callable(profiler) else None)
