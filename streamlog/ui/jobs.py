"""Run searches and queries in background threads, so that they can be cancelled and never block a page.

A job lives as long as a page polls it. It is cancelled and removed 30 seconds after the last poll.
"""

from collections.abc import Callable, Hashable
from typing import Final, cast

from werkzeug.exceptions import HTTPException

from streamlog import Cancellation
from streamlog.errors import IllegalStateError, QueryCancelledError, StreamlogError
from streamlog.runtime import ERROR, Logger, Runtime, Service, Task

IDLE_MS_MAX: Final = 30_000
RUNNING_MAX: Final = 12
KEPT_MAX: Final = 48
CLOSE_MS: Final = 5_000


class Job:
    """A piece of background work. Subclasses implement `work` and publish their results as attributes."""

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.id = f"{runtime.random.getrandbits(48):012x}"
        self.cancellation = Cancellation()
        self.is_cancelled = False
        self.is_done = False
        self.error: Exception | None = None
        self.started_ms = self.polled_ms = runtime.clock.monotonic_ms()
        self._ended_ms: int | None = None
        self._task: Task | None = None

    def work(self) -> None:
        """Do the work, checking `is_cancelled` regularly."""
        raise NotImplementedError

    @property
    def elapsed_ms(self) -> int:
        """The time that the job has run for."""
        ended_ms = self._ended_ms
        return (self.runtime.clock.monotonic_ms() if ended_ms is None else ended_ms) - self.started_ms

    def start(self) -> None:
        self._task = self.runtime.spawn("streamlog-ui-job", self._run)

    def wait(self, timeout_ms: int) -> None:
        """Wait until the job is done or the timeout expires."""
        if self._task is not None:
            self._task.join(timeout_ms)

    def cancel(self) -> None:
        if not self.is_done:
            self.is_cancelled = True
            self.cancellation.cancel()

    def check_cancelled(self) -> None:
        if self.is_cancelled:
            raise QueryCancelledError("the search was cancelled")

    def _run(self) -> None:
        try:
            self.work()
        except QueryCancelledError:
            pass
        except Exception as error:
            if not isinstance(error, (StreamlogError, HTTPException)):
                Logger().log(ERROR, "the console's %s failed", type(self).__name__, exc_info=error)
            self.error = error.with_traceback(None)
        finally:
            self._ended_ms = self.runtime.clock.monotonic_ms()
            self.is_done = True


class Jobs:
    """The jobs of one console, by key."""

    def __init__(self, runtime: Runtime) -> None:
        self._clock = runtime.clock
        self._lock = runtime.lock()
        self._jobs: dict[Hashable, Job] = {}
        self._is_closed = False
        self._expiry = Service(runtime, "streamlog-ui-jobs", self.expire)

    def find(self, key: Hashable) -> Job | None:
        """Return the job with this key, if there is one, and keep it alive."""
        job = self._jobs.get(key)
        if job is not None:
            job.polled_ms = self._clock.monotonic_ms()
        return job

    def get[JobT: Job](
        self, key: Hashable, create: Callable[[], JobT], is_outdated: Callable[[JobT], bool] = lambda _: False
    ) -> JobT:
        """Return the job with this key. Start a new one if there is none or it is outdated.

        Raises:
            IllegalStateError: Too many jobs are running.
        """
        with self._lock:
            job = cast("JobT | None", self.find(key))
            if job is not None and not is_outdated(job):
                return job
            self._make_space()
            if job is not None:
                job.cancel()
            job = self._jobs[key] = create()
            job.start()
        self._expiry.wake()
        return job

    def _make_space(self) -> None:
        if self._is_closed:
            raise IllegalStateError("the console is closing")
        jobs = sorted(self._jobs.items(), key=lambda item: item[1].polled_ms)
        running = [item for item in jobs if not item[1].is_done and not item[1].is_cancelled]
        if len(running) >= RUNNING_MAX:
            key, oldest = running[0]
            if self._clock.monotonic_ms() - oldest.polled_ms < 3_000:
                raise IllegalStateError(
                    f"{RUNNING_MAX} searches and queries are already running; stop one or close its page"
                )
            self._jobs.pop(key).cancel()
        for key in [key for key, job in jobs if job.is_done][: max(0, len(jobs) + 1 - KEPT_MAX)]:
            self._jobs.pop(key, None)

    def cancel(self, job_id: str) -> None:
        """Cancel a job. Its results remain available."""
        for job in list(self._jobs.values()):
            if job.id == job_id:
                job.cancel()
                job.wait(500)

    def expire(self, now_ms: int) -> int | None:
        """Cancel and remove the jobs that are no longer polled. Return when to check again."""
        with self._lock:
            for key, job in list(self._jobs.items()):
                if now_ms - job.polled_ms >= IDLE_MS_MAX:
                    self._jobs.pop(key).cancel()
            return min((job.polled_ms + IDLE_MS_MAX for job in self._jobs.values()), default=None)

    def close(self) -> None:
        """Cancel all jobs and wait briefly for them to end."""
        with self._lock:
            self._is_closed = True
            jobs, self._jobs = list(self._jobs.values()), {}
        for job in jobs:
            job.cancel()
        deadline_ms = self._clock.monotonic_ms() + CLOSE_MS
        for job in jobs:
            job.wait(max(0, deadline_ms - self._clock.monotonic_ms()))
        self._expiry.stop()
