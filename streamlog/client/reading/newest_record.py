"""Find the newest record of a topic, whose fields show the columns that an import last had."""

from operator import attrgetter

lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.record import Record, TopicPartition


def newest_record(cluster: ClusterClients, topic: str) -> Record | None:
    """Return the newest committed record that is not a tombstone, if any."""
    lasts = [_last_record(cluster, partition.topic_partition) for partition in cluster.topic(topic)]
    return max((last for last in lasts if last is not None), key=attrgetter("timestamp"), default=None)


def _last_record(cluster: ClusterClients, tp: TopicPartition) -> Record | None:
    with cluster.consumer(
        isolation_level="read_committed", auto_offset_reset="earliest", stop_at_end=True
    ) as consumer:
        consumer.assign(tp)
        return _search_backwards(consumer, tp)


def _search_backwards(consumer: Consumer, tp: TopicPartition) -> Record | None:
    first, start = consumer.beginning_offsets(tp)[tp], consumer.end_offsets(tp)[tp]
    last, step = None, 16
    while last is None and start > first:  # the partition may end with many tombstones
        start, step = max(first, start - step), step * 4
        consumer.seek(tp, start)
        for record in consumer:
            if record.value is not None:
                last = record
    return last
