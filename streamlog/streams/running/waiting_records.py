"""Handle the records that wait in repartition topics when a rebuild begins, as after a stop under traffic.

The rebuilt stores get those records from the input, so the application must skip them afterwards. If other stores or
outputs of events need them too, the current program first processes them without reading more input.
"""

from collections.abc import Collection, Iterable, Mapping
from copy import copy

from msgspec.structs import replace

from streamlog.streams.deployment.comparison import known_manifest, retire, store_changes
from streamlog.streams.deployment.manifest import MANIFEST, Offsets, write_recorded
from streamlog.streams.deployment.parts import tables_written_by
from streamlog.streams.deployment.survey import count_records
from streamlog.streams.rows.topology import (
    Node,
    RepartitionNode,
    children_of,
    reached,
    repartition_topic,
    upstream_of,
)
from streamlog.streams.running.copartitioning import Copartitioning
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.main_loop import run
from streamlog.streams.running.replay import PartialTopology
from streamlog.streams.running.run_state import RunState
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import TopicPartition
lazy from streamlog.streams.deployment.lifecycle import Deployment
lazy from streamlog.streams.running.runnable import RunnableProgram


def move_topics(program: RunnableProgram, nodes: Iterable[Node]) -> list[str]:
    """Return the repartition topics of some steps."""
    return [repartition_topic(program.name, node.name) for node in nodes if isinstance(node, RepartitionNode)]


def waiting_ends(cluster: Cluster, topics: Iterable[str], committed: Mapping[TopicPartition, int]) -> Offsets:
    """Return the end offsets of the partitions that have unprocessed records, in some topics."""
    ends: Offsets = {}
    for topic in sorted(set(topics).intersection(cluster.topics)):
        for part in cluster.topic(topic):
            if part.high_watermark > committed.get(part.topic_partition, 0):
                ends.setdefault(topic, {})[part.number] = part.high_watermark
    return ends


def process_waiting(
    program: RunnableProgram, deployment: Deployment, rebuilt: Collection[Node], published: Collection[Node]
) -> bool:
    """Process the waiting records if the rebuild of some stores would take them from other steps.

    Return whether anything was run.
    """
    cluster, nodes, committed = program.cluster, program.topology.nodes, deployment.facts.committed
    children = children_of(nodes).__getitem__
    existing = set(cluster.topics)
    waiting = [
        node
        for node in upstream_of([*rebuilt, *published])
        for topic in move_topics(program, [node])
        if topic in existing and count_records(cluster, topic, committed)
    ]
    # The output of a rebuilt table only loses updates.
    after = reached(rebuilt, children)
    needing = [
        node
        for node in reached(waiting, children).difference(rebuilt, published)
        if (node.store.source_topic is None if node.store else not children(node))
        and not (node in after and tables_written_by(node))
    ]
    unfit = _unfit_stores(program, deployment, upstream_of(needing).union(set(nodes).difference(rebuilt)))
    left_out = reached((program.topology.stores[name][1] for name in unfit), children)
    if not (needing or unfit.keys() - {node.store.name for node in rebuilt if node.store}) or not waiting:
        return False
    manifest = known_manifest(deployment.parts, deployment.facts)
    for was in manifest.stores.keys() & unfit.values():  # so that a rollback does not resume from them
        manifest.stores[was] = replace(
            retire(manifest.stores[was], None), flaw="has missed records during a rebuild"
        )
    write_recorded(cluster, program.name, {MANIFEST: manifest})
    ends = [node for node in nodes if node not in left_out and (node.store or not children(node))]
    if ends:
        deployment.convert_waiting_partials(manifest)
        rest = copy(program)
        rest.run, rest.topology = RunState(), PartialTopology(program, cluster, ends)
        rest.run.engine = engine = Engine(rest, cluster, committed, Copartitioning(program, cluster))
        run(rest, stop_at_end=True)
        if engine.stopping:
            raise KeyboardInterrupt(f"{program.subject} was stopped before its rebuild")
    return True


def _unfit_stores(program: RunnableProgram, deployment: Deployment, wanted: set[Node]) -> dict[str, str]:
    """Return the stores that cannot or need not continue from their old state, each with its earlier name."""
    parts, facts = deployment.parts, deployment.facts
    changes = store_changes(parts, facts)
    unfit = {}
    for name in parts.stores:
        change = changes.get(name)
        if not facts.has_changelog(name) or (
            change is not None
            and not (
                change.offers_accept
                and not change.rearrangement
                and program.topology.stores[name][1] in wanted
            )
        ):
            unfit[name] = change.was if change else name
    return unfit
