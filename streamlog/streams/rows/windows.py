"""Assign records to time windows and detect late records. This module does no I/O and reads no clock.

    tumbling("1m")                  |----|----|----|          each record is in one window
    hopping("1m", advance="10s")    |----|                    each record is in size/advance windows
                                      |----|

Windows cover [start, end), and start at multiples of their advance since the epoch. Calendar windows start at
local midnight instead, and their `size_ms` is only an upper bound. A window accepts a record
while `end + grace > stream time`, as in Kafka's KStreamWindowAggregate, so a record can be late for one
window and on time for the next.

Invariant: the assignment does not depend on how the rows are divided into batches.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from copy import copy
from datetime import tzinfo
from operator import sub
from typing import Any, Final, NamedTuple, Self

from streamlog._native import speedups
from streamlog.config.durations import Duration, duration_ms, format_duration, parse_duration
from streamlog.errors import ConfigError
from streamlog.errors.wording import invalid_argument
from streamlog.streams.rows.batch import running_max
from streamlog.values.calendars import DAY_MS, Calendar
from streamlog.values.zones import zone_of

_SIZES: Final = {"DAY": "1d", "WEEK": "1w", "MONTH": "1mo"}


class Windows:
    """Base class of the window definitions that `Grouped.window` accepts."""

    size_ms: int
    grace_ms: int
    keep_ms: int
    """The time after its start for which a window stays in the store, or in memory if it is lasting."""
    has_grace = True
    has_keep = True
    """Whether the program has chosen these. `lateness.py` describes what applies otherwise."""
    has_default_grace = False
    """Whether they belong to one aggregation, whose final results get the application's default grace period."""
    calendar: Calendar | None = None
    merges = False
    """Whether a record can merge two windows into one, as it does with sessions."""

    def end_ms(self, start_ms: int) -> int:
        """Return the end of the window with this start."""
        return start_ms + self.size_ms if self.calendar is None else self.calendar.span(start_ms)[1]

    def closes_ms(self, end_ms: int) -> int:
        """Return the stream time at which a window with this end stops accepting records."""
        return end_ms + self.grace_ms

    @property
    def longest_grace_ms(self) -> int:
        """The grace period with which a window accepts records for as long as `keep_ms` keeps it."""
        return max(self.grace_ms, self.keep_ms - self.size_ms)

    @property
    def open_ms(self) -> int:
        """The least `keep_ms` with which a window is kept until it has closed."""
        return self.size_ms + self.grace_ms

    def with_grace(self, grace_ms: int) -> Self:
        """Return windows with the same bounds and another grace period."""
        other = copy(self)
        other.grace_ms = grace_ms
        return other


class WindowValue(NamedTuple):
    """The result of one window for one key.

    Times are milliseconds since the epoch. `end_ms` is exclusive for tumbling and hopping windows, and
    inclusive for session and sliding windows.
    """

    start_ms: int
    end_ms: int
    value: Any


class TimeWindows(Windows):
    """Tumbling and hopping windows."""

    def __init__(
        self, size_ms: int, advance_ms: int, grace_ms: int, keep_ms: int, *, from_end: bool = False
    ) -> None:
        """Define the windows. `keep_ms` counts from the start of a window, unless `from_end` is true."""
        if not 0 < advance_ms <= size_ms:
            raise ConfigError(
                f"advance={format_duration(advance_ms)}: must not exceed size={format_duration(size_ms)}, "
                "because records would fall between windows",
                option="advance",
                value=format_duration(advance_ms),
                allowed=f"1ms to {format_duration(size_ms)}",
            )
        self.size_ms, self.advance_ms, self.grace_ms = size_ms, advance_ms, grace_ms
        self.mutable_ms = max(keep_ms, size_ms + grace_ms)
        """The time after its start for which a window without a final result accepts repartitioned records."""
        self.keep_ms = max(self.mutable_ms, size_ms + keep_ms if from_end else 0)

    def __repr__(self) -> str:
        kind = "tumbling" if self.advance_ms == self.size_ms else "hopping"
        advance = "" if self.advance_ms == self.size_ms else f", advance={format_duration(self.advance_ms)}"
        grace = f", grace={format_duration(self.grace_ms)}" if self.grace_ms else ""
        if self.calendar is not None:
            return f"{kind}({_SIZES[self.calendar.unit]}, timezone={self.calendar.zone}{grace})"
        return f"{kind}({format_duration(self.size_ms)}{advance}{grace})"

    def starts(self, timestamp: int) -> range:
        """Return the starts of the windows that contain a timestamp, in ascending order."""
        last = timestamp - timestamp % self.advance_ms
        first = last - (self.size_ms - 1 - timestamp % self.advance_ms) // self.advance_ms * self.advance_ms
        return range(max(first, first % self.advance_ms), last + 1, self.advance_ms)

    def last_closed(self, now_ms: int) -> int:
        """Return a time such that exactly the windows that start up to it are closed at a stream time."""
        return now_ms - self.closes_ms(self.size_ms)

    def close_of(self, start_ms: int) -> int:
        """Return the stream time at which the window with this start closes."""
        return self.closes_ms(self.end_ms(start_ms))


class CalendarWindows(TimeWindows):
    """Tumbling windows of one day, week or month in a time zone."""

    calendar: Calendar

    def __init__(self, calendar: Calendar, grace_ms: int, keep_ms: int, *, from_end: bool = False) -> None:
        super().__init__(calendar.longest_ms, calendar.longest_ms, grace_ms, keep_ms, from_end=from_end)
        self.calendar = calendar
        self._recent = range(0), range(0)
        """The last two periods that were looked up: usually the current one, and one in its grace period."""

    def starts(self, timestamp: int) -> range:
        for period in self._recent:
            if timestamp in period:
                return period[:1]
        period = range(*self.calendar.span(timestamp))
        self._recent = period, self._recent[0]
        return period[:1]

    def last_closed(self, now_ms: int) -> int:
        return self.starts(now_ms - self.grace_ms)[0] - 1 if now_ms >= self.grace_ms else -1


class FinalWindows(TimeWindows):
    """The windows of an aggregation over final results, whose rows get the window's start as their timestamp.

    A task emits all final results of a window together, so a window is complete when stream time reaches its
    start.
    """

    def __init__(self, of: TimeWindows) -> None:
        super().__init__(of.size_ms, of.advance_ms, of.grace_ms, of.keep_ms)
        self.calendar = of.calendar

    def closes_ms(self, end_ms: int) -> int:
        return end_ms - self.size_ms

    def close_of(self, start_ms: int) -> int:
        return start_ms


ALL: Final = slice(None)


type Share = tuple[int, int, list[Any]]
"""A window's start, the highest timestamp among its rows, and its part of each column."""

_share_out = getattr(speedups, "share_out", None)


def share_out(
    timestamps: list[int], columns: Sequence[Sequence[Any]], now_ms: int, windows: TimeWindows
) -> tuple[list[Share], int, list[int]]:
    """Divide columns among the windows of their rows. `now_ms` is the stream time before the rows.

    Returns:
        The shares sorted by window start, the stream time after the rows, and the indexes of the late rows.
    """
    if _share_out is not None and windows.calendar is None:
        found: tuple[list[Share], int, list[int]] | None = _share_out(
            timestamps, columns, now_ms, windows.size_ms, windows.advance_ms, windows.grace_ms
        )
        if found is not None:
            return found
    highest = max(timestamps)
    shares, now_ms, late = split(timestamps, now_ms, windows, highest)
    shared: list[Share] = []
    for start_ms, some in shares:
        if some is ALL:
            shared.append((start_ms, highest, list(columns)))
        elif isinstance(some, slice):
            shared.append((start_ms, max(timestamps[some]), [column[some] for column in columns]))
        else:
            newest_ms = max(map(timestamps.__getitem__, some))
            shared.append((start_ms, newest_ms, [list(map(column.__getitem__, some)) for column in columns]))
    return shared, now_ms, late


class WindowSplit(NamedTuple):
    """The rows of a batch, grouped by window."""

    shares: list[tuple[int, slice | list[int]]]
    """The start of each window and its rows, as `ALL`, a slice or a list of indexes."""
    now_ms: int
    """The stream time after the rows."""
    late: list[int]
    """The indexes of the rows whose windows have all closed."""


def split(timestamps: list[int], now_ms: int, windows: TimeWindows, highest: int) -> WindowSplit:
    """Assign rows to windows. `highest` is the maximum of `timestamps`."""
    lowest = min(timestamps)
    newest = max(now_ms, highest)
    size, advance = windows.size_ms, windows.advance_ms
    first = windows.starts(lowest)[0]
    if advance == size and highest < windows.end_ms(first) and windows.last_closed(newest) < first:
        return WindowSplit([(first, ALL)], newest, [])
    if windows.calendar is not None:
        return _split_by_calendar(timestamps, now_ms, windows)
    if timestamps[0] >= now_ms and sorted(timestamps) == timestamps:  # in order: nothing is late
        shares: list[tuple[int, slice | list[int]]] = []
        start = first
        while start <= highest:
            low, high = bisect_left(timestamps, start), bisect_left(timestamps, start + size)
            if low < high:
                shares.append((start, slice(low, high)))
                start += advance
            else:  # skip the gap, which may be years long
                start = windows.starts(timestamps[low])[0]
        return WindowSplit(shares, newest, [])
    return _split_by_row(timestamps, (lowest, highest), now_ms, windows)


def _split_by_calendar(timestamps: list[int], now_ms: int, windows: TimeWindows) -> WindowSplit:
    """Assign rows to calendar windows. The calendar is consulted once for each window."""
    ordered, starts, ends, position = sorted(timestamps), [], [], 0
    while position < len(ordered):
        starts.append(windows.starts(ordered[position])[0])
        ends.append(windows.end_ms(starts[-1]))
        position = bisect_left(ordered, ends[-1])
    indexes: list[list[int]] = [[] for _ in starts]
    late: list[int] = []
    times = running_max(timestamps, now_ms)
    for index, (timestamp, time) in enumerate(zip(timestamps, times, strict=True)):
        number = bisect_right(ends, timestamp)
        (late if ends[number] + windows.grace_ms <= time else indexes[number]).append(index)
    return WindowSplit(
        [(start, some) for start, some in zip(starts, indexes, strict=True) if some], times[-1], late
    )


def _split_by_row(
    timestamps: list[int], span: tuple[int, int], now_ms: int, windows: TimeWindows
) -> WindowSplit:
    """Assign out-of-order rows, each of which may be late for some of its windows."""
    size, advance, late = windows.size_ms, windows.advance_ms, []
    closed = size + windows.grace_ms
    times = running_max(timestamps, now_ms)
    by_start: dict[int, list[int]] = {}
    lowest, highest = span
    # Few windows, nothing late.
    if highest - lowest <= size and max(map(sub, times, timestamps)) <= windows.grace_ms:
        for start in range(windows.starts(lowest)[0], highest + 1, advance):
            end = start + size
            chosen = [index for index, timestamp in enumerate(timestamps) if start <= timestamp < end]
            if chosen:
                by_start[start] = chosen
    elif advance == size:
        starts = [timestamp - timestamp % size for timestamp in timestamps]
        for index, (start, time) in enumerate(zip(starts, times, strict=True)):
            if start + closed <= time:
                late.append(index)
            elif start in by_start:
                by_start[start].append(index)
            else:
                by_start[start] = [index]
    else:
        for index, (timestamp, time) in enumerate(zip(timestamps, times, strict=True)):
            taken = [start for start in windows.starts(timestamp) if start + closed > time]
            if not taken:
                late.append(index)
            for start in taken:
                by_start.setdefault(start, []).append(index)
    return WindowSplit([(start, by_start[start]) for start in sorted(by_start)], times[-1], late)


def grace_of(grace: object, grace_ms: Duration | None) -> int:
    """Return the grace period in milliseconds, which defaults to 0."""
    return 0 if grace is None and grace_ms is None else duration_ms(grace, "grace", grace_ms)


def keep_of(keep: object) -> int:
    """Return the retention in milliseconds, which defaults to a day."""
    return DAY_MS if keep is None else duration_ms(keep, "keep")


def note_choices(windows: Windows, grace: object, grace_ms: object, keep: object) -> None:
    """Record which of these arguments the program has given."""
    windows.has_grace = grace is not None or grace_ms is not None
    windows.has_keep = keep is not None


def tumbling(
    size: object = None,
    grace: object = None,
    keep: object = None,
    *,
    size_ms: Duration | None = None,
    grace_ms: Duration | None = None,
    timezone: str | tzinfo | None = None,
) -> TimeWindows:
    """Define consecutive, non-overlapping windows. All durations are in stream time.

    Args:
        size: The length of each window, as a `timedelta` or a string such as `"1m"`. `"1w"` is a calendar week
            from Monday, and `"1mo"` a calendar month.
        grace: How long after its end a window still accepts out-of-order records. By default it accepts them
            for as long as it is kept, or for five seconds if it has a final result.
        keep: How long after its end a window can be read from the store. By default it is kept as long as its
            input, and at least a day.
        size_ms: The size in milliseconds, as an alternative to `size`.
        grace_ms: The grace period in milliseconds, as an alternative to `grace`.
        timezone: For the sizes `"1d"`, `"1w"` and `"1mo"`, the zone at whose midnight the windows start, as a
            name such as `"Europe/Berlin"` or a `ZoneInfo`. Defaults to UTC.

    Returns:
        A window definition for `Grouped.window`.

    Raises:
        ConfigError: A duration or the time zone is invalid.
    """
    limits = grace_of(grace, grace_ms), keep_of(keep)
    windows: TimeWindows
    if timezone is not None or (isinstance(size, str) and size.endswith(("w", "mo"))):
        windows = CalendarWindows(_calendar_of(size, size_ms, timezone), *limits, from_end=True)
    else:
        wide = duration_ms(size, "size", size_ms, least_ms=1)
        windows = TimeWindows(wide, wide, *limits, from_end=True)
    note_choices(windows, grace, grace_ms, keep)
    return windows


def _calendar_of(size: object, size_ms: Duration | None, timezone: object) -> Calendar:
    """Return the calendar that the arguments of `tumbling` select, or raise ConfigError."""
    length_ms = parse_duration(size) if size_ms is None else duration_ms(size, "size", size_ms)
    unit = "DAY" if length_ms == DAY_MS else next((unit for unit in _SIZES if _SIZES[unit] == size), None)
    if unit is None:
        raise invalid_argument("size", size or size_ms, "'1d', '1w' or '1mo' for a calendar window")
    zone = "UTC" if timezone is None else str(timezone)
    try:
        zone_of(zone)
    except ValueError:
        raise invalid_argument(
            "timezone", timezone, "a time zone such as 'Europe/Berlin' or '+02:00'"
        ) from None
    return Calendar(unit, zone)


def hopping(
    size: object = None,
    advance: object = None,
    grace: object = None,
    keep: object = None,
    *,
    size_ms: Duration | None = None,
    advance_ms: Duration | None = None,
    grace_ms: Duration | None = None,
) -> TimeWindows:
    """Define overlapping windows of a fixed size that start at regular intervals.

    Args:
        size: The length of each window, as a `timedelta` or a string such as `"1m"`.
        advance: The time between the starts of consecutive windows. It must not exceed `size`.
        grace: How long after its end a window still accepts out-of-order records. By default it accepts them
            for as long as it is kept, or for five seconds if it has a final result.
        keep: How long after its end a window can be read from the store. By default it is kept as long as its
            input, and at least a day.
        size_ms: The size in milliseconds, as an alternative to `size`.
        advance_ms: The interval in milliseconds, as an alternative to `advance`.
        grace_ms: The grace period in milliseconds, as an alternative to `grace`.

    Returns:
        A window definition for `Grouped.window`.

    Raises:
        ConfigError: A duration is invalid, or `advance` exceeds `size`.
    """
    windows = TimeWindows(
        duration_ms(size, "size", size_ms, least_ms=1),
        duration_ms(advance, "advance", advance_ms, least_ms=1),
        grace_of(grace, grace_ms),
        keep_of(keep),
        from_end=True,
    )
    note_choices(windows, grace, grace_ms, keep)
    return windows
