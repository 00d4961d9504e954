"""The pace of a caller that competes for rows: its place in line, pauses and deadline."""

from itertools import count
from typing import Final

lazy from streamlog.runtime import Runtime

PAUSE_MS_MAX: Final = 32
CLAIM_MS: Final = 10
"""A claim lasts this long for each conflict so far, plus twice the time of the last attempt."""
_call_numbers: Final = count()
"""Orders the calls that begin at the same time, as all do while a test has stopped the clock."""


class Attempts:
    """The attempts of one call. Its `ticket`, `claim_ms` and `waited_ms` go to `core.replica.key_claims`."""

    def __init__(self, runtime: Runtime, timeout_ms: int) -> None:
        self._now_ms = runtime.clock.monotonic_ms
        self._begun_ms = self._called_ms = self._now_ms()
        self.attempt_ms = 0
        self.timeout_ms = timeout_ms
        self.ticket = runtime.clock.wall_ns(), next(_call_numbers)
        self.waited_ms = self.conflicts = 0

    def begin(self) -> None:
        """Note that the caller's function is about to be called."""
        self.waited_ms = 0
        self._called_ms = self._now_ms()

    def end(self) -> None:
        """Note that the function has returned."""
        self.attempt_ms = self._now_ms() - self._called_ms

    @property
    def claim_ms(self) -> int:
        """The time for which a further conflict reserves the rows. It is 0 before the first."""
        return 2 * self.attempt_ms + CLAIM_MS * self.conflicts if self.conflicts else 0

    def next_pause_ms(self) -> int:
        pause_ms = min(1 + self.waited_ms // 2, PAUSE_MS_MAX)
        self.waited_ms += pause_ms
        return pause_ms

    @property
    def left_ms(self) -> int:
        """The time until the deadline, which is negative after it."""
        return self._begun_ms + self.timeout_ms - self._now_ms()
