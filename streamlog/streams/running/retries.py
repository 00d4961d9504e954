"""Report the errors that an application retries, so that it never stalls silently."""

from typing import Final

from streamlog.errors.redacting import describe_error
from streamlog.runtime import INFO, Logger
from streamlog.runtime.limited_log import LimitedLog
from streamlog.streams.running.flow import publish_error
lazy from streamlog.errors import StreamlogError
lazy from streamlog.runtime.clock import Clock
lazy from streamlog.streams.running.runnable import RunnableProgram

STALLED_MS: Final = 1_000
"""An application that has been failing for this long shows the error in its status."""


class Retries:
    """The retried errors of one run. `error` is the one that it is retrying now, if any."""

    def __init__(self, program: RunnableProgram, clock: Clock) -> None:
        self._program, self._clock = program, clock
        self._log = LimitedLog("streamlog.streams", program.subject, clock)
        self._since_ms = 0
        self._is_shown = False
        self.error: StreamlogError | None = None

    def on_error(self, error: StreamlogError) -> None:
        """Report an error after which the application restarts from its last commit."""
        text, now_ms = describe_error(error), self._clock.monotonic_ms()
        self._log.warn("retries", "a batch failed and will be processed again: %s", text)
        if self.error is None:
            self._since_ms = now_ms
        self.error = error.with_traceback(None)
        if not self._is_shown and now_ms - self._since_ms >= STALLED_MS:
            self._show(f"retrying: {text}")

    def on_success(self) -> None:
        """Note that the application is making progress again."""
        self.error = None
        if self._is_shown:
            Logger("streamlog.streams").log(INFO, "%s has recovered", self._program.subject)
            self._show(None)

    def close(self) -> None:
        self._log.flush()
        self.error = None

    def _show(self, text: str | None) -> None:
        self._is_shown = text is not None
        publish_error(self._program, text)
        self._program.hooks.on_retry(text)
