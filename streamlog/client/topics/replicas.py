"""The state of a partition's replicas, for `Partition.replica_states`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from streamlog.core.cluster.cluster_image import PartitionImage


class ReplicaStatus(msgspec.Struct, frozen=True):
    """One broker's copy of a partition, as returned by `Partition.replica_states`.

    Attributes:
        log_end_offset: The offset after its last record, or `None` if that is unknown.
        lag: The number of offsets by which it is behind the leader, or `None` if either end is unknown.
        in_sync: Whether it is in the ISR. A follower stays there for a while after it has begun to lag.
    """

    log_end_offset: int | None
    lag: int | None
    in_sync: bool


def replica_states(image: PartitionImage, end_offsets: Mapping[int, int]) -> dict[int, ReplicaStatus]:
    """Describe each replica, given the end offsets that are known."""
    states, leader_end = {}, end_offsets.get(image.leader)
    for broker_id in sorted(image.replicas):
        end = end_offsets.get(broker_id)
        # A former leader can be ahead, until it truncates its log.
        lag = None if end is None or leader_end is None else max(0, leader_end - end)
        states[broker_id] = ReplicaStatus(end, lag, broker_id in image.isr)
    return states
