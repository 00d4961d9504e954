"""Resets a whole application, or rebuilds stores after the program has changed.

    app.reset()          deletes offsets, state and repartition topics; the next run reads from the beginning
    app.reset("store")   runs the steps that lead to the store again, under another application name and
                         without output, up to the application's committed offsets

A rebuild includes every store that must agree with the named one: those after it, and the tables whose changes
they follow. It checks first that the input is complete, and replaces the old changelogs only at its end.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from copy import copy
from typing import TYPE_CHECKING, Any

import msgspec

from streamlog.client.cluster.derived_topics import readable_config
from streamlog.errors import (
    ConfigError,
    GroupIdNotFoundError,
    IllegalStateError,
    TopologyChangedError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import TopicPartition
from streamlog.streams.deployment.acceptance import accept
from streamlog.streams.deployment.changelog_swap import finish_swap, swap_changelogs
from streamlog.streams.deployment.comparison import known_manifest, retire
from streamlog.streams.deployment.findings import Kind, refusal
from streamlog.streams.deployment.lifecycle import Deployment
from streamlog.streams.deployment.manifest import (
    GROWN,
    POSITION,
    Manifest,
    Offsets,
    Swap,
    read_recorded,
    write_recorded,
)
from streamlog.streams.deployment.parts import Parts
from streamlog.streams.deployment.survey import count_records, other_owners, repartition_topics
from streamlog.streams.rows.topology import (
    CLOCK,
    EVERY,
    Node,
    RepartitionNode,
    Subtopology,
    Topology,
    changelog_topic,
    children_of,
    handed_on,
    reached,
    repartition_topic,
    stores_topic,
    topics_of,
    upstream_of,
)
from streamlog.streams.running.copartitioning import Copartitioning, restore_input_moves
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.main_loop import run
from streamlog.streams.running.planning import deployment_of
from streamlog.streams.running.run_state import RunState
from streamlog.streams.running.topics import all_partitions
from streamlog.streams.tasks.checkpoint import Checkpoints
from streamlog.streams.tasks.store_signatures import UNFINISHED, meanings_of, recorded

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.program import Program


def _check_stopped(program: Program, action: str) -> None:
    if program.run.engine is not None or program.cluster.consumer_group(program.name).members():
        raise IllegalStateError(f"application {program.name!r} is running; stop it before you {action}")


def accept_finding(program: Program, name: str, was: str | None) -> None:
    """Implement `app.accept`."""
    _check_stopped(program, "accept a change")
    accept(program.cluster, deployment_of(program, program.cluster), name, was)


def reset(program: Program, store: str | None) -> None:
    """Implement `app.reset()` and `app.reset("store")`."""
    cluster = program.cluster
    _check_stopped(program, "reset it")
    decisions = restore_input_moves(program, cluster)
    if store is None:
        _reset_all(program, cluster, [key for key in decisions.values if key.startswith(GROWN)])
        return
    if (swap := read_recorded(cluster, program.name).swap) is not None:
        finish_swap(cluster, program.name, swap)
        signature = meanings_of(program).get(store)
        if store in swap.sources and signature in (None, swap.manifest.stores[store].signature):
            return
    if store not in meanings_of(program):
        known = ", ".join(sorted(meanings_of(program))) or "none"
        raise ConfigError(
            f"cannot reset {store!r}: the application computes no such store; its stores are: {known}",
            option="store",
            value=store,
            allowed=known,
        )
    _rebuild(program, cluster, store)


def _reset_all(program: Program, cluster: Cluster, grown: list[str]) -> None:
    """Delete everything but the knowledge of which inputs have gained partitions."""
    with suppress(ConfigError, UnknownTopicOrPartitionError):  # a program that cannot run can still be reset
        grown += deployment_of(program, cluster).grown_inputs()
    manifest = read_recorded(cluster, program.name).manifest
    stores = {*recorded(cluster, program.name), *meanings_of(program)}
    if stores_topic(program.name) in cluster.topics:  # an interrupted reset must not look complete
        write_recorded(cluster, program.name, {**dict.fromkeys(stores, UNFINISHED), POSITION: None})
    _delete(program, cluster, stores, manifest.moves if manifest else ())
    write_recorded(cluster, program.name, dict.fromkeys(grown, "true"))
    checkpoints = Checkpoints(program, cluster)
    checkpoints.clear()
    checkpoints.close()


def _rebuild(program: Program, cluster: Cluster, store: str) -> None:
    deployment = deployment_of(program, cluster)
    blocking = (Kind.OWNER, Kind.PARTITIONS, Kind.POSITION, Kind.RECREATED)
    if findings := tuple(finding for finding in deployment.plan().findings if finding.kind in blocking):
        raise refusal(program, findings)
    deployment.restore_offsets()
    committed, manifest = deployment.facts.committed, known_manifest(deployment.parts, deployment.facts)
    names, joined = _rebuilt_with_new_inputs(program, deployment, manifest, store)
    ends = _end_offsets(cluster, joined)
    lasts = [program.topology.stores[name][1] for name in names]
    _check_replayable(program, deployment, manifest, store, upstream_of(lasts))
    again = copy(program)
    again.name, again.run = f"{program.name}-reset", RunState()
    if read_recorded(cluster, again.name).manifest is not None:
        raise IllegalStateError(f"a rebuild needs the name {again.name!r}, which another application has")
    copartitioning = Copartitioning(program, cluster)
    copartitioning.share_with(again.name)
    part = PartialTopology(program, cluster, lasts)
    skipped = _pending_repartitioned(program, cluster, part, lasts, committed)
    for tp, end in ends.items():
        skipped.setdefault(tp.topic, {})[tp.partition] = end
    again.topology, again.outputs = part, {}
    if program.options.dead_letters is not None:
        again.options = msgspec.structs.replace(program.options, on_error="skip", dead_letters=None)
    _delete(again, cluster, part.stores)  # left over from an interrupted reset
    with _without_peeks(part):
        again.run.engine = engine = ReplayEngine(again, cluster, {**committed, **ends}, copartitioning)
        run(again, stop_at_end=True)
    if engine.stopping:
        raise KeyboardInterrupt(f"the rebuild of store {store!r} was stopped, and has changed nothing")
    _check_stopped(program, "reset it")
    if cluster.consumer_group(program.name).offsets() != committed:
        raise IllegalStateError(f"application {program.name!r} ran during the rebuild; reset {store!r} again")
    sources = {name: changelog_topic(again.name, name) for name in names}
    swap_changelogs(cluster, program.name, Swap(sources, _with_rebuilt(manifest, deployment, names), skipped))
    _delete(again, cluster, part.stores)


def _rebuilt_with_new_inputs(
    program: Program, deployment: Deployment, manifest: Manifest, store: str
) -> tuple[list[str], set[str]]:
    """Return the stores to rebuild, and the new inputs that they join with records that were read before.

    Those inputs are read to their ends, so all other stores that read them are rebuilt too.
    """
    parts, stores = deployment.parts, program.topology.stores
    new = parts.inputs - manifest.inputs.keys() if deployment.facts.committed else set()
    names = {store}
    while True:
        names = {name for first in names for name in _rebuilt_together(parts, first)}
        joins = [node for node in upstream_of(stores[name][1] for name in names) if node.meets]
        joined = set(topics_of(upstream_of(joins))) & new
        readers = {name for name in parts.stores if joined.intersection(parts.stores[name].inputs)}
        if readers <= names:
            return sorted(names), joined
        names |= readers


def _end_offsets(cluster: Cluster, topics: set[str]) -> dict[TopicPartition, int]:
    if not topics:
        return {}
    with cluster.consumer(isolation_level="read_committed") as reader:
        return reader.end_offsets(all_partitions(cluster, topics))


def _rebuilt_together(parts: Parts, store: str) -> list[str]:
    """Return a store, the stores after it, and the tables that they follow, transitively."""
    names, left = {store}, [store]
    while left:
        name = left.pop()
        later = [other for other, part in parts.stores.items() if name in part.upstream]
        new = parts.stores.keys() & {*later, *parts.tables[name]} - names
        names |= new
        left += new
    return sorted(names)


def _with_rebuilt(manifest: Manifest, deployment: Deployment, names: list[str]) -> Manifest:
    """Return the manifest after a rebuild. Stores of other versions that follow a rebuilt one cannot resume."""
    parts, facts = deployment.parts, deployment.facts
    stores = {
        name: retire(store, None) if name not in parts.stores and set(store.upstream) & set(names) else store
        for name, store in manifest.stores.items()
    }
    inputs = {topic: facts.topics[topic].as_input() for topic in parts.inputs} | manifest.inputs
    return msgspec.structs.replace(
        manifest, inputs=inputs, stores=stores | {name: parts.stores[name] for name in names}
    )


def _check_replayable(
    program: Program, deployment: Deployment, manifest: Manifest, store: str, nodes: set[Node]
) -> None:
    """Raise TopologyChangedError if running some steps again would not give what they have computed so far."""

    def refuse(reason: str, advice: str) -> TopologyChangedError:
        return TopologyChangedError(
            f"cannot rebuild store {store!r}, because {reason}. {advice}", store=store
        )

    for node in program.topology.nodes:
        changes_state = node.kind == EVERY and not nodes.isdisjoint(node.parents)
        if changes_state or (node in nodes and (node.kind in (EVERY, CLOCK) or node.idle_ms)):
            raise refuse(
                f"the effects of {node!r} cannot be repeated",
                f"Keep its state with app.accept({store!r}), give it another name, or start over with app.reset()",
            )
    for source in (node for node in program.topology.nodes if node in nodes and node.topic is not None):
        topic = str(source.topic)
        known, firsts = manifest.inputs.get(topic), deployment.facts.topics[topic].first_offsets
        if known is None or (known.is_complete and not deployment.facts.offsets_of((topic,))):
            continue
        advice = (
            f"To rebuild it from the remaining records, first call app.accept({topic!r}) (streamlog streams accept "
            f"PROGRAM {topic})"
        )
        if not known.is_complete or known.topic_id != deployment.facts.topics[topic].topic_id:
            raise refuse(f"it has results from records that {topic!r} no longer has", advice)
        if deleted := sum(
            max(0, first - known.first_offsets.get(number, 0)) for number, first in enumerate(firsts)
        ):
            raise refuse(f"up to {deleted:,} of the records of {topic!r} have been deleted", advice)
        if (
            not known.may_be_compacted
            and _needs_history(source, nodes, deployment.parts)
            and _has_holes(program.cluster, topic)
        ):
            raise refuse(
                f"compaction may have removed records of {topic!r} that it was computed from", advice
            )


def _has_holes(cluster: Cluster, topic: str) -> bool:
    """Return whether a compacted topic has offsets without records. Transactions also leave such offsets."""
    if "compact" not in readable_config(cluster, topic).get("cleanup.policy", ""):
        return False
    offsets = sum(partition.high_watermark - partition.log_start_offset for partition in cluster.topic(topic))
    return count_records(cluster, topic, {}) < offsets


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


@contextmanager
def _without_peeks(topology: Topology) -> Iterator[None]:
    """Keep `peek` from repeating its side effects."""
    peeks = {node: node.open for node in topology.nodes if node.kind == "peek"}
    try:
        for node in peeks:
            node.open = lambda task: handed_on
        yield
    finally:
        for node, open in peeks.items():
            node.open = open


class PartialTopology(Topology):
    """The steps that lead to some stores, with the same partitioning as in the whole program."""

    def __init__(self, program: Program, cluster: Cluster, lasts: list[Node]) -> None:
        super().__init__()
        self._whole = program.topology
        before = upstream_of(lasts)
        self.nodes = [node for node in self._whole.nodes if node in before]
        self.stores = {
            name: (spec, node) for name, (spec, node) in self._whole.stores.items() if node in before
        }
        topics = set(cluster.topics)
        self._partitions = {
            topic: len(cluster.topic(topic)) for topic in topics.intersection(self._whole.inputs)
        }
        for name in self._whole.move_names:
            topic = repartition_topic(program.name, name)
            if topic in topics:
                self._partitions[repartition_topic(f"{program.name}-reset", name)] = len(cluster.topic(topic))

    def plan(self, application: str, partitions_of: Mapping[str, int]) -> list[Subtopology]:
        plans: list[Subtopology] = []
        for plan in self._whole.plan(application, {**self._partitions, **partitions_of}):
            nodes = [node for node in plan.nodes if node in self.nodes]
            sources = {
                topic: some
                for topic, all_of_them in plan.sources.items()
                if (some := [node for node in all_of_them if node in self.nodes])
            }
            sends = {move: topic for move, topic in plan.sends.items() if move in self.nodes}
            if nodes:
                plans.append(
                    msgspec.structs.replace(
                        plan, number=len(plans), nodes=nodes, sources=sources, sends=sends
                    )
                )
        return plans


class ReplayEngine(Engine):
    """An engine that reads up to the application's committed offsets and writes only to internal topics."""

    def _send(self, producer: Any) -> None:
        for task in self.tasks.values():
            moves = set(task.plan.sends.values())
            task.sends = [send for send in task.sends if send.topic in moves]
        super()._send(producer)


def _pending_repartitioned(
    program: Program,
    cluster: Cluster,
    part: PartialTopology,
    lasts: list[Node],
    committed: Mapping[TopicPartition, int],
) -> Offsets:
    """Return the end offsets of unprocessed records in the repartition topics before a store.

    The recomputed store includes those records, so the application must skip them. Raise IllegalStateError if
    other steps still need them.
    """
    children = children_of(program.topology.nodes).__getitem__
    passed: Offsets = {}
    for move in part.nodes:
        topic = repartition_topic(program.name, move.name) if isinstance(move, RepartitionNode) else ""
        if topic not in cluster.topics:
            continue
        waiting = {
            partition.number: partition.high_watermark
            for partition in cluster.topic(topic)
            if partition.high_watermark > committed.get(TopicPartition(topic, partition.number), 0)
        }
        # A sink after a rebuilt store only loses updates. Any other step would lose the records.
        later = reached([move], children)
        others = later - set(part.nodes) - reached(lasts, children)
        others |= {node for node in later if node.store and node in part.nodes} - set(lasts)
        others = {node for node in others if node.store is None or node.store.source_topic is None}
        if waiting and others and count_records(cluster, topic, committed):
            raise IllegalStateError(
                f"{next(node for node in program.topology.nodes if node in others)!r} also needs the unprocessed "
                f"records in {topic!r}; run the previous version once with stop_at_end=True, and then reset the "
                "store"
            )
        if waiting:
            passed[topic] = waiting
    return passed


def _delete(program: Program, cluster: Cluster, stores: Iterable[str], moves: Iterable[str] = ()) -> None:
    """Delete an application's offsets, and then its internal topics, except those of another application."""
    group = cluster.consumer_group(program.name)
    topics = {
        *moves,
        *(repartition_topic(program.name, name) for name in program.topology.move_names),
        *repartition_topics(program.name, group.offsets()),
        *(changelog_topic(program.name, store) for store in stores),
    }
    with suppress(GroupIdNotFoundError):
        group.delete()
    there = set(cluster.topics)
    own = (there & topics) - other_owners(cluster, program.name, there & topics).keys()
    for topic in [*sorted(own), stores_topic(program.name)]:
        if topic in there:
            cluster.delete_topic(topic)
