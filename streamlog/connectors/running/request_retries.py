"""Let a source repeat one failed request under its connector's retry policy, instead of starting its poll again.

The source's generator stays suspended during the backoff, so it keeps all that it knows about the poll.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final


class RequestRetries:
    """The retries of one run of a source connector."""

    def __init__(self, back_off: Callable[[Exception], bool], recover: Callable[[], None]) -> None:
        """Create the retries.

        Args:
            back_off: Waits until the next attempt after an error, and returns whether there should be one.
            recover: Resets the backoff and the retry timeout.
        """
        self.back_off = back_off
        self._recover = recover
        self._most_responses = 0

    def note_response(self, count: int) -> None:
        """Record that a poll has received `count` responses.

        Only a poll that gets further than its earlier attempts has recovered. Otherwise the pages before one
        that always fails would reset the retry timeout forever.
        """
        if count > self._most_responses:
            self._most_responses = count
            self._recover()

    def end_poll(self) -> None:
        """Record that a poll is complete."""
        self._most_responses = 0


REQUEST_RETRIES: Final[ContextVar[RequestRetries | None]] = ContextVar("request_retries", default=None)
"""The retries of this thread's connector. They also reach a source that a user's function wraps."""
