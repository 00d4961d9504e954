"""Dead letters, grouped by error, and resending one, a group or all of them."""

from typing import Any, Final
from zlib import crc32

from flask import Blueprint, Response, request
from werkzeug.exceptions import BadRequest, NotFound

from streamlog import connectors
from streamlog.client.handles import OMITTED
from streamlog.ui.formatting import count_of
from streamlog.ui.sampling.contents import LetterGroup, Letters
from streamlog.ui.views.pages import (
    action,
    back,
    changing,
    confirmed,
    current_site,
    note_topics,
    page,
    paged,
    parse_integer,
    render,
    url,
)

GROUPS_SHOWN: Final = 20

blueprint = Blueprint("letters", __name__)


def _group_id(group: LetterGroup) -> str:
    text = f"{group.error}\n{group.pattern}\n{group.reader}".encode()
    return f"{crc32(text):08x}{crc32(text[::-1]):08x}"


def _described(group: LetterGroup) -> dict[str, Any]:
    return {
        "id": _group_id(group),
        "error": group.error,
        "pattern": group.pattern if len(group.positions) > 1 else group.examples[0].message,
        "reader": group.reader,
        "count": len(group.positions),
        "newest_ms": group.newest_ms,
        "examples": group.examples,
        "traceback": group.traceback,
    }


def _find(topic: str) -> Letters:
    letters = current_site().sampler.contents.result.letters.get(topic)
    if letters is None:
        raise NotFound(f"{topic[:250]!r} is not a dead-letter topic.")
    return letters


@page(blueprint, "/letters")
def letters() -> Response:
    probe = current_site().sampler.contents
    by_topic = probe.result.letters
    topic = request.args.get("topic") or max(
        by_topic, key=lambda name: bool(by_topic[name].count), default=None
    )
    chosen = None if topic is None else _find(topic)
    if chosen is not None and chosen.topic_id:
        note_topics({chosen.topic: chosen.topic_id})
    queue = request.args.get("queue")
    listed = [group for group in (chosen.groups if chosen else ()) if queue in (None, group.reader)]
    groups, paging = paged(listed, GROUPS_SHOWN)
    data = {
        "topics": {name: letters.count for name, letters in by_topic.items()},
        "topic": topic,
        "queue": queue,
        "is_complete": chosen is None or chosen.is_complete,
        "groups": [_described(group) for group in groups],
        "paging": paging,
        "unknown_because": probe.problem or (chosen and chosen.error),
    }
    return render("letters.html", data)


@action(blueprint, "/letters/resend")
def resend() -> str:
    site, form = current_site(), request.form
    topic, offsets = _find(form.get("topic", "")).topic, None
    if "letter" in form:
        number, _, offset = form["letter"].partition("@")
        offsets = [(parse_integer("partition", number), parse_integer("offset", offset))]
    elif "group" in form:
        offsets = [
            position
            for group in _find(topic).groups
            if _group_id(group) == form["group"]
            for position in group.positions
        ]
        if not offsets:
            raise BadRequest("These letters have already been resent.")
    with changing(topic) as cluster:
        resent = connectors.resend(cluster, topic, offsets=offsets or OMITTED)
    site.sampler.refresh(site.sampler.partitions, site.sampler.contents)
    sent = [f"{count_of(count, 'letter')} to {name}" for name, count in resent.topics.items()]
    text = f"Resent {', '.join(sent)}." if sent else "There was nothing left to resend."
    if sent and form.get("letter"):
        text = f"Resent letter {topic}-{form['letter']} to {', '.join(resent.topics)}."
    return confirmed(text, back(url("/letters", topic=topic)))
