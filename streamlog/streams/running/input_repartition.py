"""Repartition an input that the program itself does not repartition, by inserting a step after its source.

    source --> steps        becomes        source --> | move | --> steps

A table after such a step can no longer be restored from its source topic, so it gets a changelog. The
inserted step is not part of store signatures. It depends on a cluster's records, so it can be removed again.
"""

from collections import Counter
from typing import Final
lazy from collections.abc import Mapping

from streamlog.streams.rows.topology import Node, RepartitionNode, Topology
from streamlog.streams.steps.repartition import repartition_node
lazy from streamlog.streams.running.runnable import RunnableProgram

TABLE: Final = "table"
"""The kind of the node that `app.table` adds after its source."""


def input_move_names(topology: Topology) -> dict[Node, str]:
    """Return the name that each source's inserted step has, or would have."""
    tables = {}
    for node in topology.nodes:
        if node.kind == TABLE and node.store is not None:
            (parent,) = node.parents
            tables[parent.parents[0] if isinstance(parent, RepartitionNode) else parent] = node.store.name
    names = {}
    seen: Counter[str] = Counter()
    for node in topology.nodes:
        if node.topic is not None:
            name = f"{tables[node]}-table-input" if node in tables else f"{node.topic}-input"
            seen[name] += 1
            names[node] = name if seen[name] == 1 else f"{name}-{seen[name]}"
    return names


def set_input_moves(program: RunnableProgram, partitions: Mapping[str, int]) -> None:
    """Repartition exactly the given inputs.

    Args:
        partitions: The partition count of each step to insert, by its name in `input_move_names`.
    """
    topology = program.topology
    kept = set()  # a running engine refers to these
    for move in [node for node in topology.nodes if isinstance(node, RepartitionNode) and node.is_automatic]:
        (source,) = move.parents
        is_only_reader = all(node is move or source not in node.parents for node in topology.nodes)
        if is_only_reader and partitions.get(move.name) == move.asked_partitions:
            kept.add(source)
        else:
            topology.nodes.remove(move)
            _reconnect(topology, move, source)
    for source, name in input_move_names(topology).items():
        if name in partitions and source not in kept:
            stream = program.stream(source, program.format(None, "key"), source.format)
            inserted = repartition_node(stream, partitions[name], name)
            inserted.is_automatic = True
            topology.name_move(inserted)
            _reconnect(topology, source, inserted)
            topology.nodes.insert(topology.nodes.index(source) + 1, inserted)
    topology.choose_table_logs()


def _reconnect(topology: Topology, old: Node, new: Node) -> None:
    """Make the children of one node the children of another."""
    for node in topology.nodes:
        if old in node.parents:
            node.parents = tuple(new if parent is old else parent for parent in node.parents)
