"""Read the state of many partitions without waiting for failovers, for `Cluster.describe_partitions`."""

from collections.abc import Iterable

import msgspec

from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.retrying import UNAVAILABLE_ERRORS
lazy from streamlog.client.backend import Backend
lazy from streamlog.core.cluster.cluster_image import PartitionImage


class PartitionState(msgspec.Struct, frozen=True, gc=False):
    """The state of one partition at one time. A value of `None` is unknown.

    Attributes:
        number: The partition number.
        leader: The id of the leader broker, or `None` if the partition has no leader.
        replicas: The ids of the brokers that have a replica. The first is the preferred leader.
        isr: The broker ids of the in-sync replicas.
        leader_epoch: The leader epoch.
        log_start_offset: The lowest offset that can be read.
        last_stable_offset: The offset of the oldest open transaction, or else the high watermark.
        high_watermark: The offset below which all records are replicated and readable.
        size_bytes: The total size of the stored batches. Apache Kafka does not report it.
    """

    number: int
    leader: int | None
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    leader_epoch: int | None = None
    log_start_offset: int | None = None
    last_stable_offset: int | None = None
    high_watermark: int | None = None
    size_bytes: int | None = None


def partition_states(backend: Backend, topics: Iterable[str] | None) -> dict[str, tuple[PartitionState, ...]]:
    """Return the partitions of the named topics that exist, or of all topics that are not internal."""
    with backend.together():
        return _states(backend, topics)


def _states(backend: Backend, topics: Iterable[str] | None) -> dict[str, tuple[PartitionState, ...]]:
    images = dict(backend.topics)
    names = sorted(name for name in images if not images[name].is_hidden) if topics is None else topics
    return {
        name: tuple([_state(backend, name, *numbered) for numbered in enumerate(images[name].partitions)])
        for name in names
        if name in images
    }


def _state(backend: Backend, topic: str, number: int, image: PartitionImage) -> PartitionState:
    leader = None if image.leader < 0 else image.leader
    try:
        view = None if leader is None else settled_view_of(backend.partition(topic, number))
    except UNAVAILABLE_ERRORS:
        view = None
    epoch = image.leader_epoch if image.leader_epoch >= 0 or view is None else view.leader_epoch
    if view is None:
        return PartitionState(number, leader, image.replicas, image.isr, None if epoch < 0 else epoch)
    return PartitionState(
        number,
        leader,
        image.replicas,
        image.isr,
        None if epoch < 0 else epoch,
        view.log_start_offset,
        view.last_stable_offset,
        view.high_watermark,
        None if view.size_bytes < 0 else view.size_bytes,
    )
