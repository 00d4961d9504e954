"""Inspect each replica's own copy of a partition, to check that the copies are identical.

Ordinary reads go to the leader. These functions also read the followers, so that a test or the demo can
verify replication directly. Stopped brokers are omitted, and nothing here waits for a broker.
"""

from __future__ import annotations

from hashlib import sha256
from typing import TYPE_CHECKING

import msgspec

from streamlog.storage import log
from streamlog.storage.keys import BATCH_START

if TYPE_CHECKING:
    from streamlog.cluster.cluster import BrokerCluster
    from streamlog.storage.env import Environment


class ReplicaLog(msgspec.Struct, frozen=True):
    """The offsets of one replica."""

    broker_id: int
    log_start_offset: int
    high_watermark: int
    """The high watermark known to this replica. A follower updates it with its next fetch."""
    log_end_offset: int


def replica_logs(cluster: BrokerCluster, topic: str, number: int) -> list[ReplicaLog]:
    """Return the offsets of a partition on each running broker that has loaded it, by broker id."""
    found = []
    for broker in list(cluster.brokers):
        partition = broker.partitions.get((topic, number))
        if partition is not None:
            state = partition.state
            found.append(
                ReplicaLog(broker.id, state.log_start_offset, state.high_watermark, state.log_end_offset)
            )
    return found


def checksums(cluster: BrokerCluster, topic: str, number: int) -> dict[int, str]:
    """Return the SHA-256 of each replica's stored batches and their last offsets, by broker id.

    The checksums differ while followers are catching up. Raises UnknownTopicOrPartitionError.
    """
    image = cluster.metadata.image.partition(topic, number)
    return {
        broker.id: _checksum(broker.environment, image.log_id)
        for broker in list(cluster.brokers)
        if broker.id in image.replicas
    }


def _checksum(environment: Environment, log_id: int) -> str:
    digest = sha256()
    with environment.snapshot() as snapshot:
        for last_offset, value in log.iterate_values(snapshot, log_id):
            digest.update(last_offset.to_bytes(8, "big"))
            digest.update(value[BATCH_START:])  # skip the store's own prefix
    return digest.hexdigest()
