"""Job queues: the numbers of their jobs, and a page for each on which to list, retry, cancel and purge them."""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from flask import Blueprint, Response, request
from werkzeug.exceptions import BadRequest, NotFound

from streamlog import Cluster, QueuedJob, Record, ScheduledJob
from streamlog.client.cluster.queue_reports import QueueReport
from streamlog.client.queues import failed_jobs, listings, purging
from streamlog.errors import UnsupportedOperationError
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
    jobs: dict[str, list[dict[str, Any]]] = {state: [] for state in listings.STATES}
    unknown_because: dict[str, str] = {}
    if report.failed and (topic := report.dead_letters) is not None:
        note_topics({topic: cluster.topic(topic).topic_id})
        for letter in islice(failed_jobs.failed_jobs(cluster, report.queue, topic), JOBS_SHOWN):
            facts = failed_jobs.described_failure(letter)
            failed.append(facts | _previews(cluster, facts["topic"] or topic, letter))
    if report.error is None:
        group = cluster.share_group(report.queue)
        for job in islice(group.scheduled(), JOBS_SHOWN + 1):
            scheduled.append(listings.described_schedule(cluster, job) | _previews(cluster, job.topic, job))
        for state in listings.STATES:
            try:
                for queued in islice(group.jobs(state), JOBS_SHOWN + 1):
                    jobs[state].append(
                        listings.described_job(queued) | _previews(cluster, queued.topic, queued)
                    )
            except UnsupportedOperationError as error:
                unknown_because[state] = str(error)
    data = {
        "queue": report,
        "jobs": {state: own[:JOBS_SHOWN] for state, own in jobs.items()},
        "has_more_jobs": {state: len(own) > JOBS_SHOWN for state, own in jobs.items()},
        "jobs_unknown_because": unknown_because,
        "failed": failed,
        "scheduled": scheduled[:JOBS_SHOWN],
        "has_more_scheduled": len(scheduled) > JOBS_SHOWN,
    }
    return render("queue.html", data)


def _previews(
    cluster: Cluster, topic: str, job: Record | QueuedJob[Any, Any] | ScheduledJob[Any, Any]
) -> dict[str, str]:
    """Return the start of a job's key and value, decoded in the formats of its topic."""
    record = Record(topic, key=job.key, value=job.value, headers=job.headers)
    return {"key": preview(decode(cluster, record, is_key=True)), "value": preview(decode(cluster, record))}


def _done(report: QueueReport, text: str) -> str:
    sampler = current_site().sampler
    sampler.refresh(sampler.partitions, sampler.queues, sampler.contents)
    return confirmed(text, url("/queue", name=report.queue))


@action(blueprint, "/queue/retry")
def retry() -> str:
    report = _find(request.form.get("name", ""))
    selected = [job] if (job := request.form.get("job")) else None
    with changing(*filter(None, [report.dead_letters])) as cluster:
        retried, skipped = failed_jobs.retry_failed(cluster, report.queue, selected)
    return _done(
        report,
        f"Enqueued {count_of(retried, 'job')} again."
        + f" Skipped {skipped}, which stay listed." * bool(skipped),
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
    report, kind = _find(request.form.get("name", "")), choice("kind", list(purging.PURGES))
    require_name(report.queue)
    with changing() as cluster:
        count = purging.PURGES[kind](cluster, report.queue)
    return _done(report, f"Discarded {count_of(count, f'{kind} job')}.")
