"""The graph that `Cluster.flow` returns: topics, and the components and clients that read and write them."""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from streamlog.client.services.flow_registry import Component, FlowStep, components
from streamlog.client.services.queue_names import queue_names
from streamlog.client.services.queue_topics import omitted_topics
from streamlog.errors import StreamlogError
from streamlog.runtime.activity import PROCESS
lazy from streamlog.client.cluster.cluster import Cluster

__all__ = ["Flow", "FlowEdge", "FlowNode", "flow_of"]

_CONNECTOR_TOPICS: Final = ("connect-offsets", "connect-status", "connect-configs")
_QUEUES_TIMEOUT_MS: Final = 2_000


class FlowNode(msgspec.Struct, frozen=True):
    """A topic, or something that reads or writes topics.

    Attributes:
        id: The kind and the name, such as `"topic:orders"`. Edges refer to nodes by this id.
        kind: `"topic"`, `"producer"`, `"application"`, `"query"`, `"source"`, `"sink"`, `"group"` or
            `"queue"`.
        name: The name of the topic, application, query, connector, group or queue, or the producer's client id.
        detail: A short description, or an empty string.
        group: The consumer group whose offsets give this node's lag.
        is_internal: Whether it is a topic that streamlog manages, such as a changelog.
        steps: The steps of an application or query.
        error: Why an application refuses to run, the error that it keeps retrying, or an empty string.
    """

    id: str
    kind: str
    name: str
    detail: str = ""
    group: str | None = None
    is_internal: bool = False
    steps: tuple[FlowStep, ...] = ()
    error: str = ""


class FlowEdge(msgspec.Struct, frozen=True):
    """A path that records take, either to or from a topic.

    Attributes:
        source: The id of the node that the records come from.
        target: The id of the node that they go to.
        kind: `"data"`, `"dead_letters"`, or `"internal"` for a changelog or repartition topic.
        records: For a producer, the number of records written since the cluster was opened. Otherwise `None`.
    """

    source: str
    target: str
    kind: str = "data"
    records: int | None = None


class Flow(msgspec.Struct, frozen=True):
    """The data flow of a cluster, as a directed graph.

    Attributes:
        nodes: The topics, followed by everything that reads or writes them.
        edges: The connections between them.
    """

    nodes: tuple[FlowNode, ...]
    edges: tuple[FlowEdge, ...]


def flow_of(cluster: Cluster, produced: Iterable[tuple[str, str, int]]) -> Flow:
    """Build the graph. `produced` has the number of records for each producer and topic."""
    topics = dict.fromkeys(cluster.topics)
    groups = dict.fromkeys(cluster.groups)
    stored = [
        component
        for component in components(cluster).values()
        if component.group is None or component.group in groups or component.error
    ]
    described = {component.group for component in stored if component.kind != "group"}
    handlers = {component.name: component for component in stored if component.kind == "group"}
    parts = [component for component in stored if component.kind != "group"]
    parts += [_group(cluster, name, handlers.get(name)) for name in groups if name not in described]
    parts += _queues(cluster)
    internal = {topic for part in parts for topic in part.internal}
    internal.update(topic for topic in topics if topic.startswith("_") or topic in _CONNECTOR_TOPICS)
    nodes = {
        _id(topic): FlowNode(_id(topic), "topic", topic, is_internal=topic in internal) for topic in topics
    }
    edges: list[FlowEdge] = []
    for part in parts:
        node = FlowNode(
            f"{part.kind}:{part.name}",
            part.kind,
            part.name,
            part.detail,
            part.group,
            False,
            part.steps,
            part.error,
        )
        nodes[node.id] = node
        edges += [edge for edge in _edges(node.id, part) if edge.source in nodes and edge.target in nodes]
    written = {edge.target for edge in edges}
    for name, topic, records in produced:
        # The producers of a process include those of the components that it runs.
        is_component = name.startswith(PROCESS) and _id(topic) in written
        if records and topic in topics and topic not in internal and not is_component:
            node = nodes.setdefault(f"producer:{name}", FlowNode(f"producer:{name}", "producer", name))
            edges.append(FlowEdge(node.id, _id(topic), records=records))
    return Flow(tuple(nodes.values()), tuple(edges))


def _group(cluster: Cluster, name: str, handler: Component | None) -> Component:
    """Describe a consumer group by its assignment and offsets, and add the outputs of its handler."""
    group = cluster.consumer_group(name)
    inputs = sorted({*group.topics, *(partition.topic for partition in group.offsets())})
    known = handler or Component(kind="group", name=name, group=name)
    return msgspec.structs.replace(known, inputs=tuple(inputs))


def _queues(cluster: Cluster) -> list[Component]:
    """Describe the share groups, or none if they cannot be read, as on an older Kafka cluster."""

    def describe(name: str) -> Component:
        group = cluster.share_group(name)
        letters = group.config.dead_letters
        return Component(kind="queue", name=name, inputs=tuple(group.topics), dead_letters=letters)

    try:
        queues = [describe(name) for name in queue_names(cluster, _QUEUES_TIMEOUT_MS)]
        return _without_moved(queues, omitted_topics(cluster)) if len(queues) > 1 else queues
    except StreamlogError:
        return []


def _without_moved(queues: list[Component], omitted: dict[str, list[str]]) -> list[Component]:
    """Remove the inputs that have moved to another queue. Other omitted ones may just have their own workers."""
    declared = {
        topic for queue in queues for topic in queue.inputs if topic not in omitted.get(queue.name, ())
    }
    described = []
    for queue in queues:
        moved = declared.intersection(omitted.get(queue.name, ()))
        inputs = tuple(topic for topic in queue.inputs if topic not in moved)
        described.append(msgspec.structs.replace(queue, inputs=inputs))
    return described


def _edges(node: str, part: Component) -> Iterator[FlowEdge]:
    yield from (FlowEdge(_id(topic), node) for topic in part.inputs)
    yield from (FlowEdge(node, _id(topic)) for topic in part.outputs)
    yield from (FlowEdge(node, _id(topic), "internal") for topic in part.internal)
    if part.dead_letters is not None:
        yield FlowEdge(node, _id(part.dead_letters), "dead_letters")


def _id(topic: str) -> str:
    return f"topic:{topic}"
