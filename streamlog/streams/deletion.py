"""Delete an application whose code is not available, from what the cluster has recorded about it."""

from streamlog.client.services.flow_registry import components, publish
from streamlog.streams.app import Streams
from streamlog.streams.deployment.manifest import MANIFEST
from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.rows.topology import stores_topic
from streamlog.streams.running.replay import REBUILD_SUFFIX
from streamlog.streams.running.reset import check_stopped, delete_recorded
lazy from streamlog.client.cluster.cluster import Cluster


def kind_of_program(cluster: Cluster, name: str) -> str | None:
    """Return "application", "query" or the other kind of program that uses a group ID, or None if there is none."""
    component = components(cluster).get(f"group:{name}")
    if _has_manifest(cluster, name):
        return "query" if component is not None and component.kind == "query" else "application"
    if name not in cluster.groups:
        return "application" if component is not None and component.error else None
    return "group" if component is None else component.kind


def _has_manifest(cluster: Cluster, name: str) -> bool:
    """Return whether an application has recorded its stores. A topic of the user's can have the same name."""
    if stores_topic(name) not in cluster.topics:
        return False
    parts = read_committed(cluster, stores_topic(name), {}, ("key",))
    return any(MANIFEST.encode() in (part.keys or ()) for part in parts)


def delete_application(cluster: Cluster, name: str) -> None:
    """Delete an application's offsets, state and internal topics, also those of an interrupted rebuild.

    Raises:
        IllegalStateError: The application is running.
    """
    rebuild = name + REBUILD_SUFFIX
    is_rebuilding = rebuild in cluster.groups or stores_topic(rebuild) in cluster.topics
    programs = [Streams(cluster, own).program for own in ([rebuild, name] if is_rebuilding else [name])]
    for program in programs:
        check_stopped(program, "delete it")
    for program in programs:
        delete_recorded(program, cluster)
    if (component := components(cluster).get(f"group:{name}")) is not None:
        publish(cluster, component, error="")
