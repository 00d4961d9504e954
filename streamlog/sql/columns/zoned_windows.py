"""Reject the statements that read the bounds of windows with a time zone as days in UTC."""

import re
from collections.abc import Callable, Iterator
from datetime import time, timedelta
from typing import Final

from streamlog.dates import date
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.parsing.tree_transforms import columns_in, parts_of
from streamlog.sql.typedefs import Parameters
from streamlog.streams.for_sql.rows import as_local
lazy from streamlog.sql.columns.time_strings import is_time_string
lazy from streamlog.sql.formats.event_time import EventTime
lazy from streamlog.values.calendars import Calendar

_BOUND: Final = re.compile("window_?(start|end)", re.IGNORECASE)
_COMPARISONS: Final = ("=", "!=", "<>", "<", "<=", ">", ">=")
_DAY_FUNCTIONS: Final = {
    **dict.fromkeys(("DATE", "YEAR", "QUARTER", "MONTH", "WEEK", "DAY", "DAYOFWEEK", "DAYOFYEAR"), 1),
    **dict.fromkeys(("DAYNAME", "MONTHNAME", "LAST_DAY"), 1),
    **dict.fromkeys(("DATE_TRUNC", "EXTRACT", "DATE_PART", "STRFTIME", "FORMAT_DATE"), 2),
    **dict.fromkeys(("FORMAT_TIMESTAMP", "TIMESTAMPTOSTRING"), 2),
}
"""The functions that read the day of a time in UTC, and their numbers of arguments. A further one is a zone."""
_ZONE_SHOWN: Final = re.compile("[XxZz]|UTC")


def zoned_event_time(query: syntax.Query, event_time: EventTime | None) -> tuple[EventTime, str] | None:
    """Return the time column and the zone of a query's windows, if it has any with a zone other than UTC."""
    for window in parts_of(query):
        if isinstance(window, syntax.Window) and window.calendar and window.calendar.zone != "UTC":
            if isinstance(window.time, syntax.Name) and window.time.name.lower() != "rowtime":
                event_time = EventTime(window.time.name)
            if event_time is not None:
                return event_time, window.calendar.zone
    return None


def mentions_bounds(text: str) -> bool:
    """Return whether SQL text may use the bounds of windows."""
    return _BOUND.search(text) is not None


def check_bounds(
    statement: syntax.Node, parameters: Parameters, calendar_of: Callable[[str], Calendar | None]
) -> None:
    """Raise SqlError if the bounds of windows with a time zone are compared with days in UTC, or are converted to them.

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
                    f"{calendar.zone}. Write '{local.isoformat()}' for the local time, or end it with Z for UTC"
                )
                raise SqlError(message)
        if reads_day and _is_ahead_of_utc(calendar.zone):
            message = (
                f"the windows begin at midnight in {calendar.zone}, but the date of a bound is taken in UTC, where "
                "it is still the day before"
            )
            remedy = f"Convert the bound first, as in CONVERT_TZ(FROM_UNIXTIME(windowstart), 'UTC', '{calendar.zone}')"
            raise SqlError(f"{message}. {remedy}")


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
