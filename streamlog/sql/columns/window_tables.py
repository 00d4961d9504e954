"""The window table functions TUMBLE, HOP and SESSION, which add the bounds of each row's windows as columns.

A row is repeated for each of its windows, and omitted if its time is NULL.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from streamlog.sql import syntax
from streamlog.sql.columns.plan import WINDOW_COLUMNS, ExpressionEvaluator, QueryInput
from streamlog.sql.columns.sort import keys_of
from streamlog.sql.formats.event_time import check_unit, milliseconds
from streamlog.sql.functions.fitting import reject_value
from streamlog.sql.functions.timestamps import to_timestamp
from streamlog.sql.functions.types import ANY, TIMESTAMP, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.typedefs import Block, Column, Parameters, SqlValue
from streamlog.streams.for_sql.rows import CalendarWindows, TimeWindows, has_none

BOUNDS: Final[tuple[str, str, str]] = ("window_start", "window_end", "window_time")
"""The start, the exclusive end, and the last millisecond of a window, as timestamps."""
_TIME_TYPES: Final = ("TIMESTAMP", "DATE", "BIGINT", "INTEGER", "DOUBLE", "DECIMAL", "STRING", ANY)
_WINDOWED_ROWS_MAX: Final = 100_000
"""The number of pairs of a row and a window in one block."""


def check_time(text: str, time: syntax.Expression, rows: ExpressionEvaluator) -> None:
    """Raise SqlError unless an expression can be the time of a window."""
    type = rows.check(time).type
    if type.name not in _TIME_TYPES:
        message = f"the time of a window must be a TIMESTAMP or a number of milliseconds, not {type}"
        raise error_at(text, time.at, time.width, message)


def window_times(time: syntax.Expression, column: Column) -> list[Any]:
    """Convert the values of `time` to milliseconds. A NULL stays None, and any other invalid time is rejected."""
    times = milliseconds(column)
    if not (isinstance(time, syntax.Name) and time.name.lower() == "rowtime"):
        check_unit(column, times)
    for value, time_ms in zip(column, times, strict=True) if has_none(times) else ():
        if time_ms is None and value is not None:
            reject_value("the time of a window", value, "is not a time from 1970 to 9999")
    return times


def window_starts(times: Column, window: syntax.Window) -> tuple[list[int] | None, list[int]]:
    """Assign times in milliseconds to tumbling or hopping windows.

    Returns:
        The row of each pair of a row and a window, or None if each row has one window, and the window's start.
    """
    size_ms = window.size_ms
    if window.kind == "TUMBLING" and window.calendar is None and not has_none(times):
        return None, [time - time % size_ms for time in times]
    starts = TimeWindows(size_ms, window.advance_ms or size_ms, 0, 0).starts
    if window.calendar is not None:
        starts = CalendarWindows(window.calendar, 0, 0).starts
    pairs = [(row, start) for row, time in enumerate(times) if time is not None for start in starts(time)]
    return [row for row, _ in pairs], [start for _, start in pairs]


def bound_offset_ms(name: str, window: syntax.Window) -> int:
    """Return how far a bound is from the start of a window, or for the end of a session from its last record."""
    if name in (BOUNDS[0], WINDOW_COLUMNS[0]) or (name == WINDOW_COLUMNS[1] and window.kind == "SESSION"):
        return 0
    return window.size_ms - (name == BOUNDS[2])


def bound_column(name: str, times: Sequence[int], window: syntax.Window) -> list[SqlValue]:
    """Compute one of `BOUNDS` or `WINDOW_COLUMNS` from the times that `bound_offset_ms` refers to."""
    offset_ms, convert = bound_offset_ms(name, window), _timestamp if name in BOUNDS else int
    # Only the WINDOW clause has calendars, so this is `windowend`.
    if window.calendar is not None and offset_ms:
        values = {time: window.calendar.span(time)[1] for time in set(times)}
    else:
        values = {time: convert(time + offset_ms) for time in set(times)}
    return list(map(values.__getitem__, times))


def _timestamp(time_ms: int) -> Any:
    try:
        return to_timestamp(time_ms)
    except OverflowError:  # The window ends after the year 9999.
        return None


class WindowTable:
    """The rows of a window table function in a pull query."""

    named = None

    def __init__(self, text: str, table: QueryInput, window: syntax.Window, parameters: Parameters) -> None:
        """Validate the call.

        Raises:
            SqlError: The time or a PARTITION BY column is invalid.
        """
        assert window.time is not None
        self._table, self._window, self._time = table, window, window.time
        self._rows = ExpressionEvaluator(text, table.columns, parameters)
        check_time(text, window.time, self._rows)
        self._used = self._rows.used([window.time, *window.partition_by])
        own = {name: type for name, type in table.columns.items() if name.lower() not in BOUNDS}
        self.columns: Mapping[str, SqlType] = own | dict.fromkeys(BOUNDS, TIMESTAMP)
        self.shown: Sequence[str] = [*(name for name in table.shown if name in own), *BOUNDS]

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        window, own = self._window, [name for name in names if name not in BOUNDS]
        blocks = self._table.blocks(list(dict.fromkeys([*own, *self._used])))
        assign = self._sessions if window.kind == "SESSION" else self._fixed
        for block, rows, starts, ends in assign(blocks):
            result: Block = {name: list(map(block[name].__getitem__, rows)) for name in own}
            for name in set(names).intersection(BOUNDS):
                result[name] = bound_column(name, starts if name == BOUNDS[0] else ends, window)
            yield len(rows), result

    def _fixed(self, blocks: Iterator[tuple[int, Block]]) -> Iterator[tuple[Block, Any, Any, Any]]:
        window = self._window
        step = max(1, _WINDOWED_ROWS_MAX * (window.advance_ms or window.size_ms) // window.size_ms)
        for count, block in blocks:
            times = window_times(self._time, self._rows.compute(self._time, block, count))
            for first in range(0, count, step):
                rows, starts = window_starts(times[first : first + step], window)
                yield (
                    block,
                    [first + row for row in (range(len(starts)) if rows is None else rows)],
                    starts,
                    starts,
                )

    def _sessions(self, blocks: Iterator[tuple[int, Block]]) -> Iterator[tuple[Block, Any, Any, Any]]:
        total, whole = 0, dict[str, Any]()
        for count, block in blocks:
            total += count
            for name, column in block.items():
                whole.setdefault(name, []).extend(column)
        if not total:
            return
        times = window_times(self._time, self._rows.compute(self._time, whole, total))
        keys = keys_of(
            [self._rows.compute(expression, whole, total) for expression in self._window.partition_by], total
        )
        rows = [row for row in range(total) if times[row] is not None]
        latest: dict[Any, list[int]] = {}
        sessions = {}
        """The first and last time of each row's session. The rows of a session share the list."""
        for row in sorted(rows, key=times.__getitem__):
            session = latest.get(keys[row])
            if session is None or times[row] - session[1] > self._window.size_ms:
                session = latest[keys[row]] = [times[row], times[row]]
            session[1] = times[row]
            sessions[row] = session
        yield whole, rows, [sessions[row][0] for row in rows], [sessions[row][1] for row in rows]
