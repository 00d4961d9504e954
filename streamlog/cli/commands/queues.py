"""`streamlog queues list|describe|failed|retry|scheduled|cancel|purge|delete`."""

from __future__ import annotations

import argparse
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import asdict

from streamlog.cli.arguments import Commands, add_command, add_family, add_kafka_config, add_sync, whole
from streamlog.cli.commands.groups import require_listed
from streamlog.cli.failures import CommandError
from streamlog.cli.opening import reading, writing
from streamlog.cli.terminal import Terminal, show, when
from streamlog.client.cluster.queue_reports import COUNTS, QueueReport, queue_reports
from streamlog.client.services.queue_names import queue_names
from streamlog.errors import ConfigError
from streamlog.errors.wording import plural

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

FIGURES: Final = (
    "Waiting jobs could start now, and running ones are held by a consumer. Delayed jobs are scheduled for\n"
    "later or wait for a retry. Failed jobs were rejected or used all their attempts. The column `failed`\n"
    "counts those in the dead-letter topic that were neither retried nor purged, and `dead` counts all that\n"
    "have ever failed. Kafka does not report that total, and counts running jobs as waiting."
)
PURGED: Final = {
    "waiting": "the jobs that wait for a worker or a retry (the default)",
    "scheduled": "the scheduled and periodic jobs",
    "failed": "the failed jobs, whose dead letters stay in their topic",
}
CELL_CHARACTERS_MAX: Final = 60


def add_parser(commands: Commands) -> None:
    """Add `queues` and its subcommands."""
    queues = add_family(commands, "queues", "inspect and operate job queues (share groups)")
    add_command(queues, "list", run_list, "list the job queues and count their jobs", FIGURES)
    describe = add_command(
        queues, "describe", run_describe, "show the jobs, options and start offsets of queues", FIGURES
    )
    describe.add_argument("queues", metavar="QUEUE", nargs="*", help="the queues to describe (default: all)")
    failed = add_command(queues, "failed", run_failed, "list the failed jobs that still need attention")
    retry = add_command(queues, "retry", run_retry, "enqueue failed jobs again")
    scheduled = add_command(queues, "scheduled", run_scheduled, "list the scheduled and periodic jobs")
    cancel = add_command(queues, "cancel", run_cancel, "cancel scheduled or periodic jobs")
    purge = add_command(queues, "purge", run_purge, "discard jobs without running them")
    for parser in (failed, retry, scheduled, cancel, purge):
        parser.add_argument("queues", metavar="QUEUE", nargs=1)
    for parser in (failed, scheduled):
        parser.add_argument("--limit", type=whole(1), metavar="N", help="list at most N jobs (default: all)")
    retry.add_argument(
        "jobs", metavar="JOB", nargs="*", type=_position, help="jobs as `failed` lists them (default: all)"
    )
    cancel.add_argument("ids", metavar="ID", nargs="+")
    for kind, jobs in PURGED.items():
        purge.add_argument(f"--{kind}", action="store_true", help=f"discard {jobs}")
    delete = add_command(
        queues,
        "delete",
        run_delete,
        "delete queues with their progress and scheduled jobs",
        "The topics keep their records, so finished jobs run again if a worker starts. To discard jobs, use purge.",
    )
    delete.add_argument("queues", metavar="QUEUE", nargs="+")
    for parser in (retry, cancel, purge, delete):
        add_sync(parser)
    for parser in queues.choices.values():
        parser.add_argument(
            "--timeout",
            type=whole(1),
            default=15,
            metavar="SECONDS",
            help="how long to wait for the state of the queues (default: 15)",
        )
        add_kafka_config(parser)


def run_list(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        reports = _reports(cluster, arguments, terminal)
    if terminal.json:
        terminal.document([asdict(report) for report in reports])
    elif reports:
        _print_counts(terminal, reports)
    return _finish(reports)


def run_describe(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        reports = _reports(cluster, arguments, terminal)
        found = [(report, _details(cluster, report.queue)) for report in reports if report.error is None]
    if terminal.json:
        terminal.document([asdict(report) | details for report, details in found])
        return _finish(reports)
    for number, (report, details) in enumerate(found):
        if number:
            terminal.line()
        _print_counts(terminal, [report])
        terminal.line()
        terminal.table(("option", "value"), list(details["config"].items()))
        terminal.line()
        terminal.table(
            ("topic", "partition", "first unfinished offset"),
            [(row["topic"], str(row["partition"]), row["start"]) for row in details["partitions"]],
        )
    return _finish(reports)


def run_failed(arguments: argparse.Namespace, terminal: Terminal) -> int:
    from streamlog.client.queues.operations import described_failure, failed_jobs, letter_topic

    with reading(arguments) as cluster:
        [name] = _names(cluster, arguments)
        letters = islice(failed_jobs(cluster, name, letter_topic(cluster, name)), arguments.limit)
        jobs: list[dict[str, Any]] = [
            described_failure(letter) | {"key": _text(letter.key), "value": _text(letter.value)}
            for letter in letters
        ]
    if terminal.json:
        terminal.document(jobs)
    elif jobs:
        rows = [
            (
                job["job"],
                when(job["failed_ms"] or -1),
                job["attempts"],
                job["topic"],
                _cell(job["value"]),
                _cell(job["error"]),
            )
            for job in jobs
        ]
        terminal.table(("job", "failed", "attempts", "topic", "value", "error"), rows)
    else:
        terminal.note(f"queue {name} has no failed jobs")
    return 0


def run_retry(arguments: argparse.Namespace, terminal: Terminal) -> int:
    from streamlog.client.queues.operations import retry_failed

    with writing(arguments) as cluster:
        [name] = _names(cluster, arguments)
        retried, skipped = retry_failed(cluster, name, arguments.jobs or None)
    if terminal.json:
        terminal.document({"queue": name, "retried": retried, "skipped": skipped})
    elif not terminal.quiet:
        terminal.line(
            f"enqueued {plural(retried, 'failed job')} again" + f", and skipped {skipped}" * bool(skipped)
        )
    return 0


def run_scheduled(arguments: argparse.Namespace, terminal: Terminal) -> int:
    from streamlog.client.queues.operations import described_schedule

    with reading(arguments) as cluster:
        [name] = _names(cluster, arguments)
        jobs: list[dict[str, Any]] = [
            described_schedule(cluster, job) | {"key": _text(job.key), "value": _text(job.value)}
            for job in islice(cluster.share_group(name).scheduled(), arguments.limit)
        ]
    if terminal.json:
        terminal.document(jobs)
    elif jobs:
        rows = [
            (
                job["id"],
                when(job["due_ms"]),
                _age(job["overdue"]),
                job["repeats"],
                job["topic"],
                _cell(job["value"]),
            )
            for job in jobs
        ]
        terminal.table(("id", "due", "overdue", "repeats", "topic", "value"), rows)
    else:
        terminal.note(f"queue {name} has no scheduled jobs")
    return 0


def run_cancel(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments) as cluster:
        [name] = _names(cluster, arguments)
        group = cluster.share_group(name)
        results = {job_id: group.cancel(job_id) for job_id in dict.fromkeys(arguments.ids)}
    if terminal.json:
        terminal.document([{"id": job_id, "cancelled": result} for job_id, result in results.items()])
    elif not terminal.quiet:
        for job_id in filter(results.get, results):
            terminal.line(f"cancelled job {job_id}")
    if missed := [repr(job_id) for job_id, result in results.items() if not result]:
        raise CommandError(
            f"queue {name!r} has no scheduled job {', '.join(missed)}; it may have been enqueued or cancelled already"
        )
    return 0


def run_purge(arguments: argparse.Namespace, terminal: Terminal) -> int:
    from streamlog.client.queues.operations import purge

    kinds = [kind for kind in PURGED if getattr(arguments, kind)] or ["waiting"]
    with writing(arguments) as cluster:
        [name] = _names(cluster, arguments)
        counts = purge(cluster, name, kinds)
    if terminal.json:
        terminal.document({"queue": name, **counts})
    elif not terminal.quiet:
        for kind, count in counts.items():
            terminal.line(f"discarded {plural(count, f'{kind} job')} of queue {name}")
    return 0


def _position(text: str) -> tuple[int, int]:
    from streamlog.client.queues.operations import position_of

    try:
        return position_of(text)
    except ConfigError:
        raise argparse.ArgumentTypeError(
            f"expected PARTITION@OFFSET as `queues failed` lists it, not {text!r}"
        ) from None


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="backslashreplace")


def _cell(text: str | None) -> str | None:
    return (
        text if text is None or len(text) <= CELL_CHARACTERS_MAX else text[: CELL_CHARACTERS_MAX - 3] + "..."
    )


def _age(seconds: float | None) -> str | None:
    return None if seconds is None else f"{show(round(seconds))} s"


def run_delete(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments) as cluster:
        names = _names(cluster, arguments)
        for name in names:
            group = cluster.share_group(name)
            topics = [topic for topic in group.topics if topic in cluster.topics]
            group.delete()
            if topics:
                terminal.warn(
                    f"the jobs of queue {name} remain in {', '.join(topics)}, and finished ones "
                    "will run again if a worker starts; to discard jobs, use `streamlog queues purge` instead"
                )
            if not terminal.json and not terminal.quiet:
                terminal.line(f"deleted queue {name}")
    if terminal.json:
        terminal.document([{"queue": name, "deleted": True} for name in names])
    return 0


def _names(cluster: Cluster, arguments: argparse.Namespace) -> list[str]:
    known = queue_names(cluster, 1000 * arguments.timeout)
    wanted = dict.fromkeys(getattr(arguments, "queues", ()))
    return [require_listed("job queue", name, known, arguments.dir) for name in wanted] or known


def _reports(cluster: Cluster, arguments: argparse.Namespace, terminal: Terminal) -> list[QueueReport]:
    names = _names(cluster, arguments)
    if not names and not terminal.json:
        terminal.note(
            f"{arguments.dir} has no job queues yet; create one with cluster.share_group() in Python"
        )
    return queue_reports(cluster, names, 1000 * arguments.timeout)


def _details(cluster: Cluster, name: str) -> dict[str, Any]:
    group = cluster.share_group(name)
    partitions = [{**tp._asdict(), "start": offset} for tp, offset in sorted(group.offsets().items())]
    return {"config": group.config.dotted(), "partitions": partitions}


def _print_counts(terminal: Terminal, reports: list[QueueReport]) -> None:
    rows = []
    for report in reports:
        counts = [getattr(report, name) for name in COUNTS]
        rows.append((report.queue, report.topics, *counts, report.failed, _age(report.oldest_age)))
    terminal.table(("queue", "topics", *COUNTS, "failed", "oldest"), rows)


def _finish(reports: list[QueueReport]) -> int:
    """Fail, after the other queues have been printed, if one could not be read."""
    if errors := [
        f"cannot read queue {report.queue!r}: {report.error}" for report in reports if report.error
    ]:
        raise CommandError("; ".join(errors))
    return 0
