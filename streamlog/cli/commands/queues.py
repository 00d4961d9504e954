"""`streamlog queues list|describe|delete`."""

from __future__ import annotations

import argparse
from typing import Any, Final

from msgspec.structs import asdict

from streamlog.cli.arguments import Commands, add_command, add_family, add_kafka_config, add_sync, whole
from streamlog.cli.commands.groups import require_listed
from streamlog.cli.failures import CommandError
from streamlog.cli.opening import reading, writing
from streamlog.cli.terminal import Terminal, show
from streamlog.client.cluster.queue_reports import COUNTS, QueueReport, queue_names, queue_reports

FIGURES: Final = (
    "Waiting jobs could start now, and running ones are held by a consumer. Delayed jobs are scheduled for\n"
    "later or wait for a retry. Dead jobs are all that were ever rejected or reached the delivery limit.\n"
    "Kafka does not report running and dead jobs, and counts running ones as waiting."
)


def add_parser(commands: Commands) -> None:
    """Add `queues` and its subcommands."""
    queues = add_family(commands, "queues", "list, describe and delete job queues (share groups)")
    add_command(queues, "list", run_list, "list the job queues and count their jobs", FIGURES)
    describe = add_command(
        queues, "describe", run_describe, "show the jobs, options and start offsets of queues", FIGURES
    )
    describe.add_argument("queues", metavar="QUEUE", nargs="*", help="the queues to describe (default: all)")
    delete = add_command(queues, "delete", run_delete, "delete queues with their progress and scheduled jobs")
    delete.add_argument("queues", metavar="QUEUE", nargs="+")
    add_sync(delete)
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


def run_delete(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments) as cluster:
        names = _names(cluster, arguments)
        for name in names:
            cluster.share_group(name).delete()
            if not terminal.json and not terminal.quiet:
                terminal.line(f"deleted queue {name}")
    if terminal.json:
        terminal.document([{"queue": name, "deleted": True} for name in names])
    return 0


def _names(cluster: Any, arguments: argparse.Namespace) -> list[str]:
    known = queue_names(cluster, 1000 * arguments.timeout)
    wanted = dict.fromkeys(getattr(arguments, "queues", ()))
    return [require_listed("job queue", name, known, arguments.dir) for name in wanted] or known


def _reports(cluster: Any, arguments: argparse.Namespace, terminal: Terminal) -> list[QueueReport]:
    names = _names(cluster, arguments)
    if not names and not terminal.json:
        terminal.note(
            f"{arguments.dir} has no job queues yet; create one with cluster.share_group() in Python"
        )
    return queue_reports(cluster, names, 1000 * arguments.timeout)


def _details(cluster: Any, name: str) -> dict[str, Any]:
    group = cluster.share_group(name)
    partitions = [{**tp._asdict(), "start": offset} for tp, offset in sorted(group.offsets().items())]
    return {"config": group.config.dotted(), "partitions": partitions}


def _print_counts(terminal: Terminal, reports: list[QueueReport]) -> None:
    rows = []
    for report in reports:
        age = None if report.oldest_age is None else f"{show(round(report.oldest_age))} s"
        rows.append((report.queue, report.topics, *(getattr(report, name) for name in COUNTS), age))
    terminal.table(("queue", "topics", *COUNTS, "oldest"), rows)


def _finish(reports: list[QueueReport]) -> int:
    """Fail, after the other queues have been printed, if one could not be read."""
    if errors := [
        f"cannot read queue {report.queue!r}: {report.error}" for report in reports if report.error
    ]:
        raise CommandError("; ".join(errors))
    return 0
