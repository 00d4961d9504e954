"""Check at the start of a run for tables whose options would later make the results wrong."""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.client.declarations.expired_rows import check_rows_can_expire
from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.internals import backend_of
from streamlog.streams.rows.topology import topics_of, upstream_of
from streamlog.streams.steps.joins.lookup_node import LookupNode

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.running.runnable import RunnableProgram


def check_tables(program: RunnableProgram, cluster: Cluster) -> None:
    """Check the options of the topics that a program reads as tables."""
    existing = set(cluster.topics)
    for topic in sorted(_kept_tables(program) & existing):
        check_rows_can_expire(cluster, topic, program.subject)
    for topic in sorted(_versioned_tables(program) & existing):
        if _loses_versions(cluster, topic):
            message = (
                "it looks up the row of each record's time, but the table has no min_compaction_lag_ms. After the "
                "next compaction, a late record finds another row or none"
            )
            pitfalls.warn("versions-not-kept", f"{program.subject}, table {topic!r}", message, count=0)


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


def _versioned_tables(program: RunnableProgram) -> set[str]:
    """Return the topics of `app.table(..., versioned=True)` that a join looks up."""
    joins = [node for node in program.topology.nodes if isinstance(node, LookupNode) and node.is_versioned]
    looked_up = {step for join in joins for step in join.table_steps}
    return set(topics_of(upstream_of(program.versioned_tables & looked_up)))


def _loses_versions(cluster: Cluster, topic: str) -> bool:
    """Return whether compaction may remove a version immediately, although the user has not chosen that."""
    config = readable_config(cluster, topic)
    return (
        "compact" in config.get("cleanup.policy", "")
        and config.get("min.compaction.lag.ms") == "0"
        and "min.compaction.lag.ms" not in backend_of(cluster).topic_overrides(topic)
    )
