"""One partition on one broker: its state (`core.replica`), its log (`storage.log`) and its published view.

Only the broker's turns (rounds of request processing) change a partition, and readers never wait for them.
Readers read `view`, an immutable `ReplicaState` that is None if the partition is not served, then open an
LMDB snapshot and read `view` again. If the leader epoch, the log start offset or the truncation count has
changed, the snapshot may not match the view, and they retry.

Invariants:
 1. `state` changes only in the turn that committed the change. `view` is the last published state.
 2. The checkpoint in the store was written in the same transaction as the batches it covers.
"""

from typing import ClassVar, Final

import msgspec

from streamlog.broker.turns.watching import Watched
from streamlog.config import TopicConfig
from streamlog.config.option_rules import INT64_MAX
from streamlog.core.cluster.cluster_image import PartitionImage, TopicImage
from streamlog.core.replica.leader_epochs import EpochEntry, EpochHistory
from streamlog.core.replica.replica import ReplicaState
from streamlog.errors import (
    CorruptRecordError,
    CorruptStoreError,
    InvalidRecordError,
    InvalidTimestampError,
    InvalidTopicError,
    RecordTooLargeError,
)
from streamlog.format.batch import Batch
from streamlog.format.batch_header import CODEC_MASK, CONTROL, NO_TIMESTAMP
from streamlog.format.compression import CODECS
from streamlog.storage import log
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import Snapshot, WriteTransaction
from streamlog.storage.keys import CheckpointKind
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.metrics.topic_meters import TopicMeters
lazy from streamlog.broker.partitions import producer_states
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.partitions.producer_states import ProducerTable, intact_headers
lazy from streamlog.broker.partitions.real_time import accepted_real_ms
lazy from streamlog.broker.requests.event_keys import is_misplaced
lazy from streamlog.broker.requests.replica_requests import FetchPosition
lazy from streamlog.broker.turns.pending import Turn
lazy from streamlog.core.replica.leadership import Leadership
lazy from streamlog.core.replica.timestamps import timestamp_rejection_reason
lazy from streamlog.format.resent_headers import is_copy_for_group
lazy from streamlog.storage.verification import rebuild_checkpoint

NO_EPOCHS: Final = EpochHistory()
_encode_epochs = msgspec.msgpack.Encoder().encode


class Partition(Watched):
    """A broker's replica of a partition. Only turns change it, but any thread may read `view`."""

    is_hosted: ClassVar[bool] = True
    """Whether a broker publishes the views. Otherwise they are read from its store."""

    __slots__ = (
        "topic",
        "number",
        "topic_id",
        "log_id",
        "internal",
        "config",
        "codec",
        "is_plain",
        "needs_keys",
        "takes_all",
        "state",
        "view",
        "truncations",
        "is_cutting",
        "synced_offset",
        "compactions",
        "meters",
        "leadership",
        "epochs",
        "producers",
        "leader_id",
        "role_epoch",
        "serves",
        "has_one_replica",
        "caught_up_with",
        "delayed_end_offset",
        "home",
        "__weakref__",
    )

    def __init__(
        self,
        home: Broker,
        topic: TopicImage,
        number: int,
        image: PartitionImage,
        config: TopicConfig,
        state: ReplicaState,
        meters: TopicMeters,
    ) -> None:
        super().__init__()
        self.home = home
        self.topic = topic.name
        self.number = number
        self.topic_id = topic.topic_id
        self.log_id = image.log_id
        self.internal = topic.internal
        # A sole replica is its own leader. Otherwise `broker.replication` assigns the role in a turn.
        self.has_one_replica = True
        self.serves = True  # whether clients may read and write here
        self.leadership: Leadership | None = None
        self.epochs = NO_EPOCHS
        self.producers: ProducerTable | None = None  # None if no batch ever had a producer id
        self.leader_id = -1
        self.role_epoch = -1
        self.caught_up_with: tuple[Broker, FetchPosition, Partition] | None = None
        """Set on a follower that has caught up: the leader, the fetch position and the leader's replica.

        The next batches from that leader can be copied without checking again whether the logs diverge.
        """
        self.delayed_end_offset = 0
        """The end of the last records whose copying was delayed (see `broker.replication.copy_delay`)."""
        self.configure(config)
        self.state = state
        self.view: ReplicaState | None = state
        self.is_cutting = False
        self.synced_offset = state.log_end_offset  # `flush.messages` counts from this offset
        # A compaction planned before a truncation must not be applied after it, and a checkpoint encoded
        # before a compaction must not be stored after it. These counters detect both cases.
        self.truncations = 0
        self.compactions = 0  # incremented twice per SwapCompacted request (see `maintenance`)
        self.meters = meters

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.number}"

    def __repr__(self) -> str:
        state = self.state
        return (
            f"Partition({self.topic}-{self.number}, start={state.log_start_offset}, "
            f"high_watermark={state.high_watermark}, end={state.log_end_offset})"
        )

    def configure(self, config: TopicConfig) -> None:
        """Apply the topic's options."""
        self.config = config
        self.codec = CODECS[config.compression_type]
        self.needs_keys = config.compacts
        # Whether validating a client's batch only requires checking its size, keys and maximum timestamp.
        self.is_plain = (
            not (self.internal or config.event_store)
            and self.codec is None
            and config.message_timestamp_type == "CreateTime"
            and config.message_timestamp_before_max_ms == INT64_MAX
        )
        # Whether the above holds and an append cannot trigger retention, a flush or indexing.
        # `direct_writes` requires this. The share coordinator clears it while a fetch waits for the partition.
        self.takes_all = (
            self.is_plain
            and config.retention_bytes < 0
            and config.flush_messages == INT64_MAX
            and not config.index
        )

    def draft(self, turn: Turn) -> PartitionDraft:
        """Return this partition's draft in `turn`, creating it on first use."""
        draft: PartitionDraft | None = turn.partition_drafts.get(self)
        if draft is None:
            state = self.state
            draft = PartitionDraft(self, state, state, self.has_one_replica, self.leadership, self.epochs)
            turn.partition_drafts[self] = draft
        return draft

    def publish(self, state: ReplicaState) -> None:
        """Make `state` the current state and the view, and notify the watchers."""
        producers = self.producers
        if producers is not None and (
            producers.open_offsets or producers.decided or state.first_unstable_offset >= 0
        ):
            state = producers.stabilized(state)
        before = self.state
        self.state = state
        if self.view is not None:
            self.view = state
            self.is_cutting = False
            if self.watches and (self.has_one_replica or _is_visible_change(before, state)):
                self.notify()

    def take_role(self, leader_id: int, role_epoch: int, serves: bool, has_one_replica: bool) -> None:
        """Become a leader or a follower, and notify the readers."""
        self.leader_id = leader_id
        self.role_epoch = role_epoch
        self.serves = serves
        self.has_one_replica = has_one_replica
        self.caught_up_with = None
        self.configure(self.config)
        self.notify()

    def stop_serving(self) -> None:
        """Set `view` to None, so that readers look the partition up in the cluster image again."""
        self.view = None
        self.notify()

    def admit(self, batch: Batch, now_ms: int, *, is_placed: bool = False) -> Batch:
        """Validate a client's batch against the topic's options, and return the batch to store.

        The batch is recompressed or given the log append time if the topic requires it. `now_ms` is the
        wall-clock time. If a test has moved that, one near the real time is valid too. Nothing is written here.
        With `is_placed`, the batch comes from an event store's `append`, which has chosen its keys' partition.

        Raises InvalidTopicError, RecordTooLargeError, InvalidTimestampError or InvalidRecordError.

        Source: Kafka `LogValidator`, `UnifiedLog.append`.
        """
        config = self.config
        if (
            self.is_plain
            and batch.size_bytes <= config.max_message_bytes
            and batch.max_timestamp <= now_ms + config.message_timestamp_after_max_ms
            and not batch.attributes & CONTROL
        ):
            if self.needs_keys:
                self._require_keys(batch)
            return batch  # the common case
        if self.internal:
            raise InvalidTopicError(
                f"topic {self.topic!r} is internal; clients cannot write to it", topic=self.topic
            )
        if batch.attributes & CONTROL:
            raise InvalidRecordError(
                f"cannot write a control batch to {self.topic}-{self.number}: only coordinators can write "
                "control batches",
                topic=self.topic,
                partition=self.number,
            )
        if batch.size_bytes > config.max_message_bytes:
            self._reject_size(batch)
        if self.codec is not None and batch.attributes & CODEC_MASK != self.codec:
            # In-process producers already use the topic's codec. Other batches are recompressed here.
            batch = batch.with_codec(self.codec)
            if batch.size_bytes > config.max_message_bytes:
                self._reject_size(batch)
        if self.needs_keys:
            self._require_keys(batch)
        if config.event_store and not is_placed:
            self._require_own_keys(batch)
        if config.message_timestamp_type == "LogAppendTime":
            return batch.with_log_append_time(now_ms)
        latest = now_ms + config.message_timestamp_after_max_ms
        earliest = now_ms - config.message_timestamp_before_max_ms
        # The header has only the maximum timestamp, so a lower bound requires checking every record.
        if batch.max_timestamp > latest or earliest > 0:
            self._check_timestamps(batch, earliest, latest, now_ms)
        return batch

    def _reject_size(self, batch: Batch) -> None:
        raise RecordTooLargeError(
            f"a batch of {batch.size_bytes} bytes for {self.topic}-{self.number} is larger than the topic's "
            f"max.message.bytes={self.config.max_message_bytes}; send smaller records, lower batch_size, or "
            "raise max.message.bytes",
            topic=self.topic,
            partition=self.number,
            size_bytes=batch.size_bytes,
            allowed_bytes=self.config.max_message_bytes,
        )

    def _check_timestamps(self, batch: Batch, earliest: int, latest: int, now_ms: int) -> None:
        timestamps = batch.columns().timestamps
        at_fault = [
            index
            for index, ms in enumerate(timestamps)
            if not earliest <= ms <= latest and ms != NO_TIMESTAMP
        ]
        home = self.home
        if at_fault and (
            real_ms := accepted_real_ms(home.clock, home.metadata.image, self.topic, self.config)
        ):
            near_ms = self.config.message_timestamp_after_max_ms
            at_fault = [index for index in at_fault if abs(timestamps[index] - real_ms) > near_ms]
        if at_fault:
            first = timestamps[at_fault[0]]
            raise InvalidTimestampError(
                f"invalid record for {self.topic}-{self.number}: "
                f"{timestamp_rejection_reason(first, now_ms, self.config)}",
                topic=self.topic,
                partition=self.number,
                timestamp=first,
                record_indexes=at_fault,
            )

    def _require_own_keys(self, batch: Batch) -> None:
        """Reject the events that belong in another partition, where their key's version would not count them."""
        count = len(self.home.topics[self.topic].partitions)
        keys = batch.columns(frozenset({"key"})).keys if count > 1 else ()
        at_fault = [index for index, key in enumerate(keys) if is_misplaced(key, self.number, count)]
        if at_fault:  # a copy of a dead letter goes to its original's partition, and is no event
            records = batch.records(self.topic, self.number, 0)
            at_fault = [index for index in at_fault if not is_copy_for_group(records[index])]
        if at_fault:
            raise InvalidRecordError(
                f"topic {self.topic!r} is an event store, and the key {keys[at_fault[0]]!r:.80} does not belong in "
                f'partition {self.number}; omit partition=, and use the default partitioner, "crc32" (Java clients '
                "use murmur2)",
                topic=self.topic,
                partition=self.number,
                record_indexes=at_fault,
            )

    def _require_keys(self, batch: Batch) -> None:
        missing = batch.without_key()
        if missing:
            raise InvalidRecordError(
                f"topic {self.topic!r} is compacted, so every record needs a key; records "
                f"{missing[:10]} of the batch have none",
                topic=self.topic,
                partition=self.number,
                record_indexes=missing,
            )


def _is_visible_change(before: ReplicaState, state: ReplicaState) -> bool:
    """Return whether the change is visible to readers."""
    return (
        state.high_watermark != before.high_watermark
        or state.log_start_offset != before.log_start_offset
        or state.truncation_count != before.truncation_count
        or state.first_unstable_offset != before.first_unstable_offset
    )


def load_epochs(snapshot: Snapshot, log_id: int, state: ReplicaState) -> EpochHistory:
    """Load the leader epoch list, or rebuild it from the batch headers if it is missing or unreadable."""
    value = log.get_extra(snapshot, log_id, CheckpointKind.LEADER_EPOCHS)
    if value is not None:
        try:
            entries = msgspec.msgpack.decode(value, type=list[tuple[int, int]])
            return EpochHistory(tuple(EpochEntry(*entry) for entry in entries))
        except msgspec.MsgspecError:
            pass  # the stored list is only a cache
    history = EpochHistory()
    if state.log_end_offset > state.log_start_offset:
        for header in intact_headers(snapshot, log_id, state.log_start_offset):
            history = history.entered(header.leader_epoch, max(header.base_offset, state.log_start_offset))
    return history


def save_epochs(transaction: WriteTransaction, log_id: int, epochs: EpochHistory) -> None:
    """Write a log's leader epoch list in the given transaction."""
    log.put_extra(transaction, log_id, CheckpointKind.LEADER_EPOCHS, _encode_epochs(epochs.entries))


def known_epochs(epochs: EpochHistory, state: ReplicaState) -> EpochHistory:
    """Return an epoch list that covers all of a log's records. Replication needs it to detect divergence.

    If the log was written while it had one replica, its list is empty, so add an entry for those records.
    """
    if epochs.entries or state.log_end_offset == state.log_start_offset:
        return epochs
    return epochs.entered(state.leader_epoch, state.log_start_offset)


def load_producers(snapshot: Snapshot, log_id: int, state: ReplicaState) -> ProducerTable | None:
    """Load a log's producer states. Return None in the common case that it never had any."""
    if log.get_extra(snapshot, log_id, CheckpointKind.PRODUCER_STATE) is None:
        return None
    return producer_states.load(snapshot, log_id, state.log_start_offset, state.log_end_offset)


def load_state(environment: Environment, log_id: int, leader_epoch: int) -> tuple[ReplicaState, bool]:
    """Return a log's checkpointed state, and whether a crash left batches below its start offset.

    A log that was never written to is empty.
    """
    with environment.snapshot() as snapshot:
        checkpoint = _load_checkpoint(snapshot, log_id)
        state = state_of(checkpoint, leader_epoch)
        return state, is_untrimmed(snapshot, log_id, state.log_start_offset)


def state_of(checkpoint: log.LogCheckpoint | None, leader_epoch: int) -> ReplicaState:
    """Convert a checkpoint to a replica state. None represents a log that was never written to."""
    if checkpoint is None:
        return ReplicaState(leader_epoch=leader_epoch)
    return ReplicaState(
        checkpoint.log_start_offset,
        checkpoint.high_watermark,
        checkpoint.log_end_offset,
        leader_epoch,
        checkpoint.size_bytes,
        checkpoint.max_timestamp,
    )


def _load_checkpoint(snapshot: Snapshot, log_id: int) -> log.LogCheckpoint | None:
    """Load the checkpoint, or rebuild it from the log if it is missing or contradicts the newest batch.

    Appending at a wrong end offset would overwrite batches. Raises CorruptStoreError if the checkpoint is
    corrupt and there are no batches to rebuild it from.
    """
    newest = log.newest_batch_end(snapshot, log_id)
    checkpoint = None
    try:
        checkpoint = log.load_checkpoint(snapshot, log_id)
        if checkpoint is None and newest is None:
            return None
        if checkpoint is not None and checkpoint.fits(newest):
            return checkpoint
        if newest is None:
            raise CorruptStoreError(
                f"the checkpoint of log {log_id} is inconsistent: {checkpoint}", log_id=log_id
            )
    except CorruptStoreError:
        if newest is None:
            raise
    rebuilt = rebuild_checkpoint(snapshot, log_id)
    if checkpoint is not None and rebuilt is not None:
        start = checkpoint.log_start_offset
        if rebuilt.log_start_offset <= start <= rebuilt.log_end_offset:
            return msgspec.structs.replace(rebuilt, log_start_offset=start)
    return rebuilt


def is_untrimmed(snapshot: Snapshot, log_id: int, log_start_offset: int) -> bool:
    """Return whether the log still has whole batches below its start offset."""
    if log_start_offset == 0:
        return False
    try:
        oldest = next(log.iterate_headers(snapshot, log_id), None)
    except CorruptRecordError:
        return False
    return oldest is not None and oldest.header.last_offset < log_start_offset
