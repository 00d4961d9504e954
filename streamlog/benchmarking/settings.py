"""The settings of a benchmark, and their limits."""

from typing import Any, Final

import msgspec

from streamlog.config import ProducerConfig
from streamlog.errors import ConfigError
from streamlog.errors.wording import invalid_argument

RECORDS_MIN: Final = 10
RECORDS_MAX: Final = 2_000_000
"""The records of a trial are prepared in memory, so that creating them does not slow the driver down."""
BYTES_MAX: Final = 512 * 1024 * 1024
"""The limit for the records of a trial, and separately for its warm-up."""
BACKLOG_RECORDS: Final = 10_000
ACKS: Final = "all"
_INTEGERS: Final = {
    "backlog": (RECORDS_MIN, RECORDS_MAX),
    "warmup": (0, RECORDS_MAX),
    "repeats": (1, 1_000),
    "partitions": (1, 1_000),
    "brokers": (1, 100),
}
_NUMBERS: Final = {
    "rate": (0.001, 10**12),
    "p99_ms": (0.001, 10**9),
    "seconds": (0.1, 86_400),
    "timeout": (0.1, 86_400),
    "tolerance": (0, 1),
}


class _UnlessRejected(int):
    """A default number of partitions. Unlike the same number from the caller, a declared one can replace it."""


PARTITIONS: Final[int] = _UnlessRejected(2)


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of `benchmark_pipeline` that must be equal for two results to be comparable."""

    rate: float | None
    backlog: int | None
    p99_ms: float | None
    seconds: float
    warmup: int
    partitions: int
    sync: str
    brokers: int = 1
    acks: str = ACKS
    fault: bool = False

    def __post_init__(self) -> None:
        loads = [name for name in ("rate", "backlog", "p99_ms") if getattr(self, name) is not None]
        if len(loads) != 1:
            raise ConfigError(
                f"expected one of rate, backlog and p99_ms, but got {' and '.join(loads) or 'none'}"
            )
        for name in (*loads, "seconds", "warmup", "partitions", "brokers"):
            check_number(name, getattr(self, name))
        if self.rate is not None and not RECORDS_MIN <= self.records_at(self.rate) <= RECORDS_MAX:
            raise ConfigError(
                f"the driver sends {RECORDS_MIN} to {RECORDS_MAX:,} records in a trial, but rate={self.rate:g} "
                f"for seconds={self.seconds:g} is {self.records_at(self.rate):,}; change either one",
                option="rate",
                value=self.rate,
            )

    def records_at(self, rate: float) -> int:
        """Return the number of records in a trial at a fixed rate."""
        return round(rate * self.seconds)


def acks_name(value: object) -> str:
    """Return "all", "1" or "0" for any value that a producer accepts as `acks`, or raise ConfigError."""
    acks = ProducerConfig.from_options({}, {"acks": value}).acks
    return ACKS if acks == -1 else str(acks)


def check_number(option: str, value: Any) -> None:
    """Raise ConfigError unless the value is within the option's limits."""
    is_integer = option in _INTEGERS
    low, high = _INTEGERS[option] if is_integer else _NUMBERS[option]
    is_number = isinstance(value, int if is_integer else (int, float)) and not isinstance(value, bool)
    if not is_number or not low <= value <= high:
        allowed = f"{'an integer' if is_integer else 'a number'} from {low:,} to {high:,}"
        raise invalid_argument(option, value, allowed, brief=True)
