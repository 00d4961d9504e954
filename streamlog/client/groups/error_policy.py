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
            _reject("retries", retries, "an integer >= 0")
        if dead_letters is not None:
            if not isinstance(dead_letters, str):
                _reject("dead_letters", dead_letters, "the name of a topic")
            validate_topic_name(dead_letters)
        self.on_error, self.retries, self.dead_letters = on_error, retries, dead_letters
        self._backoff_ms = _backoff_ms(backoff)

    def raises(self, error: Exception) -> bool:
        """Return whether an error ends the run, once its record has no retries left."""
        return (self.on_error == "raise" and self.dead_letters is None) or not is_fault_of_record(error)

    def delays_ms(self) -> Iterator[int]:
        """Yield the delay before each retry."""
        delay_ms = self._backoff_ms
        for _ in range(self.retries):
            yield delay_ms
            delay_ms = max(delay_ms, min(2 * delay_ms, BACKOFF_MS_MAX))


def _backoff_ms(backoff: object) -> int:
    if isinstance(backoff, (int, float)) and not isinstance(backoff, bool):
        if not 0 <= backoff <= BACKOFF_SECONDS_LIMIT:
            _reject("backoff", backoff, f"0 to {BACKOFF_SECONDS_LIMIT} seconds")
        return round(backoff * 1000)
    return duration_ms(backoff, "backoff")


def _reject(option: str, value: object, allowed: str) -> NoReturn:
    raise ConfigError(
        f"invalid {option}={value!r:.80}: expected {allowed}", option=option, value=value, allowed=allowed
    )
