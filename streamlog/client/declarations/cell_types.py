"""Decide whether a topic's declaration replaces the types that an import infers."""

from streamlog.client.declarations.descriptions import declaration_of
lazy from streamlog.client.services.cluster_clients import ClusterClients


def takes_cell_types(cluster: ClusterClients, topic: str) -> bool:
    """Return whether the types of a topic's columns come from its files, rather than from a class or schema."""
    declared = declaration_of(cluster, topic)
    value = None if declared is None else declared.value
    return value is None or not (value.shape.fields or value.format in ("msgpack", "schema"))
