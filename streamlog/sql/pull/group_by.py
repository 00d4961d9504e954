"""GROUP BY and time windows for pull queries.

Windows and aggregates come from `streams`. All input is available from the start, so no record is late.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import compress
from operator import itemgetter
from types import NoneType
from typing import Any, Final

from streamlog.client.cancellation import check_cancelled
from streamlog.sql import syntax
from streamlog.sql.columns.plan import WINDOW_COLUMNS, AggregateCall, ExpressionEvaluator, Plan
from streamlog.sql.columns.sort import GroupKeys, representatives
from streamlog.sql.columns.vectors import append_by_key
from streamlog.sql.functions.accumulators import DoubleMax, DoubleMin
from streamlog.sql.functions.aggregates import COUNT_ROWS, numbers_only
from streamlog.sql.functions.types import ANY, TEMPORAL
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import fingerprint
from streamlog.sql.typedefs import Block, Column, SqlValue
from streamlog.streams.for_sql.aggregates import Aggregate, Max, Min, session, sum_
from streamlog.streams.for_sql.rows import (
    CalendarWindows,
    TimeWindows,
    has_none,
    hopping,
    share_out,
    tumbling,
    types_in,
)
lazy from streamlog.sql.columns.window_tables import window_times
lazy from streamlog.sql.functions.fitting import comparable_column
lazy from streamlog.sql.pull.row_order import InRowOrder
lazy from streamlog.streams.for_sql.aggregates import Aggregates, AggregateState, Partial
lazy from streamlog.streams.for_sql.rows import Key

_NEVER_LATE_MS: Final = 1 << 62
_BUFFERED_BLOCKS: Final = 32
_SMALL_PARTIAL: Final = 64
_ROWS_PER_GROUP_MIN: Final = 4
"""With fewer rows per group in the buffer, sums are faster to update row by row."""
_WINDOWED_ROWS_MAX: Final = 500_000
"""The number of pairs of a row and a hopping window that are in memory at a time."""
_EXTREMES: Final = ("MIN", "MAX")
_SUM: Final = type(sum_())
_DIRECTIONS: Final[dict[type, int]] = {Max: 1, DoubleMax: 1, Min: -1, DoubleMin: -1}


def grouped(
    plan: Plan, blocks: Iterable[tuple[int, Block]], groups: GroupKeys, time: syntax.Expression
) -> tuple[int, Block]:
    """Aggregate rows, and return the number of groups and the columns of their keys and aggregates.

    Args:
        plan: The query.
        blocks: The rows that satisfy its WHERE clause.
        groups: The builder of the grouping keys.
        time: The expression for a row's timestamp, used to assign windows.

    Raises:
        SqlError: An aggregate cannot combine its values.
    """
    windows = None if plan.query.window is None else _windows_of(plan.query.window)
    is_plain = len(plan.groups) == 1 and windows is None
    is_single = not plan.groups and windows is None
    aggregation = _Aggregation(plan.calls)
    # Partial aggregates are merged in time order, so others must wait until the session of each row is known.
    waits = isinstance(windows, session) and not all(call.aggregate.commutes for call in plan.calls)
    waiting: list[tuple[list[Any], list[Column]]] = []
    try:
        for count, block in blocks:
            columns = [_argument(plan.rows, each.call, block, count) for each in aggregation.arguments]
            if is_single:
                aggregation.add(count, None, columns)
                continue
            keys = groups.of(
                [plan.rows.compute(group, block, count) for group in plan.groups], count, is_plain
            )
            if windows is None:
                aggregation.add(count, keys, columns)
            else:
                times = plan.rows.compute(time, block, count)
                has_own_time = plan.query.window is not None and plan.query.window.time is not None
                if has_own_time or not types_in(times) <= {
                    int,
                    NoneType,
                }:  # A column named rowtime can have any type.
                    times = window_times(time, times)
                for some, values in _in_windows(windows, times, keys, columns):
                    check_cancelled()
                    if waits:
                        waiting.append((some, values))
                    else:
                        aggregation.add(len(some), some, values)
        if waiting and isinstance(windows, session):
            sessions = _session_keys(windows, {key: None for some, _ in waiting for key in some})
            for some, values in waiting:
                check_cancelled()
                aggregation.add(len(some), list(map(sessions.__getitem__, some)), values)
        keys, partials = aggregation.end()
    except TypeError as error:
        message = f"cannot aggregate values of different types: {error}. Use CAST to convert them to one type"
        raise error_at(plan.text, plan.query.at, plan.query.width, message) from error
    if isinstance(windows, session) and not waits:
        keys, states = _sessions(windows, plan.calls, keys, partials)
    else:
        states = [
            call.aggregate.join_all([None] * len(keys), some)
            for call, some in zip(plan.calls, partials[1:], strict=True)
        ]
    if is_single and not keys:
        keys, states = [()], [[None] for _ in plan.calls]
    return len(keys), _results(plan, [keys] if is_plain else list(zip(*keys, strict=True)), states, groups)


def _argument(rows: ExpressionEvaluator, call: AggregateCall, block: Block, count: int) -> Column:
    """Evaluate the arguments of an aggregate for each row."""
    given = [rows.compute(argument, block, count) for argument in call.arguments]
    for number, column in enumerate(given) if call.takes_numbers else ():
        is_numeric = representatives(column) is not column and not isinstance(column[0], str)
        if not is_numeric or _needs_conversion(call):
            given[number] = numbers_only(column, call.types[number])
    if _orders_others(call):
        given[0] = comparable_column(given[0], call.types[0])
    if len(given) == 1:
        return given[0]
    if isinstance(call.aggregate, InRowOrder):  # It can keep NULL.
        return list(zip(*given, strict=True))
    return [None if None in row else row for row in zip(*given, strict=True)]


def _orders_others(call: AggregateCall) -> bool:
    """Return whether an aggregate orders dates, times or values of unknown type."""
    return call.about.compares and call.types[0].name in (*TEMPORAL, "INTERVAL", ANY)


def _needs_conversion(call: AggregateCall) -> bool:
    """Return whether a TRUE among numbers could reach the result. `_results` converts that of MIN and MAX."""
    return not call.about.takes_numbers and call.about.name not in _EXTREMES


def _results(
    plan: Plan, keys: Sequence[Sequence[Any]], states: Sequence[Sequence[AggregateState]], groups: GroupKeys
) -> Block:
    """Convert the columns of group keys and aggregate states to a block."""
    windows = () if plan.query.window is None else WINDOW_COLUMNS
    names = [*windows, *(f"group {number}" for number in range(len(plan.groups)))]
    block: Block = dict(zip(names, keys or [() for _ in names], strict=True))
    for number in range(len(plan.groups)):
        block[f"group {number}"] = groups.values(number, block[f"group {number}"])
    for number, (call, column) in enumerate(zip(plan.calls, states, strict=True)):
        empty, result = call.about.of_nothing, call.aggregate.result
        results = [empty if state is None else result(state) for state in column]
        if call.takes_numbers and call.about.name in _EXTREMES:
            results = numbers_only(results, call.type)
        block[f"aggregate {number}"] = results
    return block


class _Partials:
    """The partial results of one aggregate, by group.

    Combining two partials copies them, which would take quadratic time for one that grows with every block, as
    that of MEDIAN does. A large partial therefore waits until the later ones have reached a similar size.
    """

    def __init__(self, aggregate: Aggregate) -> None:
        self.aggregate = aggregate
        self.latest: dict[Key, Partial] = {}
        self._earlier: dict[Key, list[Partial]] = {}

    def add(self, values_by_key: dict[Key, list[SqlValue]]) -> None:
        """Add non-empty lists of non-NULL values."""
        latest, earlier = self.latest, self._earlier
        gather, combined = self.aggregate.gather, self.aggregate.combined
        for key, values in values_by_key.items():
            partial, before = gather(values), latest.get(key)
            while before is not None:
                if isinstance(before, (list, dict)) and len(before) > _SMALL_PARTIAL + 2 * _size(partial):
                    earlier.setdefault(key, []).append(before)
                    break
                partial = combined(before, partial)
                before = earlier[key].pop() if earlier and earlier.get(key) else None
            latest[key] = partial

    def end(self, keys: Sequence[Key]) -> list[Partial]:
        """Return the partial of each key, or None if it had no values."""
        for key, partials in self._earlier.items():
            for before in reversed(partials):
                self.latest[key] = self.aggregate.combined(before, self.latest[key])
        return list(map(self.latest.get, keys))


def _size(partial: Partial) -> int:
    return len(partial) if isinstance(partial, (list, dict)) else 0


class _Argument:
    """The values of one expression by group, which are buffered for all the aggregates that take it."""

    def __init__(self, call: AggregateCall) -> None:
        self.call = call
        self.users: list[_Partials] = []
        self.by_key: defaultdict[Key, list[SqlValue]] = defaultdict(list)
        self._has_nulls = False
        self._has_large_groups = True

    def _gathers(self, user: _Partials) -> bool:
        """Return whether to pass an aggregate lists of values. One with its own `add_to` may need the NULLs."""
        kind = type(user.aggregate)
        return kind.add_to is Aggregate.add_to or (kind is _SUM and self._has_large_groups)

    @property
    def is_buffered(self) -> bool:
        return any(map(self._gathers, self.users))

    @property
    def _direction(self) -> int:
        """1 if the aggregates need only the maximum, -1 if they need only the minimum, or else 0."""
        directions = {_DIRECTIONS.get(type(user.aggregate), 0) for user in self.users}
        return directions.pop() if len(directions) == 1 else 0

    def add(self, keys: Sequence[Key] | None, column: Column, keeps_all: bool) -> None:
        """Add rows.

        Args:
            keys: The group of each row, or None if the query has a single group.
            column: The value of each row.
            keeps_all: Buffer even the values that no aggregate needs, so that they can be counted.
        """
        for user in self.users:
            if not self._gathers(user):
                user.aggregate.add_to(user.latest, [()] * len(column) if keys is None else keys, column)
        if not self.is_buffered:
            return
        self._has_nulls = self._has_nulls or has_none(column)
        if keys is None:
            self.by_key[()] += column
        else:
            append_by_key(self.by_key, keys, column, 0 if keeps_all else self._direction)

    def flush(self) -> None:
        """Add the buffered values to the partials."""
        by_key = _without_nulls(self.by_key) if self._has_nulls else self.by_key
        for user in filter(self._gathers, self.users):
            user.add(by_key)
        if self.by_key:
            rows = sum(map(len, self.by_key.values()))
            self._has_large_groups = len(self.by_key) * _ROWS_PER_GROUP_MIN <= rows
        self.by_key, self._has_nulls = defaultdict(list), False


class _Aggregation:
    """The aggregates of a query. Each distinct argument is evaluated and split by group once."""

    def __init__(self, calls: Sequence[AggregateCall]) -> None:
        self._counts: Counter[Any] = Counter()
        self._partials = [_Partials(call.aggregate) if call.arguments else None for call in calls]
        arguments: dict[Any, _Argument] = {}
        for call, partials in zip(calls, self._partials, strict=True):
            if partials is not None:
                conversions = call.takes_numbers, _needs_conversion(call), _orders_others(call)
                key = fingerprint(call.arguments), conversions
                arguments.setdefault(key, _Argument(call)).users.append(partials)
        self.arguments = list(arguments.values())
        self._has_row_count = None in self._partials
        """Whether the query has COUNT(*). Otherwise the counts only list the groups, and can be too low."""
        self._blocks = 0

    @property
    def _counted(self) -> _Argument | None:
        """The argument whose buffer also provides the row counts, if any."""
        return next((argument for argument in self.arguments if argument.is_buffered), None)

    def add(self, count: int, keys: Sequence[Key] | None, columns: Sequence[Column]) -> None:
        """Add rows, given their group keys and a column for each argument. See `_Argument.add`."""
        counted = self._counted
        if counted is None:
            self._counts.update({(): count} if keys is None else keys)
        for argument, column in zip(self.arguments, columns, strict=True):
            argument.add(keys, column, keeps_all=argument is counted and self._has_row_count)
        self._blocks += 1
        if self._blocks % _BUFFERED_BLOCKS == 0:
            self._flush()

    def _flush(self) -> None:
        if (counted := self._counted) is not None:
            self._counts.update({key: len(values) for key, values in counted.by_key.items()})
        for argument in self.arguments:
            argument.flush()

    def end(self) -> tuple[list[Any], list[list[Any]]]:
        """Return the keys in order of appearance, and columns of the row counts and each aggregate's partials."""
        self._flush()
        keys, counts = list(self._counts), list(self._counts.values())
        return keys, [
            counts,
            *(counts if partials is None else partials.end(keys) for partials in self._partials),
        ]


def _without_nulls(by_key: dict[Key, list[SqlValue]]) -> dict[Key, list[SqlValue]]:
    return {
        key: kept
        for key, values in by_key.items()
        if (kept := [value for value in values if value is not None])
    }


# -- windows -------------------------------------------------------------------------------------------------


def _windows_of(window: syntax.Window) -> TimeWindows | session:
    if window.kind == "SESSION":
        return session(gap_ms=window.size_ms, grace_ms=_NEVER_LATE_MS)
    if window.kind == "HOPPING":
        return hopping(size_ms=window.size_ms, advance_ms=window.advance_ms, grace_ms=_NEVER_LATE_MS)
    if window.calendar is not None:
        return CalendarWindows(window.calendar, _NEVER_LATE_MS, 0)
    return tumbling(size_ms=window.size_ms, grace_ms=_NEVER_LATE_MS)


def _in_windows(
    windows: TimeWindows | session, times: Column, keys: list[Any], columns: list[Column]
) -> Iterator[tuple[list[Any], list[Column]]]:
    """Prefix each group key with its window start and end, or for sessions with the row's time twice."""
    if has_none(times):  # An outer join can produce rows without a timestamp.
        has_time = [time is not None for time in times]
        times, keys = list(compress(times, has_time)), list(compress(keys, has_time))
        columns = [list(compress(column, has_time)) for column in columns]
    if isinstance(windows, session):
        yield [(time, time, *key) for time, key in zip(times, keys, strict=True)], columns
        return
    step = max(1, _WINDOWED_ROWS_MAX * windows.advance_ms // windows.size_ms)
    for first in range(0, len(times), step):
        part = [column[first : first + step] for column in (keys, *columns)]
        shares, _, _ = share_out(list(times[first : first + step]), part, -1, windows)
        for start_ms, _, (some, *rest) in shares:
            end_ms = windows.end_ms(start_ms)
            yield [(start_ms, end_ms, *key) for key in some], rest


def _session_keys(windows: session, keys: Collection[Any]) -> dict[Any, Any]:
    """Map the keys that `_in_windows` gives single timestamps to those of their sessions."""
    found, _ = _sessions(windows, (), list(keys), [[1] * len(keys)])
    starts = {(start, *group): (start, end, *group) for start, end, *group in found}
    current: dict[Any, Any] = {}
    sessions = {}
    for key in sorted(keys, key=itemgetter(0)):
        sessions[key] = current[key[2:]] = starts.get(key[1:]) or current[key[2:]]
    return sessions


def _sessions(
    windows: session, calls: Sequence[AggregateCall], keys: list[Any], partials: list[list[Partial]]
) -> tuple[list[Any], list[list[Any]]]:
    """Merge per-timestamp partial aggregates into session windows."""
    parts = [COUNT_ROWS.make(None), *(call.aggregate for call in calls)]
    aggregates = Aggregates(None, {str(number): part for number, part in enumerate(parts)})
    by_group: dict[Any, list[Any]] = {}
    rows = zip(keys, zip(*partials, strict=True), strict=True)
    for (time, _, *group), partial in sorted(rows, key=lambda row: int(row[0][0])):
        kept = by_group.setdefault(tuple(group), [])
        kept[-1:] = windows.add(kept[-1:], time, partial, aggregates, -1) or []
    group_sessions = [(group, session) for group, sessions in by_group.items() for session in sessions]
    states = [[state[number] for _, (*_, state) in group_sessions] for number in range(1, len(parts))]
    return [(start, end, *group) for group, (start, end, _) in group_sessions], states
