"""The offsets at which the partitions of a restored directory branch off from their originals."""

from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.storage.timelines import read_timelines
lazy from streamlog.client.cluster_core import ClusterCore


class Timelines:
    """The timelines of a cluster; see `storage/timelines.py`. They do not change while a directory is open."""

    def __init__(self, cluster: ClusterCore) -> None:
        self._backend = backend_of(cluster)
        directory = self._backend.directory
        is_readable = not is_remote(cluster) and not directory.in_memory
        self._timelines = read_timelines(directory.location) if is_readable else []
        self.ids = [] if is_remote(cluster) else ["", *[timeline.id for timeline in self._timelines]]
        """The IDs, oldest first. That of the original directory is empty. A client of Kafka knows none."""

    def starts(self, topic: str, partition: int) -> dict[str, int]:
        """Return a partition's first offset in each timeline, by timeline ID and oldest first."""
        if not self._timelines:
            return {}
        log_id = self._backend.topic(topic).partitions[partition].log_id
        return {timeline.id: timeline.starts.get(log_id, 0) for timeline in self._timelines}
