"""Choose the horizontal axis and the series for a chart of a SQL result."""

import math
import re
from collections.abc import Sequence
from datetime import UTC
from decimal import Decimal
from typing import Any, Final, NamedTuple

from streamlog.dates import date, datetime
from streamlog.ui.browsing.values import as_text
from streamlog.ui.charts import COLORS, Chart, Line, bar_chart, line_chart, value_ticks
from streamlog.ui.formatting import compact, number, timestamp, visible
from streamlog.values.times import EPOCH

BARS_MAX: Final = 60
POINTS_MAX: Final = 1_000
"""The number of points in each line."""
SIZE: Final = (1186, 260)
SERIES_COLORS: Final = (*COLORS, "bad", "lime", "pink", "gray")
_EPOCH_COLUMNS: Final = ("rowtime", "windowstart", "windowend")
_ISO_MONTH: Final = re.compile(r"\d{4}-\d\d\b")

type Rows = Sequence[Sequence[Any]]


class Drawing(NamedTuple):
    """A chart, the series and number of rows that it shows, and the number of series in the whole result."""

    chart: Chart
    lines: list[Line]
    rows: int
    series: int


def is_numeric(rows: Rows, at: int) -> bool:
    present = [row[at] for row in rows[:200] if row[at] is not None]
    return bool(present) and all(
        isinstance(value, (int, float, Decimal)) and not isinstance(value, bool) for value in present
    )


def _number(value: Any) -> float | None:
    if isinstance(value, bool) or not isinstance(value, (int, float, Decimal)):
        return None
    try:
        return float(value) if math.isfinite(value) and abs(float(value)) < 1e300 else None
    except OverflowError:
        return None


def _position(value: Any) -> float | None:
    """Return a number as it is, and a date or timestamp in milliseconds."""
    if not isinstance(value, date):
        return _number(value)
    time = value if isinstance(value, datetime) else datetime(value.year, value.month, value.day)
    return ((time if time.tzinfo else time.replace(tzinfo=UTC)) - EPOCH).total_seconds() * 1000


def _grouped(rows: Rows, columns: Sequence[int]) -> dict[tuple[str, ...], list[int]]:
    """Return the indexes of the rows for each combination of values in some columns."""
    groups: dict[tuple[str, ...], list[int]] = {}
    for index, row in enumerate(rows):
        groups.setdefault(tuple(as_text(row[at]) for at in columns), []).append(index)
    return groups


def _roles(
    kind: str, columns: Sequence[str], rows: Rows, is_grouped: bool
) -> tuple[int, list[int], list[int]]:
    """Return the column of the horizontal axis, the columns that name a series, and those to draw."""

    def repeats(*some: int) -> bool:
        return len(_grouped(rows, some)) < len(rows)

    firsts = [next((row[at] for row in rows if row[at] is not None), None) for at in range(len(columns))]
    numeric = [at for at in range(len(columns)) if is_numeric(rows, at)]
    times = [
        at
        for at, first in enumerate(firsts)
        if columns[at].lower() in _EPOCH_COLUMNS or _ISO_MONTH.match(as_text(first))
    ]
    axis = times[0] if times and (repeats(0) or (kind == "line" and 0 not in numeric)) else 0
    others = [at for at, first in enumerate(firsts) if first is not None and at not in (axis, *times)]
    names, values = [at for at in others if at not in numeric], [at for at in others if at in numeric]
    while is_grouped and len(values) > 1 and repeats(axis, *names):  # a numeric key, such as a status code
        names.append(values.pop(0))
    if not repeats(axis) or repeats(axis, *names):  # the rows are not a grid of positions and series
        is_line = kind == "line" and (axis in times or axis in numeric)
        names = [at for at in names if is_line and repeats(at)]
    return axis, names, values or [at for at in numeric if at != axis] or numeric


def _categories(
    rows: Rows, axis: int, groups: list[list[int]], is_split: bool
) -> tuple[list[str], dict[int, float]]:
    """Return the labels of an axis that has no scale, and the position of each row of the groups on it."""
    if not is_split:
        return [as_text(rows[index][axis]) for index in groups[0]], {index: index for index in groups[0]}
    label_of = {index: as_text(rows[index][axis]) for group in groups for index in group}
    labels = list(dict.fromkeys(label_of[index] for index in sorted(label_of)))
    if any(map(_ISO_MONTH.match, labels)):
        labels.sort()
    positions = {label: at for at, label in enumerate(labels)}
    return labels, {index: positions[label] for index, label in label_of.items()}


def drawing(kind: str, columns: Sequence[str], rows: Rows, is_grouped: bool) -> Drawing | None:
    """Draw a "line" or "bar" chart, or return None if no column is numeric.

    If there are too many series, the largest are drawn. `is_grouped` is true for the result of GROUP BY.
    """
    axis, names, values = _roles(kind, columns, rows, is_grouped)
    if not values:
        return None
    groups = _grouped(rows, names)
    largest = sorted(
        groups, key=lambda key: -sum(abs(_number(rows[index][values[0]]) or 0) for index in groups[key])
    )
    series = sorted([(key, at) for key in largest for at in values][: len(SERIES_COLORS)])
    shown = {key: groups[key][:POINTS_MAX] for key, _ in series}
    has_numbers = is_numeric(rows, axis)
    is_time = (
        columns[axis].lower() in _EPOCH_COLUMNS
        if has_numbers
        else any(isinstance(row[axis], date) for row in rows)
    )
    has_scale = kind == "line" and (is_time or (has_numbers and values != [axis]))
    labels, positions = _categories(rows, axis, list(shown.values()), bool(names))
    if has_scale:
        positions = {index: x for index in positions if (x := _position(rows[index][axis])) is not None}
    elif kind == "bar":
        positions = {index: x for index, x in positions.items() if x < BARS_MAX}
    lines = []
    for (key, at), color in zip(series, SERIES_COLORS, strict=False):
        indexes = sorted(filter(positions.__contains__, shown[key]), key=positions.__getitem__)
        label = ", ".join(key if key and len(values) == 1 else (*key, columns[at]))
        points = [(positions[index], _number(rows[index][at])) for index in indexes]
        lines.append(Line(visible(label, 40), color, points, len(series) == 1))
    if kind == "bar":
        chart = bar_chart(labels[:BARS_MAX], lines, SIZE)
    elif has_scale:
        span = min(positions.values(), default=0), max(positions.values(), default=1)
        ticks = None if is_time else [(tick, compact(tick)) for tick in value_ticks(*span)]
        chart = line_chart(lines, span, SIZE, heading=timestamp if is_time else number, ticks=ticks)
    else:
        labels = [visible(label, 18) for label in labels]
        every = list(enumerate(labels))[:: len(labels) // 8 + 1]
        chart = line_chart(
            lines, (-0.5, len(labels) - 0.5), SIZE, heading=lambda at: labels[int(at or 0)], ticks=every
        )
    return Drawing(chart, lines, len(positions), len(groups) * len(values))
