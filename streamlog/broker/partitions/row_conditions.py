"""A leader's check of the rows on which a `Commit` depends, and of the claims on them.

The leader reads its log from the offset that the caller had reached. That includes the records that are not
replicated yet and those of the same turn. The caller catches up just before it sends, so the range is short and
needs no index. Concurrent callers have much the same range, so a turn decodes each batch only once.
"""

from functools import partial
from typing import Final
lazy from collections.abc import Sequence

from streamlog.broker.partitions.reading import corrupt_at
from streamlog.errors import (
    CorruptRecordError,
    InvalidRecordError,
    OffsetNotAvailableError,
    VersionConflictError,
)
from streamlog.storage import log
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.partitions.field_conditions import may_match
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.requests.commits import RowConditions, TableRead
lazy from streamlog.broker.turns.pending import Turn
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.format.batch import Batch
lazy from streamlog.storage.aborted import aborted_between

READ_BYTES: Final = 1 << 20
_WHOLE_TABLE: Final[list[bytes | None]] = [None]
_KEYS: Final = frozenset({"key"})


def check_rows(broker: Broker, turn: Turn, conditions: RowConditions) -> None:
    """Check that a commit's rows are unchanged, and claim them or release the caller's claims.

    Raises:
        VersionConflictError: A row may have changed. With the fact `must_wait`, an earlier caller has claimed one.
        OffsetNotAvailableError: The leader cannot decide yet.
        CorruptRecordError: The log cannot be read. The error is not retriable.
    """
    reads, ticket = conditions.reads, conditions.ticket
    for read in reads:
        _check_settled(broker, turn, read)
    claims = broker.key_claims

    def must_wait(topic: str, key: bytes | None) -> bool:
        return claims.must_wait((topic, key), ticket, conditions.waited_ms, turn.now_ms)

    has_claims = bool(claims)
    # `transact` claims a whole table after `items` or `find`.
    if has_claims and any(must_wait(*row) or must_wait(row[0], None) for row in conditions.written):
        raise VersionConflictError("an earlier call goes first", must_wait=True)
    is_unchanged = not conditions.is_outdated and all(_is_unchanged(broker, turn, read) for read in reads)
    if has_claims or conditions.claim_ms:
        rows = [(read.topic, key) for read in reads for key in _claimed_keys(read)]
        if is_unchanged:
            claims.release(rows, ticket)
        elif conditions.claim_ms:
            free_rows = [row for row in rows if not must_wait(*row)]
            claims.claim(free_rows, ticket, conditions.claim_ms, turn.now_ms)
    if not is_unchanged:
        raise VersionConflictError("a row may have changed")


def _claimed_keys(read: TableRead) -> Sequence[bytes | None]:
    return read.keys if read.keys and read.values is None else _WHOLE_TABLE


def _check_settled(broker: Broker, turn: Turn, read: TableRead) -> None:
    """Raise OffsetNotAvailableError while a conflict could be wrong, because the topic's metadata is changing."""
    topic = broker.topics.get(read.topic)
    if topic is None or topic.topic_id != read.topic_id:
        return
    is_changing = len(topic.partitions) < read.partitions  # the caller has seen new partitions first
    if broker.replication is not None and not is_changing:
        for number, leader_epoch, _ in read.ends:
            draft = broker.partition(read.topic, number).draft(turn)
            broker.replication.check_leads(turn, draft, 1)
            is_changing |= _is_changing_leader(draft, leader_epoch)
    if is_changing:
        raise OffsetNotAvailableError(f"the metadata of {read.topic!r} is changing", topic=read.topic)


def _is_unchanged(broker: Broker, turn: Turn, read: TableRead) -> bool:
    """Return whether the logs are those that a caller has read, and its keys' later records were all aborted."""
    topic = broker.topics.get(read.topic)
    if topic is None or topic.topic_id != read.topic_id or len(topic.partitions) != read.partitions:
        return False
    for number, leader_epoch, offset in read.ends:
        partition = broker.partition(read.topic, number)
        state: ReplicaState = (turn.partition_drafts.get(partition) or partition).state
        if state.leader_epoch != leader_epoch or not state.log_start_offset <= offset <= state.log_end_offset:
            return False
        try:
            if offset < state.log_end_offset and not _lacks_changes(turn, partition, state, offset, read):
                return False
        except (CorruptRecordError, InvalidRecordError) as error:
            corruption = corrupt_at(read.topic, number, None, error)
            corruption.retriable = False  # type: ignore[misc]
            raise corruption from error
    return True


def _lacks_changes(
    turn: Turn, partition: Partition, state: ReplicaState, offset: int, read: TableRead
) -> bool:
    reader = turn.transaction or partition.home.transaction(turn)
    checked = turn.checked_batches.setdefault(partition, {})
    while offset < state.log_end_offset:
        if offset not in checked:
            batches = log.read(reader, partition.log_id, offset, state.log_end_offset, READ_BYTES)
            if not batches:
                return False
            if batches[-1].next_offset < state.log_end_offset:
                checked.clear()  # a long range must not fill the memory
            start = offset
            for batch in batches:
                checked[start] = batch, frozenset(() if batch.is_control else batch.columns(_KEYS).keys)
                start = batch.next_offset
        batch, keys = checked[offset]
        if batch.record_count < batch.next_offset - offset:
            return False  # compaction has removed a record, which may have been the key's tombstone
        if _has_change(batch, keys, read) and not _is_aborted(reader, partition.log_id, batch):
            return False
        offset = batch.next_offset
    return True


def _has_change(batch: Batch, keys: frozenset[bytes | None], read: TableRead) -> bool:
    if batch.is_control:
        return False
    if read.keys is None or not keys.isdisjoint(read.keys):
        return True
    if read.values is None:
        return False
    columns = batch.columns()
    return any(map(partial(may_match, read.values), columns.values, columns.headers))


def _is_aborted(reader: log.Reader, log_id: int, batch: Batch) -> bool:
    if not batch.is_transactional:
        return False
    aborted = aborted_between(reader, log_id, batch.base_offset, batch.next_offset)
    return any(transaction.producer_id == batch.producer_id for transaction in aborted)


def _is_changing_leader(draft: PartitionDraft, read_epoch: int) -> bool:
    """Return whether another replica may have an earlier transmission of the batch, and could still be elected.

    A follower has dropped the records that its leader lacks once it has fetched from that leader.
    """
    leadership = draft.leadership
    epoch = draft.state.leader_epoch
    if leadership is None or epoch == read_epoch:
        return False
    in_sync = (
        progress for follower, progress in leadership.followers.items() if follower in leadership.maximal_isr
    )
    return epoch < read_epoch or any(progress.log_end_offset < 0 for progress in in_sync)
