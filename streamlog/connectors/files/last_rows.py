"""Delay the end of a run until its files are finished, so that it has their last records or can report them.

A run waits only once. A file that changes in the meantime does not prolong the wait.
"""

from math import ceil
from typing import Final

from streamlog.connectors.files.csv_records import FINISHED_MS
from streamlog.errors.wording import plural
from streamlog.runtime import WARNING, Logger
from streamlog.runtime.clock import Clock

CLOCK_ERROR_MS: Final = 2_000
"""The limit for a modification time in the future. A file with a later one will not be finished soon."""
_ROUNDING_MS: Final = 10


class LastRows:
    """The files of one run whose last record only needs more time."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._finished_ms: dict[str, int] = {}
        """The monotonic time at which each file of the latest scan will be finished."""
        self._scanned_ms = 0
        self._deadline_ms: int | None = None

    def start_scan(self) -> None:
        """Discard the files of the previous scan."""
        self._finished_ms.clear()
        self._scanned_ms = self._clock.monotonic_ms()

    def add(self, path: str, remaining_ms: int) -> None:
        """Note a file whose end will be copied or reported if it does not change for this long."""
        if remaining_ms <= FINISHED_MS + CLOCK_ERROR_MS:
            self._finished_ms[path] = self._clock.monotonic_ms() + remaining_ms

    def should_wait(self) -> bool:
        """Return whether a run that has copied everything else needs another scan. Log the start of the wait."""
        if not self._finished_ms:
            return False
        if self._deadline_ms is None:
            last_ms = max(self._finished_ms.values())
            self._deadline_ms = last_ms + _ROUNDING_MS
            first, *others = sorted(self._finished_ms)
            Logger("streamlog.connectors").log(
                WARNING,
                "waiting %d s for the last record of %s, which may still be growing; if the files are finished, "
                "--complete (complete=True) avoids the wait",
                max(1, ceil((last_ms - self._clock.monotonic_ms()) / 1000)),
                f"{first} and {plural(len(others), 'other file')}" if others else first,
            )
        return self._scanned_ms < self._deadline_ms
