"""Remove all deleted records from every replica of a cluster that has no clients, for `vacuum`.

Retention and compaction leave three things for later or for ever: batches that await deletion, the newest batch
of a compacted log, and the deleted part of the batch that contains the log start offset.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Final

from streamlog.broker.partitions.key_indexes import RebuildKeyIndex, indexes_of
from streamlog.broker.partitions.maintenance import SwapCompacted, TrimHead
from streamlog.broker.partitions.partition import is_untrimmed
from streamlog.broker.turns.pending import INTERNAL_WAIT_MS, Tick
from streamlog.errors import StreamlogTimeoutError
from streamlog.storage import log
from streamlog.storage.cleaner import CompactionPlan, Replacement
from streamlog.storage.key_entries import LOOKUP_INDEX
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster

STALLED_MS_MAX: Final = 60_000
POLL_MS: Final = 2


def purge(cluster: BrokerCluster) -> dict[str, int]:
    """Return the number of offsets that retention has removed from each topic. Raises StreamlogError."""
    for broker in cluster.brokers:
        broker.coordinators.load_unfinished()
    _settle(cluster)
    starts = _start_offsets(cluster)
    cluster.housekeeping.run_now(is_vacuum=True)
    _settle(cluster)
    for topic in list(cluster.topics):
        if cluster.topic_config(topic).compacts:
            cluster.housekeeping.compact(topic, is_vacuum=True)
    for replicas in _partitions(cluster):
        for replica in replicas:
            _cut_first_batch(replica)
            if replica.state.log_end_offset:
                _rebuild_key_indexes(replica)
    return dict(_start_offsets(cluster) - starts)


def _partitions(cluster: BrokerCluster) -> Iterator[list[Partition]]:
    """Yield the replicas of each partition."""
    for topic, number, image in list(cluster.metadata.image.partitions()):
        yield [
            broker.partition(topic.name, number) for broker in cluster.brokers if broker.id in image.replicas
        ]


def _start_offsets(cluster: BrokerCluster) -> Counter[str]:
    totals: Counter[str] = Counter()
    for first, *_ in _partitions(cluster):
        totals[first.topic] += first.state.log_start_offset
    return totals


def _settle(cluster: BrokerCluster) -> None:
    """Wait until no transaction is open, the replicas are equal, and no batch awaits deletion."""
    clock = cluster.runtime.clock
    commits = -1
    deadline_ms = 0
    while unfinished := _unfinished(cluster):
        if commits != (latest := sum(broker.environment.last_transaction_id() for broker in cluster.brokers)):
            commits = latest
            deadline_ms = clock.monotonic_ms() + STALLED_MS_MAX
        if clock.monotonic_ms() > deadline_ms:
            raise StreamlogTimeoutError(f"cannot vacuum {cluster.directory.location}: {unfinished}")
        for broker in cluster.brokers:
            broker.call(Tick(), INTERNAL_WAIT_MS)
        cluster.runtime.waiter().wait(POLL_MS)


def _unfinished(cluster: BrokerCluster) -> str:
    """Describe some work that is not finished, and start it if necessary."""
    for broker in cluster.brokers:
        if broker.deletions.trimming or broker.deletions.doomed or broker.deletions.find_orphans():
            return f"broker {broker.id} cannot delete old records"
    for replicas in _partitions(cluster):
        states = [replica.state for replica in replicas]
        if len({(state.log_start_offset, state.log_end_offset) for state in states}) > 1:
            return f"the replicas of {replicas[0].name} do not catch up"
        if any(state.last_stable_offset < state.log_end_offset for state in states):
            return f"{replicas[0].name} has records that are not committed"
        for replica in replicas:
            with replica.home.environment.snapshot() as snapshot:
                has_old_batches = is_untrimmed(snapshot, replica.log_id, replica.state.log_start_offset)
            if has_old_batches:
                replica.home.call(TrimHead(replica), INTERNAL_WAIT_MS)
                return f"the old records of {replica.name} cannot be deleted"
    return ""


def _rebuild_key_indexes(replica: Partition) -> None:
    """Drop all outdated entries, including those of an index that was turned off, and restore any that were lost."""
    wanted = indexes_of(replica.config)
    steps = [(index, True) for index in dict.fromkeys([*wanted, LOOKUP_INDEX])]
    steps += [(index, False) for index in wanted]
    for index, is_clearing in steps:
        while not replica.home.call(RebuildKeyIndex(replica, index, is_clearing), INTERNAL_WAIT_MS):
            pass


def _cut_first_batch(replica: Partition) -> None:
    start = replica.state.log_start_offset
    with replica.home.environment.snapshot() as snapshot:
        batches = log.read(snapshot, replica.log_id, start, replica.state.log_end_offset, 1)
    if not batches or batches[0].base_offset >= start:
        return
    batch = batches[0]
    kept = [
        index for index, offset in enumerate(batch.columns().offsets) if batch.base_offset + offset >= start
    ]
    if len(kept) < batch.record_count:
        plan = CompactionPlan(
            (Replacement(batch.last_offset, batch.base_offset, batch.crc, batch.retain(kept)),)
        )
        replica.home.call(SwapCompacted(replica, replica.truncations, plan), INTERNAL_WAIT_MS)
