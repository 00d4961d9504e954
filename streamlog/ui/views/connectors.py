"""Connectors: their state and errors, and pausing, resuming and restarting them."""

from operator import itemgetter
from typing import Any

from flask import Blueprint, Response, request

from streamlog.connectors import without_passwords
from streamlog.errors import ReadOnlyError
from streamlog.ui.formatting import visible
from streamlog.ui.views import health
from streamlog.ui.views.pages import (
    action,
    back,
    choice,
    confirmed,
    current_site,
    page,
    paged,
    render,
    sorted_by,
)

blueprint = Blueprint("connectors", __name__)


@page(blueprint, "/connectors")
def connectors() -> Response:
    probe = current_site().sampler.components
    components = probe.result
    described: list[dict[str, Any]] = [
        {
            "name": row.name,
            "kind": row.kind,
            "description": without_passwords(node.detail)
            if (node := components.nodes.get(f"{row.kind}:{row.name}"))
            else None,
            "state": row.state,
            "color": health.color_of(row.state),
            "topics": row.topics,
            "records": row.records,
            "refused": row.refused,
            "lag": row.lag,
            "error": None if row.error is None else visible(without_passwords(row.error), 2_000),
            "pid": row.pid,
            "dead_letters": row.dead_letters,
        }
        for row in components.connectors
    ]
    words = request.args.get("q", "").lower().split()
    matching = [row for row in described if all(word in _searched_text(row) for word in words)]
    rows, paging = paged(
        sorted_by(matching, {name: itemgetter(name) for name in ("records", "refused", "lag")})
    )
    reason = probe.problem or components.problems.get("connectors")
    return render("connectors.html", {"connectors": rows, "paging": paging, "unknown_because": reason})


def _searched_text(row: dict[str, Any]) -> str:
    parts = row["name"], row["description"] or "", row["kind"], row["state"] or "no worker", *row["topics"]
    return " ".join(parts).lower()


@action(blueprint, "/connectors/control")
def control() -> str:
    site, name = current_site(), request.form.get("name", "")
    verb = choice("verb", ("pause", "resume", "restart"))
    try:
        getattr(site.cluster.connectors, verb)(name)
    except ReadOnlyError:  # no worker has the connector, so its state has to be stored
        with site.changing() as cluster:
            getattr(cluster.connectors, verb)(name)
    site.sampler.refresh(site.sampler.components)
    done = {"pause": "Paused", "resume": "Resumed", "restart": "Restarted"}[verb]
    return confirmed(f"{done} connector {visible(name)}.", back("/connectors"))
