"""Inspect each replica's own copy of a partition: how far it has got, and whether the copies are identical.

Ordinary reads go to the leader. These functions also read the followers, so that a test or the demo can
verify replication directly. Nothing here waits for a broker.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple
lazy from hashlib import sha256

import msgspec

from streamlog.core.replica.leadership import is_under_min_isr
from streamlog.errors import StreamlogError
from streamlog.record import TopicPartition
from streamlog.storage import log
from streamlog.storage.keys import BATCH_START
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.storage.env import Environment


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


def stored_end_offset(environment: Environment, log_id: int) -> int:
    """Return the end offset of a log in a broker's store, whether or not the broker has loaded it."""
    with environment.snapshot() as snapshot:
        checkpoint = log.load_checkpoint(snapshot, log_id)
    return 0 if checkpoint is None else checkpoint.log_end_offset


def end_offsets(cluster: BrokerCluster, topic: str, number: int) -> dict[int, int]:
    """Return the end offset of a partition by broker id, including the brokers that are down."""
    log_id = cluster.metadata.image.partition(topic, number).log_id
    stopped = cluster.peers.stopped_ends.copy() if cluster.is_replicated else {}
    found = {broker_id: ends.get(log_id, 0) for broker_id, ends in stopped.items()}
    for broker in list(cluster.brokers):
        found.pop(broker.id, None)
        with suppress(StreamlogError):  # it is stopping
            found[broker.id] = stored_end_offset(broker.environment, log_id)
    return found


class Copying(NamedTuple):
    """A partition whose leader has records above the high watermark."""

    partition: TopicPartition
    high_watermark: int
    log_end_offset: int


def copies_in_progress(cluster: BrokerCluster, topics: Iterable[str]) -> list[Copying]:
    """Return the partitions whose last records are about to become readable, since no fault holds them back."""
    if cluster.is_replicated:
        cluster.peers.copy_delay.end()  # the caller is about to wait for these records
    found, names = [], set(topics)
    for broker in list(cluster.brokers):
        for key, partition in broker.partitions.copy().items():
            state, leadership = partition.state, partition.leadership
            if (
                key[0] in names
                and leadership is not None
                and state.high_watermark < state.log_end_offset
                and not is_under_min_isr(leadership, partition.config.min_insync_replicas)
                and all(cluster.peers.is_healthy(replica, broker.id) for replica in leadership.isr)
            ):
                found.append(Copying(TopicPartition(*key), state.high_watermark, state.log_end_offset))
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
