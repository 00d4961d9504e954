"""Read a partition without a group."""

from collections.abc import Generator

from streamlog.client.consuming.consumer import keep_resent_copies
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Record, TopicPartition


def read_records(cluster: Cluster, tp: TopicPartition, start: int = 0) -> Generator[Record]:
    """Yield a partition's committed records from an offset, or from its beginning if that is later."""
    with cluster.consumer(
        isolation_level="read_committed", auto_offset_reset="earliest", stop_at_end=True
    ) as consumer:
        keep_resent_copies(consumer).assign(tp)  # a mirror accounts for every record
        consumer.seek(tp, max(start, consumer.beginning_offsets(tp)[tp]))
        yield from consumer
