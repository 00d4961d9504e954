"""`streamlog queues list|describe|jobs|failed|retry|scheduled|cancel|purge|delete`."""

import argparse
from collections.abc import Callable, Iterator, Sequence
from functools import cache, partial
from itertools import chain, islice
from operator import itemgetter
from typing import Any, Final

from msgspec.structs import asdict

from streamlog.cli.arguments import Commands, add_command, add_family, add_kafka_config, add_sync, whole
from streamlog.cli.commands.groups import require_listed
from streamlog.cli.failures import CommandError
from streamlog.cli.opening import reading, writing
from streamlog.cli.terminal import Terminal, show, when
from streamlog.client.cluster.queue_reports import COUNTS, QueueReport, queue_reports
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.queue_names import queue_names
from streamlog.errors.wording import plural
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.declarations.descriptions import declaration_of
lazy from streamlog.client.queues.failed_jobs import (
    described_failure,
    failed_jobs,
    find_failed,
    letter_topic,
    retry_failed,
)
lazy from streamlog.client.queues.listings import STATES, described_job, described_schedule
lazy from streamlog.client.queues.names import place_in, position_in
lazy from streamlog.client.queues.purging import purge, purge_chosen
lazy from streamlog.values.described_values import readable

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
STATE_COLUMNS: Final = {"running": ("process", "started"), "waiting": (), "delayed": ("due",)}
JOB_COLUMNS: Final = (
    "The column `job` has the name that the log messages use and the other commands accept. `uncounted` is the\n"
    "number of retries that used no attempt, as for a rate limit. The longest-running job comes first."
)
CELL_CHARACTERS_MAX: Final = 60


def add_parser(commands: Commands) -> None:
    """Add `queues` and its subcommands."""
    queues = add_family(commands, "queues", "inspect and operate job queues (share groups)")
    add_command(queues, "list", run_list, "list the job queues and count their jobs", FIGURES)
    describe = add_command(
        queues, "describe", run_describe, "show the jobs, options and start offsets of queues", FIGURES
    )
    describe.add_argument("queues", metavar="QUEUE", nargs="*", help="the queues to describe (default: all)")
    jobs = add_command(queues, "jobs", run_jobs, "list the running, waiting or delayed jobs", JOB_COLUMNS)
    failed = add_command(queues, "failed", run_failed, "list the failed jobs that still need attention")
    retry = add_command(queues, "retry", run_retry, "enqueue failed jobs again")
    scheduled = add_command(queues, "scheduled", run_scheduled, "list the scheduled and periodic jobs")
    cancel = add_command(queues, "cancel", run_cancel, "cancel scheduled or periodic jobs")
    purge = add_command(queues, "purge", run_purge, "discard jobs without running them")
    for parser in (jobs, failed, retry, scheduled, cancel, purge):
        parser.add_argument("queues", metavar="QUEUE", nargs=1)
    for parser in (failed, scheduled):
        parser.add_argument("--limit", type=whole(1), metavar="N", help="list at most N jobs (default: all)")
    jobs.add_argument(
        "state",
        metavar="STATE",
        nargs="?",
        choices=list(STATE_COLUMNS),
        help="running, waiting or delayed (default: all)",
    )
    jobs.add_argument(
        "--limit", type=whole(1), metavar="N", help="list at most N jobs of each state (default: all)"
    )
    failed.add_argument(
        "jobs", metavar="JOB", nargs="*", type=_failed_job, help="show only these jobs, with their tracebacks"
    )
    retry.add_argument(
        "jobs", metavar="JOB", nargs="*", type=_failed_job, help="jobs as `failed` lists them (default: all)"
    )
    cancel.add_argument("ids", metavar="ID", nargs="+")
    for kind, what in PURGED.items():
        purge.add_argument(f"--{kind}", action="store_true", help=f"discard {what}")
    purge.add_argument(
        "--jobs",
        metavar="JOB",
        nargs="+",
        action="extend",
        help="discard only these waiting, delayed or failed jobs, and skip those that have started or finished",
    )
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


def run_jobs(arguments: argparse.Namespace, terminal: Terminal) -> int:
    states = [arguments.state] if arguments.state else STATES
    with reading(arguments) as cluster:
        [name] = _names(cluster, arguments)
        group, contents = cluster.share_group(name), _Contents(cluster)
        jobs = (
            {"state": state} | described_job(job) | contents.readable(job.topic, job.key, job.value)
            for state in states
            for job in islice(group.jobs(state), arguments.limit)
        )
        titles = ["job", "state", "attempts", "uncounted"]
        titles += [title for state in states for title in STATE_COLUMNS[state]]
        titles += ["key", "value"]
        none = f"queue {name} has no {arguments.state or 'unfinished'} jobs"
        _print_jobs(terminal, jobs, titles, lambda job: itemgetter(*titles)(_job_cells(terminal, job)), none)
    return 0


def _print_jobs(
    terminal: Terminal,
    jobs: Iterator[dict[str, Any]],
    titles: Sequence[str],
    cells_of: Callable[[dict[str, Any]], Sequence[object]],
    none: str,
) -> None:
    """Print jobs while they are read, or the note `none`."""
    first = list(islice(jobs, 1))  # an error must precede the output
    if terminal.json:
        terminal.documents(chain(first, jobs))
    elif first:
        terminal.table(titles, map(cells_of, chain(first, jobs)))
    else:
        terminal.note(none)


def _job_cells(terminal: Terminal, job: dict[str, Any]) -> dict[str, object]:
    return {
        "job": job["name"],
        "state": job["state"],
        "attempts": job["attempts"],
        "uncounted": job["uncounted_retries"],
        "process": job["client"] if job["pid"] is None else str(job["pid"]),
        "started": when(job["started_ms"] or -1),
        "due": when(job["due_ms"] or -1),
        "key": job["key"],
        "value": _cell(terminal, job["value"]),
    }


def run_failed(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        [name] = _names(cluster, arguments)
        letters = failed_jobs(cluster, name, letter_topic(cluster, name))
        if arguments.jobs:
            chosen = set(find_failed(cluster, name, arguments.jobs))
            letters = (letter for letter in letters if (letter.partition, letter.offset) in chosen)
        contents = _Contents(cluster)
        read = contents.stored if terminal.json else contents.readable
        jobs = (
            (facts := described_failure(letter)) | read(facts["topic"], letter.key, letter.value)
            for letter in islice(letters, arguments.limit)
        )
        if arguments.jobs and not terminal.json:
            for number, job in enumerate(jobs):
                if number:
                    terminal.line()
                _print_failure(terminal, job)
            return 0

        def cells_of(job: dict[str, Any]) -> list[object]:
            facts = [job[name] for name in ("attempts", "topic", "job", "key")]
            texts = [_cell(terminal, job[name]) for name in ("value", "error")]
            return [job["name"], when(job["failed_ms"] or -1), *facts, *texts]

        titles = "job", "failed", "attempts", "topic", "letter", "key", "value", "error"
        _print_jobs(terminal, jobs, titles, cells_of, f"queue {name} has no failed jobs")
    return 0


def _print_failure(terminal: Terminal, job: dict[str, Any]) -> None:
    facts = {
        "job": job["name"],
        "failed": when(job["failed_ms"] or -1),
        "attempts": job["attempts"],
        "letter": job["job"],
        "key": job["key"],
        "value": job["value"],
        "error": job["error"],
    }
    for title, fact in facts.items():
        terminal.line(f"{title:<10}{show(fact)}")
    if job["traceback"]:
        terminal.line()
        terminal.lines(job["traceback"].rstrip("\n"))


def run_retry(arguments: argparse.Namespace, terminal: Terminal) -> int:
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
    with reading(arguments) as cluster:
        [name] = _names(cluster, arguments)
        contents = _Contents(cluster)
        read = contents.stored if terminal.json else contents.readable
        jobs = (
            described_schedule(cluster, job) | read(job.topic, job.key, job.value)
            for job in islice(cluster.share_group(name).scheduled(), arguments.limit)
        )

        def cells_of(job: dict[str, Any]) -> list[object]:
            facts = [job[name] for name in ("repeats", "topic", "key")]
            return [
                job["id"],
                when(job["due_ms"]),
                _age(job["overdue"]),
                *facts,
                _cell(terminal, job["value"]),
            ]

        titles = "id", "due", "overdue", "repeats", "topic", "key", "value"
        _print_jobs(terminal, jobs, titles, cells_of, f"queue {name} has no scheduled jobs")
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
    kinds = [kind for kind in PURGED if getattr(arguments, kind)]
    with writing(arguments) as cluster:
        [name] = _names(cluster, arguments)
        if arguments.jobs is None:
            counts = purge(cluster, name, kinds or ["waiting"])
        else:
            counts = purge_chosen(cluster, name, arguments.jobs, kinds or list(PURGED))
    if terminal.json:
        terminal.document({"queue": name, **counts})
    elif not terminal.quiet:
        if arguments.jobs is not None and any(counts.values()):
            counts = {kind: count for kind, count in counts.items() if count}
        for kind, count in counts.items():
            terminal.line(f"discarded {plural(count, f'{kind} job')} of queue {name}")
    return 0


def _failed_job(text: str) -> str:
    if place_in(text) is None and position_in(text) is None:
        raise argparse.ArgumentTypeError(
            f"expected TOPIC-PARTITION@OFFSET or PARTITION@OFFSET as `queues failed` lists them, not {text!r}"
        )
    return text


class _Contents:
    """Converts the keys and values of jobs to text."""

    def __init__(self, cluster: Cluster) -> None:
        self._declaration_of = cache(partial(declaration_of, cluster))

    def stored(self, topic: str | None, key: bytes | None, value: bytes | None) -> dict[str, str | None]:
        """Return the stored bytes as text, as in the JSON of the failed and the scheduled jobs."""
        return {"key": _text(key), "value": _text(value)}

    def readable(self, topic: str | None, key: bytes | None, value: bytes | None) -> dict[str, str | None]:
        """Like `stored`, but show the binary formats of a declared topic as JSON."""
        if topic and (declared := self._declaration_of(topic)) is not None:
            key, value = readable(key, declared.key), readable(value, declared.value)
        return self.stored(topic, key, value)


def _text(data: bytes | None) -> str | None:
    return None if data is None else data.decode(errors="backslashreplace")


def _cell(terminal: Terminal, text: str | None) -> str | None:
    """Shorten a string for a terminal. A pipe gets all of it, because its reader may search it."""
    if text is None or len(text) <= CELL_CHARACTERS_MAX or not terminal.is_terminal:
        return text
    return text[: CELL_CHARACTERS_MAX - 3] + "..."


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
    config = admin_of(cluster).share_groups().config(name)  # `group.config` omits an unused default topic
    return {"config": config.dotted(), "partitions": partitions}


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
