"""The `schemas` property of `Cluster`.

The implementation is in a higher layer (`schemas`), so it is imported by name on first use, like a plug-in.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from streamlog.client.services.internals import before_closing
from streamlog.runtime import new_process_lock

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.schema_registry import SchemaRegistry

IMPLEMENTATION: Final = "streamlog.schemas.opening"
_first_use: Final = new_process_lock()


class SchemasMixin:
    """The `schemas` property of `Cluster`."""

    _schemas: SchemaRegistry | None = None
    _has_remote_schemas = False

    @property
    def schemas(self) -> SchemaRegistry:
        """The schema registry: the one given as `schema_registry_url`, or else the embedded one.

        Example:
            ```python
            registered = cluster.schemas.register("names-value", '"string"')
            print(registered.id, registered.version)
            ```
        """
        if self._schemas is None:
            registry = _implementation().embedded_registry(self)
            with _first_use:  # threads must share one registry, or their changes would fence each other
                self._schemas = self._schemas or registry
        return self._schemas


def remote_registry(options: dict[str, Any]) -> SchemaRegistry | None:
    """Remove the registry's options from the options of `connect`, and return a client if they name one."""
    config = options.get("config")
    names = [*options, *(config if isinstance(config, Mapping) else ())]
    if not any(str(name).replace(".", "_").startswith("schema_registry_") for name in names):
        return None
    registry: SchemaRegistry | None = _implementation().remote_registry(options)
    return registry


def with_registry(cluster: Cluster, registry: Any) -> Cluster:
    """Make a newly opened cluster use a remote registry, if there is one, and return the cluster."""
    if registry is not None:
        cluster._schemas, cluster._has_remote_schemas = registry, True
        before_closing(cluster, registry.close)
    return cluster


def _implementation() -> Any:
    from importlib import import_module

    return import_module(IMPLEMENTATION)
