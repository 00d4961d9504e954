"""The records that nothing will read again, because only queues read their topic and all of them have finished them."""

from streamlog.client.cluster_core import is_remote
from streamlog.client.queues.listings import NAMES_TIMEOUT_MS
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.flow_registry import components
from streamlog.client.services.queue_names import queue_names
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.record import Record


def finished_jobs(cluster: ClusterClients, topic: str) -> FinishedJobs | None:
    """Return the finished jobs of a topic, or None unless queues read it and nothing else is known to."""
    groups = admin_of(cluster).share_groups()
    queues = [name for name in queue_names(cluster, NAMES_TIMEOUT_MS) if topic in groups.topics(name)]
    if not queues or any(topic in component.inputs for component in components(cluster).values()):
        return None
    for name in cluster.groups:
        group = cluster.consumer_group(name)
        if topic in {*group.topics, *(tp.topic for tp in group.offsets())}:
            return None
    return FinishedJobs(cluster, topic, queues)


class FinishedJobs:
    """The jobs of a topic that all its queues have finished.

    Attributes:
        starts: The offset of each partition before which all are finished.
    """

    def __init__(self, cluster: ClusterClients, topic: str, queues: list[str]) -> None:
        self._cluster = cluster
        self._queues = queues
        offsets = [admin_of(cluster).share_groups().offsets(queue) for queue in queues]
        self.starts = {
            partition.number: min(own.get(partition.topic_partition, 0) for own in offsets)
            for partition in cluster.topic(topic)
        }

    def has(self, record: Record) -> bool:
        """Return whether a record is finished. Apache Kafka shows that only for those before the `starts`."""
        if record.offset < self.starts.get(record.partition, 0):
            return True
        groups, place = (
            admin_of(self._cluster).share_groups(),
            (record.topic, record.partition, record.offset),
        )
        return not is_remote(self._cluster) and all(
            groups.states(queue, [place]).get(place) == "finished" for queue in self._queues
        )
