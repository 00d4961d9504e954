"""The warning for a test in which `advance` has put the cluster's clock ahead of the application's."""

from typing import Final

from streamlog import pitfalls
from streamlog.runtime.clock import applications_wall_ms, follows_system
lazy from streamlog.runtime.clock import Clock

WARNING: Final = "test-clock-ahead"


def check_due_time(clock: Clock, queue: str, due_ms: int) -> None:
    """Warn if a job's time is in the future for the caller, and in the past for the cluster."""
    if not follows_system(clock):
        return
    now_ms = clock.wall_ms()
    callers_ms = applications_wall_ms()
    if callers_ms < due_ms <= now_ms:
        message = (
            "a job that is scheduled for the future runs immediately, because the test has put the cluster's "
            f"clock {(now_ms - callers_ms) / 1000:,.0f} s ahead of datetime.now()"
        )
        pitfalls.warn(WARNING, f"share group {queue!r}", message, count=0)
