"""Interpret the samples: what is wrong, how each reader is doing, and which events to mark on charts."""

import re
from collections.abc import Iterator, Sequence
from typing import Final
from urllib.parse import quote_plus

import msgspec

from streamlog.connectors import without_passwords
from streamlog.ui.charts import Mark
from streamlog.ui.formatting import count_of, duration, listed, number, visible
from streamlog.ui.sampling.groups import GroupSample, LagEstimate
from streamlog.ui.sampling.partitions import ClusterSample
from streamlog.ui.sampling.sampler import Sampler
lazy from streamlog.client.cluster.queue_reports import QueueReport
lazy from streamlog.runtime.activity import Event

STATE_COLORS: Final = {
    **dict.fromkeys(("Keeping up", "Running", "Registered"), "good"),
    **dict.fromkeys(("Catching up", "Behind", "Falling behind", "Paused", "Cut off"), "warn"),
    **dict.fromkeys(("Stalled", "Retrying", "Failed", "Down"), "bad"),
}
KINDS: Final = {"application": "streams", "query": "SQL"}
_BAD_WORDS: Final = ("crashed", "no leader", "failed", "unclean", "retrying")
_WARN_WORDS: Final = (" fenced", "left the", "paused", "stopped", "no more members")
_GOOD_WORDS: Final = ("joined the", "unfenced", "started", "resumed", "running")

GAP_MS: Final = 3_600_000
"""How long records that a group has missed count as a problem."""
UNATTENDED_MS: Final = 60_000
"""How long jobs may wait without a worker, for example during a deployment, before that is a problem."""


class Problem(msgspec.Struct, frozen=True):
    """Something that needs attention. `headline` and `detail` form a sentence or two."""

    color: str
    headline: str
    detail: str
    link: str
    link_text: str


class Reader(msgspec.Struct, frozen=True):
    """A consumer group, under the name of the component that uses it."""

    group: str
    name: str
    kind: str
    state: str
    color: str
    members: int | None
    lag: int | None
    age_ms: int | None
    rate: float | None
    caught_up_in_ms: int | None
    error: str | None


def color_of(state: str | None) -> str:
    return STATE_COLORS.get((state or "").capitalize(), "gray")


def reader(sampler: Sampler, group: GroupSample, topic: str | None = None) -> Reader:
    """Describe a group's progress in all its topics, or in one."""
    components = sampler.components.result
    node = components.readers.get(group.name)
    progress = group.progress if topic is None else group.topics.get(topic, LagEstimate())
    name, kind = (group.name, "group") if node is None else (node.name, KINDS.get(node.kind, node.kind))
    state, error = progress.trend, group.error
    if kind == "sink" and (connector := components.connector(name)) is not None:
        if connector.state in ("PAUSED", "RETRYING", "FAILED"):
            state, error = connector.state.capitalize(), connector.error
    elif kind == "SQL" and (query := components.queries.get(name)) is not None and query.error:
        state, error = "Failed", query.error
    return Reader(
        *(group.name, name, kind, state, color_of(state), None if group.error else len(group.members)),
        *(progress.lag, progress.age_ms, progress.rate, progress.caught_up_in_ms),
        None if error is None else without_passwords(error),
    )


def readers(sampler: Sampler, topic: str | None = None) -> list[Reader]:
    """Return the readers of all topics or of one. Active readers come first, and then the most delayed."""
    groups = [group for group in sampler.groups.result.values() if topic is None or topic in group.topics]
    found = [reader(sampler, group, topic) for group in groups]
    return sorted(
        found, key=lambda group: (group.state == "Inactive", -(group.age_ms or 0), -(group.lag or 0))
    )


def _replication(cluster: ClusterSample) -> str:
    if cluster.offline:
        leaders = (
            f"{count_of(cluster.offline, 'partition')} {'has' if cluster.offline == 1 else 'have'} no leader"
        )
    else:
        leaders = "Every partition has a leader"
    count = cluster.under_replicated
    lacking = f"; {number(count)} {'is' if count == 1 else 'are'} under-replicated" if count else ""
    blocked = f", and {number(cluster.below_min_isr)} cannot accept acks=all" if cluster.below_min_isr else ""
    return f"{leaders}{lacking}{blocked}."


def _cluster_problems(cluster: ClusterSample, now_ms: int) -> Iterator[Problem]:
    faulty = [broker for broker in cluster.brokers if broker.is_faulty]
    color = "bad" if cluster.offline or cluster.below_min_isr else "warn"
    if len(faulty) == 1:
        since_ms = faulty[0].since_ms
        since = "" if since_ms is None else f" for {duration(max(1, (now_ms - since_ms) // 1000) * 1000)}"
        headline = f"Broker {faulty[0].id} {'has been' if since else 'is'} {faulty[0].state}"
        yield Problem(color, headline, f"{since}. {_replication(cluster)}", "/brokers", "Brokers")
    elif faulty:
        headline = f"Brokers {listed([str(broker.id) for broker in faulty], 4)} are unavailable"
        yield Problem(color, headline, f". {_replication(cluster)}", "/brokers", "Brokers")
    elif cluster.offline or cluster.under_replicated:
        headline = "Partitions are offline" if cluster.offline else "Replicas are out of sync"
        yield Problem(color, headline, f". {_replication(cluster)}", "/brokers", "Brokers")


def _gap_problems(sampler: Sampler, now_ms: int) -> Iterator[Problem]:
    """Yield a problem for each group whose unread records were deleted, or that has recently missed some."""
    events = sampler.events.result.events
    recent = {
        event.group: event for event in events if event.kind == "gap" and now_ms - event.timestamp < GAP_MS
    }
    for name, group in sampler.groups.result.items():
        link = f"/group?name={quote_plus(name)}"
        if missed := sum(partition.missed for partition in group.partitions):
            detail = ", which were deleted before it read them."
            yield Problem(
                "bad", f"{visible(name, 60)} will miss {count_of(missed, 'record')}", detail, link, "Group"
            )
        elif name in recent:
            yield Problem(
                "warn",
                f"{visible(name, 60)} has missed records",
                _because(recent[name].message),
                link,
                "Group",
            )


def is_unattended(queue: QueueReport) -> bool:
    """Return whether jobs have been waiting for a while, and the queue has no worker."""
    return bool(queue.waiting) and not queue.members and 1000 * (queue.oldest_age or 0) >= UNATTENDED_MS


def _queue_problems(queues: Sequence[QueueReport]) -> Iterator[Problem]:
    for queue in queues:
        name, link = visible(queue.queue, 60), f"/queue?name={quote_plus(queue.queue)}"
        if is_unattended(queue):
            age = duration(1000 * (queue.oldest_age or 0))
            detail = f", and {count_of(queue.waiting or 0, 'waiting job')}. The oldest is {age} old."
            yield Problem("bad", f"Queue {name} has no worker", detail, link, "Queue")
        if queue.failed:
            headline = f"Queue {name} has {count_of(queue.failed, 'failed job')}"
            yield Problem("warn", headline, " to retry or purge.", link, "Queue")


def problems(sampler: Sampler, all_readers: Sequence[Reader], now_ms: int) -> list[Problem]:
    """Return what is wrong, most important first."""
    found = list(_cluster_problems(sampler.partitions.result, now_ms))
    components = sampler.components.result
    for connector in components.connectors:
        if connector.state in ("FAILED", "RETRYING"):
            headline = (
                f"Connector {connector.name} {'has failed' if connector.state == 'FAILED' else 'is retrying'}"
            )
            found.append(Problem("bad", headline, _because(connector.error), "/connectors", "Connectors"))
    for query in components.queries.values():
        if query.error:
            link = f"/flow?node=query:{quote_plus(query.name)}"
            found.append(
                Problem("bad", f"Query {query.name} has failed", _because(query.error), link, "Flow")
            )
    for node in components.nodes.values():
        if node.error:
            detail, link = (
                f": {visible(' '.join(node.error.split()), 600)}",
                f"/flow?node={quote_plus(node.id)}",
            )
            found.append(
                Problem("bad", f"Application {visible(node.name, 60)} needs attention", detail, link, "Flow")
            )
    found += _gap_problems(sampler, now_ms)
    found += sorted(_queue_problems(sampler.queues.result), key=lambda problem: problem.color != "bad")
    for slow in all_readers:
        if slow.state in ("Stalled", "Falling behind"):
            headline = f"{visible(slow.name, 60)} is {slow.state.lower()}"
            detail = f", with a lag of {count_of(slow.lag or 0, 'record')}."
            found.append(Problem("warn", headline, detail, f"/group?name={quote_plus(slow.group)}", "Group"))
    return found


def _because(error: str | None) -> str:
    return f": {visible(without_passwords(error), 160)}" if error else "."


def badges(sampler: Sampler) -> dict[str, tuple[str, str]]:
    """Return the text and color of the note next to each entry of the navigation."""
    cluster, components = sampler.partitions.result, sampler.components.result
    counts = {
        "topics": len(cluster.topics),
        "groups": len(sampler.groups.result),
        "queues": len(sampler.queues.result),
        "schemas": len(components.subjects),
        "connectors": len({connector.name for connector in components.connectors}),
    }
    found = {name: (number(count), "") for name, count in counts.items() if count}
    for state in ("PAUSED", "RETRYING", "FAILED"):
        if count := len({connector.name for connector in components.connectors if connector.state == state}):
            found["connectors"] = f"{count} {state.lower()}", color_of(state)
    letters = sampler.contents.result.letters.values()
    if count := sum(topic.count or 0 for topic in letters):
        found["letters"] = (
            number(count) + ("" if all(topic.is_complete for topic in letters) else "+"),
            "warn",
        )
    if faulty := [broker.state for broker in cluster.brokers if broker.is_faulty]:
        found["brokers"] = f"{len(faulty)} {faulty[0] if len(set(faulty)) == 1 else 'faulty'}", "warn"
    return found


def event_color(event: Event) -> str:
    message = event.message.replace(event.name or event.group or "\0", "").lower()
    for color, words in (("bad", _BAD_WORDS), ("warn", _WARN_WORDS), ("good", _GOOD_WORDS)):
        if any(word in message for word in words):
            return color
    return "blue" if event.kind in ("election", "controller") else "gray"


def marks(events: Sequence[Event]) -> list[Mark]:
    """Return chart marks for events. A burst of events gets one mark, for its first."""
    found: list[Mark] = []
    for event in events:
        color = event_color(event)
        is_routine = event.kind in ("connector", "query") and color not in ("bad", "warn")
        if not is_routine and (not found or event.timestamp - found[-1].x > 1_000):
            label = re.sub(r"[A-Z]+$", lambda state: state[0].lower(), event.message.partition(": ")[0])
            found.append(Mark(event.timestamp, label.removeprefix("connector "), color))
    return found
