"""Describe an application's topics and steps for `Cluster.flow`."""

from typing import Final

from streamlog.client.services.flow_registry import Component, FlowStep, publish
from streamlog.errors.wording import plural
from streamlog.streams.rows.topology import RepartitionNode, Subtopology, stores_topic, topics_of, upstream_of
from streamlog.streams.running.topics import input_topics
lazy from streamlog.streams.running.runnable import RunnableProgram

DETAIL_CHARS_MAX: Final = 200


def publish_flow(program: RunnableProgram, plans: list[Subtopology]) -> None:
    """Store the description of an application that is starting."""
    nodes = program.topology.nodes
    stores = program.topology.stores
    indexes = {node: index for index, node in enumerate(nodes)}
    steps = [
        FlowStep(
            "repartition" if isinstance(node, RepartitionNode) else node.kind,
            node.detail[:DETAIL_CHARS_MAX],
            tuple(indexes[parent] for parent in node.parents if parent in indexes),
            None if node.store is None else node.store.name,
        )
        for node in nodes
    ]
    repartitions = [topic for plan in plans for topic in plan.sends.values()]
    changelogs = [program.log_topic(spec) for spec, _ in stores.values() if spec.source_topic is None]
    dead_letters = (program.hooks.faults or program.options).dead_letters
    tables = {
        topic for topic, sinks in program.output_descriptions.items() if any(sink.kind for sink in sinks)
    }
    looked_up = [parent for node in nodes for parent in node.parents[len(node.time_parents) :]]
    component = Component(
        kind=program.hooks.kind,
        name=program.name,
        detail=plural(len(stores), "store") if stores else "stateless",
        group=program.name,
        inputs=tuple(input_topics(program)),
        outputs=tuple(topic for topic in program.outputs if topic != dead_letters),
        tables=tuple(sorted(tables)),
        dead_letters=dead_letters,
        internal=(*repartitions, *changelogs, stores_topic(program.name)),
        steps=tuple(steps),
        global_inputs=tuple(sorted(set(input_topics(program)).difference(program.topology.inputs))),
        lookups=tuple(sorted(topics_of(upstream_of(looked_up)))),
    )
    publish(program.cluster, component)


def publish_error(program: RunnableProgram, error: str | None) -> None:
    """Store why an application refuses to run, has failed or keeps retrying. Its next start clears this."""
    if program.hooks.publishes_errors:
        publish(
            program.cluster,
            Component(kind=program.hooks.kind, name=program.name, group=program.name),
            error=error or "",
        )
