"""A sole broker's decision on the batch of `Cluster.transact`. It checks everything before its first append.

Partitions replicate separately, so with several brokers a failover could keep half of the records.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from streamlog.broker.partitions.row_updates import is_row_unchanged
from streamlog.errors import UnsupportedOperationError, VersionConflictError

if TYPE_CHECKING:
    from streamlog.broker.broker import Broker
    from streamlog.broker.partitions.drafts import PartitionDraft
    from streamlog.broker.requests.atomic_batches import AtomicWrite, TableRead
    from streamlog.broker.turns.pending import Turn
    from streamlog.format.batch import Batch

Admitted = list[tuple["PartitionDraft", "Batch"]]


def several_brokers_error() -> UnsupportedOperationError:
    return UnsupportedOperationError(
        "transact() needs a cluster with one broker, because a failover could keep only some of its records; "
        "change one row with update(), or several with cluster.process()"
    )


def checked_rest(broker: Broker, turn: Turn, write: AtomicWrite) -> Admitted:
    """Return the batches that follow the first record. Raise the reason if nothing may be appended."""
    if broker.replication is not None and len(broker.metadata.image.brokers) > 1:
        raise several_brokers_error()
    _check_rows(broker, turn, write)
    if not write.records:  # a success would advance the sender's sequence number
        raise VersionConflictError("there is nothing to write", is_unchanged=True)
    rest = []
    for record in write.records[1:]:  # one batch each, since together they may exceed `max.message.bytes`
        draft = _draft(broker, turn, record.topic, record.partition)
        rest.append((draft, draft.partition.admit(record.sealed(), turn.wall_ms)))
    return rest


def append_rest(turn: Turn, rest: Admitted) -> tuple[int, ...]:
    """Append the result of `checked_rest`, and return the offsets. A StorageError fails the whole turn."""
    offsets = []
    for draft, batch in rest:
        partition = draft.partition
        offsets.append(draft.append(turn, batch))
        if partition.producers is not None:
            partition.producers.unsaved_batches += 1
        turn.counts.append(partial(partition.meters.written, 1, batch.size_bytes))
    return tuple(offsets)


def _check_rows(broker: Broker, turn: Turn, write: AtomicWrite) -> None:
    """Raise VersionConflictError if a row has changed, or if an earlier caller has claimed a written one."""
    claims = broker.key_claims

    def must_wait(topic: str, key: bytes | None) -> bool:
        return claims.must_wait((topic, key), write.ticket, write.waited_ms, turn.now_ms)

    if claims and any(must_wait(one.topic, one.key) or must_wait(one.topic, None) for one in write.records):
        raise VersionConflictError("an earlier call goes first", must_wait=True)
    is_unchanged = not write.is_outdated and all(_is_unchanged(broker, turn, read) for read in write.reads)
    if claims or write.claim_ms:
        rows: list[tuple[str, bytes | None]] = [(read.topic, None) for read in write.reads if not read.keys]
        rows += [(read.topic, key) for read in write.reads for key in read.keys or ()]
        rows = [row for row in rows if not must_wait(*row)]
        if is_unchanged:
            claims.release(rows)
        elif write.claim_ms:
            claims.claim(rows, write.ticket, write.claim_ms, turn.now_ms)
    if not is_unchanged:
        raise VersionConflictError("a row may have changed")


def _is_unchanged(broker: Broker, turn: Turn, read: TableRead) -> bool:
    topic = broker.topics.get(read.topic)
    if topic is None or topic.topic_id != read.topic_id or len(topic.partitions) != len(read.ends):
        return False
    return all(
        is_row_unchanged(turn, _draft(broker, turn, read.topic, number), epoch, offset, read.keys)
        for number, (epoch, offset) in enumerate(read.ends)
    )


def _draft(broker: Broker, turn: Turn, topic: str, number: int) -> PartitionDraft:
    draft = broker.partition(topic, number).draft(turn)
    if broker.replication is not None:  # an injected fault has started it
        broker.replication.check_leads(turn, draft, -1)
    return draft
