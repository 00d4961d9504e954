"""Extracts and validates the event times of input records, before they are merged and processed."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from operator import sub
from types import FunctionType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from streamlog import pitfalls
from streamlog.config.durations import format_duration
from streamlog.errors import ConfigError, InvalidTimestampError
from streamlog.streams.rows.async_calls import resolved
from streamlog.streams.rows.batch import types_in
from streamlog.streams.rows.typedefs import Value
from streamlog.values.times import EPOCH, epoch_ms, timestamp_of
from streamlog.values.zones import zone_of

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.streams.rows.expressions import ColumnFunction
    from streamlog.streams.rows.formats import Format

LAST_MS: Final = 253_402_300_799_999
"""The end of the year 9999. A later time is almost certainly in microseconds or nanoseconds."""
_SECONDS: Final = range(1_000_000_000, 4_000_000_000)
"""The years 2001 to 2096 in seconds, which as milliseconds are a few weeks of early 1970."""
_ALLOWED: Final = "milliseconds since the epoch, an ISO 8601 string or a datetime"


class EventTimes(NamedTuple):
    """The event time of each record, or -1 if it has none, and the errors of those records by offset."""

    times: list[int]
    errors: dict[int, Exception]

    def split(self, count: int, last_offset: int) -> tuple[EventTimes, EventTimes]:
        """Split after the first `count` records, of which the last one has `last_offset`."""
        first = {offset: error for offset, error in self.errors.items() if offset <= last_offset}
        rest = {offset: error for offset, error in self.errors.items() if offset > last_offset}
        return EventTimes(self.times[:count], first), EventTimes(self.times[count:], rest)


class TimeRule:
    """The `timestamp=` and `max_ahead=` options of a source."""

    window_zone: str | None = None
    """The time zone of the calendar windows that use these times, unless it is UTC."""

    def __init__(self, format: Format, column: ColumnFunction | None, max_ahead_ms: int | None) -> None:
        self._format = format if column is None or not column.fields else format.only(column.fields)
        self._column, self.max_ahead_ms = column, max_ahead_ms
        selector = None if column is None else column.name if column.is_pure else _identity_of(column.given)
        self._identity = format.name, selector, max_ahead_ms

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TimeRule) and self._identity == other._identity

    def extract(self, columns: Columns, wall_ms: int) -> EventTimes:
        """Return the event times of some records."""
        errors: dict[int, Exception] = {}
        times: list[Any] = list(columns.timestamps or ())
        if self._column is not None:
            times = self._select(self._column, columns.values or [], errors)
            if self.window_zone is not None:
                check_zone(columns.topic, times[:1] + times[-1:], self.window_zone)
        self.check_all(times, errors, columns.timestamps or [], wall_ms)
        if self._column is not None:
            check_unit(f"topic {columns.topic!r}", times)
        return EventTimes(times, {columns.offsets[index]: error for index, error in errors.items()})

    def check_all(
        self, times: list[Any], errors: dict[int, Exception], timestamps: Sequence[int], wall_ms: int
    ) -> None:
        """Convert times to milliseconds in place. An invalid one becomes -1, and gets an error under its index.

        `max_ahead` counts from a record's own timestamp if that is earlier, so that a rebuild decides alike.
        """
        ahead_ms = self.max_ahead_ms
        last_ms = LAST_MS if ahead_ms is None else wall_ms + ahead_ms
        if (
            types_in(times) != {int}
            or min(times) < 0
            or max(times) > last_ms
            or (ahead_ms is not None and max(map(sub, times, timestamps), default=0) > ahead_ms)
        ):
            for index, time in enumerate(times):
                try:
                    written_ms = min(wall_ms, timestamps[index]) if timestamps else wall_ms
                    times[index] = -1 if index in errors else self._checked(to_ms(resolved(time)), written_ms)
                except Exception as error:
                    times[index], errors[index] = -1, error

    def _select(
        self, column: ColumnFunction, stored: list[bytes | None], errors: dict[int, Exception]
    ) -> list[Any]:
        try:
            values = self._format.decode(stored)
        except Exception:
            values = _each(self._format.fill, stored, errors)
        if column.is_pure and not errors:
            try:
                return list(column.of(values))
            except Exception:
                pass  # the loop below finds the records that fail
        indexes = [index for index in range(len(values)) if index not in errors]
        failed: dict[int, Exception] = {}
        times: list[Any] = [None] * len(values)
        for index, time in zip(
            indexes, _each(column.fill, [values[at] for at in indexes], failed), strict=True
        ):
            times[index] = time
        errors.update({indexes[at]: error for at, error in failed.items()})
        return times

    def _checked(self, time_ms: int, wall_ms: int) -> int:
        if time_ms < 0:
            raise InvalidTimestampError(f"the event time {time_ms} ms is before 1970")
        if time_ms > LAST_MS:
            raise InvalidTimestampError(
                f"the event time {time_ms} is after the year 9999; it must be in milliseconds since the epoch"
            )
        if self.max_ahead_ms is not None and time_ms > wall_ms + self.max_ahead_ms:
            raise InvalidTimestampError(
                f"the event time {(EPOCH + timedelta(milliseconds=time_ms)).isoformat()} is further in the "
                f"future than max_ahead={format_duration(self.max_ahead_ms)} allows"
            )
        return time_ms


def format_time(time_ms: int) -> str:
    """Format an event time for a message."""
    return f"{EPOCH + timedelta(milliseconds=min(time_ms, LAST_MS)):%Y-%m-%d %H:%M:%S} UTC"


def check_unit(subject: str, times: Sequence[int | None]) -> None:
    """Warn if the first and the last of some event times look like seconds since the epoch."""
    if times and (first := times[0] or 0) in _SECONDS and (times[-1] or first) in _SECONDS:
        message = (
            f"the event time {first} is read as milliseconds, which is {EPOCH + timedelta(milliseconds=first):%Y-%m-%d}, "
            f"so windows are 1,000 times too long. In seconds, it is {EPOCH + timedelta(seconds=first):%Y-%m-%d}"
        )
        pitfalls.warn("event-time-in-seconds", subject, message, count=0)


def as_local(value: object, zone: str) -> datetime | None:
    """Read a date or time that has no zone in `zone`. Return None for other values, or if that is the same as UTC."""
    with suppress(ValueError):
        time = timestamp_of(str(value)) if isinstance(value, (str, date)) else None
        if time is not None and time.tzinfo is None:
            local = time.replace(tzinfo=zone_of(zone))
            return local if local.utcoffset() else None
    return None


def check_zone(topic: str, times: Sequence[object], zone: str, remedy: str | None = None) -> None:
    """Warn if a sample of the event times for windows in a time zone has one without a zone."""
    for local in filter(None, [as_local(time, zone) for time in times]):
        message = (
            f"the event time {local.replace(tzinfo=None)} has no zone and is read as UTC, but its windows are in "
            f"{zone}. As a local time, it is {local.isoformat()}"
        )
        pitfalls.warn("naive-event-time", f"topic {topic!r}", message, count=0, remedy=remedy)


def _identity_of(function: Any) -> object:
    """Return a value that is equal for the same function, and for copies of a lambda without outer variables."""
    if type(function) is not FunctionType or function.__closure__ or function.__defaults__:
        return function
    code = function.__code__
    return code.co_code, code.co_consts, code.co_names, id(function.__globals__)


def _each(
    fill: Callable[[list[Any], Iterator[Any]], None], given: list[Value], errors: dict[int, Exception]
) -> list[Any]:
    """Compute a result for each element. Where that fails, use None and add the error by its index."""
    results: list[Any] = []
    rest = iter(given)
    while True:
        try:
            fill(results, rest)
            return results
        except Exception as error:
            errors[len(results)] = error
            results.append(None)


def to_ms(value: Value) -> int:
    """Convert a number, ISO 8601 string or datetime to milliseconds since the epoch. Naive times are UTC.

    Raises:
        ConfigError: The value has another type, or is a negative number.
        ValueError: The string is not in ISO 8601 format.
    """
    if isinstance(value, (int, float)) and not isinstance(value, bool) and value >= 0:
        return int(value)
    if isinstance(value, str):
        value = timestamp_of(value)
    if isinstance(value, datetime):
        return epoch_ms(value)
    raise ConfigError(
        f"invalid timestamp={value!r:.80}: expected {_ALLOWED}",
        option="timestamp",
        value=repr(value)[:80],
        allowed=_ALLOWED,
    )
