"""The data flow: producers, connectors, topics, applications, queries and groups, with rates and lag."""

import math
from collections import Counter
from typing import Any, Final

import msgspec
from flask import Blueprint, Response, request
from werkzeug.exceptions import NotFound

from streamlog.connectors import without_passwords
from streamlog.ui.charts import Chart, Line, line_chart
from streamlog.ui.formatting import DASH, compact, count_of, duration, number, size
from streamlog.ui.layout import Layout, lay_out, neighborhood
from streamlog.ui.sampling.components import ComponentsSample
from streamlog.ui.sampling.sampler import Sampler
from streamlog.ui.views import health
from streamlog.ui.views.pages import Period, choice, current_site, page, period, render
lazy from streamlog.client.cluster.flow import FlowEdge, FlowNode

NODES_MAX: Final = 60
NEIGHBORS_MAX: Final = 16
_LOOKS: Final = {
    "topic": ("topic", "blue"),
    "producer": ("send", "gray"),
    "source": ("plug", "teal"),
    "application": ("stream", "violet"),
    "query": ("sql", "violet"),
    "sink": ("plug", "good"),
    "group": ("group", "good"),
    "queue": ("bolt", "good"),
}
"""The icon and color of each kind of node."""
_COLUMN_TITLES: Final = {
    "producer": "Sources",
    "source": "Sources",
    "topic": "Topics",
    "application": "Streams and queries",
    "query": "Streams and queries",
    "sink": "Groups and sinks",
    "group": "Groups and sinks",
    "queue": "Groups and sinks",
}

blueprint = Blueprint("flow", __name__)


class Node(msgspec.Struct, frozen=True):
    """A box in the graph."""

    id: str
    kind: str
    name: str
    summary: str
    icon: str
    color: str
    state: str | None = None
    error: str | None = None
    group: str | None = None


class Edge(msgspec.Struct, frozen=True):
    """An arrow in the graph. An output's rate is unknown if the topic has several writers."""

    source: str
    target: str
    records_per_second: float | None = None
    lag: int | None = None
    label: str = ""
    long_label: str = ""
    color: str = ""
    width: float = 1.2


def _topic_node(sampler: Sampler, node: FlowNode) -> Node:
    topic, letters = (
        sampler.partitions.result.topics.get(node.name),
        sampler.contents.result.letters.get(node.name),
    )
    if letters is not None and letters.count is not None:
        summary = count_of(letters.count, "dead letter")
        return Node(node.id, "topic", node.name, summary, "dead", "warn" if letters.count else "gray")
    facts = [] if topic is None else [count_of(len(topic.partitions), "partition")]
    if topic is not None and topic.size_bytes is not None:
        facts.append(size(topic.size_bytes))
    color = "bad" if topic is not None and topic.offline else "gray" if node.is_internal else "blue"
    return Node(node.id, "topic", node.name, " · ".join(facts), "topic", color)


def _queue_node(sampler: Sampler, node: FlowNode) -> Node:
    (icon, color), summary, state, error = _LOOKS["queue"], "queue", None, None
    for report in sampler.queues.result:
        if report.queue == node.name and report.error is not None:
            color, state, error = "bad", "Unavailable", without_passwords(report.error)
        elif report.queue == node.name:
            summary = f"queue · {compact(report.waiting or 0)} waiting"
            color, state = ("bad", "No worker") if health.is_unattended(report) else (color, None)
    return Node(node.id, "queue", node.name, summary, icon, color, state, error)


def _node(sampler: Sampler, node: FlowNode) -> Node:
    if node.kind == "topic":
        return _topic_node(sampler, node)
    if node.kind == "queue":
        return _queue_node(sampler, node)
    components, (icon, color) = sampler.components.result, _LOOKS[node.kind]
    summary = kind = health.KINDS.get(node.kind, node.kind)
    state = error = None
    if (group := sampler.groups.result.get(node.group or "")) is not None:
        reader = health.reader(sampler, group)
        state, error = reader.state, reader.error
        if node.kind == "group" and reader.members is not None:
            summary = count_of(reader.members, "member")
    if node.kind in ("source", "sink") and (connector := components.connector(node.name)) is not None:
        if connector.state is not None and (state is None or connector.state != "RUNNING"):
            state, error = connector.state.capitalize(), connector.error
    elif node.kind == "query" and (query := components.queries.get(node.name)) and query.state == "paused":
        state = "Paused"
    if stores := len({step.store for step in node.steps} - {None}):
        summary += f" · {count_of(stores, 'store')}"
    if state not in (None, "Running", "Keeping up", "Unknown"):
        summary = f"{kind} · {str(state).lower()}"
        color = health.color_of(state)
    error = None if error is None else without_passwords(error)
    return Node(node.id, node.kind, node.name, summary, icon, color, state, error, node.group)


def _edge(sampler: Sampler, edge: FlowEdge, writers: Counter[str], in_bytes: bool) -> Edge:
    nodes = sampler.components.result.nodes
    source, target = nodes[edge.source], nodes[edge.target]
    name, rate, reader = source.name if source.kind == "topic" else target.name, None, None
    if source.kind == "topic":
        if (group := sampler.groups.result.get(target.group or "")) is not None:
            reader = health.reader(sampler, group, name)
            rate = reader.rate
    elif writers[edge.target] == 1:
        rate = sampler.partitions.history.rate(("in", name))
    elif edge.records is not None:
        rate = sampler.components.history.rate((edge.source, edge.target))
    label = DASH if rate is None else f"{compact(rate)}/s"
    if in_bytes:  # estimated from the average size of the topic's records
        topic = sampler.partitions.result.topics.get(name)
        if rate is None or topic is None or topic.size_bytes is None:
            label = DASH
        else:
            label = f"{size(rate * topic.size_bytes / (topic.records or 1))}/s"
    long_label, color = label, ""
    if reader is not None and reader.lag and reader.color != "good":
        color = "" if reader.color == "gray" else reader.color
        outlook = f"{duration(reader.age_ms)} behind" if reader.age_ms is not None else reader.state.lower()
        if reader.caught_up_in_ms is not None:
            outlook = f"caught up in about {duration(reader.caught_up_in_ms)}"
        long_label, label = f"{label} · lag {number(reader.lag)} · {outlook}", f"lag {compact(reader.lag)}"
    width = round(1.2 + min(2.4, math.log10(1 + (rate or 0)) ** 2 / 8), 1)
    return Edge(
        edge.source, edge.target, rate, reader.lag if reader else None, label, long_label, color, width
    )


def _visible(components: ComponentsSample, selected: str | None) -> tuple[list[str], list[FlowEdge], int]:
    """Return the ids of the nodes to draw, their edges, and the number of nodes in the whole graph."""
    has_internal = choice("internal", ("hidden", "shown")) == "shown"
    ids = [
        node.id
        for node in components.nodes.values()
        if has_internal or not node.is_internal or node.id == selected
    ]
    count, kept = len(ids), set(ids)
    edges = list(
        {(e.source, e.target): e for e in components.edges if e.source in kept and e.target in kept}.values()
    )
    if count > NODES_MAX:
        degrees = Counter(end for edge in edges for end in (edge.source, edge.target))
        center = selected or max(
            ids, key=lambda node_id: (components.nodes[node_id].kind != "producer", degrees[node_id])
        )
        kept = set(neighborhood([(edge.source, edge.target) for edge in edges], center, NEIGHBORS_MAX))
        ids = [node_id for node_id in ids if node_id in kept]
        edges = [edge for edge in edges if edge.source in kept and edge.target in kept]
    return ids, edges, count


def _titles(nodes: list[Node], layout: Layout) -> dict[float, str]:
    """Return a title for each column whose nodes are of one sort, by its horizontal position."""
    found: dict[float, set[str]] = {}
    for node in nodes:
        found.setdefault(layout.corners[node.id][0], set()).add(_COLUMN_TITLES[node.kind])
    return {x: titles.pop() for x, titles in found.items() if len(titles) == 1}


def _chart(sampler: Sampler, node: Node, shown: Period) -> tuple[str, Chart] | None:
    if node.group is not None:
        points = shown.of(sampler.groups.history).values(("lag", node.group))
        line = Line("lag", node.color if node.color in ("bad", "warn") else "violet", points, True)
    elif node.kind == "queue":
        line = Line("waiting", "violet", shown.of(sampler.queues.history).values(node.name), True)
    elif node.kind == "topic":
        line = Line("records/s", "blue", shown.of(sampler.partitions.history).rates(("in", node.name)), True)
    else:
        return None
    marks = shown.marks("connector", "query", "rebalance", about=(node.name, node.group or node.name))
    title = {"lag": "Lag in records", "waiting": "Waiting jobs", "records/s": "Records per second"}[
        line.label
    ]
    return title, line_chart([line], shown.span, (586, 196), marks=marks)


def _interest(node: Node, edges: list[Edge]) -> tuple[bool, bool, int]:
    """Rank a node for being described while none is selected. Problems come first, then connections."""
    degree = sum(node.id in (edge.source, edge.target) for edge in edges)
    return node.color == "bad", node.color == "warn" and node.kind != "topic", degree


@page(blueprint, "/flow")
def flow() -> Response:
    sampler, shown = current_site().sampler, period()
    components, selected = sampler.components.result, request.args.get("node") or None
    if selected is not None and selected not in components.nodes:
        raise NotFound(sampler.components.problem or f"The flow has no node {selected[:250]!r}.")
    if selected is not None and request.args.get("steps"):
        return _steps(components.nodes[selected])
    ids, flow_edges, count = _visible(components, selected)
    writers = Counter(edge.target for edge in components.edges)
    in_bytes = choice("unit", ("records", "bytes")) == "bytes"
    nodes = [_node(sampler, components.nodes[node_id]) for node_id in ids]
    edges = [_edge(sampler, edge, writers, in_bytes) for edge in flow_edges]
    layout = lay_out(
        tuple(sorted(ids)),
        tuple(sorted((edge.source, edge.target) for edge in edges)),
        frozenset(node.id for node in nodes if node.kind in ("producer", "source")),
        frozenset(node.id for node in nodes if node.kind in ("sink", "group", "queue")),
    )
    chosen = max(nodes, key=lambda node: (node.id == selected, *_interest(node, edges)), default=None)
    detail: dict[str, Any] | None = None
    if chosen is not None:
        described = components.nodes[chosen.id]
        group = sampler.groups.result.get(chosen.group or "")
        detail = {
            "node": chosen,
            "description": "" if chosen.kind == "application" else without_passwords(described.detail),
            "step_count": len(described.steps),
            "reader": None if group is None else health.reader(sampler, group),
            "connector": components.connector(chosen.name) is not None and chosen.kind in ("source", "sink"),
            "inputs": [components.nodes[e.source].name for e in components.edges if e.target == chosen.id],
            "outputs": [components.nodes[e.target].name for e in components.edges if e.source == chosen.id],
        }
    data = {"nodes": nodes, "edges": edges, "node_count": count, "selected": detail}
    chart = None if chosen is None else _chart(sampler, chosen, shown)
    return render("flow.html", data, layout=layout, titles=_titles(nodes, layout), chart=chart, period=shown)


def _steps(component: FlowNode) -> Response:
    """Draw the steps of an application or query."""
    nodes = [
        Node(
            str(index),
            "step",
            step.name,
            f"store {step.store}" if step.store else without_passwords(step.detail),
            "db" if step.store else "topic" if not step.parents or step.name == "to" else "stream",
            "teal" if step.store else "blue" if not step.parents or step.name == "to" else "violet",
        )
        for index, step in enumerate(component.steps)
    ]
    pairs = {
        (str(parent), str(index))
        for index, step in enumerate(component.steps)
        for parent in step.parents
        if parent != index and 0 <= parent < len(nodes)
    }
    layout = lay_out(tuple(node.id for node in nodes), tuple(sorted(pairs)))
    steps = [msgspec.structs.replace(step, detail=without_passwords(step.detail)) for step in component.steps]
    data = {"name": component.name, "steps": steps}
    edges = [Edge(*pair, records_per_second=1) for pair in sorted(pairs)]
    return render("steps.html", data, is_live=False, nodes=nodes, edges=edges, layout=layout)
