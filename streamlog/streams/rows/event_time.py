"""Extracts and validates the event times of input records, before they are merged and processed."""

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from operator import sub
from types import FunctionType
from typing import Any, Final, NamedTuple

from streamlog.config.durations import format_duration
from streamlog.dates import date, datetime
from streamlog.errors import ConfigError, InvalidTimestampError
from streamlog.streams.rows.batch import has_none, types_in
from streamlog.values.times import EPOCH, epoch_ms, timestamp_of
from streamlog.values.zones import zone_of
lazy from streamlog.columns import Columns
lazy from streamlog.streams.rows.async_calls import resolved
lazy from streamlog.streams.rows.expressions import ColumnFunction
lazy from streamlog.streams.rows.formats import Format
lazy from streamlog.streams.rows.typedefs import Value

LAST_MS: Final = 253_402_300_799_999
"""The end of the year 9999. A later time is almost certainly in microseconds or nanoseconds."""
SECONDS: Final = range(1_000_000_000, 4_000_000_000)
"""The years 2001 to 2096 in seconds, which as milliseconds are a few weeks of early 1970."""
_ends_with_zone: Final = re.compile(r".*:\d\d[.,\d]* ?(Z|[-+][\d:]+)").fullmatch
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
        if self._column is None:
            self.check_all(times, errors, columns.timestamps or [], wall_ms)
        else:
            given = self._select(self._column, columns.values or [], errors)
            times = list(given)
            self.check_all(times, errors, columns.timestamps or [], wall_ms)
            for index, error in self._mistakes(given, times):
                times[index], errors[index] = -1, error
        return EventTimes(times, {columns.offsets[index]: error for index, error in errors.items()})

    def _mistakes(self, given: list[Value], times: list[int]) -> Iterator[tuple[int, Exception]]:
        """Yield the index and the error of the first time in seconds, and of the first one without a needed zone."""
        if (index := first_in_seconds(given, times)) is not None:
            advice = (
                "Multiply it by 1000, as in timestamp=col.at * 1000. Give a time in early 1970 as a datetime"
            )
            yield index, InvalidTimestampError(f"{in_seconds(given[index])}. {advice}", is_mistake=True)
        if (
            self.window_zone is not None
            and (index := first_without_zone(given, self.window_zone)) is not None
        ):
            advice = (
                "Give it a zone, even UTC, as in timestamp=lambda value: datetime.fromisoformat(value['at'])"
                f".replace(tzinfo=ZoneInfo({self.window_zone!r}))"
            )
            message = f"{without_zone(given[index], self.window_zone)}. {advice}"
            yield index, InvalidTimestampError(message, is_mistake=True)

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


def first_in_seconds(given: Sequence[object], times: Sequence[int | None]) -> int | None:
    """Return the index of the first number that is a time in seconds. `times` has the values as milliseconds."""
    if not times or (not has_none(times) and min(times) >= SECONDS.stop):  # type: ignore[type-var,operator]
        return None
    pairs = enumerate(zip(given, times, strict=True))
    return next(
        (at for at, (value, ms) in pairs if ms and ms in SECONDS and not isinstance(value, (str, date))),
        None,
    )


def in_seconds(value: Any) -> str:
    """Describe an event time that `first_in_seconds` has found."""
    as_ms, as_seconds = EPOCH + timedelta(milliseconds=int(value)), EPOCH + timedelta(seconds=int(value))
    return f"the event time {value} is {as_seconds:%Y-%m-%d} in seconds, but is read as milliseconds: {as_ms:%Y-%m-%d}"


def as_local(value: object, zone: str) -> datetime | None:
    """Read a date or time that has no zone in `zone`. Return None for other values, or if that is the same as UTC."""
    with suppress(ValueError):
        time = timestamp_of(str(value)) if isinstance(value, (str, date)) else None
        if time is not None and time.tzinfo is None:
            local = time.replace(tzinfo=zone_of(zone))
            return local if local.utcoffset() else None
    return None


def first_without_zone(times: Sequence[object], zone: str) -> int | None:
    """Return the index of the first string or `datetime` that is another instant in `zone` than in UTC."""
    for index, time in enumerate(times) if types_in(times) != {int} else ():
        has_zone = _ends_with_zone(time) if isinstance(time, str) else getattr(time, "tzinfo", None)
        if not has_zone and as_local(time, zone):
            return index
    return None


def without_zone(value: object, zone: str) -> str:
    """Describe an event time that `first_without_zone` has found."""
    return f"the event time {str(value)!r:.60} has no zone, so it may be in UTC or in {zone}, which its windows use"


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
