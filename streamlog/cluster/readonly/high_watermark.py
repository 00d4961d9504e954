"""Compute a partition's high watermark for a reader, if the stored one may be below acknowledged records.

A leader stores a new high watermark with its next commit, or within
`replica_high_watermark_checkpoint_interval_ms`. If it crashes first, or its process is killed, the stored value
stays behind, and its successor may never learn better. A reader compares the replicas' logs instead.

Invariant: every batch below the result is identical on all replicas that can be elected, and on at least
`min.insync.replicas` replicas. That includes every acknowledged batch, and no clean election can truncate it.

Source: the log matching property (Raft, 5.3): logs that have a batch with the same offset and epoch are equal
up to that batch.
"""

import os
from collections.abc import Callable, Collection

from streamlog.core.replica.leadership import effective_min_isr
from streamlog.errors import CorruptRecordError
from streamlog.storage import log
from streamlog.storage.recovery import sync_journal
lazy from streamlog.cluster.readonly.stores import Stores
lazy from streamlog.core.cluster.cluster_image import PartitionImage
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.storage.env_transactions import Snapshot


def acknowledged_bound(image: PartitionImage, min_insync_replicas: int, end_of: Callable[[int], int]) -> int:
    """Return the offset up to which enough replicas have records for them to have been acknowledged."""
    ends = list(map(end_of, image.electable))
    lacking = effective_min_isr(min_insync_replicas, len(image.replicas)) - len(ends)
    if lacking > 0:
        others = [end_of(broker_id) for broker_id in image.replicas if broker_id not in image.electable]
        ends += sorted(others)[-lacking:]
    return min(ends)


def replicated_end(
    stores: Stores,
    snapshot: Snapshot,
    image: PartitionImage,
    leader_id: int,
    state: ReplicaState,
    min_insync_replicas: int,
    untrusted: Collection[int] = (),
    unreadable: Collection[int] = (),
) -> int:
    """Compute the high watermark from the stores. `snapshot` and `state` are those of `leader_id`.

    The `untrusted` replicas have lost records, and will not be elected. The `unreadable` ones confirm nothing.
    """
    if leader_id not in image.electable:
        return state.high_watermark

    def equal_end(broker_id: int) -> int:
        if broker_id == leader_id or broker_id in untrusted:
            return state.log_end_offset
        if broker_id in unreadable:
            return state.high_watermark
        with stores.broker(broker_id).snapshot() as other:
            return _equal_up_to(snapshot, other, image.log_id, state.high_watermark)

    end_offset = min(state.log_end_offset, acknowledged_bound(image, min_insync_replicas, equal_end))
    if end_offset > state.high_watermark:
        # The owner syncs the copies just before it publishes the new high watermark, which may be later.
        sync_journal(os.path.dirname(snapshot.environment.location))
    return max(end_offset, state.high_watermark)


def _equal_up_to(snapshot: Snapshot, other: Snapshot, log_id: int, offset: int) -> int:
    """Return the offset up to which two logs are equal, given that they are equal up to `offset`."""
    here, there = log.iterate_headers(snapshot, log_id, offset), log.iterate_headers(other, log_id, offset)
    try:
        for first, second in zip(here, there, strict=False):
            if first.header != second.header:
                break
            offset = first.header.next_offset
    except CorruptRecordError:
        pass  # a corrupt batch does not count as replicated
    return offset
