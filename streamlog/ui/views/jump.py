"""Jump to a topic, group, queue, connector, application, query, subject or page by its name."""

from collections.abc import Iterator
from typing import Any, Final

from flask import Blueprint, redirect, request

from streamlog.ui.sampling.sampler import Sampler
from streamlog.ui.views.pages import current_site, is_json, page, render, url

RESULTS_MAX: Final = 30
PAGES: Final = {
    "Overview": "/",
    "Flow": "/flow",
    "Topics": "/topics",
    "SQL": "/sql",
    "Schemas": "/schemas",
    "Groups": "/groups",
    "Queues": "/queues",
    "Connectors": "/connectors",
    "Dead letters": "/letters",
    "Brokers": "/brokers",
    "Metrics": "/metrics",
}

blueprint = Blueprint("jump", __name__)


def _names(sampler: Sampler) -> Iterator[tuple[str, str]]:
    components = sampler.components.result
    yield from ((name, "topic") for name in sampler.partitions.result.topics)
    others = [node for node in components.nodes.values() if node.kind not in ("topic", "group", "queue")]
    yield from ((node.name, node.kind) for node in others)
    yield from ((name, "group") for name in sampler.groups.result)
    yield from ((report.queue, "queue") for report in sampler.queues.result)
    yield from ((name, "subject") for name in components.subjects)
    yield from ((name, "page") for name in PAGES)


def _location(name: str, kind: str) -> str:
    if kind in ("topic", "page"):
        return f"/topics/{name}/messages" if kind == "topic" else PAGES[name]
    if kind in ("group", "subject"):
        return url("/group", name=name) if kind == "group" else url("/schema", subject=name)
    if kind == "queue":
        return url("/queues", q=name)
    return url("/flow", node=f"{kind}:{name}")


@page(blueprint, "/jump", is_sampled=False)
def jump() -> Any:
    text = request.args.get("q", "").strip().lower()
    found = [entry for entry in _names(current_site().sampler) if text in entry[0].lower()]
    found.sort(key=lambda entry: (entry[0].lower() != text, not entry[0].lower().startswith(text)))
    exact = [entry for entry in found if entry[0].lower() == text] or found
    if len(exact) == 1 and not is_json():
        return redirect(_location(*exact[0]))
    results = [
        {"name": name, "kind": kind, "url": _location(name, kind)} for name, kind in found[:RESULTS_MAX]
    ]
    return render("jump.html", {"results": results, "count": len(found)}, is_live=False)
