"""`streamlog groups list|describe|reset-offsets|delete`."""

import argparse
from functools import partial
from typing import Any

from streamlog.cli.arguments import (
    Commands,
    add_command,
    add_family,
    add_kafka_config,
    add_partition,
    add_sync,
)
from streamlog.cli.failures import CommandError, UsageError
from streamlog.cli.opening import reading, topic_of, writing
from streamlog.cli.records.offsets import Start, note_local_times, parse_start
from streamlog.cli.terminal import Terminal, show
from streamlog.client.handles import OMITTED
from streamlog.client.services.internals import backend_of
from streamlog.core.group.lag import partition_lag
from streamlog.errors.wording import closest, plural
from streamlog.record import TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.services.queue_names import reject_queue_reset

TO_HELP = "earliest, latest, an OFFSET, @MS (ms since the epoch), or a time such as 2024-05-01T12:00:00"


def add_parser(commands: Commands) -> None:
    """Add `groups` and its subcommands."""
    groups = add_family(commands, "groups", "list, describe, reset and delete consumer groups")
    add_command(groups, "list", run_list, "list the consumer groups")

    describe = add_command(
        groups,
        "describe",
        run_describe,
        "show committed offsets, lag and members of groups",
        "For a partition without a committed offset, lag is counted from the log start offset, which is where\n"
        "a consumer starts unless auto_offset_reset is set otherwise. This matches `group.lag()` in Python.",
    )
    describe.add_argument("groups", metavar="GROUP", nargs="*", help="the groups to describe (default: all)")

    reset = add_command(
        groups,
        "reset-offsets",
        run_reset,
        "reset the committed offsets of a group",
        "The group must have no active members. New offsets are clamped to each partition's offset range.\n\n"
        "Example:\n  streamlog groups reset-offsets billing --to earliest --dry-run",
    )
    reset.add_argument("group", metavar="GROUP")
    where = reset.add_mutually_exclusive_group(required=True)
    where.add_argument("--to", type=partial(parse_start, allowed=TO_HELP), metavar="WHERE", help=TO_HELP)
    where.add_argument(
        "--shift-by", type=_shift, metavar="N", help="move the offsets forward by N, or back if N is negative"
    )
    reset.add_argument(
        "--topic",
        action="append",
        metavar="TOPIC",
        help="reset only this topic (may be repeated; required for a new group)",
    )
    add_partition(reset)
    reset.add_argument(
        "--dry-run",
        action="store_true",
        help="show the new offsets without committing them; needs no write access",
    )
    add_sync(reset)

    delete = add_command(groups, "delete", run_delete, "delete consumer groups and their committed offsets")
    delete.add_argument("groups", metavar="GROUP", nargs="+")
    add_sync(delete)
    for parser in groups.choices.values():
        add_kafka_config(parser)


def _shift(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"invalid value {text!r}: expected an integer") from None


def run_list(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster, backend_of(cluster).together():
        found = []
        for name in cluster.groups:
            group = cluster.consumer_group(name)
            found.append(
                {
                    "group": name,
                    "state": group.state,
                    "members": len(group.members()),
                    "topics": sorted({tp.topic for tp in group.offsets()} | set(group.topics)),
                    "lag": _total(group.lag()),
                }
            )
    if terminal.json:
        terminal.document(found)
    elif not found:
        terminal.note(
            f"{arguments.dir} has no consumer groups yet; create one with `streamlog consume TOPIC --group NAME`"
        )
    else:
        terminal.table(
            ("group", "state", "members", "topics", "lag"), [list(group.values()) for group in found]
        )
    return 0


def run_describe(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster, backend_of(cluster).together():
        names = [_require_group(cluster, name, arguments.dir) for name in arguments.groups] or cluster.groups
        found = [_description(cluster, name) for name in names]
    if terminal.json:
        terminal.document(found)
        return 0
    if not found:
        terminal.note(
            f"{arguments.dir} has no consumer groups yet; create one with `streamlog consume TOPIC --group NAME`"
        )
    for number, group in enumerate(found):
        if number:
            terminal.line()
        members = len(group["members"])
        terminal.line(
            f"{group['group']}: {group['state']}, {plural(members, 'member') if members else 'no members'}, lag "
            f"{show(group['lag'])}"
        )
        terminal.table(
            ("topic", "partition", "committed", "end", "lag", "member"),
            [
                (p["topic"], str(p["partition"]), p["committed"], p["end"], p["lag"], p["member"])
                for p in group["partitions"]
            ],
        )
    return 0


def _require_group(cluster: Cluster, name: str, directory: str) -> str:
    return require_listed("consumer group", name, cluster.groups, directory)


def require_listed(kind: str, name: str, names: list[str], directory: str) -> str:
    """Return the name of a consumer group or job queue, or raise an error that suggests existing ones."""
    if name in names:
        return name
    suggestion, noun = closest(name, names), kind.split()[-1]
    hint = (
        f"did you mean {suggestion!r}?"
        if suggestion
        else f"available {noun}s: {', '.join(names[:8])}"
        if names
        else f"the cluster has no {noun}s yet"
    )
    raise CommandError(f"no {kind} {name!r} in {directory}; {hint}")


def _description(cluster: Cluster, name: str) -> dict[str, Any]:
    group = cluster.consumer_group(name)
    members = group.members()
    owners = {tp: member.member_id for member in members for tp in member.assignment}
    offsets, lags = group.offsets(), group.lag()
    partitions, topics = [], set(cluster.topics)
    for tp in sorted(lags.keys() | offsets.keys()):
        is_deleted = tp.topic not in topics
        partitions.append(
            {
                "topic": tp.topic,
                "partition": tp.partition,
                "committed": offsets.get(tp),
                "end": None if is_deleted else cluster.topic(tp.topic)[tp.partition].high_watermark,
                "lag": lags.get(tp),
                "member": owners.get(tp),
            }
        )
    return {
        "group": name,
        "state": group.state,
        "lag": _total(lags),
        "members": [
            {"member": m.member_id, "partitions": [list(tp) for tp in m.assignment]} for m in members
        ],
        "partitions": partitions,
    }


def _total(lags: dict[TopicPartition, int]) -> int | None:
    """Return the total lag, or None if the group's topics are unknown."""
    return sum(lags.values()) if lags else None


def run_reset(arguments: argparse.Namespace, terminal: Terminal) -> int:
    note_local_times(terminal, arguments.to)
    opening = reading if arguments.dry_run else writing
    with opening(arguments) as cluster:
        known = arguments.group in cluster.groups
        if not known and not arguments.topic:
            reject_queue_reset(cluster, arguments.group)
            _require_group(cluster, arguments.group, arguments.dir)
        topics = [topic_of(cluster, name, arguments.dir).name for name in arguments.topic or ()] or OMITTED
        group = cluster.consumer_group(arguments.group)
        before = group.offsets()
        to = _target(arguments.to, arguments.shift_by)
        target: dict[TopicPartition, int] = group.reset_offsets(to, topics=topics, dry_run=True)
        if arguments.partition:
            target = _select_partitions(target, set(arguments.partition))
        members = len(group.members())
        if not arguments.dry_run:
            group.reset_offsets(target)
        elif members:
            terminal.note(
                f"streamlog: group {arguments.group!r} has {plural(members, 'active member')}; offsets can "
                "only be reset while the group is empty"
            )
        logs = {tp: cluster.topic(tp.topic)[tp.partition] for tp in target}
        lag = {
            tp: partition_lag(target[tp], log.log_start_offset, log.high_watermark).lag
            for tp, log in logs.items()
        }
    rows = [
        {
            "topic": tp.topic,
            "partition": tp.partition,
            "before": before.get(tp),
            "committed": offset,
            "lag": lag[tp],
        }
        for tp, offset in sorted(target.items())
    ]
    if terminal.json:
        terminal.document({"group": arguments.group, "dry_run": arguments.dry_run, "partitions": rows})
        return 0
    title = (
        f"{arguments.group}: offsets that would be committed (--dry-run, nothing changed)"
        if arguments.dry_run
        else f"{arguments.group}: committed new offsets"
    )
    terminal.table(
        ("topic", "partition", "old offset", "new offset", "lag"),
        [(r["topic"], str(r["partition"]), r["before"], r["committed"], r["lag"]) for r in rows],
        title,
    )
    return 0


def _select_partitions(target: dict[TopicPartition, int], numbers: set[int]) -> dict[TopicPartition, int]:
    chosen = {tp: offset for tp, offset in target.items() if tp.partition in numbers}
    missing = numbers - {tp.partition for tp in chosen}
    if missing:
        available = ", ".join(f"{tp.topic}-{tp.partition}" for tp in target) or "none"
        raise CommandError(f"--partition {min(missing)} is not among the group's partitions: {available}")
    return chosen


def _target(to: Start | None, shift_by: int | None) -> str | int:
    if to is None:
        return f"shift:{shift_by}"
    if to.kind == "last":
        raise UsageError(f"invalid --to -{to.number}; did you mean --shift-by -{to.number}?")
    return to.reset


def run_delete(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments) as cluster:
        names = [_require_group(cluster, name, arguments.dir) for name in arguments.groups]
        for name in names:
            cluster.consumer_group(name).delete()
            if not terminal.json and not terminal.quiet:
                terminal.line(f"deleted group {name}")
    if terminal.json:
        terminal.document([{"group": name, "deleted": True} for name in names])
    return 0
