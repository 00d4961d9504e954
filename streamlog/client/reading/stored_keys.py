"""Read the keys of a topic, for a writer that is older than its declaration and must not spell them differently."""

lazy from streamlog.client.services.cluster_clients import ClusterClients


def stored_keys(cluster: ClusterClients, topic: str) -> set[bytes | None]:
    """Return the keys of all records. Uncommitted ones count, because the caller may have a transaction open."""
    with cluster.consumer(
        isolation_level="read_uncommitted", auto_offset_reset="earliest", stop_at_end=True
    ) as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        return {record.key for record in consumer}
