"""Describe a connector for `cluster.flow()`, without its paths, addresses or credentials."""

from streamlog.client.services.flow_registry import Component
from streamlog.connectors.running.built_in_kinds import BUILT_IN
from streamlog.connectors.running.connector import Connector
from streamlog.connectors.running.source_part import PREFIX


def component_of(connector: Connector) -> Component:
    """Return the description of a connector. A user's own source or sink is described by its name."""
    subject, topics, is_sink = connector.subject, tuple(connector.topics), connector.kind == "sink"
    name = str(getattr(subject, "__name__", type(subject).__name__))
    return Component(
        kind=connector.kind,
        name=connector.name,
        detail=BUILT_IN.get(name, name),
        group=PREFIX + connector.name if is_sink else None,
        inputs=topics if is_sink else (),
        outputs=() if is_sink else topics,
        dead_letters=connector.dead_letters,
    )
