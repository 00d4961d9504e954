"""Resets a whole application, or recomputes one store after the program has changed.

    app.reset()          deletes offsets, state and repartition topics; the next run reads from the beginning
    app.reset("store")   runs the steps that lead to the store again, under another application name and
                         without output, up to the application's committed offsets

While a store is being recomputed, its signature marks it as unfinished, so that an interrupted reset is not
mistaken for a complete one.

Not implemented: timers (`app.every`) that change the store of a `process` step do not fire again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from copy import copy
from typing import TYPE_CHECKING, Any

import msgspec

from streamlog.errors import ConfigError, GroupIdNotFoundError, IllegalStateError
from streamlog.record import TopicPartition
from streamlog.streams.rows.topology import (
    Node,
    RepartitionNode,
    Subtopology,
    Topology,
    changelog_topic,
    repartition_topic,
    stores_topic,
)
from streamlog.streams.running.copartitioning import Copartitioning, restore_input_moves
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.main_loop import run
from streamlog.streams.tasks.checkpoint import Checkpoints
from streamlog.streams.tasks.store_signatures import UNFINISHED, meanings_of, note_meanings, recorded

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.program import Program


def reset(program: Program, store: str | None) -> None:
    """Implement `app.reset()` and `app.reset("store")`."""
    cluster = program.cluster
    group = cluster.consumer_group(program.name)
    if program.engine is not None or group.members():
        raise IllegalStateError(f"application {program.name!r} is running; stop it before you reset it")
    restore_input_moves(program, cluster)
    if store is None:
        stores = {*recorded(cluster, program.name), *meanings_of(program)}
        note_meanings(cluster, program.name, dict.fromkeys(stores, UNFINISHED))
        _delete(program, cluster, stores)
        checkpoints = Checkpoints(program, cluster)
        checkpoints.clear()
        checkpoints.close()
        return
    if store not in meanings_of(program):
        known = ", ".join(sorted(meanings_of(program))) or "none"
        raise ConfigError(
            f"cannot reset {store!r}: the application computes no such store; its stores are: {known}",
            option="store",
            value=store,
            allowed=known,
        )
    _recompute(program, cluster, store, group.offsets())


def _recompute(
    program: Program, cluster: Cluster, store: str, committed: Mapping[TopicPartition, int]
) -> None:
    copartitioning = Copartitioning(program, cluster)
    copartitioning.share_with(f"{program.name}-reset")
    node = program.topology.stores[store][1]
    part = PartialTopology(program, cluster, node)
    passed = _pending_repartitioned(program, cluster, part, node, committed)
    note_meanings(cluster, program.name, {store: UNFINISHED})
    changelog = changelog_topic(program.name, store)
    if changelog in cluster.topics:
        cluster.delete_topic(changelog)
    again: Any = copy(program)
    again.name, again.topology, again.outputs = f"{program.name}-reset", part, {}
    again.changelog = lambda name: changelog if name == store else program.__class__.changelog(again, name)
    if program.dead_letters is not None:
        again.on_error, again.dead_letters = "skip", None
    _delete(again, cluster, part.stores)  # left over from an interrupted reset
    again.engine = engine = ReplayEngine(again, cluster, committed, copartitioning)
    run(again, stop_at_end=True)
    if engine.stopping:
        raise KeyboardInterrupt(f"store {store!r} is incomplete; reset it again")
    if passed:
        cluster.consumer_group(program.name).reset_offsets(passed)
    note_meanings(cluster, program.name, {store: meanings_of(program)[store]})
    _delete(again, cluster, part.stores.keys() - {store})


class PartialTopology(Topology):
    """The steps that lead to a store, with the same partitioning as in the whole program."""

    def __init__(self, program: Program, cluster: Cluster, last: Node) -> None:
        super().__init__()
        self._whole = program.topology
        before = reached([last], lambda node: node.parents)
        self.nodes = [node for node in self._whole.nodes if node in before]
        self.stores = {name: found for name, found in self._whole.stores.items() if found[1] in before}
        topics = set(cluster.topics)
        self._partitions = {
            node.topic: len(cluster.topic(node.topic)) for node in self._whole.nodes if node.topic in topics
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

    def __init__(
        self,
        program: Program,
        cluster: Cluster,
        until: Mapping[TopicPartition, int],
        copartitioning: Copartitioning,
    ) -> None:
        super().__init__(program, cluster, until, copartitioning)
        self._checkpoints.switch_off()

    def _send(self, producer: Any) -> None:
        for task in self.tasks.values():
            moves = set(task.plan.sends.values())
            task.sends = [send for send in task.sends if send.topic in moves]
        super()._send(producer)


def reached(nodes: Iterable[Node], following: Callable[[Node], Iterable[Node]]) -> set[Node]:
    """Return some nodes, and all nodes that `following` leads to from them."""
    found: set[Node] = set()
    left = list(nodes)
    while left:
        node = left.pop()
        if node not in found:
            found.add(node)
            left += following(node)
    return found


def _pending_repartitioned(
    program: Program,
    cluster: Cluster,
    part: PartialTopology,
    last: Node,
    committed: Mapping[TopicPartition, int],
) -> dict[TopicPartition, int]:
    """Return the end offsets of unprocessed records in the repartition topics before a store.

    The recomputed store includes those records, so the application must skip them. Raise IllegalStateError if
    other steps still need them.
    """

    def children(node: Node) -> list[Node]:
        return [other for other in program.topology.nodes if node in other.parents]

    passed: dict[TopicPartition, int] = {}
    for move in part.nodes:
        topic = repartition_topic(program.name, move.name) if isinstance(move, RepartitionNode) else ""
        if topic not in cluster.topics:
            continue
        waiting = {
            TopicPartition(topic, partition.number): partition.high_watermark
            for partition in cluster.topic(topic)
            if partition.high_watermark > committed.get(TopicPartition(topic, partition.number), 0)
        }
        others = reached([move], children) - set(part.nodes) - reached([last], children)
        if waiting and others:
            raise IllegalStateError(
                f"{next(iter(others))!r} also needs the unprocessed records in {topic!r}; remove the step "
                f"{last!r} from the program, run it once with stop_at_end=True, and then reset the store"
            )
        passed |= waiting
    return passed


def _delete(program: Program, cluster: Cluster, stores: Iterable[str]) -> None:
    """Delete an application's offsets, and then its internal topics."""
    group = cluster.consumer_group(program.name)
    moves = {repartition_topic(program.name, name) for name in program.topology.move_names}
    moves |= {
        tp.topic
        for tp in group.offsets()
        if tp.topic.startswith(f"{program.name}-") and tp.topic.endswith("-repartition")
    }
    try:
        group.delete()
    except GroupIdNotFoundError:
        pass
    changelogs = {changelog_topic(program.name, store) for store in stores}
    there = set(cluster.topics)
    for topic in [*sorted(there & (moves | changelogs)), stores_topic(program.name)]:
        if topic in there:
            cluster.delete_topic(topic)
