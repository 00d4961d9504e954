"""Incremental deletion of batches below the log start offset, and of the logs of deleted topics.

    RaiseLogStart, DeleteRecords --effect--> trimming --Tick: one slice--> ... --> done
    DropTopic, orphans           --effect--> doomed   --Tick: one slice--> ... --> done

`trimming` holds the partitions with batches left below their log start offset, and `doomed` holds the ids of
the logs to delete entirely. Readers can no longer see this data. The broker's thread frees its space in small
slices, one per turn (round of request processing), and pauses between slices to let other turns run.

Invariants:
 1. `trimming` and `doomed` change only in the effects of a turn, so a discarded turn loses no work.
 2. A slice deletes at most `SLICE_BYTES` and `SLICE_BATCHES`, which takes about a millisecond.
 3. While a partition is in `trimming`, its `size_bytes` includes batches below the log start offset, so
    size-based retention waits.
 4. Because LMDB is copy-on-write, a slice may need more pages than a full disk or map has left. The slice is
    then halved until it fits, and grows again as space is freed.
 5. A crash loses `trimming` and `doomed`. Loading a partition and `find_orphans` rediscover the remaining
    work. A partly deleted log is marked in the store, so that the rest is not mistaken for a valid log if the
    partition is assigned to this broker again.
"""

from collections.abc import Callable, Iterable
from typing import Final

from streamlog.broker.partitions.maintenance import DropLogs
from streamlog.broker.partitions.partition import Partition
from streamlog.broker.turns.turn import Turn
from streamlog.core.replica.replica import ReplicaState, head_deleted
from streamlog.errors import StorageError
from streamlog.storage import log
from streamlog.storage.key_entries import INDEXED_SLICE_BYTES, LOOKUP_INDEX
from streamlog.storage.keys import ENVIRONMENT_LOG_ID, pack_key
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.storage import retention
lazy from streamlog.storage.aborted import delete_aborted
lazy from streamlog.storage.env import Environment
lazy from streamlog.storage.env_transactions import Snapshot, WriteTransaction

_NOTHING: Final = pack_key(ENVIRONMENT_LOG_ID, 0)
"""A dummy key that is written and deleted in the same transaction, to force a commit."""
SLICE_BYTES: Final = 4 * 1024 * 1024
SLICE_BATCHES = 1024
SLICE_PAUSE_MS = 1
"""The pause between slices.

The slice limits are not `Final`, because simulations change them to make short logs slow to delete.
"""
FAILED_PAUSE_MS: Final = 500
"""The pause after a failed slice (a full disk), during which space may be freed elsewhere."""


class Deletions:
    """The pending deletions of one broker. Only its turns change them."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self.trimming: dict[Partition, None] = {}
        self.doomed: dict[int, None] = {}
        self.has_freed = False
        """Whether the last commit was a slice. LMDB reuses the freed pages only after one more commit."""
        self.next_slice_ms = 0
        self._shrunk = 0  # how many times the slice size has been halved
        _release_freed_pages(broker.environment)

    def __repr__(self) -> str:
        return f"Deletions({len(self.trimming)} heads, {len(self.doomed)} logs)"

    def deadline_ms(self) -> int | None:
        """Return when the next slice is due, or None if there is nothing to delete."""
        return self.next_slice_ms if self.trimming or self.doomed or self.has_freed else None

    def trim(self, partition: Partition) -> None:
        """Schedule the deletion of the batches below a partition's log start offset. Idempotent."""
        self.trimming.setdefault(partition)
        self._broker.has_earlier_deadline = True

    def doom(self, log_ids: Iterable[int]) -> None:
        """Schedule the deletion of whole logs."""
        self.doomed.update(dict.fromkeys(log_ids))
        self._broker.has_earlier_deadline = True

    def is_doomed(self, log_id: int) -> bool:
        """Return whether a log is being deleted, as when its partition was moved away and then back."""
        if log_id in self.doomed:
            return True
        if self._broker.replication is None:
            return False  # without replication, partitions never move and log ids are never reused
        with self._broker.environment.snapshot() as snapshot:
            is_doomed = log.is_doomed(snapshot, log_id)
        if is_doomed:
            self._broker.force_enqueue(DropLogs([log_id]))  # resume a deletion that a crash interrupted
        return is_doomed

    def find_orphans(self) -> int:
        """Schedule the deletion of orphaned logs, and return their number.

        A log is orphaned if its topic was deleted just before a crash, or if its partition was reassigned
        while this broker was down.
        """
        broker = self._broker
        with broker.environment.snapshot() as snapshot:
            stored = log.log_ids(snapshot)
        # Read the image after the store, so that a topic created in between is not taken for an orphan.
        known = set(broker.metadata.image.log_ids(broker.id))
        orphans = [log_id for log_id in stored if log_id not in known]
        if orphans:
            broker.post(DropLogs(orphans))
        return len(orphans)

    def drop_orphans(self, log_ids: list[int]) -> None:
        """Delete orphaned logs, except intact ones that have since been assigned to this broker."""
        broker = self._broker
        assigned = set(broker.metadata.image.log_ids(broker.id))
        with broker.environment.snapshot() as snapshot:
            broker.drop_logs(_deletable_logs(snapshot, log_ids, assigned))

    def shrink(self) -> bool:
        """Halve the slice size after a failed slice. Return False if it is already at the minimum."""
        if SLICE_BATCHES >> self._shrunk <= 1:
            return False
        self._shrunk += 1
        return True

    def slice_max(self) -> tuple[int, int]:
        return SLICE_BYTES >> self._shrunk, max(1, SLICE_BATCHES >> self._shrunk)

    def stage_slice(self, turn: Turn) -> None:
        """Delete one slice in this turn, if there is anything to delete."""
        if self.trimming:
            self._trim(turn, next(iter(self.trimming)))
        elif self.doomed:
            log_id = next(iter(self.doomed))
            transaction = self._broker.transaction(turn, reclaiming=True)
            done = log.delete_all_slice(transaction, log_id, *self.slice_max())
            turn.effects.append(
                self._after(turn.now_ms, (lambda: self.doomed.pop(log_id, None)) if done else None)
            )
        elif self.has_freed:
            # LMDB reuses freed pages only after one more commit. Force it, because a full store rejects all
            # other writes.
            _force_commit(self._broker.transaction(turn, reclaiming=True))
            turn.effects.append(lambda: setattr(self, "has_freed", False))

    def _trim(self, turn: Turn, partition: Partition) -> None:
        if partition.view is None:  # the topic was deleted, so the whole log is being deleted
            turn.effects.append(self._after(turn.now_ms, lambda: self.trimming.pop(partition, None)))
            return
        transaction = self._broker.transaction(turn, reclaiming=True)
        # Use the published start offset: readers have not yet seen any increase made by this turn.
        published = partition.state.log_start_offset
        bytes_max, batches_max = self.slice_max()
        if partition.config.index:
            bytes_max = min(bytes_max, INDEXED_SLICE_BYTES)
        if self._shrunk and batches_max == 1:
            # A batch's entries are spread over many pages, which a full store cannot copy. They are rebuilt later.
            LOOKUP_INDEX.discard(transaction, partition.log_id)
        cut = log.delete_head(transaction, partition.log_id, published, bytes_max, batches_max)
        _delete_old_aborted(transaction, partition)
        draft = partition.draft(turn)
        state = draft.state
        if cut.batches:
            draft.state = head_deleted(state, state.log_start_offset, cut.bytes)

        def note() -> None:
            self.trimming.pop(partition, None)
            if not cut.done or state.log_start_offset > published:
                self.trimming[partition] = None  # requeue at the end, so that partitions alternate

        turn.effects.append(self._after(turn.now_ms, note))

    def trim_to_size(self, turn: Turn, draft: PartitionDraft, retention_bytes: int) -> ReplicaState:
        """Enforce `retention.bytes` in the turn that exceeds it, so the file does not outgrow the data.

        Only batches below the previously published start offset are deleted. Those that fall below the new
        start offset are deleted by a later turn.
        """
        transaction = self._broker.transaction(turn)
        partition = draft.partition
        cut = log.delete_head(transaction, partition.log_id, partition.state.log_start_offset, SLICE_BYTES)
        _delete_old_aborted(transaction, partition)
        if cut.batches:
            draft.state = head_deleted(draft.state, draft.state.log_start_offset, cut.bytes)
        state = draft.state
        target = retention.size_retention_target(
            transaction,
            partition.log_id,
            state.size_bytes,
            retention_bytes,
            state.high_watermark,
            SLICE_BYTES,
        )
        if target is not None and target > state.log_start_offset:
            draft.state = head_deleted(state, target, 0)
        return draft.state

    def _after(self, now_ms: int, note: Callable[[], object] | None) -> Callable[[], None]:
        def effect() -> None:
            self.next_slice_ms = now_ms + SLICE_PAUSE_MS
            self._shrunk = max(0, self._shrunk - 1)
            self.has_freed = True
            self._broker.has_earlier_deadline = True
            if note is not None:
                note()

        return effect


def _force_commit(transaction: WriteTransaction) -> None:
    transaction.put(_NOTHING, b"")
    transaction.delete(_NOTHING)


def _release_freed_pages(environment: Environment) -> None:
    """If space is low, commit once to make freed pages reusable, in case a crash prevented that commit."""
    stats = environment.stats()
    if stats.file_bytes - stats.live_bytes <= stats.map_bytes - stats.file_bytes:
        return
    try:
        transaction = environment.write(reclaiming=True)
        try:
            _force_commit(transaction)
            transaction.commit()
        except BaseException:
            transaction.abort()
            raise
    except StorageError:
        pass  # the disk is full; the next successful write has the same effect


def _deletable_logs(snapshot: Snapshot, log_ids: list[int], assigned: set[int]) -> list[int]:
    return [log_id for log_id in log_ids if log_id not in assigned or log.is_doomed(snapshot, log_id)]


def _delete_old_aborted(transaction: WriteTransaction, partition: Partition) -> None:
    """Delete the aborted-transaction entries below the published log start offset."""
    if partition.producers is not None:
        delete_aborted(transaction, partition.log_id, 0, partition.state.log_start_offset)
