"""Create the topic NAME-late, which gets the records that are too late under a default limit."""

from collections.abc import Sequence

from streamlog.client.services.derived_topics import DerivedTopics, readable_config
from streamlog.streams.running.topics import OUTPUT
lazy from streamlog.client.cluster.cluster import Cluster


def make_late_topic(cluster: Cluster, name: str, inputs: Sequence[str]) -> None:
    """Create the topic if it is missing. It has copies of input records, so it must not keep them longer."""
    if name not in cluster.topics:
        configs = [readable_config(cluster, topic) for topic in inputs]
        limits = [int(each["retention.ms"]) for each in configs if "delete" in each.get("cleanup.policy", "")]
        retention_ms = min((limit for limit in limits if limit >= 0), default=-1)
        DerivedTopics(cluster, inputs).create(name, 1, {**OUTPUT, "retention.ms": str(retention_ms)})
