"""The pace of a call that competes for rows, `update` or `transact`: its place in line, pauses and deadline."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from streamlog.runtime import Runtime

PAUSE_MS_MAX: Final = 32
CLAIM_MS: Final = 10
"""A claim lasts this long for each conflict so far, plus twice the time of the last attempt."""


class Attempts:
    """The attempts of one call. Its `ticket`, `claim_ms` and `waited_ms` go to `core.replica.key_claims`."""

    def __init__(self, runtime: Runtime, timeout_ms: int) -> None:
        self._now_ms = runtime.clock.monotonic_ms
        self._begun_ms = self._called_ms = self._now_ms()
        self._attempt_ms = 0
        self.timeout_ms = timeout_ms
        self.ticket = runtime.clock.wall_ns(), runtime.random.getrandbits(32)
        self.waited_ms = self.conflicts = 0

    def begin(self) -> None:
        """Note that the caller's function is about to be called."""
        self.waited_ms = 0
        self._called_ms = self._now_ms()

    def end(self) -> None:
        """Note that the function has returned."""
        self._attempt_ms = self._now_ms() - self._called_ms

    def claim_ms(self, conflicts_min: int) -> int:
        """Return the time for which a conflict reserves the rows, which is 0 before that many conflicts."""
        return 2 * self._attempt_ms + CLAIM_MS * self.conflicts if self.conflicts >= conflicts_min else 0

    def next_pause_ms(self) -> int:
        pause_ms = min(1 + self.waited_ms // 2, PAUSE_MS_MAX)
        self.waited_ms += pause_ms
        return pause_ms

    @property
    def is_overdue(self) -> bool:
        return self._now_ms() - self._begun_ms >= self.timeout_ms
