"""Messages that can occur once for every record, limited so that they cannot flood the application's log."""

from typing import Final

from streamlog.runtime import ERROR, INFO, WARNING, Logger, new_lock
lazy from streamlog.runtime.clock import Clock

MESSAGES_MAX: Final = 10
TEXT_CHARACTERS_MAX: Final = 300
PERIOD_MS: Final = 60_000


class _Repeats:
    """The messages about one kind of error in the current minute."""

    def __init__(self) -> None:
        self.count = self.logged = 0
        self._texts: set[str] = set()
        self._wordings: set[str] = set()

    def admit(self, text: str) -> bool:
        """Count a message, and return whether to log it.

        One line of code can raise different errors. A new text is therefore logged even after the limit, unless
        the messages keep changing. If only their numbers do, that still applies to a new wording.
        """
        self.count += 1
        is_logged = self.count <= MESSAGES_MAX
        wording = " ".join(word for word in text.split() if not any(map(str.isdigit, word)))
        for seen, form in ((self._texts, text), (self._wordings, wording)):
            if form not in seen and len(seen) < MESSAGES_MAX:
                seen.add(form)
                is_logged = True
        self.logged += is_logged
        return is_logged


def _origin(error: BaseException) -> object:
    """Return the classes of an error and its cause, and the line that raised it."""
    traceback = error.__traceback__
    while traceback is not None and traceback.tb_next is not None:
        traceback = traceback.tb_next
    line = traceback and (traceback.tb_frame.f_code.co_filename, traceback.tb_lineno)
    return type(error).__name__, type(error.__cause__).__name__, line


class LimitedLog:
    """Logs the first `MESSAGES_MAX` messages of each kind in a minute, and then the number of the others.

    Each kind of error has its own limit, so that a frequent one does not hide a new one. Any thread may use it.
    """

    def __init__(self, logger: str, subject: str, clock: Clock) -> None:
        """Create the log. Each message starts with `subject`, such as `"group 'billing'"`."""
        self._logger, self._subject, self._clock = Logger(logger), subject, clock
        self._lock = new_lock()
        self._counts: dict[tuple[int, str, object], _Repeats] = {}
        """By level, kind and the origin of the error."""
        self._period_end_ms = 0

    def warn(
        self, kind: str, message: str, *arguments: object, exc_info: BaseException | None = None
    ) -> None:
        """Log a warning unless its kind is over the limit. `kind` is a plural, such as `"retries"`."""
        if self._is_within_limit(WARNING, kind, (exc_info, *arguments)):
            self._logger.log(WARNING, "%s: " + message, self._subject, *arguments, exc_info=exc_info)

    def info(self, kind: str, message: str, *arguments: object) -> None:
        """Like `warn`, for an event that is not a failure."""
        if self._is_within_limit(INFO, kind, arguments):
            self._logger.log(INFO, "%s: " + message, self._subject, *arguments)

    def error(self, kind: str, message: str, *arguments: object, exc_info: BaseException | None) -> None:
        """Like `warn`, for a record that is given up."""
        if self._is_within_limit(ERROR, kind, (exc_info, *arguments)):
            self._logger.log(ERROR, "%s: " + message, self._subject, *arguments, exc_info=exc_info)

    def _is_within_limit(self, level: int, kind: str, details: tuple[object, ...]) -> bool:
        error = next((detail for detail in details if isinstance(detail, BaseException)), None)
        origin, text = (None, "") if error is None else (_origin(error), str(error)[:TEXT_CHARACTERS_MAX])
        self.flush_if_due()
        with self._lock:
            if not self._counts:
                self._period_end_ms = self._clock.monotonic_ms() + PERIOD_MS
            return self._counts.setdefault((level, kind, origin), _Repeats()).admit(text)

    def flush_if_due(self) -> None:
        """Call `flush` if the current minute has ended."""
        if self._counts and self._clock.monotonic_ms() >= self._period_end_ms:
            self.flush()

    def flush(self) -> None:
        """Log how many messages were left out, and start a new minute."""
        with self._lock:
            counts, self._counts = self._counts, {}
        totals: dict[tuple[int, str], tuple[int, int]] = {}
        for (level, kind, _), repeats in counts.items():
            count, logged = totals.get((level, kind), (0, 0))
            totals[level, kind] = count + repeats.count, logged + repeats.logged
        for (level, kind), (count, logged) in totals.items():
            if count > logged:
                message = "%s: %s in the last minute: %d, of which only the first %d were logged"
                self._logger.log(level, message, self._subject, kind, count, logged)
