"""`streamlog topics create|list|describe|delete|alter|delete-records|compact`."""

import argparse
import sys
from collections.abc import Callable
from typing import Any

from streamlog.cli.arguments import (
    Commands,
    add_command,
    add_config,
    add_family,
    add_kafka_config,
    add_partition,
    add_replication,
    add_sync,
    whole,
)
from streamlog.cli.failures import CommandError, UsageError
from streamlog.cli.opening import is_url, partitions_of, reading, reject_internal, topic_of, writing
from streamlog.cli.records.offsets import END_HELP, Start, note_local_times, parse_end
from streamlog.cli.terminal import Terminal, print_error, show, size
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.listings import describe_listed
from streamlog.client.partition import Partition
from streamlog.client.services.internals import admin_of, backend_of
from streamlog.client.services.topic_options import inherited_retention
from streamlog.client.topics.topic import Topic, record_counts
from streamlog.errors import TopicAuthorizationError
from streamlog.errors.wording import plural
from streamlog.record import TopicPartition
lazy from streamlog.client.declarations.descriptions import description_of
lazy from streamlog.client.declarations.holds import describe_holds

CONFIG_HELP = "a Kafka topic option, such as retention.ms=3600000 (may be repeated)"
BEFORE_HELP = f"latest (keep none), {END_HELP}"
LEADER_FIELDS = ("leader_epoch", "log_start_offset", "high_watermark", "log_end_offset")
"""The properties of a partition that only its leader can report."""
ESTIMATES = (
    "streamlog: Kafka reports no sizes, and the record counts are offset ranges, which include transaction "
    "markers and compacted records"
)


def add_parser(commands: Commands) -> None:
    """Add `topics` and its subcommands."""
    topics = add_family(commands, "topics", "create, list, describe, delete, alter and compact topics")
    create = add_command(topics, "create", run_create, "create topics, and the data directory if needed")
    create.add_argument("topics", metavar="TOPIC", nargs="+")
    create.add_argument(
        "--partitions", "-p", type=whole(1), metavar="N", help="number of partitions (default 1)"
    )
    add_config(create, CONFIG_HELP)
    create.add_argument(
        "--if-not-exists",
        action="store_true",
        help="do not fail if a topic has, or was created with, the given partitions and options",
    )
    add_replication(create)
    add_sync(create)

    add_command(topics, "list", run_list, "list the topics")

    describe = add_command(topics, "describe", run_describe, "show partitions, offsets and options of topics")
    describe.add_argument("topics", metavar="TOPIC", nargs="*", help="the topics to describe (default: all)")
    describe.add_argument(
        "--all-config", action="store_true", help="show all effective options, including defaults"
    )

    delete = add_command(topics, "delete", run_delete, "delete topics and their records")
    delete.add_argument("topics", metavar="TOPIC", nargs="+")
    delete.add_argument("--if-exists", action="store_true", help="do not fail if a topic does not exist")
    _add_yes(delete)
    add_sync(delete)

    alter = add_command(topics, "alter", run_alter, "add partitions or change topic options")
    alter.add_argument("topics", metavar="TOPIC", nargs="+")
    alter.add_argument(
        "--partitions",
        "-p",
        type=whole(1),
        metavar="N",
        help="increase the partition count to N; this changes which partition a key maps to",
    )
    add_config(alter, CONFIG_HELP)
    alter.add_argument(
        "--delete-config",
        action="append",
        default=[],
        metavar="NAME",
        help="reset an option to its default (may be repeated)",
    )
    add_sync(alter)

    trim = add_command(topics, "delete-records", run_delete_records, "delete the oldest records of a topic")
    trim.add_argument("topic", metavar="TOPIC")
    trim.add_argument(
        "--before",
        required=True,
        type=_first_kept,
        metavar="POSITION",
        help=f"the first record to keep: {BEFORE_HELP}",
    )
    add_partition(trim)
    _add_yes(trim)
    add_sync(trim)

    compact = add_command(topics, "compact", run_compact, "compact topics now, up to their newest records")
    compact.add_argument("topics", metavar="TOPIC", nargs="+")
    add_sync(compact)
    for parser in topics.choices.values():
        add_kafka_config(parser)


def _add_yes(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--yes",
        "-y",
        action="store_true",
        help="do not ask for confirmation (implied when not on a terminal)",
    )


def _first_kept(text: str) -> Start:
    return Start(text) if text == "latest" else parse_end(text)


def run_create(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments, create=True) as cluster:
        created = []
        for name in arguments.topics:
            reject_internal(name)
            existed = name in cluster.topics
            if existed and not arguments.if_not_exists:
                raise CommandError(
                    f"topic {name!r} already exists in {arguments.dir}; use --if-not-exists to skip it, or "
                    "`streamlog topics alter` to change it"
                )
            topic = cluster.create_topic(
                name,
                partitions=arguments.partitions,
                replication_factor=arguments.replication_factor,
                config=dict(arguments.config) or None,
                exist_ok=arguments.if_not_exists,
            )
            created.append({"topic": name, "partitions": len(topic), "created": not existed})
            if not terminal.json and not terminal.quiet:
                what = "found existing" if existed else "created"
                terminal.line(
                    f"{what} topic {name} with {plural(len(topic), 'partition')} in {arguments.dir}"
                )
        if terminal.json:
            terminal.document(created)
    return 0


def run_list(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:
        found = describe_listed(
            cluster, cluster.topics, lambda name: _summary(cluster, cluster.topic(name), arguments)
        )
    if found and is_url(arguments.dir):
        terminal.note(ESTIMATES)
    if terminal.json:
        terminal.document(found)
    elif not found:
        terminal.note(
            f"{arguments.dir} has no topics yet; create one with `streamlog topics create NAME --dir {arguments.dir}`"
        )
    else:
        terminal.table(
            ("topic", "partitions", "records", "size", "cleanup"),
            [
                (t["topic"], t["partitions"], t["records"], _size(t["bytes"]), t["cleanup_policy"])
                for t in found
            ],
        )
    return 0


def _size(count: int | None) -> str | None:
    return None if count is None else size(count)


def _record_counts(topic: Topic, arguments: argparse.Namespace) -> dict[int, int]:
    """Count each partition's records.

    On Kafka that would require reading them, so count the offsets. A partition without a leader is left out there.
    """
    if is_url(arguments.dir):
        return {p.number: p.high_watermark - p.log_start_offset for p in topic if p.leader is not None}
    return record_counts(topic)


def _record_total(topic: Topic, arguments: argparse.Namespace) -> int | None:
    """Count a topic's records, or return None if those of a partition are unknown."""
    counts = _record_counts(topic, arguments)
    return sum(counts.values()) if len(counts) == len(topic) else None


def _summary(cluster: Cluster, topic: Topic, arguments: argparse.Namespace) -> dict[str, Any]:
    try:
        policy = topic.config["cleanup.policy"]
    except TopicAuthorizationError:
        policy = None
    with backend_of(cluster).together():
        return {
            "topic": topic.name,
            "partitions": len(topic),
            "records": _record_total(topic, arguments),
            "bytes": None if is_url(arguments.dir) else sum(p.size_bytes for p in topic),
            "cleanup_policy": policy,
        }


def run_describe(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with reading(arguments) as cluster:

        def describe(topic: Topic) -> dict[str, Any]:
            with backend_of(cluster).together():
                holds = description_of(cluster, topic.name, waits=False)
                return _description(topic, arguments) | ({"holds": holds.summary()} if holds else {})

        if arguments.topics:
            found = [describe(topic_of(cluster, name, arguments.dir)) for name in arguments.topics]
        else:
            found = describe_listed(cluster, cluster.topics, lambda name: describe(cluster.topic(name)))
        held = describe_holds(cluster, [topic["topic"] for topic in found if "holds" in topic])
    found = [
        topic | {"held_by": held[topic["topic"]]} if topic["topic"] in held else topic for topic in found
    ]
    if found and is_url(arguments.dir):
        terminal.note(ESTIMATES)
    if terminal.json:
        terminal.document(found)
        return 0
    for number, topic in enumerate(found):
        if number:
            terminal.line()
        _print_description(topic, terminal, arguments.all_config)
    return 0


def _print_description(topic: dict[str, Any], terminal: Terminal, all_config: bool) -> None:
    factor = topic["replication_factor"]
    terminal.line(
        f"{topic['topic']}: {plural(len(topic['partitions']), 'partition')}, replication factor "
        f"{factor}, id {topic['topic_id']}"
    )
    if holds := topic.get("holds"):
        terminal.line(f"kind: {holds['kind']}, keys: {holds['key']}, values: {holds['value']}")
        if holds["columns"]:
            terminal.line("columns: " + ", ".join(map(" ".join, holds["columns"].items())))
    for hold in topic.get("held_by", ()):
        terminal.line(f"held by {hold['text']}")
    if all_config:
        terminal.table(("option", "value"), topic["config"].items())
        terminal.line()
    else:
        options = ", ".join(
            f"{name}={value}" + (" (from the cluster)" if name in topic.get("inherited", ()) else "")
            for name, value in topic["config"].items()
        )
        terminal.line("options: " + (options or "all at their defaults (--all-config shows them)"))
    terminal.table(
        ("partition", "leader", "replicas", "isr", "start offset", "end offset", "records", "size"),
        [
            (
                p["partition"],
                p["leader"],
                p["replicas"],
                p["isr"],
                p["log_start_offset"],
                p["high_watermark"],
                p["records"],
                _size(p["bytes"]),
            )
            for p in topic["partitions"]
        ],
    )
    under_replicated = topic["under_replicated_partitions"]
    if under_replicated:
        terminal.line(
            f"under-replicated: {plural(len(under_replicated), 'partition')} ({show(under_replicated)})"
        )


def _description(topic: Topic, arguments: argparse.Namespace) -> dict[str, Any]:
    records = _record_counts(topic, arguments)
    all_config = getattr(arguments, "all_config", False)
    effective = topic.config
    overrides = topic.config_overrides
    inherited = inherited_retention(effective, overrides)
    return {
        "topic": topic.name,
        "topic_id": topic.topic_id,
        "replication_factor": topic.replication_factor,
        "under_replicated_partitions": [p.number for p in topic.partitions if len(p.isr) < len(p.replicas)],
        "config": dict(sorted((effective if all_config else {**inherited, **overrides}).items())),
        **({"inherited": sorted(inherited)} if inherited else {}),
        "partitions": [
            {
                "partition": p.number,
                "leader": p.leader,
                "replicas": list(p.replicas),
                "isr": list(p.isr),
                **{name: getattr(p, name) if p.number in records else None for name in LEADER_FIELDS},
                "records": records.get(p.number),
                "bytes": None if is_url(arguments.dir) else p.size_bytes,
            }
            for p in topic.partitions
        ],
    }


def run_delete(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments) as cluster:
        names = [
            name
            for name in dict.fromkeys(arguments.topics)
            if name in cluster.topics or not arguments.if_exists
        ]
        topics = [topic_of(cluster, name, arguments.dir, suggest_create=False) for name in names]
        if topics:
            _confirm(arguments, lambda: _with_counts(topics, arguments))
        for topic in topics:
            topic.delete()
            if not terminal.json and not terminal.quiet:
                terminal.line(f"deleted topic {topic.name}")
    if terminal.json:
        terminal.document([{"topic": name, "deleted": True} for name in names])
    return 0


def _with_counts(topics: list[Topic], arguments: argparse.Namespace) -> str:
    counts = {topic.name: _record_total(topic, arguments) for topic in topics}
    return ", ".join(
        name if count is None else f"{name} ({plural(count, 'record')})" for name, count in counts.items()
    )


def _confirm(arguments: argparse.Namespace, describe: Callable[[], str]) -> None:
    """On a terminal, ask before deleting. Raises CommandError if the user declines."""
    if arguments.yes or not (sys.stdin.isatty() and sys.stderr.isatty()):
        return
    print_error(f"Permanently delete {describe()}? [y/N] ", sys.stderr, end="")
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise CommandError("nothing was deleted")


def run_delete_records(arguments: argparse.Namespace, terminal: Terminal) -> int:
    note_local_times(terminal, arguments.before)
    with writing(arguments) as cluster:
        topic = topic_of(cluster, arguments.topic, arguments.dir, suggest_create=False)
        partitions = [topic[number] for number in partitions_of(topic, arguments.partition)]
        targets = [_offset_of(cluster, partition, arguments.before) for partition in partitions]
        total = sum(
            max(0, end - partition.log_start_offset)
            for partition, end in zip(partitions, targets, strict=True)
        )
        _confirm(arguments, lambda: f"{plural(total, 'offset')} of {topic.name}")
        rows = [
            (partition.number, partition.log_start_offset, partition.delete_records(offset))
            for partition, offset in zip(partitions, targets, strict=True)
        ]
    if terminal.json:
        terminal.document(
            [
                {"partition": number, "previous_log_start_offset": old, "log_start_offset": new}
                for number, old, new in rows
            ]
        )
    elif not terminal.quiet:
        terminal.table(("partition", "previous start offset", "start offset"), rows)
    return 0


def _offset_of(cluster: Cluster, partition: Partition, position: Start) -> int:
    end = partition.high_watermark
    if position.kind == "timestamp":
        name = TopicPartition(partition.topic, partition.number)
        with cluster.consumer(isolation_level="read_uncommitted") as consumer:
            found = consumer.offsets_for_times({name: position.number})[name]
        return end if found is None else found.offset
    if position.kind == "offset" and position.number > end:
        raise CommandError(
            f"{partition.topic}-{partition.number} ends at offset {end}, before --before {position.number}; nothing "
            "was deleted; choose partitions with --partition, or use --before latest"
        )
    return position.number if position.kind == "offset" else end


def run_compact(arguments: argparse.Namespace, terminal: Terminal) -> int:
    with writing(arguments) as cluster:
        topics = [topic_of(cluster, name, arguments.dir, suggest_create=False) for name in arguments.topics]
        freed = {
            topic.name: max(0, admin_of(cluster).compact(topic.name).compacted_bytes) for topic in topics
        }
        for name, holds in describe_holds(cluster, freed).items():
            for hold in holds:
                if hold["expires_ms"] is not None:
                    terminal.note(f"{name} is held by {hold['text']}. `streamlog vacuum` waits for no reader")
    if terminal.json:
        terminal.document([{"topic": name, "freed_bytes": count} for name, count in freed.items()])
    elif not terminal.quiet:
        for name, count in freed.items():
            terminal.line(f"compacted topic {name}: {size(count)} freed")
    return 0


def run_alter(arguments: argparse.Namespace, terminal: Terminal) -> int:
    if arguments.partitions is None and not arguments.config and not arguments.delete_config:
        raise UsageError("nothing to alter; specify --partitions, --config or --delete-config")
    changes: dict[str, str | None] = {**dict(arguments.config), **dict.fromkeys(arguments.delete_config)}
    with writing(arguments) as cluster:
        topics = [topic_of(cluster, name, arguments.dir) for name in arguments.topics]
        for topic in topics:
            if changes:
                topic.alter_config(changes)
            if arguments.partitions is not None:
                topic.add_partitions(arguments.partitions)
            if not terminal.json and not terminal.quiet:
                terminal.line(f"altered topic {topic.name}")
        if terminal.json:
            with backend_of(cluster).together():
                terminal.document([_description(topic, arguments) for topic in topics])
    return 0
