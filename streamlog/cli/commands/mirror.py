"""`streamlog mirror`: copy topics between directories and Kafka clusters, each record exactly once."""

import argparse
from collections.abc import Iterable
from contextlib import AbstractContextManager
from typing import Any, Final

from msgspec.structs import replace

from streamlog.backends.connecting import check_location, directory_of
from streamlog.backends.local.opening import open_for_command
from streamlog.backends.remote import KAFKA
from streamlog.cli.arguments import DIRECTORY_DEFAULT, Commands, add_command, add_sync, whole
from streamlog.cli.failures import CommandError, UsageError
from streamlog.cli.following import FollowedTopics
from streamlog.cli.interrupts import SLICE_SECONDS, Interrupts
from streamlog.cli.opening import connection_options, made, require_directory
from streamlog.cli.terminal import Terminal
from streamlog.client.services.staleness import check_directory
from streamlog.errors import ProducerFencedError
from streamlog.errors.wording import plural
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.mirror.mirror_run import Mirror, MirrorReport, open_source, open_target
lazy from streamlog.record import TopicPartition

DESCRIPTION: Final = """\
SOURCE and TARGET are each a directory or kafka://host:port. Records keep their keys, values,
headers, timestamps and partitions. Topics are created with the same partition count and options,
and later changes to those are mirrored too. Consumer groups, queues, connectors, applications and
queries resume on the target where they left off. A summary lists what stays behind.

Examples:
  streamlog mirror ./streamlog-data kafka://localhost:9092 --dry-run    show what would be copied
  streamlog mirror ./streamlog-data kafka://localhost:9092              copy everything and exit
  streamlog mirror kafka://broker:9092 ./copy --topics orders 'log-*' --follow

If the command is stopped or killed, run it again to resume. No record is lost, and consumers
with isolation_level=read_committed see no duplicates.
Only one mirror can run for the same source and target: starting a new one stops the old one."""


def add_parser(commands: Commands) -> None:
    """Add `mirror`."""
    parser = add_command(
        commands, "mirror", run, "copy topics between directories and Kafka clusters", DESCRIPTION
    )
    parser.add_argument(
        "source", metavar="SOURCE", help="a directory, which may be in use, or kafka://host:port"
    )
    parser.add_argument(
        "target", metavar="TARGET", help="a directory (created if it does not exist) or kafka://host:port"
    )
    parser.add_argument(
        "--topics",
        nargs="+",
        metavar="NAME",
        help="copy only these topics; `*` is a wildcard (default: all topics except those starting with __)",
    )
    parser.add_argument(
        "--groups",
        nargs="+",
        metavar="NAME",
        help="copy only these consumer groups and queues; `*` is a wildcard",
    )
    parser.add_argument("--no-groups", action="store_true", help="do not copy consumer groups and queues")
    parser.add_argument(
        "--no-schemas",
        action="store_true",
        help="do not copy schemas, because readers will use the source's registry",
    )
    parser.add_argument(
        "--append", action="store_true", help="append to topics that have records of their own in the target"
    )
    parser.add_argument("--follow", "-f", action="store_true", help="keep copying new data until Ctrl-C")
    parser.add_argument("--dry-run", action="store_true", help="show what would be copied without copying it")
    parser.add_argument(
        "--replication-factor",
        type=whole(1),
        metavar="N",
        help="replication factor of new copies (default: that of the target's own topics, or the source's if higher)",
    )
    for side in ("source", "target"):
        parser.add_argument(
            f"--{side}-config",
            metavar="FILE",
            help=f"a file of Kafka connection options for the {side}, one per line, such as security.protocol=SASL_SSL",
        )
    add_sync(parser)


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    """Copy records until the end or a signal, then copy the committed offsets."""
    _check(arguments)
    source_options = connection_options(arguments.source, arguments.source_config, "--source-config")
    target_options = connection_options(arguments.target, arguments.target_config, "--target-config")
    groups = [] if arguments.no_groups else arguments.groups
    with (
        open_source(arguments.source, **source_options) as source,
        _opened_target(arguments, target_options) as target,
        Interrupts() as interrupts,
        Mirror(
            source,
            target,
            arguments.topics,
            groups=groups,
            follow=arguments.follow,
            replication_factor=arguments.replication_factor,
            append=arguments.append,
            schemas=not arguments.no_schemas,
        ) as mirror,
    ):
        if arguments.dry_run:
            report = mirror.predict()
        else:
            report = _copy(mirror, source, target, arguments, interrupts, terminal)
        if interrupts.requested is not None and not arguments.dry_run:
            unfinished = "whatever was not copied yet; mirror again before programs run on the target"
            report = replace(report, left_behind=(*report.left_behind, unfinished))
        _print_report(report, arguments, terminal)
        if not arguments.dry_run:
            mirror.require_complete()
        return interrupts.exit_code


def _opened_target(arguments: argparse.Namespace, options: dict[str, Any]) -> AbstractContextManager[Cluster]:
    path = directory_of(arguments.target)
    if arguments.dry_run or arguments.target.startswith(KAFKA):
        return open_target(arguments.target, dry_run=arguments.dry_run, **options)
    check_location(arguments.target)
    return made(path, lambda: open_for_command(path, sync=getattr(arguments, "given_sync", None)))


def _check(arguments: argparse.Namespace) -> None:
    if arguments.dir != DIRECTORY_DEFAULT:
        raise UsageError("mirror does not accept --dir; use `streamlog mirror SOURCE TARGET`")
    if arguments.no_groups and arguments.groups:
        raise UsageError("--groups cannot be used with --no-groups")
    if arguments.dry_run and arguments.follow:
        raise UsageError("--dry-run cannot be used with --follow")
    if not arguments.source.startswith(KAFKA):
        require_directory(arguments.source, argument_name="SOURCE")
    if arguments.target.startswith(":memory:"):
        raise CommandError(
            "cannot mirror to ':memory:', which is discarded when the command exits; specify a directory"
        )


def _copy(
    mirror: Mirror,
    source: Cluster,
    target: Cluster,
    arguments: argparse.Namespace,
    interrupts: Interrupts,
    terminal: Terminal,
) -> MirrorReport:
    groups: dict[str, dict[TopicPartition, int]] = {}
    total = None if arguments.follow else sum(topic.offsets for topic in mirror.topics.values())
    mirror.begin()
    topics = FollowedTopics(source, mirror.topics if arguments.follow else ())
    if arguments.follow:
        terminal.note(f"streamlog: following {arguments.source}; press Ctrl-C to stop")
    with terminal.progress("copying", total, "records") as progress:
        try:
            while interrupts.requested is None and not mirror.at_end:
                check_directory(target)
                progress.advance(copied := mirror.step(SLICE_SECONDS))
                if arguments.follow:
                    topics.report_changes(mirror.topics, bool(copied), terminal)
                    _add(groups, mirror.refresh())
        except ProducerFencedError as error:
            raise CommandError(
                f"another mirror from {arguments.source} to {arguments.target} has started and taken over"
            ) from error
    _add(groups, mirror.copy_offsets())
    return mirror.report(groups)


def _add(groups: dict[str, dict[TopicPartition, int]], moved: dict[str, dict[TopicPartition, int]]) -> None:
    for name, offsets in moved.items():
        groups.setdefault(name, {}).update(offsets)


def _print_report(report: MirrorReport, arguments: argparse.Namespace, terminal: Terminal) -> None:
    for tp, count in report.deleted.items():
        terminal.warn(
            f"streamlog: {tp}: skipped {plural(count, 'offset')} that the source had already deleted"
        )
    if terminal.json:
        terminal.document(
            {
                "source": arguments.source,
                "target": arguments.target,
                "dry_run": arguments.dry_run,
                "records": report.records,
                "topics": [
                    {
                        "name": topic.name,
                        "partitions": topic.partitions,
                        "replication_factor": topic.replicas,
                        "new": topic.is_new,
                        "partitions_added": topic.lacking,
                        "offsets": topic.offsets,
                        "options_left_out": topic.left_out,
                    }
                    for topic in report.topics
                ],
                "deleted": _listed(report.deleted.items()),
                "groups": {name: _listed(offsets.items()) for name, offsets in report.groups.items()},
                "moved": report.moved,
                "left_behind": report.left_behind,
                "cautions": report.cautions,
            }
        )
        return
    if terminal.quiet:
        return
    for topic in report.topics:
        if topic.lacking:
            terminal.note(
                f"streamlog: {topic.name} grows by {plural(topic.lacking, 'partition')} in the target"
            )
    if arguments.dry_run:
        rows = [
            (
                topic.name,
                topic.partitions,
                topic.is_new,
                topic.offsets,
                topic.replicas if topic.replicas > 0 else "default",
            )
            for topic in report.topics
        ]
        terminal.table(("topic", "partitions", "new", "offsets to copy", "replicas"), rows)
        offsets = plural(sum(topic.offsets for topic in report.topics), "record")
        terminal.note(f"would copy up to {offsets} from {plural(len(report.topics), 'topic')}")
    else:
        moved = f" and the offsets of {plural(len(report.groups), 'group')}" if report.groups else ""
        terminal.line(
            f"copied {plural(report.records, 'record')} from {plural(len(report.topics), 'topic')}{moved} to "
            f"{arguments.target}"
        )
    for caution in report.cautions:
        terminal.note(f"streamlog: {caution}")
    for heading, items in (("moves with the topics:", report.moved), ("stays behind:", report.left_behind)):
        if items:
            terminal.note(heading)
        for item in items:
            terminal.note(f"  {item}")


def _listed(offsets: Iterable[tuple[TopicPartition, int]]) -> list[dict[str, object]]:
    return [{"topic": tp.topic, "partition": tp.partition, "offset": offset} for tp, offset in offsets]
