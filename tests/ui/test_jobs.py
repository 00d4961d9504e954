"""Background jobs expire when no page polls them, and their number is bounded."""

import pytest

from streamlog.errors import IllegalStateError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.ui.jobs import IDLE_MS_MAX, KEPT_MAX, RUNNING_MAX, Job, Jobs
from tests.support.waiting import until


class Endless(Job):
    def work(self) -> None:
        until(lambda: self.is_cancelled, seconds=600)


class Failing(Job):
    def work(self) -> None:
        raise IllegalStateError("no")


def test_job_ends_30_seconds_after_its_last_poll() -> None:
    clock = ManualClock()
    runtime = ThreadedRuntime(clock)
    jobs = Jobs(runtime)
    polled, left = (jobs.get(key, lambda: Endless(runtime)) for key in "ab")
    clock.advance(IDLE_MS_MAX - 1)
    assert jobs.find("a") is polled
    clock.advance(1)
    jobs.expire(clock.monotonic_ms())
    assert (polled.is_cancelled, left.is_cancelled, jobs.find("b")) == (False, True, None)
    jobs.close()
    assert polled.is_cancelled


def test_number_of_jobs_is_bounded() -> None:
    clock = ManualClock()
    runtime = ThreadedRuntime(clock)
    jobs = Jobs(runtime)
    for key in range(2 * KEPT_MAX):
        failed = jobs.get(("failed", key), lambda: Failing(runtime))
        until(lambda failed=failed: failed.is_done)
    assert str(failed.error) == "no" and jobs.find(("failed", 0)) is None
    running = [jobs.get(key, lambda: Endless(runtime)) for key in range(RUNNING_MAX)]
    with pytest.raises(IllegalStateError, match="already running"):
        jobs.get("one more", lambda: Endless(runtime))
    clock.advance(10_000)
    jobs.get("one more", lambda: Endless(runtime))
    assert [job.is_cancelled for job in running].count(True) == 1
    jobs.close()
