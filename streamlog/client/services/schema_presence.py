"""Find out whether a cluster has a schema registry, without loading its implementation."""

from typing import Final

from streamlog.client.cluster_core import backend_of, is_remote
lazy from streamlog.client.cluster_core import ClusterCore

TOPIC: Final = "_schemas"


def has_remote_registry(cluster: ClusterCore) -> bool:
    """Return whether the cluster was opened with `schema_registry_url`."""
    return cluster._has_remote_schemas


def may_have_schemas(cluster: ClusterCore) -> bool:
    """Return false if no record can have a registered schema. This sends no request and imports nothing."""
    return cluster._has_remote_schemas or is_remote(cluster) or TOPIC in backend_of(cluster).topics
