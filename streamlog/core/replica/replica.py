"""The offsets of one partition replica, and the rules that move them (sans-I/O).

    |log_start ......... last_stable ......... high_watermark ......... log_end)
     first readable      first open txn        first not replicated     next to be written

`ReplicaState` is immutable. Each function returns the state that will hold after the commit. The broker
stages that state while it processes requests, writes it to the checkpoint in the same transaction, and makes
it current in `apply`. To abort, it only has to discard the staged state.

Invariants (`check_invariants` checks the first):
 1. 0 <= log_start_offset <= high_watermark <= log_end_offset.
 2. Within a leader epoch, the high watermark decreases only through truncation.
 3. Leader epochs in the history increase strictly. Their start offsets never decrease and are <=
    log_end_offset.
 4. If a partition has only one replica, its high watermark equals its log end offset.

Followers and the ISR are handled in `core.replica.leadership`, epochs in `core.replica.leader_epochs`, and
transactions in `core.transaction.producer_state`. Transactions affect readers through
`first_unstable_offset`.

Sources: Kafka `UnifiedLog`, `Partition`, `LeaderEpochFileCache`; KIP-101.
"""

from typing import Final

import msgspec

from streamlog.core.replica.leader_epochs import UNDEFINED, EpochEnd, EpochHistory
from streamlog.errors import OffsetOutOfRangeError

HIGH_WATERMARK: Final = -1
"""The `delete_records` target that means "up to the high watermark" (-1 in Kafka's DeleteRecords)."""


class ReplicaState(msgspec.Struct, frozen=True, gc=False):
    """The offsets of one replica. Ranges are half-open: `log_end_offset` is the next offset to be written."""

    log_start_offset: int = 0
    high_watermark: int = 0
    log_end_offset: int = 0
    leader_epoch: int = 0
    size_bytes: int = 0
    max_timestamp: int = -1
    truncation_count: int = 0
    first_unstable_offset: int = -1
    """The start of the earliest transaction that has no marker below the high watermark, or -1.

    It is not stored. It is derived from the producer states when the state is published.
    """

    @property
    def last_stable_offset(self) -> int:
        """The offset at which read_committed consumers stop."""
        if self.first_unstable_offset < 0:
            return self.high_watermark
        return max(self.log_start_offset, min(self.high_watermark, self.first_unstable_offset))

    def check_invariants(self) -> None:
        assert 0 <= self.log_start_offset <= self.high_watermark, self
        assert self.high_watermark <= self.log_end_offset, self


def appended(state: ReplicaState, record_offsets: int, stored_bytes: int, max_timestamp: int) -> ReplicaState:
    """Return the state after appending `record_offsets` records without followers.

    Since there are no followers to wait for, the high watermark advances too.
    """
    end = state.log_end_offset + record_offsets
    return ReplicaState(
        state.log_start_offset,
        end,
        end,
        state.leader_epoch,
        state.size_bytes + stored_bytes,
        max_timestamp if max_timestamp > state.max_timestamp else state.max_timestamp,
        state.truncation_count,
    )


def committed_up_to(state: ReplicaState, epochs: EpochHistory, end: EpochEnd) -> ReplicaState:
    """Return the state with another replica's high watermark, if that is higher and the logs match up to it.

    `end` has that high watermark and the leader epoch of the record before it.
    """
    is_within = state.high_watermark < end.end_offset <= state.log_end_offset
    if is_within and epochs.epoch_of(end.end_offset - 1) == end.epoch != UNDEFINED:
        return msgspec.structs.replace(state, high_watermark=end.end_offset)
    return state


def head_deleted(state: ReplicaState, log_start_offset: int, deleted_bytes: int) -> ReplicaState:
    """Return the state after deleting the oldest `deleted_bytes`. The log start never moves back."""
    return msgspec.structs.replace(
        state,
        log_start_offset=max(state.log_start_offset, log_start_offset),
        size_bytes=max(0, state.size_bytes - deleted_bytes),
    )


def truncated(
    state: ReplicaState, log_end_offset: int, deleted_bytes: int, max_timestamp: int
) -> ReplicaState:
    """Return the state after truncating to `log_end_offset`. Readers detect it by the truncation count."""
    end = max(state.log_start_offset, min(state.log_end_offset, log_end_offset))
    return msgspec.structs.replace(
        state,
        log_end_offset=end,
        high_watermark=min(state.high_watermark, end),
        size_bytes=max(0, state.size_bytes - deleted_bytes),
        max_timestamp=max_timestamp,
        truncation_count=state.truncation_count + 1,
    )


def recoded(state: ReplicaState, size_change_bytes: int) -> ReplicaState:
    """Return the state after compaction rewrote batches. Offsets are unchanged, but readers must reread."""
    return msgspec.structs.replace(
        state,
        size_bytes=max(0, state.size_bytes + size_change_bytes),
        truncation_count=state.truncation_count + 1,
    )


def delete_records_target(state: ReplicaState, before_offset: int, topic: str, partition: int) -> int:
    """Return the new log start offset for `delete_records(before_offset)`.

    As in Kafka's `Partition.deleteRecordsOnLeader`, -1 means the high watermark and the start never moves
    back. Raises OffsetOutOfRangeError for an offset below -1 or above the high watermark.
    """
    target = state.high_watermark if before_offset == HIGH_WATERMARK else before_offset
    if not 0 <= target <= state.high_watermark:
        raise OffsetOutOfRangeError(
            f"cannot delete the records of {topic}-{partition} before offset {before_offset}: "
            f"expected -1 (the high watermark) or an offset from 0 to {state.high_watermark}",
            topic=topic,
            partition=partition,
            offset=before_offset,
            high_watermark=state.high_watermark,
        )
    return max(target, state.log_start_offset)
