"""Warn of times without a zone, which SQL reads as UTC, where they meet windows that have a time zone.

INSERT ... VALUES stores a time that has a zone as naive UTC, unless the topic is declared. Its text then looks like a
local time, so the statement leaves a note in the topic of `flow_registry`, which exempts that column:

    utc-times:TOPIC_ID:COLUMN    true
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import date, time, timedelta
from typing import TYPE_CHECKING, Final

from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.errors import StreamlogError
from streamlog.sql import syntax
from streamlog.sql.columns.time_strings import is_time_string
from streamlog.sql.execution import warn_by_name
from streamlog.sql.formats.column_decoders import json_values
from streamlog.sql.formats.event_time import EventTime, milliseconds
from streamlog.sql.parsing.tree_transforms import columns_in, parts_of
from streamlog.sql.typedefs import Parameters
from streamlog.streams.for_sql.rows import as_local, check_zone, format_time

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.columns import Columns
    from streamlog.values.calendars import Calendar

_BOUND: Final = re.compile("window_?(start|end)", re.IGNORECASE)
_COMPARISONS: Final = ("=", "!=", "<>", "<", "<=", ">", ">=")
_DAY_FUNCTIONS: Final = {
    **dict.fromkeys(("DATE", "YEAR", "QUARTER", "MONTH", "WEEK", "DAY", "DAYOFWEEK", "DAYOFYEAR"), 1),
    **dict.fromkeys(("DAYNAME", "MONTHNAME", "LAST_DAY"), 1),
    **dict.fromkeys(("DATE_TRUNC", "EXTRACT", "DATE_PART", "STRFTIME", "FORMAT_DATE"), 2),
    **dict.fromkeys(("FORMAT_TIMESTAMP", "TIMESTAMPTOSTRING"), 2),
}
"""The functions that read the day of a time in UTC, and their numbers of arguments. A further one is a zone."""
_ZONE_IN_PATTERN: Final = re.compile("[XxZzVO]")
_ZONE_SHOWN: Final = re.compile("[XxZz]|UTC")


def _zoned_windows(query: syntax.Query) -> Iterator[tuple[syntax.Window, str]]:
    for part in parts_of(query):
        if isinstance(part, syntax.Window) and part.calendar and part.calendar.zone != "UTC":
            yield part, part.calendar.zone


def event_time_check(
    cluster: Cluster, query: syntax.Query, event_time: EventTime | None
) -> Callable[[Columns], None] | None:
    """Return a check for each batch of a source's JSON records, if a query has windows with a time zone."""
    for window, zone in _zoned_windows(query):
        if isinstance(window.time, syntax.Name) and window.time.name.lower() != "rowtime":
            event_time = EventTime(window.time.name)
        if event_time is not None and not _ZONE_IN_PATTERN.search(event_time.pattern or ""):
            return _EventTimeCheck(cluster, event_time, zone)
    return None


class _EventTimeCheck:
    """The check of one source, which ends at the first time without a zone."""

    def __init__(self, cluster: Cluster, event_time: EventTime, zone: str) -> None:
        self._cluster, self._event_time, self._zone = cluster, event_time, zone
        self._is_done = False

    def __call__(self, part: Columns) -> None:
        """Check the stored text of the first and the last time. A decoded TIMESTAMP has lost its zone."""
        if self._is_done:
            return
        values, column, pattern = part.values or [], self._event_time.column, self._event_time.pattern
        rows = [row for row in json_values(values[:1] + values[-1:]) if isinstance(row, dict)]
        times = [value for row in rows for name, value in row.items() if name.lower() == column.lower()]
        if pattern is not None:
            times = [format_time(ms).removesuffix(" UTC") for ms in milliseconds(times, pattern) if ms]
            column = "FROM_UNIXTIME(rowtime)"  # the column itself is a string in another format
        self._is_done = any(as_local(time, self._zone) for time in times)
        if self._is_done and not self._has_utc_times(part.topic):
            remedy = (
                "Write the times with an offset, or use a stream WITH (timestamp='utc') that selects "
                f"CONVERT_TZ({column}, '{self._zone}', 'UTC') AS utc. If they are already in UTC, select {column} AS utc"
            )
            check_zone(part.topic, times, self._zone, remedy)

    def _has_utc_times(self, topic: str) -> bool:
        with suppress(StreamlogError):
            return _note_key(self._cluster, topic, self._event_time.column) in latest_values(self._cluster)
        return False


def note_utc_times(cluster: Cluster, topic: str, columns: Iterable[str]) -> None:
    """Record that times with a zone are about to be stored in these columns as naive UTC."""
    with suppress(StreamlogError):  # the only effect of a missing note is a warning
        keys = {_note_key(cluster, topic, column) for column in columns}
        if keys and (missing := keys.difference(latest_values(cluster))):
            write_values(cluster, dict.fromkeys(sorted(missing), b"true"))


def _note_key(cluster: Cluster, topic: str, column: str) -> bytes:
    return f"utc-times:{cluster.topic(topic).topic_id}:{column.lower()}".encode()


def mentions_bounds(text: str) -> bool:
    """Return whether SQL text may use the bounds of windows."""
    return _BOUND.search(text) is not None


def check_bounds(
    statement: syntax.Node, parameters: Parameters, calendar_of: Callable[[str], Calendar | None]
) -> None:
    """Warn if the bounds of windows with a time zone are compared with days in UTC, or are converted to them.

    Args:
        parameters: The values of the placeholders, in which times still have their zones.
        calendar_of: Returns the calendar of the windows in a table or topic, given its name.
    """
    parts = list(parts_of(statement))
    constants = list(_compared_constants(parts, parameters))
    sources = [part.name for part in parts if isinstance(part, syntax.TableReference) and part.name]
    reads_day = any(map(_reads_day_of_bound, parts))
    if not (constants or reads_day) or not sources:
        return
    calendars = [part.calendar for part in parts if isinstance(part, syntax.Window)]
    for calendar in filter(None, [*calendars, *map(calendar_of, sources)]):
        for local in filter(None, [as_local(constant, calendar.zone) for constant in constants]):
            if not time.min < local.time() < time(23, 59):  # other times are probably meant as UTC
                message = (
                    f"{local.replace(tzinfo=None)} is read as UTC, but the windows begin at midnight in "
                    f"{calendar.zone}. As a local time, it is '{local.isoformat()}'"
                )
                warn_by_name("window-bound-in-utc", f"windows of {sources[0]}", message, sources[0])
        if reads_day and _is_ahead_of_utc(calendar.zone):
            message = (
                f"the windows begin at midnight in {calendar.zone}, but the date of a bound is taken in UTC, where "
                "it is still the day before"
            )
            remedy = f"Convert the bound first, as in CONVERT_TZ(FROM_UNIXTIME(windowstart), 'UTC', '{calendar.zone}')"
            warn_by_name("window-bound-in-utc", f"dates of {sources[0]}", message, sources[0], remedy)


def _reads_day_of_bound(part: syntax.Node) -> bool:
    """Return whether an expression takes the date, or a part of it, from a window bound that is not converted."""
    if isinstance(part, syntax.Cast):
        return part.to.name == "DATE" and _is_bound(part.operand)
    if isinstance(part, syntax.Call) and _DAY_FUNCTIONS.get(part.name) == len(part.arguments):
        is_instant = any(
            isinstance(each, syntax.Literal) and _keeps_instant(each.value) for each in part.arguments
        )
        return not is_instant and any(map(_is_bound, part.arguments))
    return False


def _keeps_instant(argument: object) -> bool:
    """Return whether a function's pattern shows the zone, or its unit is `epoch`."""
    return isinstance(argument, str) and (
        argument.lower() == "epoch" or _ZONE_SHOWN.search(argument) is not None
    )


def _is_bound(expression: syntax.Node) -> bool:
    if isinstance(expression, syntax.Call) and expression.name == "FROM_UNIXTIME":
        return any(map(_is_bound, expression.arguments))
    return isinstance(expression, syntax.Name) and _BOUND.fullmatch(expression.name) is not None


def _is_ahead_of_utc(zone: str) -> bool:
    """Return whether midnight in a zone precedes midnight in UTC, in winter or in summer."""
    midnights = filter(None, [as_local(day, zone) for day in (date(2025, 1, 1), date(2025, 7, 1))])
    return any((midnight.utcoffset() or timedelta()) > timedelta() for midnight in midnights)


def _compared_constants(parts: list[syntax.Node], parameters: Parameters) -> Iterator[object]:
    """Yield the literals and parameters that are compared with window bounds, unless either side is converted."""
    for part in parts:
        is_comparison = isinstance(part, syntax.Binary) and part.operator in _COMPARISONS
        if not is_comparison and not isinstance(part, (syntax.Between, syntax.In)):
            continue
        values = [
            node.value if isinstance(node, syntax.Literal) else parameters[node.number]
            for node in parts_of(part)
            if isinstance(node, syntax.Literal)
            or (isinstance(node, syntax.Parameter) and node.number < len(parameters))
        ]
        # Any other constant may be a zone or an interval, with which the query allows for the difference.
        are_times = all(isinstance(value, date) or is_time_string(value) for value in values)
        if are_times and any(_BOUND.fullmatch(column.name) for column in columns_in(part)):
            yield from values
