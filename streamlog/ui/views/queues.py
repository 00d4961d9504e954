"""Job queues: the numbers of their jobs, and a page for each on which to list, retry, cancel and purge them."""

from collections.abc import Iterable
from itertools import islice
from typing import Any, Final

from flask import Blueprint, Response, request
from msgspec.structs import replace
from werkzeug.exceptions import BadRequest, NotFound

from streamlog import Cluster, QueuedJob, Record, ScheduledJob
from streamlog.client.cluster.queue_reports import QueueReport
from streamlog.client.queues import failed_jobs, listings, purging
from streamlog.errors import UnsupportedOperationError
from streamlog.ui.browsing.values import decode, preview
from streamlog.ui.charts import sparkline
from streamlog.ui.formatting import count_of, visible
from streamlog.ui.views.pages import (
    action,
    back,
    changing,
    choice,
    confirmed,
    current_site,
    download,
    integer,
    note_topics,
    page,
    paged,
    period,
    render,
    require_name,
    url,
)
from streamlog.ui.views.records import record_parts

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


def _page_of[T](jobs: Iterable[T], parameter: str, pages: dict[str, tuple[int, bool]]) -> list[T]:
    """Return the page of a list that the URL selects, or the last one. Add its number, and whether more follow."""
    wanted, remaining = integer(parameter, 1) or 1, iter(jobs)
    number, shown = 1, list(islice(remaining, JOBS_SHOWN))
    while (following := list(islice(remaining, JOBS_SHOWN if number < wanted else 1))) and number < wanted:
        number, shown = number + 1, following
    pages[parameter] = number, bool(following)
    return shown


def _record_url(topic: str, position: str) -> str:
    return url(f"/topics/{topic}/messages", record=position)


@page(blueprint, "/queue")
def queue() -> Response:
    report, cluster = _find(request.args.get("name", "")), current_site().sampler.queues.cluster
    failed: list[dict[str, Any]] = []
    scheduled: list[dict[str, Any]] = []
    jobs: dict[str, list[dict[str, Any]]] = {state: [] for state in listings.STATES}
    pages = dict.fromkeys((*jobs, "failed", "scheduled"), (1, False))
    unknown_because: dict[str, str] = {}
    if report.dead_letters is not None:  # A busy queue is sampled rarely.
        report = replace(report, failed=failed_jobs.count_failed(cluster, report.queue))
    if report.failed and (topic := report.dead_letters) is not None:
        note_topics({topic: cluster.topic(topic).topic_id})
        for letter in _page_of(failed_jobs.failed_jobs(cluster, report.queue, topic), "failed", pages):
            facts = failed_jobs.described_failure(letter)
            facts["url"] = _record_url(topic, facts["job"])
            failed.append(facts | _previews(cluster, facts["topic"] or topic, letter))
    if report.error is None:
        group = cluster.share_group(report.queue)
        for job in _page_of(group.scheduled(), "scheduled", pages):
            facts = listings.described_schedule(cluster, job)
            facts["url"] = url("/queue/scheduled", name=report.queue, job=job.id)
            scheduled.append(facts | _previews(cluster, job.topic, job))
        for state in listings.STATES:
            try:
                for queued in _page_of(group.jobs(state), state, pages):
                    facts = listings.described_job(queued)
                    facts["url"] = (
                        url("/queue/scheduled", name=report.queue, job=queued.name)
                        if queued.is_scheduled
                        else _record_url(queued.topic, queued.name.rpartition("-")[2])
                    )
                    jobs[state].append(facts | _previews(cluster, queued.topic, queued))
            except UnsupportedOperationError as error:
                unknown_because[state] = str(error)
    data = {
        "queue": report,
        "jobs": jobs,
        "has_more_jobs": {state: pages[state][1] for state in jobs},
        "jobs_unknown_because": unknown_because,
        "failed": failed,
        "has_more_failed": pages["failed"][1],
        "scheduled": scheduled,
        "has_more_scheduled": pages["scheduled"][1],
    }
    return render("queue.html", data, pages=pages)


@page(blueprint, "/queue/scheduled")
def scheduled_job() -> Response:
    """Show a scheduled job in full. Other jobs are records of a topic, which the message browser shows."""
    report, cluster = _find(request.args.get("name", "")), current_site().sampler.queues.cluster
    wanted = request.args.get("job", "")
    job = next((job for job in cluster.share_group(report.queue).scheduled() if job.id == wanted), None)
    if job is None:
        raise NotFound(f"Job {wanted[:250]!r} is no longer scheduled. It has been enqueued or cancelled.")
    record = Record(job.topic, key=job.key, value=job.value, headers=job.headers)
    if "part" in request.args:
        part = choice("part", ("value", "key"))
        return download(getattr(record, part) or b"", f"job.{part}")
    data = {"queue": report.queue, "job": listings.described_schedule(cluster, job), **record_parts(record)}
    return render("job.html", data, is_live=False)


def _previews(
    cluster: Cluster, topic: str, job: Record | QueuedJob[Any, Any] | ScheduledJob[Any, Any]
) -> dict[str, str]:
    """Return the start of a job's key and value, decoded in the formats of its topic."""
    record = Record(topic, key=job.key, value=job.value, headers=job.headers)
    return {"key": preview(decode(cluster, record, is_key=True)), "value": preview(decode(cluster, record))}


def _done(report: QueueReport, text: str) -> str:
    sampler = current_site().sampler
    sampler.refresh(sampler.partitions, sampler.queues, sampler.contents)
    return confirmed(text, back(url("/queue", name=report.queue)))


@action(blueprint, "/queue/retry")
def retry() -> str:
    report = _find(request.form.get("name", ""))
    selected = [request.form["job"]] if "job" in request.form else None
    with changing(*filter(None, [report.dead_letters])) as cluster:
        name = None
        if selected is not None:
            positions = failed_jobs.find_failed(cluster, report.queue, selected, "; nothing was retried")
            name = failed_jobs.failed_names(cluster, report.queue, report.dead_letters or "").get(
                positions[0]
            )
        retried, skipped = failed_jobs.retry_failed(cluster, report.queue, selected)
    subject = f"job {visible(name, 280)}" if name and retried else count_of(retried, "job")
    return _done(
        report, f"Enqueued {subject} again." + f" Skipped {skipped}, which stay listed." * bool(skipped)
    )


@action(blueprint, "/queue/cancel")
def cancel() -> str:
    report = _find(request.form.get("name", ""))
    job = request.form.get("job", "")
    with changing() as cluster:
        if not cluster.share_group(report.queue).cancel(job):
            raise BadRequest(f"Job {visible(job, 280)} has already been enqueued or cancelled.")
    return _done(report, f"Cancelled job {visible(job, 280)}.")


@action(blueprint, "/queue/purge")
def purge() -> str:
    report, kind = _find(request.form.get("name", "")), choice("kind", list(purging.PURGES))
    require_name(report.queue)
    with changing() as cluster:
        count = purging.PURGES[kind](cluster, report.queue)
    return _done(report, f"Discarded {count_of(count, f'{kind} job')}.")
