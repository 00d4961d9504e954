"""Recover a partition's high watermark for a reader, after the process that was writing (the owner) died.

A leader stores a new high watermark with its next commit, or within
`replica_high_watermark_checkpoint_interval_ms`. If the process is killed first, the stored value is lower
than what was acknowledged. The next owner recovers it when its followers fetch. A reader compares the logs of
the in-sync replicas instead, which are all in the same directory and no longer change.

Invariant: every batch below the result is identical on all in-sync replicas, and there are enough of those
replicas. If the ISR is empty, it is identical on all eligible replicas. No later owner can therefore truncate it.

Source: the log matching property (Raft, 5.3): logs that have a batch with the same offset and epoch are equal
up to that batch.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from typing import TYPE_CHECKING

from streamlog.core.replica.leadership import effective_min_isr
from streamlog.errors import CorruptRecordError
from streamlog.storage import log
from streamlog.storage.recovery import sync_journal

if TYPE_CHECKING:
    from streamlog.cluster.readonly.stores import Stores
    from streamlog.core.cluster.cluster_image import PartitionImage
    from streamlog.core.replica.replica import ReplicaState
    from streamlog.storage.env_transactions import Snapshot


def replicated_end(
    stores: Stores,
    snapshot: Snapshot,
    image: PartitionImage,
    leader_id: int,
    state: ReplicaState,
    min_insync_replicas: int,
    untrusted: Collection[int] = (),
) -> int:
    """Compute the high watermark from the stores. `snapshot` and `state` are those of `leader_id`."""
    replicas = image.isr or image.electable  # without an ISR, the next leader is an eligible replica
    if (
        0 < len(image.isr) < effective_min_isr(min_insync_replicas, len(image.replicas))
        or leader_id not in replicas
    ):
        return state.high_watermark
    end_offset = state.log_end_offset
    for broker_id in replicas:
        if broker_id != leader_id and broker_id not in untrusted:
            with stores.broker(broker_id).snapshot() as other:
                end_offset = min(
                    end_offset, _equal_up_to(snapshot, other, image.log_id, state.high_watermark)
                )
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
