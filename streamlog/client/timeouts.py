"""Convert the public API's timeouts, in seconds, to the milliseconds used internally.

Arguments named `timeout` are in seconds, as in the standard library, unless they are a `timedelta` or a string
with a unit. Options have their unit in their name. A number above 300 causes a warning, because the caller
probably meant milliseconds, as in other clients.
"""

from typing import Final
lazy import warnings

from streamlog.config.durations import Seconds, parse_duration
from streamlog.errors import ConfigError

SECONDS_SUSPICIOUS: Final = 300

DELIVERY_GRACE_MS: Final = 1000
"""The extra time, beyond `delivery_timeout_ms`, that a wait for delivery allows by default.

The delivery must time out before the wait does, because only the delivery's error explains the cause.
"""


_SECONDS_MAX: Final = 10_000_000
_NUMBER_TYPES: Final = (int, float)


def milliseconds(call: str, timeout: Seconds | None, default_ms: int) -> int:
    """Convert a timeout to ms, with `default_ms` for None. Raise ConfigError if it is invalid."""
    if timeout is None:
        return default_ms
    if type(timeout) in _NUMBER_TYPES and 0 <= timeout <= SECONDS_SUSPICIOUS:  # type: ignore[operator]
        return int(timeout * 1000)  # type: ignore[arg-type]
    if (timeout_ms := parse_duration(timeout)) is not None:
        return min(timeout_ms, _SECONDS_MAX * 1000)
    if (
        isinstance(timeout, bool)
        or not isinstance(timeout, (int, float))
        or timeout != timeout
        or timeout < 0
    ):
        raise ConfigError(
            f"invalid timeout={timeout!r} for {call}(): expected a number of seconds >= 0, "
            "a timedelta or a string such as '30s'",
            option="timeout",
            value=timeout,
            allowed="seconds, a number >= 0",
        )
    if timeout > SECONDS_SUSPICIOUS:
        warnings.warn(
            f"{call}(timeout={timeout:g}) means {timeout:g} seconds; did you mean {timeout / 1000:g} ({timeout:g} ms)?",
            stacklevel=3,
        )
    return int(min(timeout, _SECONDS_MAX) * 1000)
