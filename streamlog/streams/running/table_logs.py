"""Decide which tables need a changelog because their own topic may lose what the application must remember."""

from streamlog.client.declarations.default_retention import default_retention_ms
from streamlog.client.services.derived_topics import is_compacted
from streamlog.streams.deployment.manifest import read_recorded
from streamlog.streams.rows.topology import changelog_topic
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.program import Program


def choose_table_logs(program: Program, cluster: Cluster, *, creates: bool = True) -> None:
    """Choose the topic from which each table is restored. A reader, which `creates` none, uses existing changelogs."""
    topology = program.topology
    tables = {name: spec.table_topic for name, (spec, _) in topology.stores.items() if spec.table_topic}
    existing = set(cluster.topics) if tables else set()
    topology.logged_tables = {
        name
        for name, topic in tables.items()
        if topic in existing
        and (creates or changelog_topic(program.name, name) in existing)
        and _needs_changelog(program, cluster, name, topic)
    }
    topology.choose_table_logs()


def _needs_changelog(program: Program, cluster: Cluster, store: str, topic: str) -> bool:
    if default_retention_ms(cluster, topic) is not None:
        return True  # its rows would be missing after a restart
    table = program.topology.stores[store][1]
    is_copied = any(node.kind == "to" and table in node.parents for node in program.topology.nodes)
    if is_copied and is_compacted(cluster, topic):
        return True  # only its earlier rows can show that tombstones were removed unread
    if not any(partition.log_start_offset for partition in cluster.topic(topic)):
        return False
    manifest = read_recorded(cluster, program.name).manifest
    return manifest is not None and store in manifest.active  # some rows may be only in its changelog
