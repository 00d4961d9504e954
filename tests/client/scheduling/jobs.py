"""Helpers for the tests of scheduled jobs."""

from streamlog import Cluster, Record

WAIT_MS = 60_000


def enqueued(cluster: Cluster, topic: str = "jobs") -> list[Record]:
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        return list(consumer)


def numbers(cluster: Cluster, topic: str = "jobs") -> list[int]:
    return sorted(int(record.value) for record in enqueued(cluster, topic))
