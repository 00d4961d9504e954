"""Compute the geometry of charts. `templates/charts.html` draws it as SVG."""

import math
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from streamlog.ui.formatting import DAY_MS, compact, number, time_of_day, timestamp, visible

COLORS: Final = ("blue", "teal", "violet", "warn")
_MINUTE_MS: Final = 60_000
_TIME_STEPS: Final = (
    *(1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 15_000, 30_000),
    *(minutes * _MINUTE_MS for minutes in (1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720)),
    *(days * DAY_MS for days in (1, 2, 7, 14, 30, 91, 182, 365)),
)

type Points = Sequence[tuple[float, float | None]]
Format = Callable[[float | None], str]


class Line(NamedTuple):
    """A series to draw. Unknown values leave a gap."""

    label: str
    color: str
    points: Points
    is_filled: bool = False


class Mark(NamedTuple):
    """A labelled vertical line, such as an event."""

    x: float
    label: str
    color: str


class SeriesPaths(NamedTuple):
    """A series as SVG paths. `end` is its last point."""

    color: str
    curve: str
    area: str
    end: tuple[float, float] | None


class Bar(NamedTuple):
    x: float
    y: float
    width: float
    height: float
    color: str
    label: str = ""


class Chart(msgspec.Struct):
    """Everything that a chart draws, in the coordinates of its view box."""

    width: int
    height: int
    left: float = 52
    right: float = 0
    top: float = 20
    bottom: float = 0
    series: list[SeriesPaths] = []
    bars: list[Bar] = []
    rules: list[tuple[float, str]] = []
    ticks: list[tuple[float, str]] = []
    marks: list[Mark] = []
    tips: str = ""
    """JSON for tooltips: the label and color of each series, and [x, heading, values...] for each position."""

    def __post_init__(self) -> None:
        self.right, self.bottom = self.right or self.width - 18, self.bottom or self.height - 28

    def x_scale(self, start: float, end: float) -> Callable[[float], float]:
        factor, left = (self.right - self.left) / ((end - start) or 1), self.left
        return lambda value: round(left + (value - start) * factor, 1)

    def y_scale(self, low: float, high: float) -> Callable[[float], float]:
        factor, bottom = (self.bottom - self.top) / ((high - low) or 1), self.bottom
        return lambda value: round(bottom - (value - low) * factor, 1)


def time_step(span_ms: float, count_max: int) -> int:
    """Return the smallest round interval of which at most `count_max` cover the span."""
    least = span_ms / count_max
    return next((step for step in _TIME_STEPS if step >= least), math.ceil(least / DAY_MS) * DAY_MS)


def time_ticks(start_ms: float, end_ms: float, count_max: int) -> list[tuple[float, str]]:
    step_ms = time_step(end_ms - start_ms, count_max)

    def label(ms: int) -> str:
        if step_ms >= DAY_MS:
            return timestamp(ms)[:10]
        if end_ms - start_ms > DAY_MS:
            return timestamp(ms)[5:16]
        return time_of_day(ms, 5 if step_ms >= _MINUTE_MS else 8 if step_ms >= 1000 else 12)

    return [
        (ms, label(ms)) for ms in range(math.ceil(start_ms / step_ms) * step_ms, int(end_ms) + 1, step_ms)
    ]


def value_ticks(low: float, high: float, unit: float = 1) -> list[float]:
    """Return about four round values that cover a range. `unit` is the size of one displayed unit."""
    if high <= low:
        high = low + max(3 * unit, abs(low) / 10)
    rough = (high / 3 - low / 3) / unit
    power = 10.0 ** max(-300, math.floor(math.log10(rough or 1)))
    factors = (1, 2, 5, 10) if power == 1 else (1, 1.5, 2, 3, 4, 5, 6, 8, 10)
    step = next((factor for factor in factors if factor * power >= rough), 10) * power * unit
    return [index * step for index in range(math.floor(low / step), math.ceil(high / step) + 1)]


def paths_of(
    line: Line, x: Callable[[float], float], y: Callable[[float], float], base: float
) -> SeriesPaths:
    runs: list[list[tuple[float, float]]] = [[]]
    for at, value in line.points:
        if value is not None:
            runs[-1].append((x(at), y(value)))
        elif runs[-1]:
            runs.append([])
    end = runs[-1][-1] if runs[-1] else None
    paths = [(run, " ".join([f"{a},{b}" for a, b in run])) for run in runs if run]
    curve = "".join(f"M{path}" for _, path in paths)
    area = "".join(
        f"M{run[0][0]},{base} {path} {run[-1][0]},{base}z" for run, path in paths if line.is_filled
    )
    return SeriesPaths(line.color, curve, area, end)


def sparkline(points: Points, color: str, width: int = 84, height: int = 20) -> Chart:
    chart = Chart(width, height, left=1, right=width - 1, top=2, bottom=height - 1)
    values = [value for _, value in points if value is not None]
    if len(values) > 1:
        x, y = chart.x_scale(points[0][0], points[-1][0]), chart.y_scale(0, max(values))
        chart.series = [paths_of(Line("", color, points, True), x, y, chart.bottom)]
    return chart


def _value_axis(chart: Chart, values: list[float], label: Format, unit: float) -> Callable[[float], float]:
    ticks = value_ticks(min([0, *values]), max([0, *values]), unit)
    y = chart.y_scale(ticks[0], ticks[-1])
    chart.rules = [(round(y(tick)) + 0.5, label(tick)) for tick in ticks] if values else []
    return y


def _tips(lines: Sequence[Line], rows: list[list[object]]) -> str:
    return msgspec.json.encode([[(visible(line.label, 40), line.color) for line in lines], rows]).decode()


def line_chart(
    lines: Sequence[Line],
    span: tuple[float, float],
    size: tuple[int, int],
    *,
    marks: Sequence[Mark] = (),
    axis: Format = compact,
    exact: Format = number,
    unit: float = 1,
    heading: Format = time_of_day,
    ticks: Sequence[tuple[float, str]] | None = None,
) -> Chart:
    """Lay out series. Unless `ticks` is given, their positions are times.

    `axis` formats the values on the axis, `exact` those in tooltips, and `heading` a tooltip's position.
    """
    chart = Chart(*size)
    x = chart.x_scale(*span)
    y = _value_axis(chart, [v for line in lines for _, v in line.points if v is not None], axis, unit)
    chart.series = [paths_of(line, x, y, y(0)) for line in reversed(lines)]
    ticks = time_ticks(*span, chart.width // 95) if ticks is None else ticks
    chart.ticks = [(x(at), label) for at, label in ticks if 24 <= x(at) <= chart.width - 24]
    chart.marks = placed(marks, x, span)
    values = [dict(line.points) for line in lines]
    rows: list[list[object]] = [
        [x(at), heading(at), *[exact(own.get(at)) for own in values]]
        for at in sorted({at for own in values for at in own})
    ]
    chart.tips = _tips(lines, rows)
    return chart


def placed(marks: Sequence[Mark], x: Callable[[float], float], span: tuple[float, float]) -> list[Mark]:
    """Position the newest marks. A label is drawn left of its mark, and omitted where it would overlap."""
    result: list[Mark] = []
    free = math.inf
    for mark in sorted((mark for mark in marks if span[0] <= mark.x <= span[1]), reverse=True)[:12]:
        at, label = x(mark.x), visible(mark.label, 44)
        width = 6.2 * len(label) + 12
        fits = width < at < free
        result.append(Mark(at, label if fits else "", mark.color))
        free = at - width if fits else free
    return result


def bar_chart(labels: Sequence[str], lines: Sequence[Line], size: tuple[int, int]) -> Chart:
    """Lay out a group of bars for each label. The position of a point is the index of its label."""
    chart = Chart(*size)
    y = _value_axis(chart, [v for line in lines for _, v in line.points if v is not None], compact, 1)
    slot = (chart.right - chart.left) / max(1, len(labels))
    width, every = min(64, slot * 0.72 / len(lines)), math.ceil(70 / slot)
    rows: list[list[object]] = []
    points = [dict(line.points) for line in lines]
    for index, label in enumerate(labels):
        middle = round(chart.left + slot * (index + 0.5), 1)
        values = [own.get(index) for own in points]
        for at, value in enumerate(values):
            if value is not None:
                left, (top, bottom) = middle + (at - len(lines) / 2) * width, sorted((y(value), y(0)))
                height = round(bottom - top, 1)
                chart.bars.append(Bar(round(left, 1), top, round(width * 0.94, 1), height, lines[at].color))
        if index % every == 0:
            chart.ticks.append((middle, visible(label, max(4, int(slot * every / 6.6)))))
        rows.append([middle, visible(label, 60), *map(number, values)])
    chart.tips = _tips(lines, rows)
    return chart


def histogram(start_ms: int, step_ms: int, counts: Sequence[int], lit: tuple[float, float]) -> Chart:
    """Lay out counts over time. The bars that overlap the period `lit` are emphasized."""
    chart = Chart(1186, 82, left=16, right=1170, top=12, bottom=58)
    end_ms = start_ms + step_ms * len(counts)
    x, y = chart.x_scale(start_ms, end_ms), chart.y_scale(0, max(counts))
    width = round(max(1, (chart.right - chart.left) / len(counts) - 2), 1)
    rows: list[list[object]] = []
    for at, count in zip(range(start_ms, end_ms, step_ms), counts, strict=True):
        if count:
            top, color = (
                min(y(count), chart.bottom - 2),
                "solid" if lit[0] < at + step_ms and at <= lit[1] else "dim",
            )
            chart.bars.append(Bar(x(at), top, width, round(chart.bottom - top, 1), color))
        rows.append([x(at + step_ms / 2), timestamp(at)[: 19 if step_ms >= 1000 else 23], number(count)])
    chart.ticks = [(x(at), label) for at, label in time_ticks(start_ms, end_ms, 8) if 50 < x(at) < 1140]
    chart.tips = _tips([Line("records", "blue", ())], rows)
    return chart
