"""Check at the start of a run for tables whose options would later make the results wrong."""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog.client.declarations.expired_rows import check_rows_can_expire
from streamlog.streams.rows.topology import topics_of, upstream_of

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.running.runnable import RunnableProgram


def check_tables(program: RunnableProgram, cluster: Cluster) -> None:
    """Check the options of the topics that a program reads as tables."""
    existing = set(cluster.topics)
    for topic in sorted(_kept_tables(program) & existing):
        check_rows_can_expire(cluster, topic, program.subject)


def _kept_tables(program: RunnableProgram) -> set[str]:
    """Return the inputs whose latest rows a program keeps in a store, or a query in its result."""
    tables = [
        node
        for node in program.topology.nodes
        if node.kind in ("table", "to_table") and not any(step.store for step in upstream_of(node.parents))
    ]
    return {
        *topics_of(upstream_of(tables)),
        *program.table_topics,
        *(table.topic for table in program.global_tables),
    }
