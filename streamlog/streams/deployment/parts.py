"""The parts of a planned program that outlive a run: its inputs, stores and repartition topics."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from streamlog.streams.deployment.manifest import StorePart
from streamlog.streams.rows.topology import (
    OLDS,
    Node,
    RepartitionNode,
    Subtopology,
    reached,
    topics_of,
    upstream_of,
)
from streamlog.streams.tasks.store_signatures import meanings_of

if TYPE_CHECKING:
    from streamlog.streams.program import Program


class Parts(NamedTuple):
    """The parts of one version of a program.

    Attributes:
        inputs: The topics that its group reads.
        stores: The stores that have a changelog.
        partitions: The partition count of each of those.
        moves: The definition of each repartition topic.
        move_partitions: The partition count of each of those.
        tables: For each store, the tables whose old rows it retracts or whose rows it mirrors.
        table_topics: The topic of each `app.table`, by store name.
        mirrored: The same for all stores that have the keys of a table's topic, including those of SQL.
        keyed: The inputs whose partitioning decides which task holds the state of a key.
        shared: The stores after each repartition topic that several steps wrote to in earlier releases.
    """

    inputs: frozenset[str]
    stores: dict[str, StorePart]
    partitions: dict[str, int]
    moves: dict[str, str]
    move_partitions: dict[str, int]
    tables: dict[str, frozenset[str]]
    table_topics: dict[str, str]
    mirrored: dict[str, str]
    keyed: frozenset[str]
    shared: dict[str, list[str]]

    @property
    def has_state(self) -> bool:
        """Whether the program needs a manifest."""
        return bool(self.stores or self.moves)


def parts_of(program: Program, plans: list[Subtopology]) -> Parts:
    """Describe a program whose topology has been planned."""
    topology, signatures = program.topology, meanings_of(program)
    logged = {name: topology.stores[name] for name in signatures}
    stores = {
        name: StorePart(
            signatures[name],
            _arguments(node, topology.nodes),
            f"{node.kind} {spec.format.name}",
            name.startswith(tuple(topology.generated_names)),
            tuple(sorted(topics_of(reached([node], lambda step: step.time_parents)))),
            tuple(sorted(step.store.name for step in upstream_of(node.parents) if step.store is not None)),
        )
        for name, (spec, node) in logged.items()
    }
    sends = {move: topic for plan in plans for move, topic in plan.sends.items()}
    table_topics = {name: spec.table_topic for name, (spec, _) in topology.stores.items() if spec.table_topic}
    with_stores = [node for _, node in topology.stores.values()]
    unmoved = reached(with_stores, lambda node: () if isinstance(node, RepartitionNode) else node.parents)
    return Parts(
        inputs=frozenset(topology.inputs),
        stores=stores,
        partitions={node.store.name: plan.partitions for plan in plans for node in plan.nodes if node.store},
        moves={topic: f"{move.meaning} {_arguments(move, topology.nodes)}" for move, topic in sends.items()},
        move_partitions={topic: move.partitions for move, topic in sends.items()},
        tables={name: tables_of(node) for name, (_, node) in logged.items()},
        table_topics=table_topics,
        mirrored=program.table_stores | table_topics,
        keyed=frozenset(topics_of(unmoved)),
        shared={
            topic: [
                name for name, (_, node) in logged.items() if upstream_of([node]) & {move, *move.namesakes}
            ]
            for move, topic in sends.items()
            if move.namesakes
        },
    )


def tables_of(node: Node) -> frozenset[str]:
    """Return the nearest tables that a store must agree with, because it follows their changes."""
    found, left = set(), [(node, False)]
    while left:
        step, follows = left.pop()
        follows = follows or OLDS in step.asks or step.kind == "kept" or (step.meets and step.is_table)
        for parent in step.time_parents:
            if parent.store is None or not parent.is_table:
                left.append((parent, follows))
            elif follows:
                found.add(parent.store.name)
    return frozenset(found)


def _arguments(last: Node, nodes: list[Node]) -> str:
    before = {node for node in upstream_of([last]) if not getattr(node, "is_automatic", False)}
    return "; ".join(sorted(node.arguments for node in nodes if node in before and node.arguments))


def definitions_of(program: Program) -> dict[str, tuple[str, str]]:
    """Return what the check before a start compares for each store that has a changelog."""
    topology = program.topology
    return {
        name: (signature, _arguments(topology.stores[name][1], topology.nodes))
        for name, signature in meanings_of(program).items()
    }
