"""Check at the start of a run for tables whose options would later make the results wrong."""

from streamlog.client.declarations.default_retention import default_retention_ms
from streamlog.client.declarations.expired_rows import check_rows_can_expire
from streamlog.config.durations import format_duration
from streamlog.errors import ConfigError
from streamlog.streams.rows.topology import topics_of, upstream_of
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram


def check_tables(program: RunnableProgram, cluster: Cluster) -> None:
    """Check the options of the topics that a program reads as tables."""
    existing = set(cluster.topics)
    for topic in sorted(_kept_tables(program) & existing):
        check_rows_can_expire(cluster, topic, program.subject)
    for topic in sorted({table.topic for table in program.global_tables} & existing):
        if (retention_ms := default_retention_ms(cluster, topic)) is not None:
            raise ConfigError(
                f"the global table {topic!r} would lack rows after a restart, because its topic deletes records after "
                f"the default of {format_duration(retention_ms)}. To keep the latest record of each key, call "
                f"cluster.topic({topic!r}).alter_config(cleanup_policy='compact'), or set its retention_ms",
                option="retention_ms",
                topic=topic,
            )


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
