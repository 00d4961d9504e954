"""The list of topics, a topic's partitions, readers and options, and the changes to topics."""

import re
from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import urlencode

from flask import Blueprint, Response, redirect, request
from werkzeug.exceptions import Gone, NotFound, ServiceUnavailable

from streamlog.client.declarations.holds import describe_holds
from streamlog.client.services.staleness import topic_ids
from streamlog.connectors import without_passwords
from streamlog.errors import LeaderNotAvailableError, StreamlogError
from streamlog.ui.charts import Line, line_chart, sparkline
from streamlog.ui.formatting import count_of, duration
from streamlog.ui.sampling.partitions import TopicSample, topic_sample
from streamlog.ui.sampling.sampler import Sampler
from streamlog.ui.views import health
from streamlog.ui.views.pages import (
    action,
    changing,
    confirmed,
    current_site,
    integer,
    is_poll,
    note_topics,
    page,
    paged,
    parse_integer,
    period,
    render,
    require_name,
    sorted_by,
)

PARTITIONS_MAX: Final = 10_000
_SECRET: Final = re.compile(r"password|secret|jaas|credential|token|\.key$", re.IGNORECASE)

blueprint = Blueprint("topics", __name__)


def topic_rows(sampler: Sampler, topics: Sequence[TopicSample]) -> list[dict[str, Any]]:
    """Describe topics for a table."""
    note_topics({topic.name: topic.topic_id for topic in topics if topic.topic_id})
    sampler.contents.want([topic.name for topic in topics])
    formats = sampler.contents.result.formats
    components = sampler.components.result
    return [
        {
            "name": topic.name,
            "format": formats.get(topic.name),
            "is_internal": components.is_internal(topic.name),
            "partitions": len(topic.partitions),
            "replicas": len(topic.partitions[0].replicas) if topic.partitions else None,
            "under_replicated": topic.under_replicated,
            "offline": topic.offline,
            "records": topic.records,
            "size_bytes": topic.size_bytes,
            "records_per_second": sampler.partitions.history.rate(("in", topic.name)),
        }
        for topic in topics
    ]


@page(blueprint, "/topics")
def topics() -> Response:
    sampler = current_site().sampler
    shown = period()
    text = request.args.get("q", "").strip().lower()
    history = sampler.partitions.history
    components = sampler.components.result
    matching = [topic for topic in sampler.partitions.result.topics.values() if text in topic.name.lower()]
    matching.sort(key=lambda topic: components.is_internal(topic.name))
    keys = {
        "partitions": lambda topic: len(topic.partitions),
        "records": lambda topic: topic.records,
        "size": lambda topic: topic.size_bytes,
        "rate": lambda topic: history.rate(("in", topic.name)),
    }
    rows, paging = paged(sorted_by(matching, keys))
    described = topic_rows(sampler, rows)
    lags: dict[str, dict[str, int | None]] = {row["name"]: {} for row in described}
    for group in sampler.groups.result.values():
        for name in group.topics.keys() & lags.keys():
            lags[name][group.name] = group.topics[name].lag
    for row in described:
        row["lag"] = dict(sorted(lags[row["name"]].items(), key=lambda item: -(item[1] or 0)))
    window = shown.of(history, 30)
    charts = [sparkline(window.rates(("in", topic.name)), "blue") for topic in rows]
    return render(
        "topics.html",
        {"topics": described, "paging": paging},
        charts=charts,
        period=shown,
        readers=components.readers,
    )


def find_topic(name: str) -> TopicSample:
    """Return the current state of a topic, or raise NotFound. Reject a link to records of a deleted topic."""
    if (probe := current_site().sampler.partitions).has_failed:  # do not hold a thread until a timeout
        raise ServiceUnavailable(probe.problem)
    cluster = current_site().cluster
    ids = topic_ids(cluster, [name])
    partitions = cluster.describe_partitions(name).get(name) if ids else None
    if partitions is None:
        if is_poll():
            raise NotFound(f"Topic {name[:250]!r} was deleted.")
        raise NotFound(f"There is no topic {name[:250]!r}.")
    has_offsets = request.args.get("cursor") or request.args.get("record") or request.path.endswith("/export")
    if has_offsets and (request.args.get("topic_id") or ids[name]) != ids[name]:
        raise Gone(f"Topic {name} was deleted and recreated, so these records no longer exist.")
    note_topics(ids)
    return topic_sample(name, ids[name], partitions)


def check_online(topic: TopicSample, number: int) -> None:
    """Raise an error instead of waiting for a partition to get a leader."""
    if not 0 <= number < len(topic.partitions):
        raise NotFound(f"Topic {topic.name} has no partition {number}.")
    if topic.partitions[number].high_watermark is None:
        raise LeaderNotAvailableError(f"{topic.name}-{number} has no leader")


def heading(topic: TopicSample) -> dict[str, Any]:
    """Describe a topic for the top of its pages."""
    site = current_site()
    try:
        options = site.cluster.topic(topic.name).config
    except StreamlogError:
        options = {}
    policy = options.get("cleanup.policy", "")
    retention_ms = int(options.get("retention.ms") or -1)
    kept = "kept forever" if retention_ms < 0 else f"kept {duration(retention_ms)}"
    parts = ["compacted"] * ("compact" in policy) + [kept] * ("delete" in policy)
    return {**topic_rows(site.sampler, [topic])[0], "retention": ", ".join(parts) or None}


@blueprint.get("/topics/<name>")
def topic_home(name: str) -> Any:
    if name.endswith(".json") and not current_site().cluster.describe_partitions(name):
        path = f"/topics/{find_topic(name.removesuffix('.json')).name}/messages.json"
        return redirect(f"{path}?{urlencode(request.args)}".removesuffix("?"))  # a script has no cookie
    return redirect(f"/topics/{find_topic(name).name}/messages")


@page(blueprint, "/topics/<name>/partitions")
def partitions(name: str) -> Response:
    topic = find_topic(name)
    sampler = current_site().sampler
    shown = period()
    rows, paging = paged(topic.partitions)
    line = Line("records/s", "blue", shown.of(sampler.partitions.history).rates(("in", name)), True)
    chart = line_chart([line], shown.span, (1186, 190), marks=shown.marks("broker"))
    data = {"topic": heading(topic), "partitions": rows, "paging": paging}
    return render("topic_partitions.html", data, chart=chart, period=shown)


@page(blueprint, "/topics/<name>/readers")
def readers(name: str) -> Response:
    topic = find_topic(name)
    sampler = current_site().sampler
    shown = period()
    rows, paging = paged(health.readers(sampler, name))
    window = shown.of(sampler.groups.history, 30)
    charts = [sparkline(window.values(("lag", row.group, name)), row.color) for row in rows]
    queues = [report for report in sampler.queues.result if name in report.topics]
    held_by = describe_holds(current_site().cluster, [name]).get(name, [])
    data = {"topic": heading(topic), "readers": rows, "queues": queues, "held_by": held_by, "paging": paging}
    return render("topic_readers.html", data, charts=charts, period=shown)


def redacted(name: str, value: str | None) -> str | None:
    """Return an option's value with any password hidden."""
    return value and ("***" if _SECRET.search(name) else without_passwords(value))


@page(blueprint, "/topics/<name>/options", is_sampled=False)
def options(name: str) -> Response:
    topic = find_topic(name)
    handle = current_site().cluster.topic(name)
    overrides = handle.config_overrides
    rows = [
        {"name": option, "value": redacted(option, value), "is_set": option in overrides}
        for option, value in sorted(
            handle.config.items(), key=lambda item: (item[0] not in overrides, item[0])
        )
    ]
    return render("topic_options.html", {"topic": heading(topic), "options": rows}, is_live=False)


def _changed(text: str, location: str) -> str:
    sampler = current_site().sampler
    sampler.refresh(sampler.partitions)
    sampler.components.wake()
    return confirmed(text, location)


def _partition_count(text: str) -> int:
    return parse_integer("number of partitions", text, 1, PARTITIONS_MAX)


@action(blueprint, "/topics/create")
def create() -> str:
    name = request.form.get("name", "").strip()
    count = request.form.get("partitions", "").strip()
    arguments = name, _partition_count(count) if count else None, integer("replicas", 1)
    with current_site().changing() as cluster:
        cluster.create_topic(*arguments)
    return _changed(f"Created topic {name}.", f"/topics/{name}/messages")


@action(blueprint, "/topics/<name>/options")
def alter(name: str) -> str:
    option = request.form.get("option", "").strip()
    value = request.form.get("value", "").strip()
    with changing(name) as cluster:
        cluster.topic(name).alter_config({option: value or None})
    text = f"Set {option} to {redacted(option, value)}." if value else f"Reset {option} to its default."
    return _changed(text, f"/topics/{name}/options")


@action(blueprint, "/topics/<name>/partitions")
def add_partitions(name: str) -> str:
    count = _partition_count(request.form.get("partitions", ""))
    with changing(name) as cluster:
        cluster.topic(name).add_partitions(count)
    return _changed(f"{name} now has {count_of(count, 'partition')}.", f"/topics/{name}/partitions")


@action(blueprint, "/topics/<name>/delete")
def delete(name: str) -> str:
    require_name(name)
    with changing(name) as cluster:
        cluster.delete_topic(name)
    return _changed(f"Deleted topic {name}.", "/topics")
