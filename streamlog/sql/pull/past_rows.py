"""Check the sources of a pull query that have FOR SYSTEM_TIME AS OF. Such a query finds only the current rows."""

from streamlog.client.reading.compacted_offsets import is_compacted_after
from streamlog.errors import SqlError
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.sql.columns.topic_source import TopicSource


def check_unchanged(cluster: Cluster, topic: TopicSource) -> None:
    """Raise SqlError if the rows of an earlier time can differ from the current ones."""
    partitions = (partition.topic_partition for partition in cluster.topic(topic.name))
    # Compaction removes only the records of rows that have changed.
    if any(is_compacted_after(cluster, tp, 0) for tp in partitions) or _has_changes(topic):
        raise SqlError(
            f"a pull query cannot look up {topic.name} FOR SYSTEM_TIME AS OF an earlier time, because its rows "
            "were updated or deleted. For the rows as of each record's time, run the query with CREATE STREAM ... AS "
            "or CREATE TABLE ... AS, and select from that. For the current rows, omit the clause"
        )


def _has_changes(topic: TopicSource) -> bool:
    """Return whether a topic has a tombstone or a repeated key."""
    seen: set[bytes] = set()
    for part in topic.records():
        keys = list(filter(None, part.keys or ()))
        expected = len(seen) + len(keys)
        seen.update(keys)
        if len(seen) < expected or None in (part.values or ()):
            return True
    return False
