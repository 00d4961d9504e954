"""The `timeout` of a blocking run. Python cannot stop a thread, so a handler that hangs is left behind in one."""

from contextvars import copy_context
from functools import partial
from types import FrameType, TracebackType
from typing import Any, Final
lazy from collections.abc import Callable

from streamlog.client.groups.error_policy import reject_argument, seconds_of
from streamlog.client.groups.worker import SLICE_MS, check_finished
from streamlog.client.queues.engine import describe_job, place_of
from streamlog.config.durations import format_duration
from streamlog.core.share.share_events import ACCEPT
from streamlog.errors import StreamlogError
from streamlog.errors.redacting import describe_error
from streamlog.runtime import client_lock, current_frames
lazy from streamlog.client.groups.worker import Run
lazy from streamlog.client.queues.engine import ShareEngine
lazy from streamlog.client.queues.job import Job
lazy from streamlog.client.queues.job_metrics import JobMetrics
lazy from streamlog.runtime import Runtime

SUCCESSES_MAX: Final = 10_000
"""The number of late successes that are remembered, since their jobs may never return to this run."""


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


class LateCalls:
    """The calls of one run that end after their timeout. Any thread may use it.

    A success finishes its job if that waits for a retry. Otherwise it is remembered, and finishes the job when
    an attempt in this run fails or is about to start.
    """

    def __init__(self, run: Run, runtime: Runtime, metrics: JobMetrics) -> None:
        self._run, self._metrics, self._lock = run, metrics, client_lock(runtime)
        self._successes: dict[object, tuple[int, int]] = {}
        """The start and the end of each job's successful call, in nanoseconds."""

    def on_end(self, engine: ShareEngine, job: Job, started_ns: int, error: BaseException | None) -> None:
        """Take the result of a call, in its thread."""
        ended_ns, message = (
            self._run.clock.monotonic_ns(),
            "%s had timed out, and its call %s after %.3f s: %s",
        )
        place, seconds = describe_job(job), (ended_ns - started_ns) / 1e9
        if error is not None:
            self._run.log.warn(
                "late failures", message, place, "failed", seconds, describe_error(error), exc_info=error
            )
            return
        with self._lock:
            if len(self._successes) >= SUCCESSES_MAX:
                del self._successes[next(iter(self._successes))]
            self._successes[_identity(job)] = started_ns, ended_ns
            if self.accept(engine, job):
                kind, result = "late successes", "the job is accepted"
            else:
                kind, result = "successes that came too late", "the job may already be repeated or given up"
            self._run.log.warn(kind, message, place, "succeeded", seconds, result)

    def accept(self, engine: ShareEngine, job: Job) -> bool:
        """Finish a released job if one of its calls has succeeded. Return whether it was finished."""
        with self._lock:
            try:
                if _identity(job) not in self._successes or not engine.accept_released(job):
                    return False
            except StreamlogError as error:
                self._run.log.warn("late acknowledgements", "jobs may be handled again: %s", error)
                return False
            started_ns, ended_ns = times_ns = self._successes.pop(_identity(job))
            self._metrics.on_end(job, ACCEPT, ended_ns - started_ns)
            self._run.recorder.add_poll([job], started_ns // 1_000, ended_ns // 1_000, 0, 0, times_ns)
            return True

    def take_success(self, job: Job) -> bool:
        """Return whether an earlier call has succeeded. The caller holds the job, and must then accept it."""
        if not self._successes:
            return False
        with self._lock:
            return self._successes.pop(_identity(job), None) is not None

    def wait(self) -> None:
        """Wait until an acceptance that has ended the run is also in its log and its report."""
        with self._lock:
            pass


def _identity(job: Job) -> object:
    return place_of(job), job.timestamp  # a recreated topic has the same offsets


class LimitedHandler:
    """Calls a worker's handler in a second thread, which is replaced only if a call exceeds the timeout."""

    def __init__(
        self,
        run: Run,
        runtime: Runtime,
        timeout_ms: int,
        on_late_end: Callable[[Job, int, BaseException | None], None],
    ) -> None:
        self._run, self._runtime, self._timeout_ms, self._on_late_end = run, runtime, timeout_ms, on_late_end
        self._thread: _HandlerThread | None = None

    def __call__(self, job: Job) -> Any:
        clock = self._runtime.clock
        thread = self._thread = self._thread or _HandlerThread(self._runtime, self._run.handler)
        started_ns, deadline_ms = clock.monotonic_ns(), clock.monotonic_ms() + self._timeout_ms
        thread.start(job)
        while thread.outcome is None:
            if (left_ms := deadline_ms - clock.monotonic_ms()) <= 0:
                timeout = report_timeout(self._run, job, self._timeout_ms, thread.frames())
                thread.on_late_end = partial(self._on_late_end, job, started_ns)
                self.close()
                raise timeout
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
        self.on_late_end: Callable[[BaseException | None], None] | None = None
        """Set before `stop` if the latest call is abandoned. It gets the call's exception."""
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
        frames, frame = [], current_frames().get(self._ident)
        while frame is not None and frame.f_code is not self._serve.__code__:
            frames.append(frame)
            frame = frame.f_back
        return frames[::-1]

    def _serve(self) -> None:
        self._ident = self._runtime.caller()
        while self._jobs or not self._is_stopping:
            if not self._jobs:
                self._started.wait(None)
                continue
            try:
                self.outcome = self._handler(self._jobs.pop()), None
            except BaseException as error:  # the worker raises it
                self.outcome = None, error
            self.finished.set()
        if self.on_late_end is not None and self.outcome is not None:
            result, failure = self.outcome
            try:
                check_finished("handler", self._handler, result)
            except StreamlogError as error:
                failure = error
            self.on_late_end(failure)
