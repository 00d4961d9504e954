"""The overview: what is wrong, throughput, lag, produce latency and replication."""

from heapq import nlargest
from typing import Any, Final

from flask import Blueprint, Response

from streamlog.ui.charts import Chart, Line, line_chart, sparkline
from streamlog.ui.sampling.groups import COMMIT_SPAN_MS
from streamlog.ui.sampling.history import Points
from streamlog.ui.sampling.owner import BYTES_IN, PRODUCE_TIME
from streamlog.ui.sampling.sampler import Sampler
from streamlog.ui.views import health
from streamlog.ui.views.pages import Period, current_site, page, period, render
from streamlog.ui.views.topics import topic_rows

ROWS: Final = 6
CHART_SIZE: Final = (586, 280)
LAG_COLORS: Final = ("violet", "teal", "blue")

blueprint = Blueprint("overview", __name__)


@page(blueprint, "/overview")
def overview() -> Response:
    sampler, shown = current_site().sampler, period()
    cluster, history = sampler.partitions.result, sampler.partitions.history
    readers = health.readers(sampler)
    active = [reader for reader in readers if reader.state != "Inactive" and reader.age_ms is not None]
    is_internal = sampler.components.result.is_internal
    busiest = nlargest(
        ROWS,
        cluster.topics.values(),
        key=lambda topic: (
            not is_internal(topic.name),
            history.rate(("in", topic.name)) or 0,
            topic.records or 0,
        ),
    )
    letters = [topic for topic in sampler.contents.result.letters.values() if topic.count]
    data = {
        "problems": health.problems(sampler, readers, shown.end_ms),
        "records_in_per_second": history.rate("in"),
        "records_committed_per_second": sampler.groups.history.rate("out", COMMIT_SPAN_MS),
        "bytes_in_per_second": sampler.metrics.history.rate((BYTES_IN, "Count")),
        "furthest_behind": next(iter(active), None),
        "produce_time": _produce_time(sampler),
        "topic_count": None if sampler.partitions.problem else len(cluster.topics),
        "partitions": cluster.partitions,
        "under_replicated": cluster.under_replicated,
        "offline": cluster.offline,
        "below_min_isr": cluster.below_min_isr,
        "topics": topic_rows(sampler, busiest),
        "queues": nlargest(ROWS, sampler.queues.result, key=lambda queue: queue.oldest_age or 0),
        "readers": readers[: ROWS - bool(letters)],
        "dead_letters": {topic.topic: topic.count for topic in letters},
    }
    return render("overview.html", data, period=shown, **_drawings(sampler, shown, data, readers))


blueprint.add_url_rule("/", "home", overview)
blueprint.add_url_rule("/.json", "home", overview)


def _produce_time(sampler: Sampler) -> dict[str, Any]:
    metrics = sampler.metrics.result
    reason = sampler.metrics.problem or metrics.unavailable
    if reason is None and not metrics.get(PRODUCE_TIME, "Count"):
        reason = "nothing has been produced yet"
    p99, median = (None if reason else metrics.get(PRODUCE_TIME, f"{n}thPercentile") for n in (99, 50))
    return {"p99_ms": p99, "median_ms": median, "unknown_because": reason}


def _drawings(
    sampler: Sampler, shown: Period, data: dict[str, Any], readers: list[health.Reader]
) -> dict[str, Any]:
    partitions, groups = shown.of(sampler.partitions.history, 30), shown.of(sampler.groups.history, 30)
    slowest = data["furthest_behind"]
    ages = groups.values(("age", slowest.group)) if slowest else []
    times = shown.of(sampler.metrics.history, 30).values((PRODUCE_TIME, "99thPercentile"))
    lag_lines = _lag_lines(sampler, shown, readers)
    colors = {line.label: line.color for line in lag_lines}
    return {
        "tiles": [
            sparkline(partitions.rates("in"), "blue", 96, 32),
            sparkline(ages, "bad" if slowest and slowest.color == "bad" else "violet", 96, 32),
            sparkline(times, "teal", 96, 32),
            sparkline(
                partitions.values("under-replicated"), "warn" if data["under_replicated"] else "gray", 96, 32
            ),
        ],
        "throughput": _throughput(sampler, shown),
        "lag": line_chart(lag_lines, shown.span, CHART_SIZE, marks=shown.marks("connector", "query")),
        "lag_lines": lag_lines,
        "topic_charts": [
            sparkline(partitions.rates(("in", topic["name"])), "blue") for topic in data["topics"]
        ],
        "reader_charts": [
            sparkline(groups.values(("lag", reader.group)), colors.get(reader.name, "gray"))
            for reader in data["readers"]
        ],
    }


def _throughput(sampler: Sampler, shown: Period) -> Chart:
    appended = shown.of(sampler.partitions.history).rates("in")
    committed = shown.of(sampler.groups.history).rates("out", COMMIT_SPAN_MS)
    lines = [Line("in", "blue", appended, True), Line("committed", "teal", _at_times(committed, appended))]
    return line_chart(lines, shown.span, CHART_SIZE, marks=shown.marks("broker"))


def _at_times(points: Points, others: Points) -> Points:
    """Return the latest value of `points` at each time of `others`, which another probe has sampled."""
    result: Points = []
    index, value = 0, None
    for time_ms, _ in others:
        while index < len(points) and points[index][0] <= time_ms + 500:
            index, value = index + 1, points[index][1]
        result.append((time_ms, value))
    return result


def _lag_lines(sampler: Sampler, shown: Period, readers: list[health.Reader]) -> list[Line]:
    """Return a line for each of the readers with the most lag. Those with problems come first."""
    window = shown.of(sampler.groups.history)
    order = {"bad": 0, "warn": 1, "good": 2}
    chosen = sorted(
        readers, key=lambda reader: (order.get(reader.color, 3), -(reader.lag or 0).bit_length(), reader.name)
    )
    lines = []
    colors = iter(LAG_COLORS)
    for index, lagging in enumerate(chosen[: len(LAG_COLORS)]):
        color = "bad" if lagging.color == "bad" and index == 0 else next(colors)
        lines.append(Line(lagging.name, color, window.values(("lag", lagging.group)), index < 2))
    return lines
