"""The parts of a planned program that outlive a run: its inputs, stores and repartition topics."""

import re
from collections import Counter
from collections.abc import Callable, Collection
from typing import NamedTuple

from streamlog.streams.deployment.code_digests import checksum, digest_of
from streamlog.streams.deployment.manifest import OutputPart, StorePart
from streamlog.streams.rows.expressions import ColumnFunction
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
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.hooks import Hooks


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
        outputs: The sinks that write the rows of a table.
        sources: For each store, the topics that its task reads.
        own_arguments: For each store, the arguments of its own step.
        widths: For each aggregation, the number of its aggregates.
        retracting: The aggregations of tables.
        partial_moves: The repartition topic of each aggregation that has one.
        window_sizes: For each store whose `keep` counts from the end of a window, the size of its windows.
        hooks: The program's rules.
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
    outputs: dict[str, OutputPart]
    sources: dict[str, frozenset[str]]
    own_arguments: dict[str, str]
    widths: dict[str, int]
    retracting: frozenset[str]
    partial_moves: dict[str, str]
    window_sizes: dict[str, int]
    hooks: "Hooks"

    @property
    def has_state(self) -> bool:
        """Whether the program needs a manifest."""
        return bool(self.stores or self.moves)


def parts_of(program: ProgramBuilder, plans: list[Subtopology]) -> Parts:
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
            code=_code(program, _steps_before(node, lambda step: True))
            if program.hooks.compares_step_functions
            else {},
            is_lasting=spec.is_lasting,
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
        outputs=_outputs(program, stores),
        sources={
            node.store.name: frozenset(plan.sources) for plan in plans for node in plan.nodes if node.store
        },
        own_arguments={name: node.arguments for name, (_, node) in logged.items()},
        widths={name: len(aggregates.parts) for name, aggregates in program.aggregates.items()},
        retracting=frozenset(name for name, aggregates in program.aggregates.items() if aggregates.is_table),
        partial_moves={
            name: topic
            for name in program.aggregates
            for move, topic in sends.items()
            if move in topology.stores[name][1].parents
        },
        window_sizes={
            name: spec.windows.size_ms
            for name, (spec, _) in logged.items()
            if spec.windows and program.hooks.keeps_from_window_end and not spec.windows.merges
        },
        hooks=program.hooks,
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


def _steps_before(node: Node, is_included: Callable[[Node], bool]) -> list[Node]:
    """Return a step and those before it, in an order that does not depend on the order of their declarations."""
    steps: dict[Node, None] = {}
    left = [node]
    while left:
        step = left.pop()
        if step not in steps and is_included(step):
            steps[step] = None
            left += step.parents
    return list(steps)


def _code(program: ProgramBuilder, steps: list[Node]) -> dict[str, str]:
    """Return the digest of each function of some steps, under a name that other aggregates do not affect."""
    digests = {}
    counts: Counter[str] = Counter()
    for step in steps:
        counts[step.kind] += 1
        aggregates = program.aggregates.get(step.store.name) if step.store else None
        for number, function in enumerate(() if step.kind == "peek" else step.functions):
            label = aggregates.names[number] if aggregates and aggregates.names else number
            if digest := digest_of(function):
                digests[f"{step.kind} {counts[step.kind]} {label}"] = digest
    return digests


def tables_written_by(sink: Node) -> list[str]:
    """Return the stores whose rows a sink writes, or none if any of its records are events."""
    steps = reached([sink], lambda step: () if step.store else step.time_parents)
    origins = [step for step in steps if step.store or not step.parents]
    names = sorted(step.store.name for step in origins if step.store and step.is_table)
    return names if sink.kind == "to" and len(names) == len(origins) else []


def _outputs(program: ProgramBuilder, stores: Collection[str]) -> dict[str, OutputPart]:
    if program.hooks.owns_outputs:
        return {}
    outputs: dict[str, list[OutputPart]] = {}
    for sink in (node for node in program.topology.nodes if node.kind == "to"):
        if tables := [name for name in tables_written_by(sink) if name in stores]:
            outputs.setdefault(repr(sink), []).append(OutputPart(tables[0], output_code(program, sink)))
    # Several sinks for one topic cannot be told apart.
    return {name: some[0] for name, some in outputs.items() if len(some) == 1}


def output_code(program: ProgramBuilder, sink: Node) -> dict[str, str]:
    """Return the digests of the table steps, and of their functions, between the nearest stores and a sink."""
    steps = _steps_before(sink, lambda step: step.store is None)
    steps = [step for step in steps if step.is_table and step.kind != "final"]
    text = " ".join(f"{step.kind}({_expressions(step)})" for step in steps)
    return {"steps": checksum(text), **_code(program, steps)}


def _expressions(step: Node) -> str:
    columns = [function for function in step.functions if isinstance(function, ColumnFunction)]
    return re.sub(
        " at 0x[0-9a-f]+", "", ", ".join(column.stable_name for column in columns if column.is_pure)
    )
