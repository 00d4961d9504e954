"""The metadata log, which has its own LMDB environment (`metadata/`) and stays up when brokers fail.

    create_topic --> decide from the image --> append records (compare-and-swap) --> image.apply

Replaying ("folding") this log produces the `ClusterImage`, the in-memory copy of the cluster metadata. The
controller is the broker that holds the lease in the current controller epoch. Every append specifies that
epoch and the offset at which it expects to write, so a deposed controller cannot write.

Invariants:
 1. The image reflects exactly the committed records below `state.log_end_offset`.
 2. An append with the wrong controller epoch or expected offset is rejected and changes nothing.
 3. The image's checkpoint only saves time. Without it, the log is replayed from the start.

Leases, elections and ISR changes, which multi-broker clusters need, are in `broker.controller.controller`.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from streamlog.broker.partitions.partition import load_state
from streamlog.broker.requests import api
from streamlog.broker.turns.turn import DEFER, Pending, RequestHandler, Turn
from streamlog.config.cluster_config import TopicConfig
from streamlog.core.cluster import cluster_image
from streamlog.core.cluster.cluster_image import (
    INTERNAL_TOPICS,
    ClusterImage,
    ConfigChanged,
    MetadataRecord,
    PartitionImage,
    TopicConfigChanged,
    TopicCreated,
    TopicImage,
)
from streamlog.core.cluster.stored_records import from_stored
from streamlog.core.replica.replica import ReplicaState, appended
from streamlog.errors import (
    CorruptStoreError,
    FencedLeaderEpochError,
    NotControllerError,
    UnsupportedFormatError,
)
from streamlog.format import batch as batches
from streamlog.record import Record
from streamlog.runtime import Runtime
from streamlog.storage import log
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import Snapshot, WriteTransaction
from streamlog.storage.fold_checkpoints import load_fold
from streamlog.storage.keys import BATCH_START, CheckpointKind, pack_key
lazy from streamlog.broker.controller.controller import Controller
lazy from streamlog.broker.metrics.counters import ControllerCounts
lazy from streamlog.broker.metrics.events import record_changes
lazy from streamlog.broker.partitions.checkpointing import copy_of, save_image, try_to_save
lazy from streamlog.broker.partitions.maintenance import PutCheckpoints
lazy from streamlog.config import ClusterConfig
lazy from streamlog.core.cluster import topic_changes
lazy from streamlog.core.cluster.broker_states import clear_elrs
lazy from streamlog.runtime.activity import EventLog
lazy from streamlog.storage.cleaner import CleanerCheckpoint, save_cleaner_checkpoint

METADATA_LOG_ID: Final = 1
IMAGE_KIND: Final = CheckpointKind.FOLD
"""The kind of checkpoint that holds the image (see storage.keys)."""

CHECKPOINT_EVERY_RECORDS: Final = 512
CHECKPOINT_EVERY_BYTES: Final = 512 * 1024
"""The log growth after which a checkpoint is due. Replaying this much takes about 15 ms.

A record count alone is not enough, because one record can change thousands of partitions.
"""
HISTORY_BYTES_MAX: Final = 1024 * 1024
"""On closing, a log that exceeds this size and is much larger than the image is replaced by the image."""
_READ_BYTES: Final = 4 * 1024 * 1024
MIN_ISR_OPTION: Final = "min.insync.replicas"

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(MetadataRecord).decode


class AppendMetadata(msgspec.Struct, frozen=True):
    """A request to append records in `controller_epoch`, at `expected_offset` (-1 for any offset)."""

    records: list[Any]
    controller_epoch: int
    expected_offset: int = -1


class CopyImage(msgspec.Struct, frozen=True):
    """A request for the log end offset and a copy of the image at that offset."""


class Decide(msgspec.Struct, frozen=True):
    """A request to call `decide` on the image. The function returns the records to append and the reply."""

    decide: Callable[[ClusterImage], tuple[Sequence[MetadataRecord], Any]]


class AllocateProducerIds(msgspec.Struct, frozen=True):
    """A request to reserve a block of producer ids with one record (KIP-730). The reply is their range."""


_CLIENT_REQUESTS: Final = frozenset(
    {
        *(api.CreateTopic, api.CreatePartitions, api.DeleteTopic),
        *(api.AlterTopicConfig, api.AlterBrokerConfig, Decide),
    }
)
"""The client requests that need a controller."""
_CHANGES_OF_TOPICS: Final = (api.CreatePartitions, api.DeleteTopic, api.AlterTopicConfig)


class MetadataLog(RequestHandler):
    """The metadata log and the cluster image built by replaying it."""

    def __init__(
        self,
        environment: Environment,
        runtime: Runtime,
        requests_max: int,
        default_counts: Callable[[], tuple[int, int]],
        config: ClusterConfig | None = None,
    ) -> None:
        """Open the metadata log and load the image.

        Args:
            default_counts: Returns the default partition count and replication factor of a new topic.
            config: The options for the controller (`broker.controller.controller`), which is created on first
                use.
        """
        super().__init__("the metadata log", environment, runtime, requests_max)
        self.image = ClusterImage()
        self.state = ReplicaState()
        self.default_counts = default_counts
        self._producer_ids: Iterator[int] = iter(())
        self.transactional_ids: dict[str, str | None] = {}
        """The transactional ids used since opening, each with the guest that took it last, if one did.

        Their transactions are not aborted as abandoned.
        """
        self.member_survives: Callable[[Any], bool] | None = None
        """In a shared directory, tells whether a group member has outlived the previous owner."""
        self.on_change: Callable[[], None] | None = None
        """Called outside the turn after any change of the image."""
        self.saved_offset = 0  # the offset that the image's checkpoint covers
        self._requested_offset = 0  # the end offset when a checkpoint was last requested
        self._requested_bytes = 0  # the log's size at that time
        self._given_config = config  # as the cluster was opened
        self._config = config  # with the dynamic options applied
        self._controller: Controller | None = None
        self.on_records: Callable[[list[Any], int], None] | None = None
        """Called outside the turn with the appended records and the new log end offset."""
        self.on_config: Callable[[], None] | None = None
        """Called outside the turn when dynamic options have changed."""
        self.controller_counts: ControllerCounts | None = None
        self.events: EventLog | None = None
        self.truncated_leaders: set[tuple[int, int]] = set()
        """The log ID and leader epoch of each offline partition whose last leader has lost unsynced records."""
        self._load()

    def __repr__(self) -> str:
        return f"MetadataLog(end={self.state.log_end_offset}, {self.image!r})"

    # -- opening ---------------------------------------------------------------------------------------------

    def _load(self) -> None:
        self.state, _ = load_state(self.environment, METADATA_LOG_ID, 0)
        end = self.state.log_end_offset
        with self.environment.snapshot() as snapshot:
            begun = fold_image(snapshot, self.image, self.state.log_start_offset, end)
        self.saved_offset = begun
        self._requested_offset = begun
        self._requested_bytes = self.state.size_bytes - self.bytes_behind(begun)

    @property
    def controller(self) -> Controller:
        """The controller logic. It is created on first use, so a single broker need not import it."""
        controller = self._controller
        if controller is None:
            assert self._config is not None
            controller = Controller(self, self._config, self.clock)
            self._controller = controller
        return controller

    def _is_unclean(self, before: PartitionImage, leader: int) -> bool:
        """Return whether an elected replica may lack committed records. The last leader has all that it has synced."""
        if leader == before.last_known_leader:
            return (before.log_id, before.leader_epoch) in self.truncated_leaders
        return leader not in before.isr + before.elr

    def min_isr_for_elr(self, topic: TopicImage) -> int | None:
        """Return a topic's `min.insync.replicas`, or None if eligible leader replicas are disabled."""
        given = self._given_config
        if given is None or not given.eligible_leader_replicas:
            return None
        # A dynamic default is read from the image, because `configure` is called only some time after it has
        # changed. A decision in between could make replicas eligible under a minimum that no longer applies.
        defaults = self.image.broker_configs.get(cluster_image.CLUSTER_DEFAULT, {})
        default = defaults.get(MIN_ISR_OPTION, given.min_insync_replicas)
        return int(topic.overrides(given).get(MIN_ISR_OPTION, default))

    # -- deciding --------------------------------------------------------------------------------------------

    def _decide(self, turn: Turn, pending: Pending, request: Any) -> object:
        if turn.partition_drafts:
            return DEFER  # one decision per turn, so that the next one sees these records in the image
        if self._controller is not None and type(request) in _CLIENT_REQUESTS:
            self._controller.check_controller()
        if type(request) in _CHANGES_OF_TOPICS:
            topic_changes.check_topic_id(self.image, request.name, request.topic_id)
        match request:
            case CopyImage():
                turn.reply(pending, (self.state.log_end_offset, copy_of(self.image)))
                return None
            case PutCheckpoints():
                request.put_into(self.transaction(turn))
                turn.reply(pending, True)
                return None
            case AppendMetadata():
                self._check_append(request)
                records: Sequence[Any] = request.records
                reply: object = None
            case AllocateProducerIds():
                records, reply = topic_changes.decide_producer_ids(self.image)
            case Decide():
                records, reply = request.decide(self.image)
            case api.CreateTopic():
                created = self._created(request)
                records = [created]
                reply = created
            case api.CreatePartitions():
                grown = topic_changes.decide_add_partitions(
                    self.image, request.name, request.total, request.assignments, request.end_offsets
                )
                records = [grown]
                reply = grown
            case api.DeleteTopic():
                deleted = topic_changes.decide_delete_topic(self.image, request.name)
                records = [deleted]
                reply = self.image.topic(request.name)
            case api.AlterTopicConfig():
                changed = topic_changes.decide_change_config(self.image, request.name, request.changes)
                records = [
                    changed,
                    *self._elect_unclean(request.name, request.changes),
                    *self._clear_elrs(changed),
                ]
                reply = changed
            case api.AlterBrokerConfig():
                altered = topic_changes.decide_change_broker_config(
                    self.image, request.broker_id, request.changes
                )
                name = None if request.broker_id == cluster_image.CLUSTER_DEFAULT else ""
                records = [altered, *self._elect_unclean(name, request.changes), *self._clear_elrs(altered)]
                reply = altered
            case _:
                records, reply = self.controller.decide(turn, request)
        if not self._checked(records):
            turn.reply(pending, reply)
            return None
        self.transaction(turn, reclaiming=self._frees(request))
        self._append(turn, records)
        turn.reply(pending, reply)
        return None

    def _check_append(self, request: AppendMetadata) -> None:
        if request.expected_offset not in (-1, self.state.log_end_offset):
            raise NotControllerError(
                "the metadata log was modified concurrently: it ends at offset "
                f"{self.state.log_end_offset}, expected {request.expected_offset}",
                expected_offset=request.expected_offset,
            )
        if request.controller_epoch > self.image.controller_epoch:
            raise NotControllerError(
                f"unknown controller epoch {request.controller_epoch}: the current epoch is "
                f"{self.image.controller_epoch}"
            )
        if request.controller_epoch < self.image.controller_epoch:
            raise FencedLeaderEpochError(
                f"stale controller epoch {request.controller_epoch}: the current epoch is "
                f"{self.image.controller_epoch}"
            )

    def _created(self, request: api.CreateTopic) -> cluster_image.TopicCreated:
        counts = self.counts_of(request)
        topic_id = request.topic_id or self.new_topic_id()
        return topic_changes.decide_create_topic(
            self.image,
            request.name,
            topic_id,
            *counts,
            request.config,
            request.assignments,
        )

    def counts_of(self, request: api.CreateTopic) -> tuple[int, int]:
        """Return the requested partition count and replication factor, or the cluster's defaults."""
        partitions, factor = self.default_counts() if request.assignments is None else (-1, -1)
        if request.name in INTERNAL_TOPICS and request.assignments is None:
            factor = min(cluster_image.INTERNAL_FACTOR_MAX, len(self.image.brokers))
        return (
            partitions if request.partitions == -1 else request.partitions,
            factor if request.replication_factor == -1 else request.replication_factor,
        )

    def _checked(self, records: Sequence[Any]) -> Sequence[Any]:
        """Return `records`, or raise ConfigError if they introduce a conflict among a topic's options."""
        for record in records:
            if self._config is None or not isinstance(record, (TopicCreated, TopicConfigChanged)):
                continue
            defaults = TopicConfig.inherited(self._config)
            present = self.image.topics.get(record.name)
            error = defaults.contradiction(record.config)
            if error is not None and (present is None or defaults.contradiction(present.config) is None):
                raise error
        return records

    def _elect_unclean(self, topic: str | None, changes: dict[str, str | None]) -> Sequence[MetadataRecord]:
        return () if self._controller is None else self._controller.elect_unclean(topic, changes)

    def _clear_elrs(self, record: TopicConfigChanged | ConfigChanged) -> Sequence[MetadataRecord]:
        """Clear the ELRs of the topics whose `min.insync.replicas` the record changes (Kafka's ClearElrRecord)."""
        if self._controller is None:
            return ()
        if isinstance(record, TopicConfigChanged):
            topics = [self.image.topic(record.name)]
            before = topics[0].config
        else:
            topics = [topic for topic in self.image.topics.values() if MIN_ISR_OPTION not in topic.config]
            before = self.image.broker_configs.get(record.broker_id, {})
        return () if record.config.get(MIN_ISR_OPTION) == before.get(MIN_ISR_OPTION) else clear_elrs(topics)

    def configure(self, config: ClusterConfig) -> None:
        """Apply changed options."""
        self._config = config
        if self._controller is not None:
            self._controller.configure(config)

    def _frees(self, request: object) -> bool:
        return type(request) is api.DeleteTopic

    def _append(self, turn: Turn, records: Sequence[MetadataRecord]) -> None:
        values = list(map(_encode, records))
        batch = batches.seal_v2_columns([None] * len(values), values, timestamps=turn.wall_ms)
        stored = log.append(
            self.transaction(turn),
            METADATA_LOG_ID,
            batch,
            self.state.log_end_offset,
            self.image.controller_epoch,
            max(self.state.max_timestamp, batch.max_timestamp),
        )
        state = appended(self.state, len(records), stored, batch.max_timestamp)
        state = msgspec.structs.replace(state, leader_epoch=self.image.controller_epoch)
        turn.partition_drafts[METADATA_LOG_ID] = (state, list(records))

    def new_producer_id(self) -> int:
        """Return a producer id that has never been used.

        Do not call this inside a turn, because one call in a thousand writes a record.
        """
        for producer_id in self._producer_ids:
            return producer_id
        allocated: range = self.call(AllocateProducerIds())
        self._producer_ids = iter(allocated)
        return next(self._producer_ids)

    def new_topic_id(self) -> str:
        return f"{self.runtime.random.getrandbits(128):032x}"

    def _before_commit(self, turn: Turn) -> None:
        if self.controller_counts is not None:
            turn.counts.append(partial(self.controller_counts.finished, turn))
        if METADATA_LOG_ID in turn.partition_drafts:
            state, _ = turn.partition_drafts[METADATA_LOG_ID]
            log.put_checkpoint(self.transaction(turn), METADATA_LOG_ID, state)

    def _apply(self, turn: Turn) -> None:
        if METADATA_LOG_ID not in turn.partition_drafts:
            return
        state, records = turn.partition_drafts[METADATA_LOG_ID]
        if self.controller_counts is not None:
            self.controller_counts.applying(self.image, records, turn, self._is_unclean)
        if self.events is not None:
            record_changes(self.events, self.image, records, self._is_unclean)
        for record in records:
            self.image.apply(record)
        if __debug__ and len(self.image.topics) < 64:
            self.image.check_invariants()
        if self.on_records is not None and self.state is not state:
            on_records = self.on_records
            end = state.log_end_offset
            self.outbox.append(lambda: on_records(records, end))
        if self.on_config is not None and any(isinstance(r, ConfigChanged) for r in records):
            self.outbox.append(self.on_config)
        if self.on_change is not None:
            self.outbox.append(self.on_change)
        self.state = state
        if (
            state.log_end_offset - self._requested_offset >= CHECKPOINT_EVERY_RECORDS
            or state.size_bytes - self._requested_bytes >= CHECKPOINT_EVERY_BYTES
        ):
            self._requested_offset = state.log_end_offset
            self._requested_bytes = state.size_bytes
            self.on_checkpoint_due()

    # -- the checkpoint --------------------------------------------------------------------------------------

    def copy_image(self) -> tuple[int, ClusterImage]:
        """Return the log end offset and a copy of the image at it. Do not call this inside a turn."""
        copied: tuple[int, ClusterImage] = self.call(CopyImage())
        return copied

    def save_overdue(self) -> int:
        """Save the image if a checkpoint is due, and return the number of checkpoints written.

        Call this outside turns, from one thread at a time.
        """
        if self._requested_offset <= self.saved_offset:
            return 0
        return int(save_image(self, METADATA_LOG_ID))

    def save_checkpoint(self) -> None:
        """Save the image, so that the next open need not replay the log. Runs on close, after all turns."""
        state = self.state
        image = self.image.checkpoint()
        value = msgspec.msgpack.encode((state.log_end_offset, image))
        transaction = self.environment.write()
        try:
            if state.size_bytes > max(HISTORY_BYTES_MAX, 8 * len(value)):
                state = replace_history(transaction, state, image)
                value = msgspec.msgpack.encode((state.log_end_offset, image))
            log.put_extra(transaction, METADATA_LOG_ID, IMAGE_KIND, value)
            transaction.commit()
        except BaseException:
            transaction.abort()
            raise
        self.state = state
        self.saved_offset = state.log_end_offset
        self._requested_offset = state.log_end_offset
        self._requested_bytes = state.size_bytes

    def bytes_behind(self, offset: int) -> int:
        """Return how many bytes a replay from `offset` would read."""
        with self.environment.snapshot() as snapshot:
            return sum(len(value) for _, value in log.iterate_values(snapshot, METADATA_LOG_ID, offset))

    def close(self) -> None:
        """Finish the requests in progress and reject later ones. The cluster closes the environment."""

        def save() -> None:
            grown = self.state.log_end_offset - self.saved_offset > CHECKPOINT_EVERY_RECORDS // 8
            if grown or self.bytes_behind(self.saved_offset) > CHECKPOINT_EVERY_BYTES // 8:
                self.save_checkpoint()

        self.stop(lambda: try_to_save(save))


def replace_history(
    transaction: WriteTransaction, state: ReplicaState, image: cluster_image.ImageCheckpoint
) -> ReplicaState:
    """Replace the log's history with one record that holds the image, as compaction would.

    Replaying the log from the start still produces the same image. The first batch is kept because the
    cluster id is derived from it. Idempotent.
    """
    end_offset = state.log_end_offset
    last_offset, value = next(log.iterate_values(transaction, METADATA_LOG_ID))
    first = bytes(value)
    log.delete_head(transaction, METADATA_LOG_ID, end_offset, sys.maxsize, sys.maxsize)
    transaction.put(pack_key(METADATA_LOG_ID, last_offset), first)
    batch = batches.seal_v2_columns([None], [_encode(image)], timestamps=state.max_timestamp)
    stored = log.append(
        transaction, METADATA_LOG_ID, batch, end_offset, image.controller_epoch, state.max_timestamp
    )
    state = appended(state, 1, stored, state.max_timestamp)
    state = msgspec.structs.replace(
        state, size_bytes=len(first) - BATCH_START + stored, leader_epoch=image.controller_epoch
    )
    log.put_checkpoint(transaction, METADATA_LOG_ID, state)
    save_cleaner_checkpoint(transaction, METADATA_LOG_ID, CleanerCheckpoint(state.log_end_offset, -1))
    return state


def fold_image(
    snapshot: Snapshot, image: ClusterImage, offset: int, end_offset: int, *, use_checkpoint: bool = True
) -> int:
    """Apply the metadata records from `offset` to `end_offset` to `image`. Return where the replay began.

    Args:
        use_checkpoint: Start from the image's checkpoint if it is ahead of `offset`.

    Raises:
        CorruptRecordError: A batch is corrupt.
        CorruptStoreError: Records are missing or cannot be decoded.
        UnsupportedFormatError: A record was written by a newer version.
    """
    try:
        saved = load_image_checkpoint(snapshot) if use_checkpoint else None
    except CorruptStoreError:
        saved = None  # only a cache: the log is replayed instead
    if saved is not None and saved[1].originals is None and offset == 0:
        saved = None  # an earlier release wrote it, so only the log shows how the topics were created
    if saved is not None and offset < saved[0] <= end_offset:
        offset, folded = saved
        image.apply(folded)
    begun = offset
    while offset < end_offset:
        stored = log.read(snapshot, METADATA_LOG_ID, offset, end_offset, _READ_BYTES)
        if not stored:
            raise CorruptStoreError(
                f"the metadata log ends at offset {end_offset}, but the records from offset {offset} on are "
                "missing; restore a backup",
                offset=offset,
            )
        for batch in stored:
            for record in batch.records("", 0, offset):
                image.apply(_decoded(record))
            offset = batch.next_offset
    return begun


def load_image_checkpoint(snapshot: Snapshot) -> tuple[int, cluster_image.ImageCheckpoint] | None:
    """Return the offset and the image of the checkpoint, or None. Raises CorruptStoreError."""
    saved = load_fold(snapshot, METADATA_LOG_ID)
    if saved is None:
        return None
    try:
        offset, image = msgspec.msgpack.decode(
            b"".join(saved), type=tuple[int, cluster_image.ImageCheckpoint]
        )
        return offset, from_stored(image)
    except msgspec.DecodeError as error:
        raise CorruptStoreError(f"the metadata checkpoint cannot be decoded: {error}") from error


def _decoded(record: Record) -> MetadataRecord:
    try:
        decoded: MetadataRecord = _decode(record.value or b"")
        return from_stored(decoded)
    except msgspec.ValidationError as error:
        raise UnsupportedFormatError(
            f"the metadata log has an unknown record at offset {record.offset} ({error}), written by a "
            "newer streamlog; the directory was not modified; upgrade streamlog",
            offset=record.offset,
        ) from error
    except msgspec.DecodeError as error:
        raise CorruptStoreError(
            f"the record at offset {record.offset} of the metadata log cannot be decoded: {error}",
            offset=record.offset,
        ) from error
