"""The thread, task or executor job that has polled records.

A consumer cannot see when a record is finished. Its next poll implies that, and so does closing the consumer if the
poller itself does it. Any other closer may never have seen the records, so it must not commit them.
"""

import sys
import threading
import weakref
from contextvars import ContextVar
from typing import Any, Final

from streamlog.runtime import is_main_thread

_OTHER_EXECUTORS: Final = ("anyio.", "trio.", "twisted.", "multiprocessing.pool")
"""The module prefixes of thread pools whose jobs can be distinguished only by their context variables."""


class Poller:
    """A thread, asyncio task or executor job that has called a consumer's `poll`."""

    def __init__(self, source: object = None, *, is_job: bool = False) -> None:
        """`source` is the thread, the task or the job's future."""
        # A failed task has a traceback, which must not keep the consumer alive.
        self.source = (lambda: None) if source is None else weakref.ref(source)
        self.polls = 0
        self._is_job = is_job

    def is_current(self) -> bool:
        """Return whether the caller is this poller, so that closing the consumer may commit the polled records."""
        if self._is_job:  # an executor's thread keeps its context from one job to the next
            return _poller_in_thread() is self
        # The context also reaches a helper that the poller has started since its last poll, as with
        # `asyncio.gather(first.close(), second.close())`.
        return _last_poll.get() == (self, self.polls) or self.source() is threading.current_thread()


_last_poll: Final[ContextVar[tuple[Poller, int] | None]] = ContextVar("streamlog.last_poll", default=None)
_this_thread: Final = threading.local()


def current_poller() -> Poller:
    """Record that the current task, executor job or thread has polled records, and return its `Poller`."""
    if (task := _current_task()) is not None:
        poller = _poller_of(task, is_job=False)
    else:
        poller = getattr(_this_thread, "poller", None) or _poller_in_thread()
    poller.polls += 1
    _last_poll.set((poller, poller.polls))
    return poller


def caller_id() -> object:
    """Return a value that identifies the current task, or else the current thread, while it is running."""
    task = _current_task()
    return threading.get_ident() if task is None else id(task)


def _current_task() -> Any:
    asyncio = sys.modules.get("asyncio")
    if (
        asyncio is None
        or not hasattr(asyncio, "current_task")
        or (loop := asyncio._get_running_loop()) is None
    ):
        return None
    return asyncio.current_task(loop)


def _poller_of(future: Any, *, is_job: bool) -> Poller:
    last = _last_poll.get()
    return last[0] if last is not None and last[0].source() is future else Poller(future, is_job=is_job)


def _poller_in_thread() -> Poller:
    """Return the `Poller` of the executor job that this thread is running.

    If the thread is not in an executor, return the thread's own `Poller`. An executor's thread outlives its jobs, and
    only its call stack shows which job it is running.
    """
    frame = sys._getframe().f_back
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if module == "concurrent.futures.thread" and hasattr(frame.f_locals.get("self"), "future"):
            return _poller_of(frame.f_locals["self"].future, is_job=True)
        if module.startswith(_OTHER_EXECUTORS) and not is_main_thread():
            return Poller()
        frame = frame.f_back
    poller = _this_thread.poller = getattr(_this_thread, "poller", None) or Poller(threading.current_thread())
    return poller
