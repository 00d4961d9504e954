"""Read event time from a column, as declared by `WITH (timestamp='column', timestamp_format='...')`.

Pull, push and persistent queries share this conversion.
"""

import re
from collections.abc import Callable, Sequence
from datetime import timedelta
from decimal import Decimal
from typing import Any

import msgspec

from streamlog._native import speedups
from streamlog.dates import date, datetime
from streamlog.errors import InvalidTimestampError, SqlError
from streamlog.errors.schemas import as_mistake
from streamlog.sql.conversions import is_strict
from streamlog.sql.functions.date_patterns import java_parse
from streamlog.sql.functions.timestamps import EPOCH, to_ms
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.rows import (
    LAST_MS,
    EventTimes,
    TimeRule,
    first_in_seconds,
    first_without_zone,
    has_none,
    in_seconds,
    types_in,
    without_zone,
)
lazy from streamlog.columns import Columns

_MS = timedelta(milliseconds=1)
_ZONE_IN_PATTERN = re.compile("[XxZzVO]")
_epoch_ms = getattr(speedups, "epoch_ms", None)
type ReadTimes = Callable[["Columns"], tuple[Column, list[Any]]]
"""Returns the values of the time column, and each record's event time or None."""


class EventTime(msgspec.Struct, frozen=True):
    """The column that holds the event time of each record."""

    column: str
    pattern: str | None = None
    """The Java date pattern of a string column. Without one, strings are in ISO 8601 format."""


def milliseconds(column: Column, pattern: str | None = None) -> list[Any]:
    """Convert values to milliseconds since the epoch, or to None if they are not times from 1970 to 9999."""
    found: list[Any] | None = None if _epoch_ms is None or pattern is not None else _epoch_ms(column)
    if found is not None:
        return found
    kinds = types_in(column)
    if kinds == {int} and pattern is None and min(column) >= 0 and max(column) <= LAST_MS:
        return list(column)
    if kinds == {datetime}:
        return [None if value.tzinfo or value < EPOCH else (value - EPOCH) // _MS for value in column]
    parsed = {
        text: _milliseconds(text, pattern) for text in {value for value in column if type(value) is str}
    }
    return [parsed[value] if type(value) is str else _milliseconds(value, pattern) for value in column]


def check_unit(given: Column, times: Sequence[int | None]) -> None:
    """Raise SqlError, as a mistake that ends a persistent query, if a number is a time in seconds."""
    if (index := first_in_seconds(given, times)) is not None and is_strict():
        advice = (
            "Multiply it by 1000: declare the source without `timestamp`, and select the product AS ms into a stream "
            "WITH (timestamp='ms'). Give a time in early 1970 as a TIMESTAMP"
        )
        raise as_mistake(SqlError(f"{in_seconds(given[index])}. {advice}"))


def check_zone(given: Column, event_time: EventTime, zone: str) -> None:
    """Raise SqlError like `check_unit` if a string without a zone is the time of windows in that zone."""
    strings = [value for value in given if type(value) is str]
    if event_time.pattern is not None:
        times = (
            [] if _ZONE_IN_PATTERN.search(event_time.pattern) else milliseconds(strings, event_time.pattern)
        )
        strings = [str(EPOCH + time_ms * _MS) for time_ms in set(times) - {None}]
    if (index := first_without_zone(strings, zone)) is not None and is_strict():
        time = "FROM_UNIXTIME(rowtime)" if event_time.pattern else f"CAST({event_time.column} AS TIMESTAMP)"
        advice = (
            f"A TIMESTAMP is in UTC, so select {time} AS utc into a stream WITH (timestamp='utc'). For local times, "
            f"select CONVERT_TZ({time}, '{zone}', 'UTC') AS utc"
        )
        raise as_mistake(SqlError(f"{without_zone(strings[index], zone)}. {advice}"))


def _milliseconds(value: SqlValue, pattern: str | None) -> int | None:
    if isinstance(value, bool) or not isinstance(value, (int, float, Decimal, str, date)):
        return None
    try:
        if pattern is not None and not isinstance(value, date):
            # A field such as 20260105 may have been read as a number.
            value = java_parse(str(value), pattern)
        time_ms = to_ms(float(value) if isinstance(value, Decimal) else value)
    except ValueError, TypeError, LookupError, OverflowError:
        return None
    return time_ms if 0 <= time_ms <= LAST_MS else None


class ColumnTimeRule(TimeRule):
    """The `streams` rule for event time. Unlike `timestamp=`, it can also read keys and headers."""

    def __init__(self, event_time: EventTime, read: ReadTimes, max_ahead_ms: int | None) -> None:
        self._event_time, self._read, self.max_ahead_ms = event_time, read, max_ahead_ms
        self._identity = "sql", event_time, max_ahead_ms

    def extract(self, columns: Columns, wall_ms: int) -> EventTimes:
        given, times = self._read(columns)
        if self.max_ahead_ms is None and not has_none(times):
            return EventTimes(times, {})
        name = self._event_time.column
        errors: dict[int, Exception] = {
            index: InvalidTimestampError(
                f"the timestamp column {name} is {'NULL' if value is None else repr(value)[:80]}, "
                "which is not a valid time from 1970 to 9999"
            )
            for index, (value, time_ms) in enumerate(zip(given, times, strict=True))
            if time_ms is None
        }
        times = [-1 if time_ms is None else time_ms for time_ms in times]
        if self.max_ahead_ms is not None:
            self.check_all(times, errors, columns.timestamps or [], wall_ms)
        return EventTimes(times, {columns.offsets[index]: error for index, error in errors.items()})
