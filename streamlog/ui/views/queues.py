"""Job queues: their waiting, running, delayed and dead jobs, and the age of the oldest."""

from __future__ import annotations

from flask import Blueprint, Response, request

from streamlog.ui.charts import sparkline
from streamlog.ui.views.pages import current_site, page, paged, period, render

blueprint = Blueprint("queues", __name__)


@page(blueprint, "/queues")
def queues() -> Response:
    probe, shown = current_site().sampler.queues, period()
    text = request.args.get("q", "").strip().lower()
    rows, paging = paged([report for report in probe.result if text in report.queue.lower()])
    window = shown.of(probe.history, 30)
    charts = [sparkline(window.values(report.queue), "violet") for report in rows]
    data = {"queues": rows, "paging": paging, "unknown_because": probe.problem or probe.unavailable}
    return render("queues.html", data, charts=charts, period=shown)
