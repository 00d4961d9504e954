"""Consumer groups: their members, their lag over time, and resetting their offsets."""

from typing import Any, Final

from flask import Blueprint, Response, request
from werkzeug.exceptions import BadRequest, NotFound

from streamlog import TopicPartition
from streamlog.client.handles import OMITTED
from streamlog.client.services.staleness import topic_ids
from streamlog.errors import StreamlogError
from streamlog.ui.charts import Line, line_chart, sparkline
from streamlog.ui.formatting import DAY_MS, count_of, duration, instant, parse_time, visible
from streamlog.ui.sampling.groups import TIMEOUT_MS, GroupSample
from streamlog.ui.views import health
from streamlog.ui.views.pages import (
    INTEGER_MAX,
    action,
    changing,
    choice,
    confirmed,
    current_site,
    note_topics,
    page,
    paged,
    parse_integer,
    period,
    render,
    require_name,
    url,
)

MEMBERS_MAX: Final = 100
TARGETS: Final = {
    "earliest": "Earliest",
    "latest": "Latest",
    "time": "Time (UTC)",
    "offset": "Offset",
    "shift": "Shift by",
}

blueprint = Blueprint("groups", __name__)


@page(blueprint, "/groups")
def groups() -> Response:
    sampler, shown = current_site().sampler, period()
    text = request.args.get("q", "").strip().lower()
    matching = [reader for reader in health.readers(sampler) if text in reader.group.lower()]
    rows, paging = paged(sorted(matching, key=lambda group: (group.color not in ("bad", "warn"), group.name)))
    window = shown.of(sampler.groups.history, 30)
    charts = [sparkline(window.values(("lag", row.group)), row.color) for row in rows]
    return render("groups.html", {"groups": rows, "paging": paging}, charts=charts, period=shown)


def _find(name: str) -> GroupSample:
    sampler = current_site().sampler
    if name not in sampler.groups.result:
        sampler.refresh(sampler.groups)
    group = sampler.groups.result.get(name)
    if group is None:
        raise NotFound(sampler.groups.problem or f"There is no group {name[:250]!r}.")
    return group


@page(blueprint, "/group")
def group() -> Response:
    sampler, shown = current_site().sampler, period()
    found = _find(request.args.get("name", ""))
    reader = health.reader(sampler, found)
    window = shown.of(sampler.groups.history)
    lags, ages = window.values(("lag", found.name)), window.values(("age", found.name))
    color = reader.color if reader.color in ("bad", "warn") else "violet"
    marks = shown.marks("rebalance", "connector", "query", about=(found.name, reader.name))
    oldest = max((age or 0 for _, age in ages), default=0)
    unit = next(
        (unit_ms for unit_ms in (365 * DAY_MS, DAY_MS, 3_600_000, 60_000) if oldest > 4 * unit_ms), 1_000
    )
    rows, paging = paged(found.partitions)
    data = {
        "reader": reader,
        "state": found.state,
        "members": found.members[:MEMBERS_MAX],
        "topics": list(found.topics),
        "partitions": rows,
        "paging": paging,
        "lag_history": lags,
        "age_history_ms": ages,
        "reset": _preview(found) if "to" in request.args else None,
    }
    age_line = Line("time lag", "teal", ages, True)
    return render(
        "group.html",
        data,
        is_live="to" not in request.args,
        period=shown,
        targets=TARGETS,
        owners={tp: member.client_id for member in found.members for tp in member.assignment},
        lag_chart=line_chart([Line("lag", color, lags, True)], shown.span, (586, 220), marks=marks),
        age_chart=line_chart([age_line], shown.span, (586, 220), axis=duration, exact=duration, unit=unit),
    )


def _target() -> str | int:
    """Return the argument of `reset_offsets` that the URL describes."""
    kind, value = choice("to", list(TARGETS)), request.args.get("value", "").strip()
    if kind == "time":
        return f"timestamp:{parse_time(value)}"
    if kind == "shift":
        return f"shift:{parse_integer('shift', value, -INTEGER_MAX)}"
    return parse_integer("offset", value) if kind == "offset" else kind


def _preview(group: GroupSample) -> dict[str, Any]:
    handle = current_site().cluster.consumer_group(group.name, default_api_timeout_ms=10 * TIMEOUT_MS)
    topic = request.args.get("topic")
    try:
        note_topics(topic_ids(current_site().cluster, [topic] if topic else group.topics))
        target = handle.reset_offsets(_target(), topics=[topic] if topic else OMITTED, dry_run=True)
        committed = handle.offsets()
    except (StreamlogError, BadRequest) as error:
        return {"error": error.description if isinstance(error, BadRequest) else str(error), "changes": []}
    changes = [
        {"topic": tp.topic, "partition": tp.partition, "committed": committed.get(tp), "new": offset}
        for tp, offset in sorted(target.items())
    ]
    time = instant(request.args["value"]) if request.args.get("to") == "time" else None
    return {"error": None, "changes": changes, "time": time}


@action(blueprint, "/group/reset")
def reset() -> str:
    """Commit exactly the offsets that the preview showed, given as words of the form topic:partition:offset."""
    site, name, offsets = current_site(), request.args.get("name", ""), {}
    _find(name)
    for word in request.form.get("offsets", "").split():
        topic, _, position = word.partition(":")
        number, _, offset = position.partition(":")
        offsets[TopicPartition(topic, parse_integer("partition", number))] = parse_integer("offset", offset)
    if not offsets:
        raise BadRequest("There are no offsets to reset.")
    with changing(*{tp.topic for tp in offsets}) as cluster:
        cluster.consumer_group(name).reset_offsets(offsets)
    site.sampler.refresh(site.sampler.groups)
    return confirmed(f"Reset the offsets of {count_of(len(offsets), 'partition')}.", url("/group", name=name))


@action(blueprint, "/group/delete")
def delete() -> str:
    site, name = current_site(), request.args.get("name", "")
    require_name(name)
    with site.changing() as cluster:
        cluster.consumer_group(name).delete()
    site.sampler.refresh(site.sampler.groups)
    return confirmed(f"Deleted group {visible(name)}.", "/groups")
