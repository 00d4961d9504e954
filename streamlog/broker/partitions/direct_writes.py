"""The fast path for writing a single batch: a complete turn implemented in the C extension.

    a single batch --fast path--> encode, commit, publish, update metrics
                   --otherwise--> an ordinary request and turn

The batch comes from an in-process producer, or is passed to `write_directly` in place of a request.

The code is in `_native/writing.c`, `sending.c` and `journal.c`. No Python code runs during this turn, so it
cannot be interrupted and does not need to be repeatable like other turns. The attributes that it depends on
are listed in `_native/commit_attributes.h`.

A turn is one round in which a broker processes its queued requests in one LMDB transaction
(`broker.turns.turn`).
"""

from streamlog._native import speedups
from streamlog.broker.requests.api import Produced
from streamlog.core.transaction.producer_state import admit, observed
from streamlog.errors import StreamlogError
from streamlog.format.batch_header import CODEC_MASK
from streamlog.runtime import ThreadedRuntime, ThreadWaiter
from streamlog.runtime.clock import SystemClock
lazy from streamlog.broker.broker import Broker
lazy from streamlog.format.batch import Batch


def batch_writer(broker: Broker) -> object | None:
    """Return the object through which the C extension writes batches to this broker.

    Return None if the extension is unavailable, if a custom clock or runtime is in use, or if LMDB syncs the
    store's commits itself. While several threads write with `sync="full"`, the extension leaves their batches
    to ordinary turns, which share one sync among all waiting requests.
    """
    if (
        speedups is None
        or (broker.environment.sync_mode != "off" and broker.journal is None)
        or type(broker.runtime) is not ThreadedRuntime
        or type(broker.clock) is not SystemClock
    ):
        return None
    writer: object = speedups.writer(broker, Produced, ThreadWaiter)
    return writer


def write_directly(
    broker: Broker, writer: object | None, topic: str, number: int, batch: Batch, encoded: bytes
) -> list[Produced] | None:
    """Commit a sealed batch with one call into the C extension, and return the reply that a turn would give.

    Return None if the batch needs an ordinary turn, as every error and every resent batch does. The caller must
    advance the broker afterwards if its inbox or outbox is not empty.

    A sequence number is checked here, by the same rules as in a turn but outside the broker's lock. The extension then
    commits only if the partition has not changed since.

    Args:
        writer: The result of `batch_writer`.
        encoded: The bytes of `batch`.
    """
    partition = broker.partitions.get((topic, number))
    if speedups is None or writer is None or partition is None or batch.attributes & ~CODEC_MASK:
        return None
    if not partition.takes_all:
        return None
    state, table = partition.state, partition.producers  # `state` first, because a turn changes it last
    producer: tuple[object, ...] = ()
    try:
        if partition.needs_keys and batch.without_key():
            return None
        if batch.producer_id >= 0:
            known = None if table is None else table.states.get(batch.producer_id)
            if known is None or admit(known, batch, topic, number) is not None:
                return None
            producer = batch.producer_id, observed(known, batch, state.log_end_offset)
    except StreamlogError:
        return None
    count, wall_ms = batch.last_offset_delta + 1, broker.wall_ns() // 1_000_000
    results = speedups.write_encoded(
        writer, topic, number, state, encoded, count, batch.max_timestamp, wall_ms, *producer
    )
    return None if results is None else list(results)
