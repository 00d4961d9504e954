"""Warnings that can occur once for every record, limited so that they cannot flood the application's log."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog.runtime import WARNING, Logger, new_lock

if TYPE_CHECKING:
    from streamlog.runtime.clock import Clock

MESSAGES_MAX: Final = 10
PERIOD_MS: Final = 60_000


class LimitedLog:
    """Logs the first `MESSAGES_MAX` warnings of each kind in a minute, and then the number of the others.

    Any thread may use it.
    """

    def __init__(self, logger: str, subject: str, clock: Clock) -> None:
        """Create the log. Each message starts with `subject`, such as `"group 'billing'"`."""
        self._logger, self._subject, self._clock = Logger(logger), subject, clock
        self._lock = new_lock()
        self._counts: dict[str, int] = {}
        self._period_end_ms = 0

    def warn(self, kind: str, message: str, *arguments: object) -> None:
        """Log a warning unless its kind is over the limit. `kind` is a plural, such as `"retries"`."""
        self.flush_if_due()
        with self._lock:
            if not self._counts:
                self._period_end_ms = self._clock.monotonic_ms() + PERIOD_MS
            count = self._counts[kind] = self._counts.get(kind, 0) + 1
        if count <= MESSAGES_MAX:
            self._logger.log(WARNING, "%s: " + message, self._subject, *arguments)

    def flush_if_due(self) -> None:
        """Call `flush` if the current minute has ended."""
        if self._counts and self._clock.monotonic_ms() >= self._period_end_ms:
            self.flush()

    def flush(self) -> None:
        """Log how many warnings were left out, and start a new minute."""
        with self._lock:
            counts, self._counts = self._counts, {}
        for kind, count in counts.items():
            if count > MESSAGES_MAX:
                message = "%s: %s in the last minute: %d, of which only the first %d were logged"
                self._logger.log(WARNING, message, self._subject, kind, count, MESSAGES_MAX)
