"""The `timeout` of a blocking run. Python cannot stop a thread, so a handler that hangs is left behind in one."""

from __future__ import annotations

import sys
from contextvars import copy_context
from functools import partial
from types import FrameType, TracebackType
from typing import TYPE_CHECKING, Any

from streamlog.client.groups.error_policy import reject_argument, seconds_of
from streamlog.client.groups.worker import SLICE_MS
from streamlog.client.queues.engine import describe_job
from streamlog.config.durations import format_duration

if TYPE_CHECKING:
    from collections.abc import Callable

    from streamlog.client.groups.worker import Run
    from streamlog.client.queues.job import Job
    from streamlog.runtime import Runtime


def timeout_ms_of(timeout: object) -> int | None:
    """Convert the `timeout` argument of a run."""
    timeout_ms = None if timeout is None else round(1000 * seconds_of(timeout, "timeout"))
    if timeout_ms is not None and timeout_ms < 1:
        reject_argument("timeout", timeout, "at least 1 ms, or None for no limit")
    return timeout_ms


def report_timeout(run: Run, job: Job, timeout_ms: int, frames: list[FrameType]) -> TimeoutError:
    """Log a job that hangs, and return its error. The traceback has the handler's frames, outermost first."""
    traceback = None
    for frame in reversed(frames):
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno or 0)
    limit = format_duration(timeout_ms)
    error = TimeoutError(f"the handler did not finish within its timeout of {limit}").with_traceback(
        traceback
    )
    run.log.error("timeouts", "%s has timed out after %s", describe_job(job), limit, exc_info=error)
    return error


class LimitedHandler:
    """Calls a worker's handler in a second thread, which is replaced only if a call exceeds the timeout."""

    def __init__(self, run: Run, runtime: Runtime, timeout_ms: int) -> None:
        self._run, self._runtime, self._timeout_ms = run, runtime, timeout_ms
        self._thread: _HandlerThread | None = None

    def __call__(self, job: Job) -> Any:
        clock = self._runtime.clock
        thread = self._thread = self._thread or _HandlerThread(self._runtime, self._run.handler)
        deadline_ms = clock.monotonic_ms() + self._timeout_ms
        thread.start(job)
        while thread.outcome is None:
            if (left_ms := deadline_ms - clock.monotonic_ms()) <= 0:
                frames = thread.frames()
                self.close()
                raise report_timeout(self._run, job, self._timeout_ms, frames)
            thread.finished.wait(min(left_ms, SLICE_MS))
        result, error = thread.outcome
        if error is not None:
            raise error
        return result

    def close(self) -> None:
        """Let the thread end after its current call."""
        thread, self._thread = self._thread, None
        if thread is not None:
            thread.stop()


class _HandlerThread:
    """A thread that calls a handler for one job at a time, with a copy of its creator's context variables."""

    def __init__(self, runtime: Runtime, handler: Callable[[Job], Any]) -> None:
        self.outcome: tuple[Any, BaseException | None] | None = None
        """The result and the exception of the latest call, once it has ended."""
        self.finished = runtime.waiter()
        self._runtime, self._handler, self._started = runtime, handler, runtime.waiter()
        self._jobs: list[Job] = []
        self._is_stopping = False
        self._ident = 0
        runtime.spawn("streamlog-handler", partial(copy_context().run, self._serve))

    def start(self, job: Job) -> None:
        self.outcome = None
        self._jobs.append(job)
        self._started.set()

    def stop(self) -> None:
        self._is_stopping = True
        self._started.set()

    def frames(self) -> list[FrameType]:
        """Return the frames of the running handler, outermost first."""
        frames, frame = [], sys._current_frames().get(self._ident)
        while frame is not None and frame.f_code is not self._serve.__code__:
            frames.append(frame)
            frame = frame.f_back
        return frames[::-1]

    def _serve(self) -> None:
        self._ident = self._runtime.caller()
        while not self._is_stopping:
            if not self._jobs:
                self._started.wait(None)
                continue
            try:
                self.outcome = self._handler(self._jobs.pop()), None
            except BaseException as error:  # the worker raises it
                self.outcome = None, error
            self.finished.set()
