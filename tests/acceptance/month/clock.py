"""A wall clock that skips ahead in all processes at the same instant."""

import mmap
import sys
import time

from streamlog.runtime import clock

HOUR_NS = 3_600 * 10**9


class SharedClock:
    def __init__(self, folder):
        with open(folder / "clock", "a+b") as file:
            file.truncate(8)
            self._skipped_hours = memoryview(mmap.mmap(file.fileno(), 8)).cast("q")

    def skip(self, hours):
        self._skipped_hours[0] += hours

    def wall_ns(self):
        return time.time_ns() + self._skipped_hours[0] * HOUR_NS

    def install(self):
        """Patch `SystemClock`. Passing a clock to `open` would turn off the fast paths that deployments use."""
        assert "streamlog.client.producing.producer" not in sys.modules, "it has bound the real clock"
        clock.SystemClock.wall_ns = staticmethod(self.wall_ns)
        clock.SystemClock.wall_ms = staticmethod(lambda: self.wall_ns() // 10**6)
