"""Messages that can occur once for every record, limited so that they cannot flood the application's log."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog.runtime import ERROR, WARNING, Logger, new_lock

if TYPE_CHECKING:
    from streamlog.runtime.clock import Clock

MESSAGES_MAX: Final = 10
PERIOD_MS: Final = 60_000


class LimitedLog:
    """Logs the first `MESSAGES_MAX` messages of each kind in a minute, and then the number of the others.

    Any thread may use it.
    """

    def __init__(self, logger: str, subject: str, clock: Clock) -> None:
        """Create the log. Each message starts with `subject`, such as `"group 'billing'"`."""
        self._logger, self._subject, self._clock = Logger(logger), subject, clock
        self._lock = new_lock()
        self._counts: dict[tuple[int, str], int] = {}
        """By level and kind."""
        self._period_end_ms = 0

    def warn(self, kind: str, message: str, *arguments: object, exc_info: Exception | None = None) -> None:
        """Log a warning unless its kind is over the limit. `kind` is a plural, such as `"retries"`."""
        if self._is_within_limit(WARNING, kind):
            self._logger.log(WARNING, "%s: " + message, self._subject, *arguments, exc_info=exc_info)

    def error(self, kind: str, message: str, *arguments: object, exc_info: Exception | None) -> None:
        """Like `warn`, for a record that is given up."""
        if self._is_within_limit(ERROR, kind):
            self._logger.log(ERROR, "%s: " + message, self._subject, *arguments, exc_info=exc_info)

    def _is_within_limit(self, level: int, kind: str) -> bool:
        self.flush_if_due()
        with self._lock:
            if not self._counts:
                self._period_end_ms = self._clock.monotonic_ms() + PERIOD_MS
            count = self._counts[level, kind] = self._counts.get((level, kind), 0) + 1
        return count <= MESSAGES_MAX

    def flush_if_due(self) -> None:
        """Call `flush` if the current minute has ended."""
        if self._counts and self._clock.monotonic_ms() >= self._period_end_ms:
            self.flush()

    def flush(self) -> None:
        """Log how many messages were left out, and start a new minute."""
        with self._lock:
            counts, self._counts = self._counts, {}
        for (level, kind), count in counts.items():
            if count > MESSAGES_MAX:
                message = "%s: %s in the last minute: %d, of which only the first %d were logged"
                self._logger.log(level, message, self._subject, kind, count, MESSAGES_MAX)
