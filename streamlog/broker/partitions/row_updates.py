"""A leader's decision on the batch of `Topic.update`.

The leader reads its log from the offset that the caller had reached. That includes the records that are not
replicated yet and those of the same turn. The caller catches up just before it sends, so the range is short and
needs no index.

A conflict is a promise that the batch is not in the log and never will be, because the caller then computes another.
A resent batch that is in the log is recognized by its sequence number before it gets here.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog.broker.partitions.reading import corrupt_at
from streamlog.errors import (
    CorruptRecordError,
    InvalidRecordError,
    OffsetNotAvailableError,
    StreamlogError,
    VersionConflictError,
)
from streamlog.storage import log

if TYPE_CHECKING:
    from streamlog.broker.partitions.drafts import PartitionDraft
    from streamlog.broker.requests.update_batches import RowCondition
    from streamlog.broker.turns.pending import Turn
    from streamlog.format.batch import Batch

READ_BYTES: Final = 1 << 20
_KEYS: Final = frozenset({"key"})


def update_rejection(turn: Turn, draft: PartitionDraft, condition: RowCondition) -> StreamlogError | None:
    """Return the error for an update, or None if it may be appended. Raises StorageError."""
    partition = draft.partition
    if _is_changing_leader(draft, condition) or _lacks_partitions(draft, condition):
        return OffsetNotAvailableError(
            f"the metadata of {partition.name} is changing", topic=partition.topic, partition=partition.number
        )
    claims = partition.home.key_claims
    key = partition.topic, condition.keys[0]
    rows = key, (partition.topic, None)  # `transact` claims a whole table after `items`
    if claims and any(
        claims.must_wait(row, condition.ticket, condition.waited_ms, turn.now_ms) for row in rows
    ):
        return VersionConflictError("an earlier update of the row goes first", must_wait=True)
    topic = partition.home.topics.get(partition.topic)
    try:
        if (
            topic is not None
            and partition.topic_id == condition.topic_id
            and len(topic.partitions) == condition.partitions
            and is_row_unchanged(turn, draft, condition.leader_epoch, condition.read_offset, condition.keys)
        ):
            claims.release([key])
            return None
    except CorruptRecordError as error:
        return error
    if condition.claim_ms:
        claims.claim([key], condition.ticket, condition.claim_ms, turn.now_ms)
    return VersionConflictError("the row may have changed")


def is_row_unchanged(
    turn: Turn, draft: PartitionDraft, leader_epoch: int, offset: int, keys: list[bytes] | None
) -> bool:
    """Return whether the log is the one that a caller has read up to `offset`, and its keys' later records were aborted.

    None stands for all keys. Raises a CorruptRecordError that is not retriable.
    """
    state = draft.state
    if state.leader_epoch != leader_epoch or not state.log_start_offset <= offset <= state.log_end_offset:
        return False
    try:
        return offset == state.log_end_offset or _lacks_keys(turn, draft, offset, keys)
    except (CorruptRecordError, InvalidRecordError) as error:
        corruption = corrupt_at(draft.partition.topic, draft.partition.number, None, error)
        corruption.retriable = False  # type: ignore[misc]
        raise corruption from error


def _lacks_keys(turn: Turn, draft: PartitionDraft, offset: int, keys: list[bytes] | None) -> bool:
    partition = draft.partition
    state = draft.state
    while offset < state.log_end_offset:
        reader = turn.transaction or partition.home.transaction(turn)
        batches = log.read(reader, partition.log_id, offset, state.log_end_offset, READ_BYTES)
        if not batches:
            return False
        for batch in batches:
            if batch.record_count < batch.next_offset - offset:
                return False  # compaction has removed a record, which may have been the key's tombstone
            if _has_key(batch, keys) and not _is_aborted(reader, partition.log_id, batch):
                return False
            offset = batch.next_offset
    return True


def _has_key(batch: Batch, keys: list[bytes] | None) -> bool:
    return not batch.is_control and (keys is None or not set(keys).isdisjoint(batch.columns(_KEYS).keys))


def _is_aborted(reader: log.Reader, log_id: int, batch: Batch) -> bool:
    if not batch.is_transactional:
        return False
    from streamlog.storage.aborted import aborted_between

    aborted = aborted_between(reader, log_id, batch.base_offset, batch.next_offset)
    return any(transaction.producer_id == batch.producer_id for transaction in aborted)


def _lacks_partitions(draft: PartitionDraft, condition: RowCondition) -> bool:
    """Return whether the caller has seen new partitions just before this broker."""
    topic = draft.partition.home.topics.get(draft.partition.topic)
    return (
        topic is not None
        and topic.topic_id == condition.topic_id
        and len(topic.partitions) < condition.partitions
    )


def _is_changing_leader(draft: PartitionDraft, condition: RowCondition) -> bool:
    """Return whether another replica may have an earlier transmission of the batch, and could still be elected.

    A follower has dropped the records that its leader lacks once it has fetched from that leader.
    """
    leadership = draft.leadership
    epoch = draft.state.leader_epoch
    if (
        leadership is None
        or epoch == condition.leader_epoch
        or draft.partition.topic_id != condition.topic_id
    ):
        return False
    in_sync = (
        progress for follower, progress in leadership.followers.items() if follower in leadership.maximal_isr
    )
    return epoch < condition.leader_epoch or any(progress.log_end_offset < 0 for progress in in_sync)
