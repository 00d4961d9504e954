"""The reading half of a guest: a `ClusterReader` that sees every acknowledged record.

A leader stores its high watermark late, so the stored one is not enough for a replicated partition. If all
replicas are in sync, their stores show what is replicated. Otherwise the owner is asked. Until a new leader's
high watermark reaches the start of its epoch, the end offset is unavailable, as it is in the owner.

A partition object belongs to one leader epoch, like a leader's replica in the owner. A consumer that switches
to the next one therefore detects truncation after an unclean election (KIP-320).

LMDB allows one environment per file in a process, so the stores belong to the process's one reader of the
directory, which all its guests and read-only clusters use.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from streamlog.broker.partitions.partition import load_epochs
from streamlog.cluster.readonly.partitions import ReaderPartition
from streamlog.cluster.readonly.reader import ClusterReader, StoreCommits
from streamlog.errors import ClosedError, LeaderNotAvailableError, NetworkError, NotLeaderOrFollowerError
from streamlog.metrics import Meter
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.readonly.high_watermark import replicated_end
lazy from streamlog.cluster.readonly.stores import Stores
lazy from streamlog.config import ClusterConfig
lazy from streamlog.core.cluster.cluster_image import PartitionImage, TopicImage
lazy from streamlog.core.replica.leadership import Leadership
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.runtime import Runtime
lazy from streamlog.storage.env_transactions import Snapshot

READ_METRICS: Final = (
    "BytesOutPerSec",
    "MessagesOutPerSec",
    "TotalFetchRequestsPerSec",
    "FailedFetchRequestsPerSec",
)


class _LeaderlessPartition(ReaderPartition):
    """A placeholder for a partition that cannot be read, because its leader runs in this process and is down.

    Consumers can watch it. It is replaced when the partition gets a new leader epoch.
    """

    __slots__ = ()

    @property
    def view(self) -> ReplicaState | None:
        return None

    @view.setter
    def view(self, view: ReplicaState | None) -> None:
        """Ignore the assignment."""


class GuestReader(ClusterReader):
    """The base class of `Guest` that reads records directly from the directory's stores, without asking the owner."""

    def __init__(self, stores: ClusterReader, config: ClusterConfig, runtime: Runtime) -> None:
        """Create the reader on top of `stores`.

        `stores` is the one reader that has the directory's LMDB files open in this process.
        """
        super().__init__(stores.directory.location, config, lambda: None, runtime.lock(), runtime)
        self.directory.read_only = False
        self._shared = stores

    @property
    def has_replicas(self) -> bool:
        raise NotImplementedError

    def _ask_watermarks(self, keys: list[tuple[str, int]]) -> list[tuple[int, int, int]]:
        """Ask the owner for the (log ID, leader epoch, high watermark) of each of these partitions.

        Return an empty list if the owner does not respond.
        """
        raise NotImplementedError

    def with_stores[ResultT](self, action: Callable[[Stores], ResultT]) -> ResultT:
        if self.closed:
            self.raise_closed()
        try:
            return self._shared.with_stores(action)
        except ClosedError as error:
            self.check_usable()
            raise NetworkError(f"a broker in this process is down: {error}") from error

    def owner_here(self) -> BrokerCluster:
        return self._shared.owner_here()

    def owner_incarnation(self) -> str | None:
        return self._shared.owner_incarnation()

    @property
    def metadata_version(self) -> int:
        self.image()
        return self.image_offset

    def topic(self, name: str) -> TopicImage:
        return self.image().topic(name)

    def partition(self, topic: str, number: int) -> ReaderPartition:
        """Return the object for reading a partition. A cached one is replaced if the leader epoch has changed since."""
        image = self.image().topic(topic)
        partition = self.partition_in(image, number)
        if partition.state.leader_epoch < image.partitions[number].leader_epoch:
            self.drop_partition(partition)
            return super().partition(topic, number)
        if self.has_replicas:  # raises if the leader is a broker of this process, and is down
            self.with_stores(lambda stores: self.good_replica(stores, partition, image.partitions[number]))
        return partition

    def any_replica(self, topic: str, number: int) -> ReaderPartition:
        """Return a partition for a consumer to watch. If its leader is down, return an unreadable placeholder."""
        try:
            return self.partition(topic, number)
        except LeaderNotAvailableError, NetworkError:
            image = self.topic(topic)
            return _LeaderlessPartition(
                self, image, number, self.topic_config(topic), self.topic_meters(topic)
            )

    def new_partition(self, topic: TopicImage, number: int) -> ReaderPartition:
        partition, image = super().new_partition(topic, number), topic.partitions[number]
        if image.leader_epoch or len(image.replicas) > 1:
            view, snapshot = super().open_view(partition)
            with snapshot:
                epochs = load_epochs(snapshot, image.log_id, view)
            partition.epochs = epochs.entered(view.leader_epoch, view.log_end_offset)
        return partition

    def _topic_meter(self, topic: str, metric: str) -> Meter:
        """Return a topic's meter for a read metric, and an unregistered dummy for any other.

        The owner counts a guest's writes, so the guest's own write metrics would always report 0.
        """
        return super()._topic_meter(topic, metric) if metric in READ_METRICS else Meter(0)

    def open_view(self, partition: Partition) -> tuple[ReplicaState, Snapshot]:
        if self.has_replicas:
            self._update_watermarks([partition])
        view, snapshot = super().open_view(partition)
        if view.leader_epoch != partition.state.leader_epoch:
            snapshot.close()
            raise NotLeaderOrFollowerError(
                f"{partition.name} has a new leader", topic=partition.topic, partition=partition.number
            )
        return view, snapshot

    def read_views(self, partitions: Sequence[Any]) -> tuple[list[ReplicaState | None], StoreCommits]:
        if self.has_replicas:
            self._update_watermarks(partitions)
        return super().read_views(partitions)

    def _update_watermarks(self, partitions: Sequence[Partition]) -> None:
        topics, degraded = self.topics, []
        for partition in partitions:
            topic = topics.get(partition.topic)
            if topic is not None and topic.topic_id == partition.topic_id:
                image = topic.partitions[partition.number]
                if len(image.isr) < len(image.replicas):
                    degraded.append((partition.topic, partition.number))
                    partition.leadership = _leadership(partition, image)
        for log_id, epoch, mark in self._ask_watermarks(degraded) if degraded else ():
            self.note_watermark(log_id, epoch, mark)

    def _with_recovered_watermark(
        self,
        stores: Stores,
        snapshot: Snapshot,
        partition: Partition,
        image: PartitionImage,
        state: ReplicaState,
    ) -> ReplicaState:
        state = self.with_known_watermark(image, state)
        good = stores.audit(self.directory).good_replicas(image)
        is_healthy = len(good) == len(image.isr) == len(image.replicas)
        if state.high_watermark < state.log_end_offset and is_healthy:
            mark = replicated_end(stores, snapshot, image, partition.leader_id, state, 1)
            self.note_watermark(image.log_id, image.leader_epoch, mark)
            state = msgspec.structs.replace(state, high_watermark=mark)
        return state


def _leadership(partition: Partition, image: PartitionImage) -> Leadership:
    """Rebuild enough of the leader's state to tell whether the leader is very new.

    The high watermark of such a leader may be too low.
    """
    entries = partition.epochs.entries
    start_offset = entries[-1].start_offset if entries else 0
    return Leadership(
        image.leader, image.leader_epoch, start_offset, image.replicas, image.isr, image.partition_epoch, {}
    )
