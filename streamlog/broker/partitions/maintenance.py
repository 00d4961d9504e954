"""Handle log maintenance requests, both the broker's internal ones and those from clients.

    DeleteRecords, RaiseLogStart --> the log start offset advances, and `deletion` removes the old batches
    TruncateTail                 --> the log end offset moves back, and readers retry
    SwapCompacted                --> compacted batches replace the old ones at the same offsets

Requests are handled in a turn: one round of the broker's request processing, with one write transaction.

Source: Kafka `Partition.deleteRecordsOnLeader`, `UnifiedLog.truncateTo`, `Cleaner.cleanSegments`.
"""

from collections.abc import Callable

import msgspec

from streamlog.broker.partitions.partition import Partition
from streamlog.broker.requests import api
from streamlog.broker.turns.turn import DEFER, Pending, Turn
from streamlog.core.cluster.cluster_image import TopicImage
from streamlog.core.replica.replica import delete_records_target, head_deleted, recoded, truncated
from streamlog.errors import PolicyViolationError, StorageError
from streamlog.storage import log
from streamlog.storage.checkpoints import put_compacted_end
from streamlog.storage.keys import checkpoint_key
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.producer_states import stage_cut
lazy from streamlog.broker.partitions.transaction_markers import write_markers
lazy from streamlog.config import ClusterConfig
lazy from streamlog.core.replica.leadership import low_watermark
lazy from streamlog.storage import cleaner
lazy from streamlog.storage.env_transactions import WriteTransaction
lazy from streamlog.storage.fold_checkpoints import Entry


class DropTopic(msgspec.Struct, frozen=True):
    """A request to stop serving a topic that was removed from the cluster image, and to delete its logs."""

    topic: TopicImage


class RefreshTopic(msgspec.Struct, frozen=True):
    """A request to apply a topic's changed options."""

    name: str


class ApplyConfig(msgspec.Struct, frozen=True):
    """A request to apply the broker's changed options, including the defaults that topics inherit."""

    config: "ClusterConfig"


class MoveHighWatermarks(msgspec.Struct, frozen=True):
    """A request to recompute the high watermarks after a possible change of `min.insync.replicas`."""


class RaiseLogStart(msgspec.Struct, frozen=True):
    """A request from retention to advance the log start offset.

    It is ignored if the log was truncated or compacted since `truncation_count` was read.
    """

    partition: Partition
    log_start_offset: int
    truncation_count: int


class TrimHead(msgspec.Struct, frozen=True):
    """A request to delete the batches that a crash left below the log start offset."""

    partition: Partition


class DropLogs(msgspec.Struct, frozen=True):
    """A request to delete orphaned logs, such as those whose DropTopic was lost to a crash or interrupt."""

    log_ids: list[int]


class SwapCompacted(msgspec.Struct, frozen=True):
    """A request to replace batches with their compacted versions.

    The reply is the change in size in bytes, or None if the log was truncated or deleted in the meantime.
    """

    partition: Partition
    truncations: int
    plan: "cleaner.CompactionPlan"


class PutCheckpoints(msgspec.Struct, frozen=True):
    """A request to store checkpoint entries of one log that were encoded outside the turn.

    The reply is whether they were stored.

    Attributes:
        entries: Pairs of (kind, value). A value of None deletes the entry.
        is_current: Called inside the turn to check that the entries still match the log.
    """

    log_id: int
    entries: "tuple[Entry, ...]"
    is_current: Callable[[], bool]

    def put_into(self, transaction: WriteTransaction) -> None:
        for kind, value in self.entries:
            if value is None:
                transaction.delete(checkpoint_key(self.log_id, kind))
            else:
                log.put_extra(transaction, self.log_id, kind, value)


class SaveCleanerCheckpoint(msgspec.Struct, frozen=True):
    """A request to record the end of a compaction pass, where the next pass will start."""

    partition: Partition
    truncations: int
    checkpoint: "cleaner.CleanerCheckpoint"


def decide(broker: Broker, turn: Turn, pending: Pending, request: object) -> object:
    """Handle any request other than produce, coordinator and replication requests. May return DEFER."""
    match request:
        case api.DeleteRecords():
            _delete_records(broker, turn, pending, request)
        case api.WriteMarkers():
            write_markers(broker, turn, pending, request)
        case RaiseLogStart():
            partition = request.partition
            state = partition.draft(turn).state
            if partition.view is not None and state.truncation_count == request.truncation_count:
                _raise_log_start(
                    broker, turn, partition, min(request.log_start_offset, partition.state.high_watermark)
                )
            turn.reply(pending, None)
        case api.TruncateTail():
            _truncate(broker, turn, pending, request)
        case TrimHead():
            turn.effects.append(lambda: broker.deletions.trim(request.partition))
            turn.reply(pending, None)
        case DropLogs():
            turn.effects.append(lambda: broker.deletions.drop_orphans(request.log_ids))
            turn.reply(pending, None)
        case SwapCompacted():
            return _decide_swap(broker, turn, pending, request)
        case SaveCleanerCheckpoint():
            partition = request.partition
            # If this turn truncates the log, `truncations` increases only when the turn is applied.
            is_current = partition.truncations == request.truncations and not partition.is_cutting
            if partition.view is not None and is_current:
                cleaner.save_cleaner_checkpoint(
                    broker.transaction(turn, True), partition.log_id, request.checkpoint
                )
            turn.reply(pending, None)
        case PutCheckpoints():
            is_current = request.is_current()
            if is_current:
                request.put_into(broker.transaction(turn))
            turn.reply(pending, is_current)
        case DropTopic():
            turn.effects.append(lambda: broker.drop(request.topic))
            turn.reply(pending, None)
        case RefreshTopic():
            turn.effects.append(lambda: broker.refresh(request.name))
            turn.reply(pending, None)
        case ApplyConfig():
            turn.effects.append(lambda: broker.configure(request.config))
            turn.reply(pending, None)
        case _:
            raise TypeError(f"unknown request type for a broker: {type(request).__name__}")
    return None


def _delete_records(broker: Broker, turn: Turn, pending: Pending, request: api.DeleteRecords) -> None:
    partition = _loaded(broker, turn, pending, request.topic, request.partition)
    if partition is not None:
        replication = broker.replication
        leadership = None if replication is None else replication.check_leads(turn, partition.draft(turn), 1)
        if partition.config.event_store and not request.is_forced:
            raise PolicyViolationError(
                f"cannot delete records from {partition.name}: it is an event store, whose reads and versions "
                "depend on each key's whole history",
                topic=partition.topic,
                partition=partition.number,
            )
        if not (partition.config.deletes or request.is_forced):  # Kafka, Partition.deleteRecordsOnLeader
            raise PolicyViolationError(
                f"cannot delete records from {partition.topic}-{partition.number}: its cleanup.policy is "
                f"{','.join(partition.config.cleanup_policy)}, which does not include 'delete'",
                topic=partition.topic,
                partition=partition.number,
            )
        state = partition.draft(turn).state
        start = delete_records_target(state, request.before_offset, partition.topic, partition.number)
        _raise_log_start(broker, turn, partition, start)
        if replication is not None and leadership is not None and low_watermark(leadership, state) < start:
            replication.deletes.park(turn, pending, partition, start, request.timeout_ms)
        else:
            turn.reply(pending, start)


def _loaded(broker: Broker, turn: Turn, pending: Pending, topic: str, number: int) -> Partition | None:
    """Return a partition. If the store cannot load it, fail only this request and return None."""
    try:
        return broker.partition(topic, number)
    except StorageError as error:
        turn.fail(pending, error)
        return None


def _raise_log_start(broker: Broker, turn: Turn, partition: Partition, start: int) -> None:
    draft = partition.draft(turn)
    if start > draft.state.log_start_offset:
        transaction = broker.transaction(turn, reclaiming=True)
        if partition.config.compacts:  # an expired row may have been renewed after the end of a read
            put_compacted_end(transaction, partition.log_id, partition.state.last_stable_offset)
        draft.state = head_deleted(draft.state, start, 0)
        turn.effects.append(lambda: broker.deletions.trim(partition))


def _truncate(broker: Broker, turn: Turn, pending: Pending, request: api.TruncateTail) -> None:
    partition = _loaded(broker, turn, pending, request.topic, request.partition)
    if partition is None:
        return
    draft = partition.draft(turn)
    state = draft.state
    cut = log.truncate_tail(broker.transaction(turn, reclaiming=True), partition.log_id, request.from_offset)
    if cut.batches:
        partition.is_cutting = True
        draft.state = truncated(
            state, max(cut.log_end_offset, state.log_start_offset), cut.bytes, cut.max_timestamp
        )
        stage_cut(broker.transaction(turn), turn, draft)
        truncations = partition.truncations + 1
        turn.effects.append(lambda: setattr(partition, "truncations", truncations))
    turn.reply(pending, None)


def _decide_swap(broker: Broker, turn: Turn, pending: Pending, request: SwapCompacted) -> object:
    partition = request.partition
    draft = partition.draft(turn)
    if draft.state.truncation_count != partition.state.truncation_count:
        return DEFER  # this turn truncates the log, and `truncations` increases only when it is applied
    if partition.view is None or partition.truncations != request.truncations:
        turn.reply(pending, None)
        return None
    change = cleaner.apply_compaction(
        broker.transaction(turn, reclaiming=True), partition.log_id, request.plan
    )
    draft.state = recoded(draft.state, change)
    if partition.producers is not None:
        partition.producers.cover(request.plan.replacements[-1].last_offset)
    # Increment the counter twice: now, and when the turn is applied. A thread that starts building a
    # checkpoint between the two increments then also detects the compaction.
    partition.compactions += 1
    turn.effects.append(lambda: setattr(partition, "compactions", partition.compactions + 1))
    turn.reply(pending, change)
    return None
