"""Window functions (OVER), which compute a value for each row from the rows around it.

`SUM(ms) OVER (PARTITION BY page ORDER BY time)` covers the rows with the same page up to the current row,
including rows with the same time. `ROWS BETWEEN 6 PRECEDING AND CURRENT ROW` limits the frame to the current
row and the six before it.

`RANGE INTERVAL 1 HOUR PRECEDING` limits it to the rows whose time is at most an hour earlier.

Not implemented: GROUPS and EXCLUDE.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from datetime import time, timedelta
from decimal import Decimal, localcontext
from itertools import compress
from typing import Any, Final

import msgspec

from streamlog.dates import date, datetime
from streamlog.errors.wording import closest
from streamlog.sql import syntax
from streamlog.sql.columns.moving_frames import frame_results
from streamlog.sql.columns.sort import keys_of, ordered
from streamlog.sql.functions.aggregates import AGGREGATES, COUNT_ROWS, numbers_only
from streamlog.sql.functions.identity import with_one_nan
from streamlog.sql.functions.registry import wrong_argument_count
from streamlog.sql.functions.timestamps import EPOCH, to_timestamp
from streamlog.sql.functions.types import (
    ANY,
    BIGINT,
    DOUBLE,
    INTEGER,
    TEMPORAL,
    UNKNOWN,
    SqlType,
    common,
    type_of_value,
)
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.rows import col
from streamlog.values.numbers import EXACT


class WindowPartition(msgspec.Struct):
    """The rows of one window partition, in sort order."""

    arguments: list[list[SqlValue]]
    """The values of each argument."""
    peers: list[int]
    """For each row, the index of its first peer (the first row with the same sort key)."""
    order: Column = ()
    """For RANGE with an offset, the ORDER BY value of each row."""

    def __len__(self) -> int:
        return len(self.peers)


def _shifted(sign: int) -> Callable[[WindowPartition], list[Any]]:
    def shift(part: WindowPartition) -> list[Any]:
        values, count = part.arguments[0], len(part)
        offsets = part.arguments[1] if len(part.arguments) > 1 else [1] * count
        others = part.arguments[2] if len(part.arguments) > 2 else [None] * count
        sources = [None if by is None else row + sign * _integer(by) for row, by in enumerate(offsets)]
        return [
            None if source is None else values[source] if 0 <= source < count else other
            for source, other in zip(sources, others, strict=True)
        ]

    return shift


def _integer(value: SqlValue) -> int:
    """Return the value if it is an integer, or raise `ValueError`."""
    if type(value) is not int:
        raise ValueError(f"expected an integer, not {value!r:.80}")
    return value


def _constant(column: Column) -> SqlValue:
    """Return the value that an argument has in all rows of a partition, or raise `ValueError`."""
    if column.count(column[0]) < len(column):
        raise ValueError("this argument must be the same for all rows of a partition")
    return column[0]


def _dense_rank(part: WindowPartition) -> list[int]:
    places = {first: number for number, first in enumerate(dict.fromkeys(part.peers), 1)}
    return [places[first] for first in part.peers]


def _ntile(part: WindowPartition) -> list[int]:
    groups = _integer(_constant(part.arguments[0]))
    if groups < 1:
        raise ValueError(f"the number of groups must be at least 1, not {groups}")
    size, rest = divmod(len(part), groups)
    border = rest * (size + 1)
    return [
        row // (size + 1) + 1 if row < border else rest + (row - border) // size + 1
        for row in range(len(part))
    ]


FUNCTIONS: Final[dict[str, tuple[Callable[[WindowPartition], list[SqlValue]], SqlType | None, int, int]]] = {
    "ROW_NUMBER": (lambda part: list(range(1, len(part) + 1)), BIGINT, 0, 0),
    "RANK": (lambda part: [first + 1 for first in part.peers], BIGINT, 0, 0),
    "DENSE_RANK": (_dense_rank, BIGINT, 0, 0),
    "PERCENT_RANK": (lambda part: [first / max(1, len(part) - 1) for first in part.peers], DOUBLE, 0, 0),
    "NTILE": (_ntile, BIGINT, 1, 1),
    "LAG": (_shifted(-1), None, 1, 3),
    "LEAD": (_shifted(1), None, 1, 3),
}
"""The implementation, return type, and minimum and maximum argument count of each function.

A return type of None means the type of the first argument.
"""
_ENDS: Final = {"FIRST_VALUE": 0, "LAST_VALUE": -1}
"""The index within the frame of the row that each function returns."""
NAMES: Final = (*FUNCTIONS, *_ENDS)


def type_of(name: str, types: Sequence[SqlType]) -> SqlType | str:
    """Return the result type of a window function, or an error message if the call is invalid."""
    if name in _ENDS:
        return wrong_argument_count(name, 1, 1, len(types)) or types[0]
    if name in FUNCTIONS:
        _, type, least, most = FUNCTIONS[name]
        return wrong_argument_count(name, least, most, len(types)) or type or types[0]
    about = AGGREGATES.get(name)
    if about is None:
        near = closest(name, [*NAMES, *AGGREGATES])
        return f"there is no window function {name}" + (f"; did you mean {near}?" if near else "")
    if not types and name == "COUNT":
        return BIGINT
    if mistake := about.mistake(name, len(types)):
        return mistake
    about = about.for_call(types, ()) if name in ("AVG", "MEAN") else about
    return about.returns if isinstance(about.returns, SqlType) else about.returns(types)


def with_common_type(node: syntax.Over, type_of: Callable[[syntax.Expression], SqlType]) -> syntax.Over:
    """Convert the value and the default of LAG or LEAD to one type, as if they were the branches of a CASE."""
    if node.name not in ("LAG", "LEAD") or len(node.arguments) != 3:
        return node
    (value, offset, default), place = node.arguments, {"at": node.at, "width": node.width}
    own, other = type_of(value), type_of(default)
    if own == other or ANY in (own.name, other.name) or (own.is_number and other == INTEGER):
        return node
    if own.name in TEMPORAL and other.name == "STRING":
        default = syntax.Cast(default, syntax.Type(own.name), at=node.at, width=node.width)
    first, last = (
        syntax.Case(None, ((syntax.Literal(is_value), value),), default, **place)
        for is_value in (True, False)
    )
    return msgspec.structs.replace(node, arguments=(first, offset, last))


def over(node: syntax.Over, compute: Callable[[syntax.Expression], Column], count: int) -> list[SqlValue]:
    """Evaluate a window function for each row.

    Args:
        node: The window function call.
        compute: A function that evaluates an expression to a column.
        count: The number of rows.

    Raises:
        ValueError: An argument has an invalid value.
        TypeError: The values cannot be compared or aggregated.
    """
    arguments = [
        list(compute(argument)) for argument in node.arguments if not isinstance(argument, syntax.Star)
    ]
    order = [compute(item.expression) for item in node.order_by]
    # Text order is not time order across UTC offsets.
    if node.span is not None and str in map(type, order[0]):
        order[0] = [to_timestamp(value) if type(value) is str else value for value in order[0]]
    sort_keys = list(zip(*map(with_one_nan, order), strict=True))
    groups = keys_of([compute(expression) for expression in node.partition_by], count)
    rows_of: dict[Any, list[int]] = {}
    for row in ordered(order, node.order_by) if order else range(count):
        rows_of.setdefault(groups[row], []).append(row)
    found: list[Any] = [None] * count
    for rows in rows_of.values():
        peers = peers_of([sort_keys[row] for row in rows]) if order else [0] * len(rows)
        part = WindowPartition([[column[row] for row in rows] for column in arguments], peers)
        if node.span is not None:
            part.order = [order[0][row] for row in rows]
        results = FUNCTIONS[node.name][0](part) if node.name in FUNCTIONS else _of_frames(node, part)
        for row, result in zip(rows, results, strict=True):
            found[row] = result
    return found


def peers_of(keys: list[Any]) -> list[int]:
    """Return, for each of some sorted keys, the index of the first equal one."""
    peers = [0] * len(keys)
    for index in range(1, len(keys)):
        peers[index] = peers[index - 1] if keys[index] == keys[index - 1] else index
    return peers


def frames_of(node: syntax.Over, part: WindowPartition) -> list[tuple[int, int]]:
    """Return the start and exclusive end of each row's frame."""
    count = len(part)
    if node.rows is not None:
        low, high = node.rows
        return [
            (
                0 if low is None else min(count, max(0, row + low)),
                count if high is None else min(count, max(0, row + high + 1)),
            )
            for row in range(count)
        ]
    ends = dict(zip(part.peers, range(1, count + 1), strict=True))  # The end of each peer group.
    if node.span is not None:
        with localcontext(EXACT):
            return _ranges(node.span, node.order_by[0].is_descending, part, ends)
    return [(0, ends[first]) for first in part.peers]


def _ranges(
    span: tuple[float | None, float | None], is_descending: bool, part: WindowPartition, ends: dict[int, int]
) -> list[tuple[int, int]]:
    """Return the frames of RANGE with offsets. An offset from NULL or NaN reaches only its peers."""
    has_position = [value is not None and value == value for value in part.order]
    values = list(map(_position, compress(part.order, has_position)))
    if is_descending:
        values = [-value for value in values]
    if str in map(type, part.order) and values != sorted(values):
        raise ValueError("the strings in ORDER BY are not in time order; write CAST(... AS TIMESTAMP) there")
    is_exact = any(isinstance(value, Decimal) for value in values)
    low, high = (Decimal(str(bound)) if is_exact and bound is not None else bound for bound in span)
    skipped = has_position.index(True) if values else 0
    frames = []
    for row, first in enumerate(part.peers):
        start, end = 0 if low is None else first, len(part) if high is None else ends[first]
        if has_position[row]:
            value = values[row - skipped]
            start = start if low is None else skipped + bisect_left(values, value + low)
            end = end if high is None else skipped + bisect_right(values, value + high)
        frames.append((start, max(start, end)))
    return frames


def _position(value: SqlValue) -> Any:
    """Return a number unchanged, and a date, time, timestamp or interval as milliseconds."""
    if isinstance(value, time):
        value = datetime.combine(EPOCH, value)
    if isinstance(value, (date, str)):
        value = to_timestamp(value) - EPOCH
    return value / timedelta(milliseconds=1) if isinstance(value, timedelta) else value


def _type_of_column(column: Column) -> SqlType:
    """Return the type that the values of a column have in common, or ANY if they have none."""
    examples = {type(value): value for value in column if value is not None}
    types = [type_of_value(value) for value in examples.values()]
    return (
        common(types)
        if len(types) == 1 or all(argument_type.is_number for argument_type in types)
        else UNKNOWN
    )


def _of_frames(node: syntax.Over, part: WindowPartition) -> list[Any]:
    frames = frames_of(node, part)
    if node.name in _ENDS:
        first, end = part.arguments[0], _ENDS[node.name]
        return [first[range(low, high)[end]] if low < high else None for low, high in frames]
    about = AGGREGATES[node.name] if part.arguments else COUNT_ROWS
    columns, given = part.arguments[: about.columns], list(map(_constant, part.arguments[about.columns :]))
    for constant in given:
        if not about.constant(constant):
            raise ValueError(f"expected {about.example}, not {constant!r:.80}")
    if about.for_call([_type_of_column(column) for column in columns], given).takes_numbers:
        columns = [numbers_only(column) for column in columns]
    about = about.for_call([_type_of_column(column) for column in columns], given)
    aggregate = about.make(col if columns else None, *given)
    values: list[Any] = columns[0] if columns else [1] * len(part)
    if len(columns) > 1:
        values = [None if None in row else row for row in zip(*columns, strict=True)]
    return frame_results(aggregate, values, frames, about.of_nothing)
