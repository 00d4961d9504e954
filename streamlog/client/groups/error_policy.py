"""The policy for a record whose handler raises, in `ConsumerGroup.run` and `Cluster.process`.

    handler raises --> retries, with exponential backoff --> on_error --> dead letter --> the next record

This module only validates the arguments and computes the delays.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final, NoReturn

from streamlog.config.durations import duration_ms
from streamlog.core.cluster.topic_changes import validate_topic_name
from streamlog.errors import ConfigError
from streamlog.errors.schemas import is_fault_of_record
from streamlog.record import Record

BACKOFF: Final = 0.1
"""The default delay before the first retry, in seconds."""
BACKOFF_MS_MAX: Final = 60_000
"""The delay stops doubling at this value. A longer initial delay stays as it is."""
BACKOFF_SECONDS_LIMIT: Final = 86_400
LETTER_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size limit of a dead letter: enough for the largest record plus the error headers."""


class ErrorPolicy:
    """The validated error-handling arguments of one run."""

    def __init__(
        self,
        on_error: str | Callable[[Record, Exception], Any],
        retries: int = 0,
        backoff: object = BACKOFF,
        dead_letters: str | None = None,
    ) -> None:
        """Raise ConfigError or InvalidTopicError if an argument is invalid."""
        if not (callable(on_error) or on_error in ("raise", "skip")):
            raise ConfigError(
                f"invalid on_error={on_error!r}: expected 'raise', 'skip' or a callable that takes (record, exception)",
                option="on_error",
                value=on_error,
                allowed="'raise', 'skip' or a callable",
            )
        if isinstance(retries, bool) or not isinstance(retries, int) or retries < 0:
            reject_argument("retries", retries, "an integer >= 0")
        if dead_letters is not None:
            if not isinstance(dead_letters, str):
                reject_argument("dead_letters", dead_letters, "the name of a topic")
            validate_topic_name(dead_letters)
        self.on_error, self.retries, self.dead_letters = on_error, retries, dead_letters
        self._backoff_ms = delay_ms_of(backoff, "backoff")

    def raises(self, error: Exception) -> bool:
        """Return whether an error ends the run, once its record has no retries left."""
        return (self.on_error == "raise" and self.dead_letters is None) or not is_fault_of_record(error)

    def delays_ms(self) -> Iterator[int]:
        """Yield the delay before each retry."""
        return map(self.delay_ms, range(1, self.retries + 1))

    def delay_ms(self, failures: int) -> int:
        """Return the delay after a number of failed attempts."""
        doublings = min(failures - 1, BACKOFF_MS_MAX.bit_length())
        return max(self._backoff_ms, min(self._backoff_ms << doublings, BACKOFF_MS_MAX))


def delay_ms_of(delay: object, option: str) -> int:
    """Convert the delay before a retry, given as seconds, a `timedelta` or a string."""
    if isinstance(delay, (int, float)) and not isinstance(delay, bool):
        if not 0 <= delay <= BACKOFF_SECONDS_LIMIT:
            reject_argument(option, delay, f"0 to {BACKOFF_SECONDS_LIMIT} seconds")
        return round(delay * 1000)
    return duration_ms(delay, option)


def reject_argument(option: str, value: object, allowed: str) -> NoReturn:
    raise ConfigError(
        f"invalid {option}={value!r:.80}: expected {allowed}", option=option, value=value, allowed=allowed
    )
