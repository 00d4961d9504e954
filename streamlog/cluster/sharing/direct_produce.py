"""The host's fast path for a Produce with one batch, which `broker.partitions.direct_writes` commits without a request.

The producer's sequence number is checked here, by the same rules as in a turn but outside the broker's lock. The C
extension then commits only if the partition has not changed since. Everything else, including every error and every
repeated batch, is left to an ordinary turn.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from streamlog._native import speedups
from streamlog.core.transaction.producer_state import admit, observed
from streamlog.errors import StreamlogError
from streamlog.format.batch_header import CODEC_MASK

if TYPE_CHECKING:
    from streamlog.broker.requests.api import Produced
    from streamlog.cluster.cluster import BrokerCluster
    from streamlog.cluster.sharing.frames import ProduceEntry
    from streamlog.format.batch import Batch


def write_directly(brokers: BrokerCluster, entry: ProduceEntry, batch: Batch) -> Sequence[Produced] | None:
    """Commit a guest's batch with one call into the C extension, and return its result.

    Return None if the batch needs an ordinary turn.

    This fast path takes only the next batch in sequence of a producer that the partition knows, outside a
    transaction. `batch` is the parsed batch of `entry`. The caller must advance the broker afterwards, to wake its
    readers.
    """
    writer = brokers.writer
    if speedups is None or writer is None or batch.attributes & ~CODEC_MASK:
        return None
    broker, topic, number = brokers.broker, entry.topic, entry.partition
    partition = broker.partitions.get((topic, number))
    if partition is None:
        return None
    state, table = partition.state, partition.producers  # `state` first, because a turn changes it last
    known = None if table is None else table.states.get(batch.producer_id)
    try:
        if known is None or admit(known, batch, topic, number) is not None:
            return None
    except StreamlogError:
        return None
    results: Sequence[Produced] | None = speedups.write_encoded(
        writer,
        topic,
        number,
        state,
        entry.batch,
        batch.last_offset_delta + 1,
        batch.max_timestamp,
        broker.wall_ns() // 1_000_000,
        batch.producer_id,
        observed(known, batch, state.log_end_offset),
    )
    return results
