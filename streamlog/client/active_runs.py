"""The runs that use a cluster. Closing it stops them first, so that they can commit what they have finished.

close --> stop each run --> wait for up to STOP_MS_MAX --> abandon those that remain --> close the clients
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Final

from streamlog.errors import ClosedError
from streamlog.runtime import WARNING, Logger, Runtime

STOP_MS_MAX: Final = 5_000
"""The time for the current records. Docker kills a process 10 seconds after asking it to stop."""
CHECK_MS: Final = 10


class ActiveRun:
    """A run of a group, queue, application or connector."""

    is_stopping = False
    is_interrupted = False
    """Whether it was the cluster that stopped the run."""
    is_cancelled = False
    """Whether nothing waits for the current records, so that a handler may fail through no fault of its record."""

    def __init__(self, title: str) -> None:
        self.title = title

    def ask_to_stop(self) -> None:
        """Make the run end after its current records, without waiting for that."""
        raise NotImplementedError

    def check_not_interrupted(self) -> None:
        """Raise ClosedError if the cluster has stopped the run, whose caller must not assume that it is complete."""
        if self.is_interrupted:
            raise ClosedError(
                f"the cluster was closed while {self.title} was running; stop the run before closing the cluster"
            )


_enclosing: Final[ContextVar[tuple[ActiveRun, ...]]] = ContextVar("streamlog.enclosing_runs", default=())


class ActiveRuns:
    """The runs of one `Cluster` object."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._threads: dict[ActiveRun, int] = {}

    @contextmanager
    def including(self, run: ActiveRun) -> Iterator[None]:
        """Track a run for the duration of a block."""
        token = _enclosing.set((*_enclosing.get(), run))
        try:
            self._threads[run] = self._runtime.caller()
            yield
        finally:
            self._threads.pop(run, None)
            with suppress(ValueError):  # an abandoned coroutine is closed in another context
                _enclosing.reset(token)

    def stop(self) -> None:
        """Stop the runs, and wait for those of other threads."""
        for pause_ms in self.stopping(blocks_thread=True):
            self._runtime.waiter().wait(pause_ms)

    def stopping(self, *, blocks_thread: bool) -> Iterator[int]:
        """Stop the runs, and yield the milliseconds to pause until they have ended or their time is up.

        A run whose own handler or thread is closing the cluster cannot end meanwhile, and is not awaited.
        """
        for _ in range(STOP_MS_MAX // CHECK_MS):
            self._interrupt()
            awaited = [
                run
                for run, thread in self._threads.copy().items()
                if run not in _enclosing.get() and not (blocks_thread and thread == self._runtime.caller())
            ]
            if not awaited:
                return
            yield CHECK_MS
        for run in awaited:
            message = "the cluster closes after waiting %g s for %s, whose unfinished records will be delivered again"
            Logger().log(WARNING, message, STOP_MS_MAX / 1000, run.title)

    def abandon(self) -> None:
        """Stop the runs that remain, and never wait for them."""
        self._interrupt()
        for run in self._threads.copy():
            run.is_cancelled = True
            self._threads.pop(run, None)

    def _interrupt(self) -> None:
        for run in self._threads.copy():
            if not run.is_stopping:
                run.is_interrupted = True
                run.ask_to_stop()
