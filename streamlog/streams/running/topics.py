"""Create and check an application's topics: repartition topics, changelogs, outputs and dead letters.

All of them are replicated like the application's inputs (see `client.services.derived_topics`), keep the
timestamps of their records, and have no retention time. A result has the timestamp of the records that it was
computed from, so a retention time would delete the results of old records immediately.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from streamlog.client.declarations.descriptions import describe_output, store_output_types
from streamlog.client.services.derived_topics import COMPACTED, EVENT_TIME, DerivedTopics
from streamlog.errors import TopologyChangedError
from streamlog.errors.wording import plural
from streamlog.record import TopicPartition
from streamlog.runtime import INFO, WARNING, Logger
from streamlog.streams.rows.formats import Format, written_format
from streamlog.streams.rows.output_limits import accept_event_times
from streamlog.streams.rows.topology import (
    RepartitionNode,
    Subtopology,
    changelog_topic,
    origins_of,
    repartition_topic,
    stores_topic,
)
from streamlog.streams.steps.output_fields import read_described_fields
from streamlog.values.descriptions import Description
from streamlog.values.output_types import common_types
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram

OUTPUT: Final = {**EVENT_TIME, "cleanup.policy": "delete", "retention.ms": "-1"}
REPARTITION: Final = {**OUTPUT, "retention.bytes": "-1"}
CHANGELOG: Final = {**EVENT_TIME, **COMPACTED, "retention.ms": "-1"}
WINDOWED_CHANGELOG: Final = {**REPARTITION, "cleanup.policy": "compact,delete"}
"""The "delete" policy allows the application to delete the records of expired windows."""


def input_topics(program: RunnableProgram) -> list[str]:
    """Return the topics that an application reads, other than its internal topics."""
    return list(dict.fromkeys([*program.topology.inputs, *(table.topic for table in program.global_tables)]))


def input_formats(program: RunnableProgram) -> dict[str, Format]:
    """Return the format in which to write test values to each input topic."""
    formats = {
        node.topic: written_format() if node.format is None or node.format.name == "bytes" else node.format
        for node in program.topology.nodes
        if node.topic is not None
    }
    return formats | {table.topic: table.spec.format for table in program.global_tables}


def input_key_formats(program: RunnableProgram) -> dict[str, Format]:
    """Return the format in which to write test keys to each input topic for which one is known."""
    inputs = [(node.topic, node.key_format) for node in program.topology.nodes]
    inputs += [(table.topic, table.spec.key_format) for table in program.global_tables]
    implied = {topic: format.joined for topic, format in inputs if topic and format and format.joined}
    return implied | {
        topic: format for topic, format in inputs if topic and format and format.name != "bytes"
    }


def all_partitions(cluster: Cluster, topics: Iterable[str]) -> list[TopicPartition]:
    """Return the current partitions of some topics."""
    return [partition.topic_partition for topic in topics for partition in cluster.topic(topic)]


def partition_counts(program: RunnableProgram, cluster: Cluster) -> dict[str, int]:
    """Return the partition count of each input, and of each repartition topic that has one already.

    A repartition topic that does not exist yet has that of the changelog after it, as after a store was renamed.
    """
    existing = set(cluster.topics)
    counts = {topic: len(cluster.topic(topic)) for topic in input_topics(program)}
    for node in program.topology.nodes:
        if (
            isinstance(node, RepartitionNode)
            and (topic := repartition_topic(program.name, node.name)) in existing
        ):
            counts[topic] = len(cluster.topic(topic))
    for name, (_, node) in program.topology.stores.items():
        if (changelog := changelog_topic(program.name, name)) in existing:
            for move in (origin for origin in origins_of(node) if isinstance(origin, RepartitionNode)):
                # Between single partitions, a repartitioning needs no topic, so a missing one says nothing.
                if any(counts.get(str(origin.topic), 1) > 1 for origin in origins_of(move.parents[0])):
                    counts.setdefault(
                        repartition_topic(program.name, move.name), len(cluster.topic(changelog))
                    )
    return counts


def make_topics(program: RunnableProgram, cluster: Cluster, plans: list[Subtopology]) -> None:
    """Create the missing topics, and check the settings of the internal ones.

    Raises:
        TopologyChangedError: An internal topic has a different number of partitions than the plan requires.
        TopicAuthorizationError: A topic is missing, and the user may not create it.
    """
    internal = _internal_topics(program, plans)
    existing = set(cluster.topics)
    for topic, (count, _) in internal.items():
        if topic in existing and len(cluster.topic(topic)) != count:
            advice = "; call app.reset() to recompute all state, or give the application another name"
            if program.hooks.reset_advice is not None:
                advice = f". {program.hooks.reset_advice}"
            raise TopologyChangedError(
                f"{program.subject} now needs {plural(count, 'partition')}, but {topic!r} has "
                f"{len(cluster.topic(topic))}, so keys would be separated from their state{advice}"
            )
    if internal or stores_topic(program.name) in existing:
        internal[stores_topic(program.name)] = (1, COMPACTED)
    widest = max(plan.partitions for plan in plans)
    outputs = {topic: (count or widest, OUTPUT) for topic, count in program.outputs.items()}
    missing = {topic: wanted for topic, wanted in (internal | outputs).items() if topic not in existing}
    topics = DerivedTopics(cluster, input_topics(program))
    if topics.unreadable_inputs:
        Logger("streamlog.streams").log(
            WARNING if missing else INFO,
            "application %r lacks the optional DescribeConfigs permission on %s, so it does not inherit "
            "min.insync.replicas and max.message.bytes from these inputs, does not check their retention, "
            "and restores their tables without checkpoints",
            program.name,
            ", ".join(map(repr, topics.unreadable_inputs)),
        )
    for topic, (count, config) in missing.items():
        topics.create(
            topic, count, topics.for_letters(config) if topic == program.options.dead_letters else config
        )
    for topic, (_, config) in internal.items():
        topics.check(topic, config)
    for topic in outputs.keys() & existing:
        accept_event_times(cluster, topic)
    is_application = program.hooks.kind == "application"
    read_described_fields(cluster, program.topology.nodes, uses_catalogue=is_application)
    for topic in outputs if is_application else ():  # SQL describes its own
        sinks = program.output_descriptions.get(topic, [])  # the keys of two sinks may collide
        description = replace(sinks[0] if len(sinks) == 1 else Description(), source=program.subject)
        describe_output(cluster, topic, description, is_created=topic in missing)
        types = [find_types(cluster) for find_types in program.output_types.get(topic, [])]
        store_output_types(cluster, topic, program.name, common_types(types), is_start=True)


def widen_repartition(program: RunnableProgram, cluster: Cluster, topic: str) -> bool:
    """Let a repartition topic take what any input or output may hold. Return whether that has raised its limit."""
    if topic not in [repartition_topic(program.name, name) for name in program.topology.move_names]:
        return False
    outputs = (program.outputs.keys() - {program.options.dead_letters}).intersection(cluster.topics)
    return DerivedTopics(cluster, [*input_topics(program), *outputs]).raise_size_limit(topic)


def make_computed_outputs(
    program: RunnableProgram, cluster: Cluster, plans: list[Subtopology], names: set[str]
) -> None:
    """Create the missing topics among those that `to(function)` has chosen."""
    if missing := sorted(names.difference(cluster.topics)):
        topics = DerivedTopics(cluster, input_topics(program))
        for topic in missing:
            topics.create(topic, max(plan.partitions for plan in plans), OUTPUT)


def _internal_topics(
    program: RunnableProgram, plans: list[Subtopology]
) -> dict[str, tuple[int, dict[str, str]]]:
    """Return the partition count and the options of each repartition topic and changelog."""
    topics = {}
    for plan in plans:
        for move, topic in plan.sends.items():
            topics[topic] = (move.partitions or plan.partitions, REPARTITION)
        for node in plan.nodes:
            if node.store is not None and node.store.source_topic is None:
                config = CHANGELOG if node.store.keep_ms is None else WINDOWED_CHANGELOG
                topics[program.log_topic(node.store)] = (plan.partitions, config)
    return topics
