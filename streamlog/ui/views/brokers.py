"""Brokers: leaders, in-sync replicas, events, and fault injection with the equivalent Python."""

from collections.abc import Callable
from itertools import groupby
from typing import Any, Final

from flask import Blueprint, Response
from werkzeug.exceptions import BadRequest, Forbidden

from streamlog.connectors import without_passwords
from streamlog.ui import charts
from streamlog.ui.charts import Bar, Chart, Line, Mark
from streamlog.ui.formatting import visible
from streamlog.ui.sampling.partitions import BrokerSample
from streamlog.ui.sampling.sampler import Sampler
from streamlog.ui.views import health
from streamlog.ui.views.pages import (
    Period,
    action,
    back,
    choice,
    confirmed,
    current_site,
    integer,
    page,
    paged,
    period,
    render,
)
lazy from streamlog.client.cluster.brokers import BrokerHandle

EVENTS_SHOWN: Final = 30
PARTITIONS_SHOWN: Final = 8
LANES_MAX: Final = 12
STORE_BYTES: Final = "kafka.log:type=LogManager,name=StoreBytes"
FAULTS: Final[dict[str, tuple[str, Callable[[BrokerHandle], None], str]]] = {
    "crash": ("crash()", lambda broker: broker.crash(), "Crashed broker {}."),
    "power-loss": (
        "crash(lose_unsynced=True)",
        lambda broker: broker.crash(lose_unsynced=True),
        "Crashed broker {} and dropped its unsynced data.",
    ),
    "stop": ("stop()", lambda broker: broker.stop(), "Shut down broker {}."),
    "start": ("start()", lambda broker: broker.start(), "Started broker {}."),
    "pause": ("pause()", lambda broker: broker.pause(), "Paused broker {}."),
    "resume": ("resume()", lambda broker: broker.resume(), "Resumed broker {}."),
    "fill-disk": ("fill_disk()", lambda broker: broker.fill_disk(), "Filled the disk of broker {}."),
    "free-disk": ("fill_disk(False)", lambda broker: broker.fill_disk(False), "Freed the disk of broker {}."),
    "slow-disk": ("slow_disk(100)", lambda broker: broker.slow_disk(100), "Slowed the disk of broker {}."),
    "fast-disk": (
        "slow_disk(0)",
        lambda broker: broker.slow_disk(0),
        "Restored the disk speed of broker {}.",
    ),
}
"""Each fault of one broker, as Python source, as a function and as its confirmation."""

blueprint = Blueprint("brokers", __name__)


def _card(sampler: Sampler, broker: BrokerSample, is_alone: bool) -> dict[str, Any]:
    state = None if broker.state is None else broker.state.capitalize()
    rate = None if broker.state == "down" else sampler.partitions.history.rate(("broker in", broker.id))
    mbean = STORE_BYTES if is_alone else f"{STORE_BYTES},broker={broker.id}"
    return {
        "id": broker.id,
        "state": broker.state,
        "since_ms": broker.since_ms,
        "color": health.color_of(state),
        "is_controller": broker.is_controller,
        "leads": broker.leads,
        "in_sync": broker.in_sync,
        "replicas": broker.replicas,
        "records_per_second": rate,
        "disk_bytes": None if broker.state == "down" else sampler.metrics.result.get(mbean, "Value"),
    }


@page(blueprint, "/brokers")
def brokers() -> Response:
    site, shown = current_site(), period()
    sampler = site.sampler
    cluster, previous = sampler.partitions.result, sampler.partitions.previous_leaders
    topics = sorted(
        cluster.topics.values(),
        key=lambda topic: (
            -topic.offline,
            not topic.under_replicated,
            sampler.components.result.is_internal(topic.name),
        ),
    )
    rows, paging = paged(
        [(topic.name, partition) for topic in topics for partition in topic.partitions], PARTITIONS_SHOWN
    )
    events = sampler.events.result
    data = {
        "brokers": [_card(sampler, broker, len(cluster.brokers) == 1) for broker in cluster.brokers],
        "partitions": [
            {"topic": topic, "state": state, "previous_leader": previous.get((topic, state.number))}
            for topic, state in rows
        ],
        "paging": paging,
        "events": [
            {
                "timestamp": event.timestamp,
                "kind": event.kind,
                "message": visible(without_passwords(event.message), 300),
                "color": health.event_color(event),
            }
            for event in events.events[: -EVENTS_SHOWN - 1 : -1]
        ],
        "events_unknown_because": sampler.events.problem or events.unavailable,
        "faults": list(site.faults),
    }
    can_heal = not site.faults_denied and len(cluster.brokers) > 1 and not site.cluster.network.is_perfect
    chart = _timeline(sampler, cluster.brokers[:LANES_MAX], shown)
    rate = sampler.partitions.history.rate("in")
    return render("brokers.html", data, chart=chart, period=shown, can_heal=can_heal, rate=rate)


def _timeline(sampler: Sampler, lanes: list[BrokerSample], shown: Period) -> Chart:
    """Draw how many partitions each broker has led, above the rate of appended records."""
    top = 26 + 26 * len(lanes)
    chart = Chart(802, top + 100, left=84, top=top + 12)
    x, window = chart.x_scale(*shown.span), shown.of(sampler.partitions.history)
    for row, broker in enumerate(lanes):
        pairs = zip(window.values(("leads", broker.id)), window.values(("faulty", broker.id)), strict=True)
        runs = [next(run) for _, run in groupby(pairs, key=lambda pair: (pair[0][1], pair[1][1]))]
        ends = [x(leads[0]) for leads, _ in runs[1:]] + [chart.right + 2]
        for ((start_ms, leads), (_, is_faulty)), end in zip(runs, ends, strict=False):
            if leads is not None:
                label = "unavailable" if is_faulty else f"leads {leads:,.0f}"
                width = round(max(1, end - x(start_ms) - 2), 1)
                fitting = label if width > 7 * len(label) + 10 else ""
                chart.bars.append(
                    Bar(x(start_ms), 26 + 26 * row, width, 19, "bad" if is_faulty else "blue", fitting)
                )
    rates = window.rates("in")
    y = chart.y_scale(0, max((rate or 0 for _, rate in rates), default=0))
    chart.series = [charts.paths_of(Line("", "teal", rates, True), x, y, chart.bottom)]
    chart.ticks = [
        (x(at), label) for at, label in charts.time_ticks(*shown.span, 7) if x(at) < chart.right - 8
    ]
    chart.marks = charts.placed(
        [_with_failover(sampler, mark) for mark in shown.marks("broker")], x, shown.span
    )
    return chart


def _with_failover(sampler: Sampler, mark: Mark) -> Mark:
    """Add to the mark of a crash how long it took to elect new leaders."""
    if not mark.label.endswith("crashed"):
        return mark
    events = sampler.events.result.events
    elected = [event.timestamp for event in events if event.kind == "election" and event.broker is not None]
    delays = [time_ms - mark.x for time_ms in elected if 0 <= time_ms - mark.x < 1_000]
    return mark._replace(label=f"crash: new leaders after {min(delays):.0f} ms") if delays else mark


def _cut_off(broker_id: int) -> str:
    """Disconnect a broker from all others, keeping earlier cuts, and return the call as Python source."""
    cluster = current_site().cluster
    ids = [broker.id for broker in cluster.brokers]
    if len(ids) < 2:
        raise BadRequest("A single broker has no network to be cut off from.")
    cut = [
        other_id for other_id in ids if other_id == broker_id or cluster.network.is_cut(other_id, "metadata")
    ]
    rest: list[int | str] = [*(other_id for other_id in ids if other_id not in cut), "metadata"]
    cluster.network.partition(*({other_id} for other_id in cut), rest)
    groups = [f"{{{other_id}}}" for other_id in cut] + [
        "{" + ", ".join(map(repr, rest)).replace("'", '"') + "}"
    ]
    return f"cluster.network.partition({', '.join(groups)})"


@action(blueprint, "/brokers/fault", needs="faults")
def fault() -> str:
    site, kind = current_site(), choice("fault", ("", "heal", "cut-off", *FAULTS))
    if kind == "heal":
        site.cluster.network.heal()
        source, text = "cluster.network.heal()", "Healed the network."
    elif not kind or (broker_id := integer("broker")) is None:
        raise BadRequest("A fault and a broker are required.")
    elif kind == "cut-off":
        source, text = _cut_off(site.cluster.brokers[broker_id].id), f"Cut off broker {broker_id}."
    else:
        call, inject, confirmation = FAULTS[kind]
        inject(site.cluster.brokers[broker_id])
        source, text = f"cluster.brokers[{broker_id}].{call}", confirmation.format(broker_id)
    site.faults.append(source)
    site.sampler.refresh(site.sampler.partitions, site.sampler.events)
    return confirmed(text, back("/brokers"))


@action(blueprint, "/brokers/elect", needs=None)
def elect() -> str:
    site = current_site()
    if site.changes_denied and site.faults_denied:  # it also undoes the effect of a fault
        raise Forbidden(site.changes_denied)
    with site.changing() as cluster:
        cluster.elect_leaders()
    site.faults.append("cluster.elect_leaders()")
    site.sampler.refresh(site.sampler.partitions, site.sampler.events)
    return confirmed("Elected the preferred leaders.", back("/brokers"))


@action(blueprint, "/brokers/add")
def add() -> str:
    site = current_site()
    with site.changing() as cluster:
        added = cluster.add_broker().id
    site.sampler.refresh(site.sampler.partitions, site.sampler.events)
    return confirmed(f"Added broker {added}. Existing partitions stay where they are.", "/brokers")
