"""The follower's side of replication: truncate where the logs diverge, and append batches unchanged.

    CopiedPart --if the epoch is current--> truncate | restart the log | append --> state, epochs, checkpoint

Source: Kafka ReplicaFetcherThread.processPartitionData, AbstractFetcherThread.handleOutOfRangeError.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from streamlog.broker.metrics.events import record_truncation
from streamlog.broker.partitions.producer_states import observe_data, observe_marker, stage_cut
from streamlog.broker.requests.replica_requests import AppendAsFollower, CopiedPart, FetchPosition
from streamlog.broker.turns.turn import Pending, Turn
from streamlog.core.replica.leader_epochs import truncation_target
from streamlog.core.replica.replica import ReplicaState, head_deleted, truncated
from streamlog.errors import StorageError
from streamlog.format.batch_header import CONTROL
from streamlog.storage import log
from streamlog.storage.keys import CheckpointKind, checkpoint_key
from streamlog.storage.removed_tombstones import load_removed, raise_removed
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.replication.replication import Replication
lazy from streamlog.format.batch import Batch

TRUNCATE_BYTES_MAX: Final = 8 * 1024 * 1024
"""The most bytes to truncate per turn. If the log still diverges, the next fetch truncates more."""


def take_over(
    follower: Broker, parts: list[CopiedPart], wait: Callable[[Broker, int, Pending], None], wait_ms: int
) -> None:
    """Apply fetched data in a turn of the follower. Storage errors propagate."""
    appended = follower.force_enqueue(AppendAsFollower(parts))
    follower.advance()
    if not appended.done:
        wait(follower, wait_ms, appended)
    if appended.error is None:
        return
    if isinstance(appended.error, StorageError):
        # The store may be full. Apply the leaders' deletions without the batches, to free space for the next
        # attempt.
        without_batches = [msgspec.structs.replace(part, batches=[]) for part in parts]
        wait(follower, wait_ms, follower.post(AppendAsFollower(without_batches)))
    appended.result()


def with_removed_tombstones(leader: Broker, part: CopiedPart) -> CopiedPart:
    """Add the leader's record of removed tombstones to fetched data that skips offsets which can have had some."""
    start = part.position.fetch_offset
    if part.restart_at is None and not _has_gaps(part.batches, start):
        return part
    with leader.environment.snapshot() as snapshot:
        removed = load_removed(snapshot, part.partition.log_id)
    # A follower that keeps its log has the earlier tombstones, and records their removal itself.
    first = start if part.restart_at is None else 0
    return msgspec.structs.replace(part, removed=removed) if max(removed) > first else part


def _has_gaps(batches: list[Batch], offset: int) -> bool:
    """Return whether compaction has removed records between an offset and the end of the batches that follow it."""
    for batch in batches:
        if batch.base_offset > offset or batch.record_count <= batch.last_offset_delta:
            return True
        offset = batch.base_offset + batch.record_count
    return False


def append_as_follower(
    broker: Broker, replication: Replication, turn: Turn, pending: Pending, request: AppendAsFollower
) -> None:
    """Apply the fetched data of all partitions in this turn's transaction."""
    for part in request.parts:
        partition = part.partition
        position = part.position
        draft = partition.draft(turn)
        if (
            draft.leadership is not None
            or partition.role_epoch != position.leader_epoch
            or partition.view is None
            or not _log_ends_at(draft, position)
        ):
            continue  # stale: the role or the log has changed since the fetch
        if part.diverging is None and part.restart_at is None:
            _append(broker, replication, turn, draft, part)
        else:
            _cut(broker, replication, turn, draft, part)
        if part.removed is not None:
            removed = part.removed.limited_to(draft.state.log_end_offset)
            raise_removed(broker.transaction(turn, reclaiming=not part.batches), partition.log_id, removed)
    turn.replies.append((pending, None, None))


def _log_ends_at(draft: PartitionDraft, position: FetchPosition) -> bool:
    """Return whether the log still ends where it did at the time of the fetch.

    The fetcher may have timed out waiting for this turn and fetched again since. Kafka's
    AbstractFetcherThread likewise applies a response only at the offset that it requested.
    """
    offset = position.fetch_offset
    return draft.state.log_end_offset == offset and (
        not offset or draft.epochs.epoch_of(offset - 1) == position.last_fetched_epoch
    )


def _cut(
    broker: Broker, replication: Replication, turn: Turn, draft: PartitionDraft, part: CopiedPart
) -> None:
    partition = draft.partition
    state = draft.state
    epochs = draft.epochs
    if part.restart_at is not None and part.restart_at > state.log_end_offset:
        target = 0  # the leader's log starts after this one ends, so discard everything
    elif part.restart_at is not None:
        target = part.restart_at
    else:
        assert part.diverging is not None
        target = truncation_target(epochs, state.log_end_offset, part.diverging)
    if target < state.log_end_offset or part.restart_at is not None:
        cut = log.truncate_tail(
            broker.transaction(turn, reclaiming=True), partition.log_id, target, TRUNCATE_BYTES_MAX
        )
        end = cut.log_end_offset if cut.batches else min(target, state.log_end_offset)
        partition.is_cutting = True
        max_timestamp = cut.max_timestamp if cut.batches else state.max_timestamp
        if cut.done and target < state.log_start_offset:
            # After an unclean election, the leader's log may end before this one starts (Kafka:
            # truncateFullyAndStartAt).
            state = msgspec.structs.replace(state, log_start_offset=end)
        state = truncated(state, end, cut.bytes, max_timestamp)
        epochs = epochs.truncated(end)
        if part.restart_at is not None and part.restart_at > end and cut.done:
            state = msgspec.structs.replace(
                state,
                log_start_offset=part.restart_at,
                high_watermark=part.restart_at,
                log_end_offset=part.restart_at,
            )
        if cut.batches:
            # The coordinator's checkpoint may include the truncated records, so it must not be loaded if this
            # replica becomes the leader.
            broker.transaction(turn).delete(checkpoint_key(partition.log_id, CheckpointKind.FOLD))
        # This is empty if the log restarts after its old end.
        removed = range(max(state.log_end_offset, part.restart_at or 0), draft.state.log_end_offset)
        draft.state = state
        stage_cut(broker.transaction(turn), turn, draft)
        replication.stage_epochs(turn, draft, epochs)
        truncations = partition.truncations + 1

        def count_truncation() -> None:
            if partition.truncations < truncations:  # an effect is repeated after an interrupt
                partition.truncations = truncations
                key = (partition.topic, partition.number)
                record_truncation(
                    broker.metrics.events, broker.id, key, removed, "the new leader had not copied"
                )

        turn.effects.append(count_truncation)
        replication.trace(f"broker {broker.id} truncates {partition.name} to {state.log_end_offset}")
        replication.truncations += 1


def _append(
    broker: Broker, replication: Replication, turn: Turn, draft: PartitionDraft, part: CopiedPart
) -> None:
    partition = draft.partition
    state = draft.state
    epochs = draft.epochs
    end_offset = state.log_end_offset
    size_bytes = state.size_bytes
    newest_ms = state.max_timestamp
    for batch in part.batches:
        base_offset = batch.base_offset
        next_offset = batch.base_offset + batch.last_offset_delta + 1
        if next_offset <= end_offset:
            continue  # already appended by another fetch
        # The leader's log may start in the middle of its first batch. A follower that starts there takes the
        # whole batch, as in Kafka (ReplicaManager, UnexpectedAppendOffsetException). Any other overlap means
        # that the logs diverge, and the next fetch will find where.
        if base_offset < end_offset and end_offset > state.log_start_offset:
            break
        if newest_ms < batch.max_timestamp:
            newest_ms = batch.max_timestamp
        transaction = turn.transaction or broker.transaction(turn)
        epoch = batch.leader_epoch
        size_bytes += log.append(transaction, partition.log_id, batch, base_offset, epoch, newest_ms)
        if batch.producer_id < 0:
            if partition.producers is not None:
                partition.producers.unsaved_batches += 1
        elif batch.attributes & CONTROL:
            control = batch.control_record()
            observe_marker(turn, draft, batch, base_offset, control.kind, control.coordinator_epoch)
        else:
            observe_data(draft, batch, base_offset)
        if not epochs.is_in(epoch, end_offset):
            # If this replica led an epoch without writing any records, the leader's log may continue with an
            # older epoch.
            epochs = epochs.truncated(end_offset)
            epochs = epochs.entered(epoch, max(base_offset, state.log_start_offset))
        end_offset = next_offset
    mark = part.high_watermark
    if mark > end_offset:
        mark = end_offset
    draft.state = ReplicaState(
        log_start_offset=state.log_start_offset,
        high_watermark=mark if mark > state.high_watermark else state.high_watermark,
        log_end_offset=end_offset,
        leader_epoch=state.leader_epoch,
        size_bytes=size_bytes,
        max_timestamp=newest_ms,
        truncation_count=state.truncation_count,
    )
    if part.log_start_offset > state.log_start_offset:
        start = min(part.log_start_offset, draft.state.high_watermark)
        if start > state.log_start_offset:
            broker.transaction(turn, reclaiming=True)
            draft.state = head_deleted(draft.state, start, 0)
            epochs = epochs.head_deleted(start)
            turn.effects.append(lambda: broker.deletions.trim(partition))
    if epochs is not draft.epochs:
        replication.stage_epochs(turn, draft, epochs)
