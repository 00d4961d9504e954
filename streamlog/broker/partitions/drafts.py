"""Partition drafts, which hold the uncommitted changes to a partition.

    partition.draft(turn) --successive decisions--> write the checkpoint --commit--> apply and publish

A turn is one round in which a broker processes its queued requests in one LMDB transaction. It stages its
changes to each partition in a draft, and applies the draft after the commit.

Invariants:
 1. Processing a request changes only the draft. Discarding a turn discards its drafts.
 2. A draft holds new values rather than deltas, so applying it is idempotent.
"""

import msgspec

from streamlog.core.replica.leader_epochs import EpochHistory
from streamlog.core.replica.replica import ReplicaState
from streamlog.storage import log
from streamlog.storage.key_entries import EVENT_INDEX, LOOKUP_INDEX
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.partitions.producer_states import save_producers
lazy from streamlog.broker.turns.pending import Turn
lazy from streamlog.core.replica.leadership import Leadership
lazy from streamlog.core.transaction.producer_state import ProducerState
lazy from streamlog.format.batch import Batch


class PartitionDraft(msgspec.Struct, eq=False):
    """A partition as it will be once the turn is committed."""

    partition: "Partition"
    before: ReplicaState
    state: ReplicaState
    has_one_replica: bool
    """Whether the partition has one replica and this turn has not changed its leadership."""
    leadership: "Leadership | None"
    epochs: EpochHistory
    producers: "dict[int, ProducerState | None]" = {}
    """The producer states that this turn changed, by producer id. None removes the producer."""
    ended: list[tuple[int, int]] = []
    """The transactions that this turn ended, as (first offset, offset after the marker)."""
    is_written: bool = False

    @property
    def log_end_offset(self) -> int:
        return self.state.log_end_offset

    @property
    def high_watermark(self) -> int:
        return self.state.high_watermark

    def lead(self, leadership: Leadership | None) -> None:
        """Stage a new leadership state. None makes this replica a follower."""
        self.leadership = leadership
        self.has_one_replica = False

    def append(self, turn: Turn, batch: Batch) -> int:
        """Append a validated batch as the partition's leader, and return its base offset."""
        partition = self.partition
        state = self.state
        base_offset = state.log_end_offset
        epoch = state.leader_epoch
        newest_ms = batch.max_timestamp
        if newest_ms < state.max_timestamp:
            newest_ms = state.max_timestamp
        transaction = turn.transaction or partition.home.transaction(turn)
        stored = log.append(transaction, partition.log_id, batch, base_offset, epoch, newest_ms)
        end_offset = base_offset + batch.last_offset_delta + 1
        self.state = ReplicaState(
            log_start_offset=state.log_start_offset,
            high_watermark=end_offset if self.has_one_replica else state.high_watermark,
            log_end_offset=end_offset,
            leader_epoch=epoch,
            size_bytes=state.size_bytes + stored,
            max_timestamp=newest_ms,
            truncation_count=state.truncation_count,
        )
        if not self.has_one_replica:
            assert partition.home.replication is not None
            partition.home.replication.appended(turn, self, batch, base_offset)
        return base_offset

    def write(self, turn: Turn) -> None:
        """Write the checkpoint before the commit, in the same transaction as the batches it covers."""
        state = self.state
        partition = self.partition
        if state is self.before and not self.producers:
            return
        if (
            turn.transaction is None  # so no batch was appended or deleted
            and not self.has_one_replica
            and state.log_start_offset == self.before.log_start_offset
            and state.leader_epoch == self.before.leader_epoch
        ):
            return  # a new high watermark alone does not justify a commit (see `Replication`)
        broker = partition.home
        config = partition.config
        if config.retention_bytes >= 0 and config.retention_bytes < state.size_bytes and config.deletes:
            state = broker.deletions.trim_to_size(turn, self, config.retention_bytes)
        transaction = turn.transaction or broker.transaction(turn)
        log.put_checkpoint(transaction, partition.log_id, state)
        self.is_written = True
        if config.event_store:
            broker.key_indexes.extend(turn, self, EVENT_INDEX)
        if config.index:
            broker.key_indexes.extend(turn, self, LOOKUP_INDEX)
        table = partition.producers
        if table is None:
            if not self.producers:
                return
        elif (
            table.unsaved_batches < table.unsaved_min or not table.is_due
        ) and state.log_start_offset <= table.saved_offset:
            return
        save_producers(transaction, turn, self, broker.config.producer_id_expiration_ms)

    def apply(self, turn: Turn) -> None:
        """Make the draft the partition's current state and publish it."""
        partition = self.partition
        if self.producers and partition.producers is not None:
            partition.producers.take(self, turn.wall_ms)
        if self.state is not self.before:
            partition.publish(self.state)
