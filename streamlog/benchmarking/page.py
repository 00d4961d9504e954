"""Render a result as one HTML file, with the web console's style sheet and charts. It has no scripts."""

from math import ceil, floor, log10
from statistics import median
from typing import Any

from streamlog.client.report import cell_text
from streamlog.runtime.http_server import require
from streamlog.ui.charts import Chart, Line, Mark, paths_of, placed, value_ticks
from streamlog.ui.formatting import number, visible
lazy from streamlog.benchmarking.results import BenchmarkResult, Summary


def templates() -> Any:
    """Return the Jinja environment, or raise UnsupportedOperationError if the `ui` extra is missing."""
    jinja = require("jinja2", "the page of a benchmark", "ui")
    loaders = [jinja.PackageLoader("streamlog.ui", folder) for folder in ("templates", "static")]
    loaders.append(jinja.PackageLoader("streamlog", "benchmarking"))
    environment = jinja.Environment(
        loader=jinja.ChoiceLoader(loaders), autoescape=True, undefined=jinja.StrictUndefined, trim_blocks=True
    )
    environment.filters.update(visible=visible, cell=cell_text)
    return environment


def render(result: BenchmarkResult, summary: Summary) -> str:
    """Return the page."""
    template = templates().get_template("page.html")
    return str(template.render(result=result, summary=summary, plot=_latency_plot(result)))


def _latency_plot(result: BenchmarkResult) -> dict[str, Any] | None:
    """Lay out a dot for each trial, and a line through the medians. The latency axis is logarithmic."""
    measured = [(trial.rate, trial.latency) for trial in result.trials if trial.rate and trial.latency]
    if not measured:
        return None
    series = {
        "teal": [(rate, max(0.001, latency.p50_ms)) for rate, latency in measured],
        "blue": [(rate, max(0.001, latency.p99_ms)) for rate, latency in measured],
    }
    target_ms, rates = result.settings.p99_ms, sorted({rate for rate, _ in measured})
    values = [ms for points in series.values() for _, ms in points] + ([target_ms] if target_ms else [])
    low, high = ceil(log10(min(values))) - 1, floor(log10(max(values))) + 1
    chart, ticks = Chart(1000, 320, left=76, right=960), value_ticks(0, rates[-1] * 1.02)
    x, of_power = chart.x_scale(0, ticks[-1]), chart.y_scale(low, high)

    def y(ms: float) -> float:
        return of_power(log10(ms))

    chart.rules = [(of_power(power), f"{number(10.0**power)} ms") for power in range(low, high + 1)]
    chart.ticks = [(x(tick), f"{number(tick)}/s") for tick in ticks]
    for color, points in series.items():
        medians = [(rate, median(ms for at, ms in points if at == rate)) for rate in rates]
        chart.series.append(paths_of(Line("", color, medians), x, y, chart.bottom))
    if target_ms:
        chart.marks = placed([Mark(result.records_per_second, "highest rate", "good")], x, (0, ticks[-1]))
    dots = [(x(rate), y(ms), color) for color, points in series.items() for rate, ms in points]
    return {"chart": chart, "dots": dots, "target": y(target_ms) if target_ms else None}
