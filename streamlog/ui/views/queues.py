"""Job queues: the numbers of their jobs, and a page for each on which to retry, cancel and purge them."""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from flask import Blueprint, Response, request
from werkzeug.exceptions import BadRequest, NotFound

from streamlog import Record
from streamlog.client.cluster.queue_reports import QueueReport
from streamlog.client.queues import operations
from streamlog.ui.browsing.values import decode, preview
from streamlog.ui.charts import sparkline
from streamlog.ui.formatting import count_of
from streamlog.ui.views.pages import (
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

JOBS_SHOWN: Final = 50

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


def _find(name: str) -> QueueReport:
    probe = current_site().sampler.queues
    for report in probe.result:
        if report.queue == name:
            return report
    raise NotFound(probe.problem or f"There is no queue {name[:250]!r}.")


@page(blueprint, "/queue")
def queue() -> Response:
    report, cluster = _find(request.args.get("name", "")), current_site().sampler.queues.cluster
    failed: list[dict[str, Any]] = []
    scheduled: list[dict[str, Any]] = []
    if report.failed and (topic := report.dead_letters) is not None:
        note_topics({topic: cluster.topic(topic).topic_id})
        for letter in islice(operations.failed_jobs(cluster, report.queue, topic), JOBS_SHOWN):
            failed.append(operations.described_failure(letter) | {"value": preview(decode(cluster, letter))})
    if report.error is None:
        for job in islice(cluster.share_group(report.queue).scheduled(), JOBS_SHOWN + 1):
            value = preview(decode(cluster, Record(job.topic, value=job.value, headers=job.headers)))
            scheduled.append(operations.described_schedule(cluster, job) | {"value": value})
    data = {
        "queue": report,
        "failed": failed,
        "scheduled": scheduled[:JOBS_SHOWN],
        "has_more_scheduled": len(scheduled) > JOBS_SHOWN,
    }
    return render("queue.html", data)


def _done(report: QueueReport, text: str) -> str:
    sampler = current_site().sampler
    sampler.refresh(sampler.partitions, sampler.queues, sampler.contents)
    return confirmed(text, url("/queue", name=report.queue))


@action(blueprint, "/queue/retry")
def retry() -> str:
    report, selected = _find(request.form.get("name", "")), None
    if job := request.form.get("job"):
        partition, _, offset = job.partition("@")
        selected = [(parse_integer("partition", partition), parse_integer("offset", offset))]
    with changing(*filter(None, [report.dead_letters])) as cluster:
        retried, skipped = operations.retry_failed(cluster, report.queue, selected)
    return _done(
        report, f"Enqueued {count_of(retried, 'job')} again." + f" Skipped {skipped}." * bool(skipped)
    )


@action(blueprint, "/queue/cancel")
def cancel() -> str:
    report = _find(request.form.get("name", ""))
    with changing() as cluster:
        if not cluster.share_group(report.queue).cancel(request.form.get("job", "")):
            raise BadRequest("This job has already been enqueued or cancelled.")
    return _done(report, "Cancelled the job.")


@action(blueprint, "/queue/purge")
def purge() -> str:
    report, kind = _find(request.form.get("name", "")), choice("kind", list(operations.PURGES))
    require_name(report.queue)
    with changing() as cluster:
        count = operations.PURGES[kind](cluster, report.queue)
    return _done(report, f"Discarded {count_of(count, f'{kind} job')}.")
