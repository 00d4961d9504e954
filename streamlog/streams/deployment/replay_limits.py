"""Find out which stores a rebuild includes, and whether their input and steps can give the same results again."""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

from streamlog import pitfalls
from streamlog.client.declarations.expired_rows import row_retention_ms
from streamlog.client.reading.compacted_offsets import is_compacted_after
from streamlog.client.services.derived_topics import is_compacted
from streamlog.client.services.internals import is_remote
from streamlog.errors import StreamlogError
from streamlog.record import TopicPartition
from streamlog.streams.deployment.code_digests import is_user_function
from streamlog.streams.deployment.comparison import Facts, known_manifest
from streamlog.streams.deployment.publishing import result_keys
from streamlog.streams.deployment.survey import count_records, read_committed
from streamlog.streams.rows.topology import (
    CLOCK,
    EVERY,
    Node,
    RepartitionNode,
    children_of,
    reached,
    topics_of,
    upstream_of,
)
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.deployment.parts import Parts


class Obstacle(NamedTuple):
    """A reason why a rebuild would not give what has been computed so far."""

    reason: str
    topic: str | None = None
    """The input that is incomplete. Once that is accepted, the rebuild uses the records that remain."""

    @property
    def advice(self) -> str:
        if self.topic is None:
            return (
                "Give the store another name and accept that it starts empty, "
                "or start over with app.reset(), from the input that remains"
            )
        return (
            f"To rebuild it from the remaining records, first call app.accept({self.topic!r}) (streamlog streams "
            f"accept PROGRAM {self.topic})"
        )


def rebuilt_together(parts: Parts, store: str) -> list[str]:
    """Return a store, the stores after it, and the tables that they follow, transitively."""
    names = {store}
    left = [store]
    while left:
        name = left.pop()
        later = [other for other, part in parts.stores.items() if name in part.upstream]
        new = parts.stores.keys() & {*later, *parts.tables[name]} - names
        names |= new
        left += new
    return sorted(names)


def find_obstacle(
    program: ProgramBuilder, cluster: Cluster, parts: Parts, facts: Facts, nodes: set[Node]
) -> Obstacle | None:
    """Return the first obstacle to running some steps again."""
    for node in program.topology.nodes:
        changes_state = node.kind == EVERY and not nodes.isdisjoint(node.parents)
        if changes_state or (node in nodes and (node.kind in (EVERY, CLOCK) or node.idle_ms)):
            return Obstacle(f"the effects of {node!r} cannot be repeated")
    return next(missing_input(program, cluster, parts, facts, nodes), None)


def repeated_function(program: ProgramBuilder, nodes: set[Node]) -> str | None:
    """Describe a function of the user that a rebuild with some steps would call again, if there is one."""
    for node in (node for node in program.topology.nodes if node in nodes and node.kind != "peek"):
        if any(map(is_user_function, node.functions)):
            return f"the function in {node!r:.100} would run again"
        if node.kind in ("join", "left_join") and len(node.parents) == 1:
            return f"{node!r:.100} would see the current rows of its global table"
    return "on_error could be called again" if callable(program.options.on_error) else None


def missing_input(
    program: ProgramBuilder, cluster: Cluster, parts: Parts, facts: Facts, nodes: set[Node]
) -> Iterator[Obstacle]:
    """Yield the inputs of some steps that have lost records which they have processed."""
    inputs = known_manifest(parts, facts).inputs
    for source in (node for node in program.topology.nodes if node in nodes and node.topic is not None):
        topic = str(source.topic)
        known = inputs.get(topic)
        firsts = facts.topics[topic].first_offsets
        if known is None or (known.is_complete and not facts.offsets_of((topic,))):
            continue
        deleted = sum(
            max(0, first - known.first_offsets.get(number, 0)) for number, first in enumerate(firsts)
        )
        needs_history = (
            _query_needs_history(program, source, nodes)
            if program.hooks.converts_streams_to_tables
            else _needs_history(source, nodes, parts)
        )
        if not known.is_complete or known.topic_id != facts.topics[topic].topic_id:
            yield Obstacle(f"it has results from records that {topic!r} no longer has", topic)
        elif deleted and (needs_history or is_remote(cluster) or row_retention_ms(cluster, topic) is None):
            # A directory's cleaner retracts the expired rows of a described table, so no result needs them.
            yield Obstacle(f"up to {deleted:,} of the records of {topic!r} have been deleted", topic)
        elif needs_history and not known.may_be_compacted and _has_holes(cluster, topic):
            yield Obstacle(
                f"compaction may have removed records of {topic!r} that it was computed from", topic
            )


def warn_of_compacted_streams(program: ProgramBuilder, cluster: Cluster, facts: Facts) -> None:
    """Warn if compaction has removed records of a stream since the application last ran."""
    nodes = program.topology.nodes
    manifest = facts.recorded.manifest
    children = children_of(nodes)
    streams = {node.topic for node in nodes if node.topic and not _only_tables(node, children)}
    accepted = {
        topic for topic, known in (manifest.inputs if manifest else {}).items() if known.may_be_compacted
    }
    for topic in sorted((streams - accepted - program.table_topics) & {tp.topic for tp in facts.committed}):
        if not is_compacted(cluster, topic):
            continue
        partitions = [partition.topic_partition for partition in cluster.topic(topic)]
        with suppress(StreamlogError):  # the run itself waits for a leader, and reports corrupt records
            if any(is_compacted_after(cluster, tp, facts.committed.get(tp, 0)) for tp in partitions):
                message = "compaction has removed records that it had not read, so its results lack them"
                remedy = (
                    'Keep them for longer than the longest pause, as with `alter_config(min_compaction_lag_ms="7d")`, '
                    f"read the topic as a table, or call `app.accept({topic!r})`"
                )
                subject = f"{program.subject}, topic {topic!r}"
                pitfalls.warn("records-missed", subject, message, count=0, remedy=remedy)


def has_lost_rows(program: ProgramBuilder, store: str) -> bool:
    """Return whether compaction may have removed a row of a query's table in favor of a record that is unread."""
    cluster = program.cluster
    (topic,) = topics_of(upstream_of([program.topology.stores[store][1]]))
    committed = cluster.consumer_group(program.name).offsets()
    keys = {key for part in read_committed(cluster, topic, committed, ("key",)) for key in part.keys or ()}
    if not keys or not _has_holes(cluster, topic):
        return False
    if store in program.table_stores:  # it has the topic's keys, which show the rows that are new
        keys &= result_keys(cluster, program.name, [store])
    for part in read_committed(cluster, topic, {}, ("key",)):
        count = bisect_left(part.offsets, committed.get(TopicPartition(topic, part.partition), 0))
        keys.difference_update((part.keys or [])[:count])
    return bool(keys)


def _has_holes(cluster: Cluster, topic: str) -> bool:
    """Return whether compaction may have removed records of a topic."""
    if not is_compacted(cluster, topic):
        return False
    if not is_remote(cluster):
        return any(is_compacted_after(cluster, part.topic_partition, 0) for part in cluster.topic(topic))
    # Kafka's clients cannot tell a transaction marker from a removed record.
    offsets = sum(partition.high_watermark - partition.log_start_offset for partition in cluster.topic(topic))
    return count_records(cluster, topic, {}) < offsets


def _query_needs_history(program: ProgramBuilder, source: Node, nodes: set[Node]) -> bool:
    """Return whether some steps of a query read an input as a stream, or look its rows up as of a record's time."""
    if source.topic in program.table_inputs:  # it has no other source, and no state
        return False
    children = children_of(nodes)
    streams = reached([source], lambda node: [child for child in children[node] if child.kind != "to_table"])
    if any(node.store or node.kind == "to" for node in streams):
        return True
    later = reached([source], children.__getitem__)
    looked_up = (parent for node in later for parent in node.parents if parent not in node.time_parents)
    return not later.isdisjoint(looked_up)


def _needs_history(source: Node, nodes: set[Node], parts: Parts) -> bool:
    """Return whether a store needs more of an input than the latest record of each key.

    That is so for a stream, and for a table that is looked up by a stream or read as a stream of its changes.
    """
    children = children_of(nodes)
    later = reached([source], children.__getitem__)
    tables = {node.store.name for node in later if node.store and node.is_table}
    return not _only_tables(source, children) or any(
        node.store.name in parts.stores
        and tables.intersection(parts.stores[node.store.name].upstream)
        and tables.isdisjoint(parts.tables[node.store.name])
        for node in later
        if node.store
    )


def _only_tables(node: Node, children: Mapping[Node, list[Node]]) -> bool:
    """Return whether a node's records lead only to tables, which need just the latest record of each key."""
    return all(
        child.kind in ("table", "to_table")
        or (isinstance(child, RepartitionNode) and _only_tables(child, children))
        for child in children[node]
    )
