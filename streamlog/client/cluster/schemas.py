"""The options of `connect` that name a remote schema registry."""

from collections.abc import Mapping
from typing import Any, Protocol

lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.components import Component
lazy from streamlog.client.schema_registry import SchemaRegistry
lazy from streamlog.schemas import opening


class RemoteRegistry(SchemaRegistry, Component, Protocol):
    """A client of a registry, whose connections are closed with the cluster."""


def remote_registry(options: dict[str, Any]) -> RemoteRegistry | None:
    """Remove the registry's options from the options of `connect`, and return a client if they name one."""
    config = options.get("config")
    names = [*options, *(config if isinstance(config, Mapping) else ())]
    if not any(str(name).replace(".", "_").startswith("schema_registry_") for name in names):
        return None
    return opening.remote_registry(options)


def with_registry(cluster: Cluster, registry: RemoteRegistry | None) -> Cluster:
    """Make a newly opened cluster use a remote registry, if there is one, and return the cluster."""
    if registry is not None:
        cluster._schemas, cluster._has_remote_schemas = registry, True
        cluster._components.add(registry)
    return cluster
