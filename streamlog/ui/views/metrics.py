"""All metrics of the process that runs the brokers, with a chart of any one of them."""

from itertools import islice
from typing import Any, Final

from flask import Blueprint, Response, request
from werkzeug.exceptions import NotFound

from streamlog.ui.charts import Line, line_chart
from streamlog.ui.sampling.owner import BYTES_IN, main_attribute
from streamlog.ui.views.pages import Period, choice, current_site, page, paged, period, render

ATTRIBUTES_SHOWN: Final = 2
DEFAULT_MBEAN: Final = BYTES_IN.replace("BytesIn", "MessagesIn")

blueprint = Blueprint("metrics", __name__)


def _main_values(attributes: dict[str, float]) -> dict[str, float | None]:
    """Return the most useful attributes. A histogram without values has no percentiles."""
    names = [
        attribute
        for attribute in ("Value", "Count", "99thPercentile", "OneMinuteRate")
        if attribute in attributes
    ]
    is_empty = attributes.get("Count") == 0
    return {
        name: None if is_empty and name.endswith("Percentile") else attributes[name]
        for name in islice(names or attributes, ATTRIBUTES_SHOWN)
    }


@page(blueprint, "/metrics", is_sampled=False)
def metrics() -> Response:
    probe, shown = current_site().sampler.metrics, period()
    values, words = probe.result.values, request.args.get("q", "").lower().split()
    names = list(values)
    for word in words:
        names = [name for name in names if word in name.lower()]
    general = sorted(name for name in names if ",topic=" not in name)
    general.sort(key=lambda name: not name.startswith("kafka.server"))
    rows, paging = paged(general + [name for name in names if ",topic=" in name])
    mbean = request.args.get("mbean") or (DEFAULT_MBEAN if DEFAULT_MBEAN in values else None)
    if mbean is not None and values and mbean not in values:
        raise NotFound(
            f"There is no metric {mbean[:250]!r}. Those of deleted topics and closed clients are removed."
        )
    selected = _selected(mbean, values[mbean], shown) if mbean in values else None
    data = {
        "metrics": {name: values[name] for name in rows},
        "paging": paging,
        "selected": selected,
        "unknown_because": probe.problem or probe.result.unavailable,
    }
    chart = None
    if selected is not None:
        line = Line(selected["attribute"] + "/s" * selected["is_rate"], "blue", selected["history"], True)
        chart = line_chart([line], shown.span, (1186, 220), marks=shown.marks("broker"))
    main = {name: _main_values(values[name]) for name in rows}
    return render("metrics.html", data, chart=chart, period=shown, main=main)


def _selected(mbean: str, attributes: dict[str, float], shown: Period) -> dict[str, Any]:
    probe = current_site().sampler.metrics
    attribute = choice("attribute", list(dict.fromkeys([main_attribute(attributes) or "Value", *attributes])))
    probe.watch(mbean, attribute)
    window, key = shown.of(probe.history), (mbean, attribute)
    is_rate = attribute == "Count" or attribute.endswith("-total")
    history = window.rates(key) if is_rate else window.values(key)
    return {
        "mbean": mbean,
        "attribute": attribute,
        "attributes": attributes,
        "is_rate": is_rate,
        "history": history,
    }
