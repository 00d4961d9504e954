"""The failure policy of groups, `process`, queues, streams, SQL and connectors, as a rule without I/O.

an attempt fails --> retry_delay_ms --> a delay: try again
                                    `-> None --> stops --> end the run
                                                       `-> on_error, the dead letter if any, the next record

A handler steers the first decision by raising `Retry` or `Reject`.
"""

import re
from collections.abc import Callable
from datetime import timedelta
from typing import Any, Final, NoReturn

from streamlog.client.handles import (
    Handle,
    name_of,
)
from streamlog.config.durations import AWARE_DATETIME, duration_ms, http_date_ms, parse_duration, timestamp_ms
from streamlog.dates import datetime
from streamlog.errors.schemas import is_fault_of_record, is_mistake
from streamlog.errors.wording import invalid_argument
from streamlog.record import Record
lazy from streamlog.core.cluster.topic_changes import validate_topic_name

BACKOFF: Final = 0.1
"""The default delay before the first retry, in seconds."""
BACKOFF_MS_MAX: Final = 60_000
"""The default of `max_backoff`. A longer initial delay stays as it is."""
BACKOFF_SECONDS_LIMIT: Final = 86_400
SECONDS_MAX: Final = 2**62 // 1_000_000
"""Keeps a time in microseconds within 64 bits."""
_SECONDS_TEXT: Final = r"[+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)"


class Retry(Exception):
    """Raise this in a handler to choose the delay before the next attempt.

    By default the attempt counts as failed, so after the last one the record is given up as for any other
    exception.

    Args:
        reason: The message for the log and the dead letter.
        after: The delay, as seconds, a `timedelta` or a string such as `"5m"` or `"1.5"`. It can also be the
            time of the next attempt, as an aware `datetime` or an HTTP date, so any `Retry-After` header can
            be passed as it is. It is not limited by `max_backoff`, and a time in the past means now. Defaults
            to the backoff.
        counts: With False, no attempt is used, so the record can be retried any number of times. Use it if the
            record is not at fault, as when a service limits its rate. The backoff of such retries doubles too,
            but they do not lengthen that of the counted ones.
    """

    __module__ = "streamlog"
    counts = True
    after_ms: int | None = None
    _due_ms: int | None = None

    def __init__(
        self,
        reason: str = "the handler requested a retry",
        *,
        after: float | str | timedelta | datetime | None = None,
        counts: bool = True,
    ) -> None:
        super().__init__(reason)
        if not isinstance(counts, bool):
            reject_argument("counts", counts, "True or False")
        self.counts = counts
        self._due_ms = _time_ms_of(after)
        if after is not None and self._due_ms is None:
            self.after_ms = max(0, round(1000 * delay_seconds_of(after, "after")))


def _time_ms_of(after: object) -> int | None:
    """Return the time that `Retry(after=...)` names, or None if it is a delay. Reject a string that is neither."""
    if isinstance(after, datetime):
        if not isinstance(time_ms := timestamp_ms(after), int):
            reject_argument("after", after, AWARE_DATETIME)
        return time_ms
    if not isinstance(after, str) or _is_delay(after):
        return None
    if (time_ms := http_date_ms(after)) is None:
        reject_argument("after", after, 'a number of seconds, a duration such as "5m", or an HTTP date')
    return time_ms


def _is_delay(text: str) -> bool:
    text = text.strip()
    return bool(re.fullmatch(_SECONDS_TEXT, text)) or parse_duration(text.removeprefix("-")) is not None


def _chosen_delay_ms(error: Exception, wall_ms: int) -> int | None:
    """Return the delay that a handler has chosen with `Retry`, if any."""
    if not isinstance(error, Retry):
        return None
    return error.after_ms if error._due_ms is None else max(0, error._due_ms - wall_ms)


class Reject(Exception):
    """Raise this in a handler, with the reason, to give up on a record without further attempts.

    `on_error` and `dead_letters` then apply as they do after the last attempt.
    """

    __module__ = "streamlog"


class ErrorPolicy:
    """The validated error-handling arguments of one run."""

    def __init__(
        self,
        on_error: str | Callable[[Record, Exception], Any],
        retries: int = 0,
        backoff: object = BACKOFF,
        dead_letters: str | Handle | None = None,
        max_backoff: object = None,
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
        dead_letters = name_of(dead_letters)
        if dead_letters is not None:
            if not isinstance(dead_letters, str):
                reject_argument("dead_letters", dead_letters, "the name of a topic")
            validate_topic_name(dead_letters)
        self.on_error = on_error
        self.retries = retries
        self.dead_letters = dead_letters
        self._backoff_ms = delay_ms_of(backoff, "backoff")
        self._backoff_ms_max = backoff_ms_max
        if max_backoff is not None:
            self._backoff_ms_max = delay_ms_of(max_backoff, "max_backoff")
            self._backoff_ms = min(self._backoff_ms, self._backoff_ms_max)
        self._retry_timeout_ms = retry_timeout_ms
        self._may_retry = may_retry
        self._may_skip = may_skip

    def retry_delay_ms(
        self,
        error: Exception,
        attempts: int,
        *,
        uncounted_retries: int = 0,
        wall_ms: int = 0,
        failing_ms: int = 0,
        requested_ms: int = 0,
    ) -> int | None:
        """Return the delay before the next attempt, or None to give up.

        Args:
            error: The exception of the attempt that has just ended.
            attempts: The number of that attempt.
            uncounted_retries: The number of earlier calls that used no attempt.
            wall_ms: The current time, for a `Retry` that names the time of the next attempt.
            failing_ms: The time since the first attempt failed.
            requested_ms: The delay that the receiver has requested.
        """
        if is_mistake(error):
            return None
        chosen_ms = _chosen_delay_ms(error, wall_ms)
        is_too_late = 0 <= self._retry_timeout_ms <= failing_ms + (chosen_ms or requested_ms)
        is_retriable = isinstance(error, Retry) or (not isinstance(error, Reject) and self._may_retry(error))
        if (attempts > self.retries and uses_attempt(error)) or is_too_late or not is_retriable:
            return None
        # Nothing limits the retries that use no attempt, so without a pause they would be a busy loop.
        if chosen_ms or (chosen_ms == 0 and uses_attempt(error)):
            return chosen_ms
        doublings = attempts - 1 if uses_attempt(error) else attempts - 1 + uncounted_retries
        doubled_ms = self._backoff_ms << min(doublings, self._backoff_ms_max.bit_length())
        delay_ms = max(self._backoff_ms, min(doubled_ms, self._backoff_ms_max), requested_ms)
        return delay_ms if delay_ms or uses_attempt(error) else round(1000 * BACKOFF)

    def stops(self, error: Exception) -> bool:
        """Return whether giving up on a record ends the run. Otherwise it is skipped or becomes a dead letter."""
        raises = self.on_error == "raise" and self.dead_letters is None
        return raises or is_mistake(error) or not self._may_skip(error)


def uses_attempt(error: Exception) -> bool:
    """Return whether a failure counts toward `retries` and a queue's delivery limit."""
    return not isinstance(error, Retry) or error.counts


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


def seconds_of(duration: object, option: str) -> float:
    """Convert a duration that may be negative, given as seconds, a `timedelta` or a string."""
    if isinstance(duration, str):
        text = duration.strip()
        duration = (-1 if text[:1] == "-" else 1) * duration_ms(text.removeprefix("-"), option) / 1000
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or not abs(seconds) < SECONDS_MAX:
        reject_argument(option, duration, 'a finite number of seconds, a timedelta or a string such as "1h"')
    return seconds


def delay_seconds_of(delay: object, option: str) -> float:
    """Like `seconds_of`, but also accept a number of seconds as text, as in a header or a form."""
    is_number = isinstance(delay, str) and re.fullmatch(_SECONDS_TEXT, delay.strip())
    return seconds_of(float(str(delay)) if is_number else delay, option)


def reject_argument(option: str, value: object, allowed: str, hint: str = "") -> NoReturn:
    raise invalid_argument(option, value, f"{allowed}{hint}", allowed=allowed, brief=True)
