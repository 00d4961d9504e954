"""The thread, task or executor job that has polled records, and whether it has finished with them.

A consumer cannot see when a record is finished. Its next poll implies that, and so do the endings in
`Poller.has_finished`. In any other case, closing the consumer must not commit.
"""

from __future__ import annotations

import sys
import threading
from contextvars import ContextVar
from enum import Enum, auto
from typing import Any, Final

from streamlog.runtime import is_main_thread, live_threads

_OTHER_EXECUTORS: Final = ("anyio.", "trio.", "twisted.", "multiprocessing.pool")
"""The module prefixes of thread pools that give us no way to see when one of their jobs ends.

The result of such a job is known only if the job does nothing but call `poll`.
"""
_RECORD_MODULES: Final = ("streamlog.record", "streamlog.columns")


class State(Enum):
    """Whether the thread, task or job that polled records is still running and, if not, how it ended."""

    RUNNING = auto()
    RETURNED = auto()
    PASSED_ON = auto()
    """The poller returned the records to the code that started it, as in `asyncio.to_thread(consumer.poll)`."""
    FAILED = auto()


class Poller:
    """A thread, asyncio task or executor job that has called a consumer's `poll`.

    Subclasses detect when it ends. This base class is used where that cannot be detected.
    """

    def __init__(self, state: State = State.RUNNING) -> None:
        self.state = state
        self.source: Any = None
        """The thread, task or future that called `poll`."""
        self.polls = 0

    def has_finished(self, *, is_explicit: bool) -> bool:
        """Return whether the polled records count as processed, so that closing the consumer may commit their offsets.

        They do if the poller has returned normally, or is itself closing the consumer. `is_explicit` is false if
        the consumer is only being closed along with its cluster.
        """
        self._update()
        if self.state is State.RUNNING:
            # The context also reaches a helper that the poller has started since its last poll, as with
            # `asyncio.gather(first.close(), second.close())`.
            return _last_poll.get() == (self, self.polls) or self.source is threading.current_thread()
        return self.state is State.RETURNED or (is_explicit and self.state is State.PASSED_ON)

    def _update(self) -> None:
        """Update `state` if the thread, task or future that polled has ended. Subclasses implement this."""


class _ThreadPoller(Poller):
    def __init__(self, thread: Any) -> None:
        super().__init__()
        # A thread does not keep its exception, and `threading.excepthook` belongs to the program.
        self.source = thread
        self._report_error = getattr(thread, "_invoke_excepthook", None)
        if type(thread).__name__ != "_MainThread":  # its hook is never called
            vars(thread)["_invoke_excepthook"] = self._on_error

    def _on_error(self, thread: threading.Thread) -> None:
        self.state = State.FAILED
        if self._report_error is not None:
            self._report_error(thread)

    def _update(self) -> None:
        # The errors of a thread that `threading` has not started, such as a greenlet, are never reported.
        is_observed = self._report_error is not None and type(self.source).__name__ != "_DummyThread"
        if is_observed and self.source not in live_threads() and self.state is State.RUNNING:
            self.state = State.RETURNED


class _FuturePoller(Poller):
    def __init__(self, future: Any) -> None:
        super().__init__()
        self.source = future
        future.add_done_callback(self._update)  # so that a traceback does not keep the consumer alive

    def _update(self, _: object = None) -> None:
        future = self.source
        if future is None or not future.done():
            return
        is_cancelled = future.cancelled() or (hasattr(future, "cancelling") and future.cancelling())
        # Calling `exception()` would keep asyncio from logging an error that the program never retrieves.
        if is_cancelled or getattr(future, "_exception", True) is not None:
            self.state = State.FAILED
        else:
            result = future.result()
            first = result[0] if isinstance(result, (list, tuple)) and result else result
            # An executor's job may also have converted the records.
            is_job_result = (
                result is not None and not hasattr(future, "get_coro") and not isinstance(result, int)
            )
            is_passed_on = is_job_result or type(first).__module__ in _RECORD_MODULES
            self.state = State.PASSED_ON if is_passed_on else State.RETURNED
        self.source = None


class WrappedPoller(Poller):
    """A poller that consists of two asyncio tasks, both of which must have finished with the records.

    One task awaited `poll`. A wrapper such as `asyncio.shield` created the other one to run that call.
    """

    def __init__(self, caller: Poller, wrapper: Poller) -> None:
        super().__init__()
        self._tasks = (caller, wrapper)

    def has_finished(self, *, is_explicit: bool) -> bool:
        return all(task.has_finished(is_explicit=is_explicit) for task in self._tasks)


_last_poll: Final[ContextVar[tuple[Poller, int] | None]] = ContextVar("streamlog.last_poll", default=None)
_this_thread: Final = threading.local()


def current_poller() -> Poller:
    """Record that the current task, executor job or thread has polled records, and return its `Poller`."""
    asyncio = sys.modules.get("asyncio")
    loop = getattr(asyncio, "_get_running_loop", lambda: None)()
    if asyncio and loop and (task := asyncio.current_task(loop)) is not None:
        poller = _poller_of(task)
    else:
        poller = getattr(_this_thread, "poller", None) or _poller_in_thread()
    poller.polls += 1
    _last_poll.set((poller, poller.polls))
    return poller


def note_thread_end(*, has_returned: bool) -> None:
    """Record whether the current thread's function returned or failed.

    A thread that catches its own exceptions calls this, because its `Poller` would otherwise see a normal end.
    """
    if (poller := getattr(_this_thread, "poller", None)) is not None:
        poller.state = State.RETURNED if has_returned else State.FAILED


def _poller_of(future: Any) -> Poller:
    last = _last_poll.get()
    return last[0] if last is not None and last[0].source is future else _FuturePoller(future)


def _poller_in_thread() -> Poller:
    """Return the `Poller` of the executor job that this thread is running.

    If the thread is not in an executor, return the thread's own `Poller`. An executor's thread outlives its jobs, and
    only its call stack shows which job it is running.
    """
    frame = sys._getframe().f_back
    is_direct = True
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        function = frame.f_code.co_name
        if module == "concurrent.futures.thread" and hasattr(frame.f_locals.get("self"), "future"):
            return _poller_of(frame.f_locals["self"].future)
        if module.startswith(_OTHER_EXECUTORS) and not is_main_thread():
            poller = Poller(State.PASSED_ON if is_direct else State.RUNNING)
            poller.source = threading.current_thread()
            return poller
        is_direct &= module.startswith("streamlog.") or function == "<lambda>"
        frame = frame.f_back
    poller = _this_thread.poller = _ThreadPoller(threading.current_thread())
    return poller
