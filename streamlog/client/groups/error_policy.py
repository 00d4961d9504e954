"""The failure policy of groups, `process`, queues, streams, SQL and connectors, as a rule without I/O.

an attempt fails --> retry_delay_ms --> a delay: try again
                                    `-> None --> stops --> end the run
                                                       `-> on_error, the dead letter if any, the next record
"""

from __future__ import annotations

from collections.abc import Callable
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
        *,
        backoff_ms_max: int = BACKOFF_MS_MAX,
        retry_timeout_ms: int = -1,
        may_retry: Callable[[Exception], bool] = lambda error: True,
        may_skip: Callable[[Exception], bool] = is_fault_of_record,
    ) -> None:
        """Raise ConfigError or InvalidTopicError if an argument is invalid. The keywords are a runner's own."""
        check_on_error(on_error)
        if isinstance(retries, bool) or not isinstance(retries, int) or retries < 0:
            reject_argument("retries", retries, "an integer >= 0")
        if dead_letters is not None:
            if not isinstance(dead_letters, str):
                reject_argument("dead_letters", dead_letters, "the name of a topic")
            validate_topic_name(dead_letters)
        self.on_error, self.retries, self.dead_letters = on_error, retries, dead_letters
        self._backoff_ms, self._backoff_ms_max = delay_ms_of(backoff, "backoff"), backoff_ms_max
        self._retry_timeout_ms, self._may_retry, self._may_skip = retry_timeout_ms, may_retry, may_skip

    def retry_delay_ms(
        self, error: Exception, attempts: int, *, failing_ms: int = 0, requested_ms: int = 0
    ) -> int | None:
        """Return the delay before the next attempt, or None to give up.

        The first attempt failed `failing_ms` ago, and the receiver has asked for a delay of `requested_ms`.
        """
        is_too_late = 0 <= self._retry_timeout_ms <= failing_ms + requested_ms
        if attempts > self.retries or is_too_late or not self._may_retry(error):
            return None
        doubled_ms = self._backoff_ms << min(attempts - 1, self._backoff_ms_max.bit_length())
        return max(self._backoff_ms, min(doubled_ms, self._backoff_ms_max), requested_ms)

    def stops(self, error: Exception) -> bool:
        """Return whether giving up on a record ends the run. Otherwise it is skipped or becomes a dead letter."""
        return (self.on_error == "raise" and self.dead_letters is None) or not self._may_skip(error)


def check_on_error(on_error: object) -> None:
    """Raise ConfigError unless `on_error` is a valid policy."""
    if not (callable(on_error) or on_error in ("raise", "skip")):
        hint = f"; to write failed records to a topic, use dead_letters={on_error!r}"
        allowed = "'raise', 'skip' or a callable that takes (record, exception)"
        reject_argument("on_error", on_error, allowed, hint if isinstance(on_error, str) else "")


def delay_ms_of(delay: object, option: str) -> int:
    """Convert the delay before a retry, given as seconds, a `timedelta` or a string."""
    if isinstance(delay, (int, float)) and not isinstance(delay, bool):
        if not 0 <= delay <= BACKOFF_SECONDS_LIMIT:
            reject_argument(option, delay, f"0 to {BACKOFF_SECONDS_LIMIT} seconds")
        return round(delay * 1000)
    return duration_ms(delay, option)


def reject_argument(option: str, value: object, allowed: str, hint: str = "") -> NoReturn:
    raise ConfigError(
        f"invalid {option}={value!r:.80}: expected {allowed}{hint}",
        option=option,
        value=value,
        allowed=allowed,
    )
