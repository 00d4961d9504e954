"""Log compaction, which is planned from read-only snapshots and then applied in small write transactions.

Planning does not block the broker. Each plan is applied in a turn (one round of request processing).

    1. cleanable_end_offset, measure_dirty, needs_compaction     decide whether to compact, and how far
    2. Compaction(environment, log id, CompactionWork).plans()   run a pass, as a sequence of plans
    3. apply_compaction(transaction, log id, plan)               one per turn, unless the log was truncated
    4. save_cleaner_checkpoint                                   record where the next pass starts

    log start            first dirty        map end          uncleanable
        [ already cleaned ) [ keys go into  ) [ map was full ) [ open transactions, recent batches,
                              the offset map                     the newest batch
        [ --- records are filtered here --- )

Invariants:
 1. A record is removed only in these cases: a later record with the same key is in the dirty range or in the
    same batch; it is a tombstone past its delete horizon; its transaction was aborted; or it has no key. A
    pass can therefore be stopped safely at any point.
 2. Retained records keep their offset, order and timestamp. A rewritten batch keeps its base and last
    offsets, and hence its LMDB key.
 3. A plan replaces only the exact batches that it was computed from (base offset and CRC are compared), so it
    is harmless to apply it late or twice.
 4. Memory is bounded by `map_bytes_max` for the offset map and `slice_bytes_max` for each slice (the
    batches that are read in one step). No LMDB transaction stays open between slices.
 5. A transaction marker outlives the last batch of its transaction by `delete.retention.ms`, so that a reader
    of that batch can still learn the outcome. Consumers need only abort markers for this, while followers
    need both kinds. If a log cannot have followers, a commit marker is removed together with the last batch.
 6. A table's readers can lower the end of the cleanable range, and keep tombstones past their horizon
    (`cluster.holds`). If tombstones must expire in the held range too, it loses only the keys that they delete.
 7. A plan that removes the last record of a key, which is a tombstone, also records that (`removed_tombstones`).

Sources: Kafka Cleaner, LogCleanerManager, CleanedTransactionMetadata; KIP-58 (min lag), KIP-354 (max lag),
KIP-534 (delete horizon), KIP-98 (markers).
Not implemented: merging small batches into larger ones; tombstones in legacy message formats.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import repeat
from typing import Final, NamedTuple
lazy from hashlib import blake2b

import msgspec

from streamlog.errors import CorruptStoreError
from streamlog.format.batch import Batch, ControlType, parse_header
from streamlog.format.batch_header import BatchHeader
from streamlog.format.batch_sealed import Columns
from streamlog.storage.checkpoints import load_compacted_end, put_compacted_end
from streamlog.storage.cleaned_transactions import AbortedTransaction, CleanedTransactions
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import EngineError, WriteTransaction
from streamlog.storage.key_entries import EntryChanges
from streamlog.storage.keys import (
    ABORTED_BASE,
    BATCH_START,
    CHECKPOINT_VERSION,
    CLEANER_CHECKPOINT,
    PAUSED_CLEANER_VERSION,
    CheckpointKind,
    checkpoint_key,
    pack_key,
)
from streamlog.storage.log import (
    Reader,
    get_extra,
    iterate_headers,
    newest_batch_end,
    put_extra,
    read,
)
lazy from streamlog.storage.removed_tombstones import RemovedTombstones, raise_removed

MAP_ENTRY_BYTES: Final = 128
"""The size of an offset map entry: 33 to 50 bytes of key or digest, plus 30 to 100 of dict overhead."""
SLICE_BYTES: Final = 1024 * 1024
SLICE_REPLACEMENTS_MAX: Final = 1000
YIELD_EVERY_HEADERS: Final = 64
YIELD_EVERY_BYTES: Final = 64 * 1024
"""The bytes to process before yielding to other threads. A yield can cost 5 ms if they are busy."""
BATCH_COST_BYTES: Final = 512
"""The fixed cost of processing a batch, expressed in bytes."""
DELETE_HORIZON_MS_MAX: Final = 1 << 62
"""The latest delete horizon, in effect "never". Horizons and timestamp deltas must fit in an i64."""
SAMPLE_BATCHES_MAX: Final = 10_000
SAMPLE_RECORDS_MAX: Final = 200_000
SAMPLE_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limits of the dirty range of one pass in a short run. Its offset map takes about 100 ms to build."""
RECHECK_MS: Final = 3_600_000
"""The time after which a pass is due again if it has kept a tombstone past its horizon."""
_DIGEST_BYTES: Final = 16
type Keys = Sequence[bytes | None]


class Dirtiness(msgspec.Struct, frozen=True, gc=False):
    """The sizes of the compacted and the not yet compacted parts of a log."""

    clean_bytes: int
    dirty_bytes: int  # cleanable bytes only
    earliest_dirty_timestamp: int  # -1 = none

    @property
    def ratio(self) -> float:
        total_bytes = self.clean_bytes + self.dirty_bytes
        return self.dirty_bytes / total_bytes if total_bytes else 0.0


class ProducerTail(NamedTuple):
    """The latest state of an active producer. Its last batch is kept even if it is empty."""

    last_data_offset: int | None  # None if its latest entry is a marker
    producer_epoch: int


class PausedPass(msgspec.Struct, frozen=True, array_like=True):
    """The position of a pass that ran out of time. A later one builds the same offset map, and continues."""

    end_offset: int
    next_offset: int
    next_delete_horizon_ms: int
    producer_ids: list[int]
    """The producers whose transactions span `next_offset`."""


class CleanerCheckpoint(msgspec.Struct, frozen=True):
    """The starting point of the next pass (CLEANER_CHECKPOINT_LAYOUT)."""

    first_dirty_offset: int
    next_delete_horizon_ms: int = -1
    paused: PausedPass | None = None


class CompactionWork(msgspec.Struct, frozen=True):
    """The range and settings of one compaction pass."""

    log_start_offset: int
    first_dirty_offset: int
    end_offset: int  # from cleanable_end_offset
    now_ms: int
    delete_retention_ms: int
    aborted: Sequence[AbortedTransaction] = ()
    producers: Mapping[int, ProducerTail] = {}
    map_bytes_max: int = 128 * 1024 * 1024
    slice_bytes_max: int = SLICE_BYTES
    is_replicated: bool = True  # whether the log can have followers
    paused: PausedPass | None = None  # the pass to continue, whose end is `end_offset`
    keeps_tombstone: Callable[[bytes | None, int, int], bool] | None = None
    """Gets the key, offset and timestamp of a tombstone past its horizon, and returns whether it must stay."""
    identities: Callable[[Keys], Keys] | None = None
    """Returns the same bytes for the spellings of a key, if it can have several."""
    held_end_offset: int = 0
    """If this is after `end_offset`, the tombstones between the two expire, but other versions stay."""
    stable_offset: int = 0
    """The end of the committed records, among which a deleted key may have a row again. `aborted` reaches it."""


class Replacement(msgspec.Struct, frozen=True, gc=False):
    """A stored batch, identified by base offset and CRC, and its replacement. None deletes the batch."""

    last_offset: int
    base_offset: int
    crc: int
    batch: Batch | None


class CompactionPlan(msgspec.Struct, frozen=True, gc=False):
    """A slice of a pass, small enough to apply in one turn."""

    replacements: tuple[Replacement, ...]
    end_offset: int = 0
    """The end of the dirty range. Readers that have an end need to know it (see `client.read_ends`)."""
    tombstones_end_offset: int = 0
    """The offset after the last tombstone that it removes while that is its key's last record."""


# -- deciding whether to compact ---------------------------------------------------------------------


def first_dirty_offset(
    checkpoint: CleanerCheckpoint | None, log_start_offset: int, log_end_offset: int
) -> int:
    """Return the start of the dirty range, ignoring a checkpoint that is outside the log's current range."""
    if checkpoint is None or not log_start_offset <= checkpoint.first_dirty_offset <= log_end_offset:
        return log_start_offset
    return checkpoint.first_dirty_offset


def sample_end_offset(reader: Reader, log_id: int, first_dirty: int) -> int | None:
    """Return the end of as many dirty batches as a short run examines, or None if it can examine all."""
    size_bytes = 0
    records = 0
    for count, stored in enumerate(iterate_headers(reader, log_id, first_dirty)):
        if count >= SAMPLE_BATCHES_MAX or records >= SAMPLE_RECORDS_MAX or size_bytes >= SAMPLE_BYTES_MAX:
            return stored.header.base_offset
        size_bytes += stored.header.size_bytes
        records += stored.header.record_count
    return None


def cleanable_end_offset(
    reader: Reader,
    log_id: int,
    first_dirty: int,
    last_stable_offset: int,
    now_ms: int,
    min_compaction_lag_ms: int,
) -> int:
    """Return the exclusive end of the cleanable range.

    It is the lowest of the last stable offset, the start of the newest batch, and the start of the first
    dirty batch that is younger than `min_compaction_lag_ms`.
    """
    newest = newest_batch_end(reader, log_id)
    if newest is None:
        return first_dirty
    stored = next(iterate_headers(reader, log_id, newest[0]), None)
    end_offset = last_stable_offset if stored is None else min(last_stable_offset, stored.header.base_offset)
    if min_compaction_lag_ms > 0:
        for stored in iterate_headers(reader, log_id, first_dirty):
            if stored.header.base_offset >= end_offset:
                break
            if stored.header.max_timestamp > now_ms - min_compaction_lag_ms:
                end_offset = stored.header.base_offset
                break
    return max(end_offset, first_dirty)


def unheld_end_offset(reader: Reader, log_id: int, held_offset: int, end_offset: int, overdue_ms: int) -> int:
    """Return the end of the cleanable range if a reader needs the records from `held_offset` on.

    The range still includes every batch before `end_offset` that has a timestamp before `overdue_ms`.
    """
    unheld_end = end_offset
    for index, stored in enumerate(iterate_headers(reader, log_id, held_offset)):
        header = stored.header
        if header.base_offset >= end_offset:
            break
        if not index:
            unheld_end = header.base_offset
        if overdue_ms <= 0:
            break
        if 0 <= _first_timestamp(header) < overdue_ms:
            unheld_end = header.next_offset
    return unheld_end


def _first_timestamp(header: BatchHeader) -> int:
    """Return a batch's first timestamp, or its highest if a delete horizon has replaced that."""
    return header.base_timestamp if header.delete_horizon_ms is None else header.max_timestamp


def measure_dirty(
    reader: Reader,
    log_id: int,
    first_dirty: int,
    end_offset: int,
    size_bytes: int,
    give_way: Callable[[], object] = bool,
    sample: tuple[int, int] | None = None,
) -> Dirtiness:
    """Measure the clean range and the cleanable dirty range.

    `size_bytes` is the size of the whole log. `give_way` is called periodically to let other threads run.
    `sample` has the offset at which to stop reading and the log's end. The size between them is estimated.
    """
    dirty_bytes = 0
    head_bytes = 0
    earliest = -1
    for count, stored in enumerate(iterate_headers(reader, log_id, first_dirty), 1):
        if not count % YIELD_EVERY_HEADERS:
            give_way()
        header = stored.header
        if sample is not None and header.base_offset >= sample[0]:
            # The log's average per offset keeps a sample of small records from hiding a large backlog.
            offset_bytes = max((dirty_bytes + head_bytes) / (sample[0] - first_dirty), size_bytes / sample[1])
            unread_bytes = int(offset_bytes * (sample[1] - sample[0]))
            if head_bytes:
                head_bytes += unread_bytes
            else:
                dirty_bytes += unread_bytes
            break
        if header.last_offset >= end_offset:
            head_bytes += header.size_bytes
            continue
        dirty_bytes += header.size_bytes
        timestamp = _first_timestamp(header)
        if timestamp >= 0 and (earliest < 0 or timestamp < earliest):
            earliest = timestamp
    return Dirtiness(max(0, size_bytes - dirty_bytes - head_bytes), dirty_bytes, earliest)


def needs_compaction(
    dirtiness: Dirtiness,
    *,
    now_ms: int,
    min_cleanable_dirty_ratio: float,
    max_compaction_lag_ms: int,
    next_delete_horizon_ms: int = -1,
) -> bool:
    """Return whether a compaction pass is due.

    A pass is due if the log is dirty enough, if it has been dirty for too long, or (unlike in Kafka) if a
    delete horizon has passed.
    """
    if dirtiness.dirty_bytes:
        if dirtiness.ratio > min_cleanable_dirty_ratio:
            return True
        earliest = dirtiness.earliest_dirty_timestamp
        if 0 <= earliest < now_ms - max_compaction_lag_ms:
            return True
    return 0 <= next_delete_horizon_ms <= now_ms


def load_cleaner_checkpoint(reader: Reader, log_id: int) -> CleanerCheckpoint | None:
    """Load the cleaner's checkpoint, or return None if the log was never compacted."""
    value = get_extra(reader, log_id, CheckpointKind.CLEANER)
    if value is None:
        return None
    if len(value) > CLEANER_CHECKPOINT.size and value[0] == PAUSED_CLEANER_VERSION:
        _, first_dirty, horizon_ms = CLEANER_CHECKPOINT.unpack_from(value)
        with suppress(msgspec.DecodeError):  # reported below
            paused = msgspec.msgpack.decode(value[CLEANER_CHECKPOINT.size :], type=PausedPass)
            return CleanerCheckpoint(first_dirty, horizon_ms, paused)
    if len(value) != CLEANER_CHECKPOINT.size or value[0] != CHECKPOINT_VERSION:
        raise CorruptStoreError(
            f"the cleaner checkpoint of log {log_id} is corrupt: it starts with {value[:1]!r} and has "
            f"{len(value)} bytes, expected version {CHECKPOINT_VERSION} and {CLEANER_CHECKPOINT.size} bytes",
            log_id=log_id,
        )
    return CleanerCheckpoint(*CLEANER_CHECKPOINT.unpack(value)[1:])


def save_cleaner_checkpoint(
    transaction: WriteTransaction, log_id: int, checkpoint: CleanerCheckpoint
) -> None:
    """Store the cleaner's checkpoint."""
    # Without this record, the log would seem to be of format 5.
    raise_removed(transaction, log_id, RemovedTombstones())
    version = CHECKPOINT_VERSION if checkpoint.paused is None else PAUSED_CLEANER_VERSION
    value = CLEANER_CHECKPOINT.pack(version, checkpoint.first_dirty_offset, checkpoint.next_delete_horizon_ms)
    if checkpoint.paused is not None:
        value += msgspec.msgpack.encode(checkpoint.paused)
    put_extra(transaction, log_id, CheckpointKind.CLEANER, value)


# -- running a pass ----------------------------------------------------------------------------------


class Compaction:
    """One compaction pass over one log. Apply each of its `plans` in order, then read its results."""

    def __init__(
        self,
        environment: Environment,
        log_id: int,
        work: CompactionWork,
        give_way: Callable[[], object] = bool,
    ) -> None:
        """Prepare a pass. `give_way` is called periodically to let other threads run."""
        self.environment = environment
        self._give_way = give_way
        self._worked_bytes = 0  # since the last `give_way`
        self.log_id = log_id
        self.work = work
        self.cleaned_end_offset = work.first_dirty_offset  # the next pass's first dirty offset
        # The earliest among the retained batches.
        self.next_delete_horizon_ms = -1 if work.paused is None else work.paused.next_delete_horizon_ms
        self._paused: PausedPass | None = None
        self.records_read = 0
        self.records_kept = 0
        self._latest: dict[bytes | None, int] = {}
        """The offset map, from each key to the base offset of the newest batch that contains it.

        Using the batch's offset saves memory, because all keys of a batch share one int object.
        """
        self._erased: dict[bytes | None, int] = {}
        """The offset of each key's last expired tombstone in the held range."""
        self._removed: dict[bytes | None, int] = {}
        """The key and offset of each tombstone that the next plan removes."""
        self._later: dict[bytes | None, int] | None = None
        """The offset of each key's last record after the cleaned range. It is built when a tombstone is removed."""
        self._last_kept_offset = -1
        self._with_data: set[int] = set()  # producers with a retained batch since their last marker

    @property
    def checkpoint(self) -> CleanerCheckpoint:
        """The checkpoint to save after the last plan has been applied."""
        if self._paused is not None:  # a horizon that has passed makes the next pass due
            return CleanerCheckpoint(self.work.first_dirty_offset, self.work.now_ms, self._paused)
        return CleanerCheckpoint(self.cleaned_end_offset, self.next_delete_horizon_ms)

    def plans(self, must_pause: Callable[[], bool] = bool) -> Iterator[CompactionPlan]:
        """Read the log in slices and yield plans. No snapshot is open while the caller applies one.

        The pass ends early if `must_pause` returns true after a slice. Its `checkpoint` then has the position.
        """
        end_offset = self._collect_latest()
        self.cleaned_end_offset = end_offset
        if end_offset == self.work.end_offset < self.work.held_end_offset:
            end_offset = self._collect_erased()
            # The held range never counts as dirty, so nothing else would find its next tombstones.
            self._make_due(self.work.now_ms + min(self.work.delete_retention_ms, RECHECK_MS))
        with self.environment.snapshot() as snapshot:
            last_kept = newest_batch_end(snapshot, self.log_id, end_offset)
        self._last_kept_offset = -1 if last_kept is None else last_kept[0]
        start_offset = self.work.log_start_offset
        if self.work.paused is not None:
            start_offset = max(start_offset, self.work.paused.next_offset)
            self._with_data.update(self.work.paused.producer_ids)
        transactions = CleanedTransactions(self.work.aborted, start_offset, self._with_data)
        replacements: list[Replacement] = []
        for batches in self._slices(start_offset, end_offset):
            for batch in batches:
                cleaned = self._clean(batch, transactions)
                if batch.is_control:
                    self._with_data.discard(batch.producer_id)
                elif cleaned is not None and batch.is_transactional:
                    self._with_data.add(batch.producer_id)
                self.records_read += batch.record_count
                self.records_kept += 0 if cleaned is None else cleaned.record_count
                if cleaned is not batch:
                    replacements.append(Replacement(batch.last_offset, batch.base_offset, batch.crc, cleaned))
                if len(replacements) >= SLICE_REPLACEMENTS_MAX:
                    yield self._plan(replacements, must_pause)
                    replacements.clear()
                self._worked_on(batch)
            if replacements:
                yield self._plan(replacements, must_pause)
                replacements.clear()
            next_offset = batches[-1].next_offset
            if next_offset < self.cleaned_end_offset and must_pause():
                self._paused = PausedPass(
                    self.cleaned_end_offset, next_offset, self.next_delete_horizon_ms, transactions.unfinished
                )
                return

    def _plan(self, replacements: list[Replacement], must_pause: Callable[[], bool]) -> CompactionPlan:
        if self._removed and self._later is None:
            self._later = self._collect_later(must_pause)
        later = self._later or {}
        ends = [offset + 1 for key, offset in self._removed.items() if later.get(key, -1) <= offset]
        self._removed.clear()
        return CompactionPlan(tuple(replacements), self.cleaned_end_offset, max(ends, default=0))

    def _slices(self, start_offset: int, end_offset: int) -> Iterator[list[Batch]]:
        offset = start_offset
        while offset < end_offset:
            with self.environment.snapshot() as snapshot:
                batches = read(snapshot, self.log_id, offset, end_offset, self.work.slice_bytes_max)
            if not batches:
                return
            self._give_way()
            yield batches
            offset = batches[-1].next_offset

    def _committed(self, start_offset: int, end_offset: int) -> Iterator[Batch]:
        """Yield the batches that have records, except markers and those of aborted transactions."""
        transactions = CleanedTransactions(self.work.aborted, start_offset)
        for batches in self._slices(start_offset, end_offset):
            for batch in batches:
                if batch.is_control:
                    transactions.on_marker(batch)
                elif not transactions.on_batch(batch) and batch.record_count:
                    yield batch
                    self._worked_on(batch)

    def _collect_latest(self) -> int:
        """Build the offset map from the dirty range, and return the offset at which it ends."""
        latest = self._latest
        for batch in self._committed(self.work.first_dirty_offset, self.work.end_offset):
            offsets = dict.fromkeys(self._fingerprints(batch.columns().keys), batch.base_offset)
            if latest and self._overflows(offsets):
                return batch.base_offset
            latest.update(offsets)
        return self.work.end_offset

    def _collect_later(self, must_pause: Callable[[], bool]) -> dict[bytes | None, int]:
        """Return the last offset of each key after the cleaned range, as far as the memory and the time suffice.

        If a key is left out, its tombstone counts as its last record. That may stop a reader, but misleads none.
        """
        later: dict[bytes | None, int] = {}
        entries_max = self.work.map_bytes_max // MAP_ENTRY_BYTES - len(self._latest)
        for batch in self._committed(self.cleaned_end_offset, self.work.stable_offset):
            columns = batch.columns()
            offsets = [batch.base_offset + delta for delta in columns.offsets]
            later.update(zip(self._fingerprints(columns.keys), offsets, strict=True))
            if len(later) >= entries_max or must_pause():
                break
        return later

    def _collect_erased(self) -> int:
        """Add the held range's expired tombstones to the offset map, and return the offset at which it ends."""
        for batches in self._slices(self.work.end_offset, self.work.held_end_offset):
            for batch in batches:
                if batch.is_control or not self._is_past_horizon(batch):
                    continue  # an aborted batch never gets a horizon
                columns = batch.columns()
                keys = self._fingerprints(columns.keys)
                expired = sorted(self._expired(batch, columns, range(len(keys))))
                erased = {keys[index]: batch.base_offset + columns.offsets[index] for index in expired}
                if self._erased and self._overflows(erased):
                    return batch.base_offset
                self._erased.update(erased)
                self._latest.update(dict.fromkeys(erased, batch.base_offset))
        return self.work.held_end_offset

    def _fingerprints(self, keys: Keys) -> list[bytes | None]:
        identities = self.work.identities
        return _shortened(keys if identities is None else identities(keys))

    def _overflows(self, offsets: Mapping[bytes | None, int]) -> bool:
        """Return whether adding these keys would overflow the offset map. Only new keys count."""
        latest = self._latest
        entries_max = max(1, self.work.map_bytes_max // MAP_ENTRY_BYTES)
        if len(latest) + len(offsets) <= entries_max:
            return False
        return len(latest) + sum(key not in latest for key in offsets) > entries_max

    def _worked_on(self, batch: Batch) -> None:
        self._worked_bytes += batch.size_bytes + BATCH_COST_BYTES
        if self._worked_bytes >= YIELD_EVERY_BYTES:
            self._worked_bytes = 0
            self._give_way()

    def _clean(self, batch: Batch, transactions: CleanedTransactions) -> Batch | None:
        """Return the batch itself if it is unchanged, its replacement, or None to delete it.

        Source: Cleaner.cleanInto.
        """
        work = self.work
        horizon_ms = batch.delete_horizon_ms
        past_horizon = self._is_past_horizon(batch)
        if batch.base_offset >= self.cleaned_end_offset:
            if batch.is_control or transactions.on_batch(batch) or not batch.record_count:
                return batch
            kept, expiring = self._not_erased(batch)
        elif batch.is_control:
            # A marker is removed once its transaction has no data left and its delete horizon has passed.
            discardable = transactions.on_marker(batch)
            if self._is_unneeded_commit(batch):
                return None
            kept = [] if discardable and past_horizon else list(range(batch.record_count))
            expiring = discardable and bool(kept)
        else:
            kept, expiring = self._surviving(batch, transactions.on_batch(batch), past_horizon)
        if not kept:
            if self._must_remain(batch):
                return batch.retain(()) if batch.record_count else batch
            return None
        stamp_ms = None
        if expiring and horizon_ms is None:
            stamp_ms = min(work.now_ms + work.delete_retention_ms, DELETE_HORIZON_MS_MAX)
            self._make_due(stamp_ms)
        elif expiring and horizon_ms is not None:
            self._make_due(work.now_ms + RECHECK_MS if past_horizon else horizon_ms)
        if stamp_ms is None and len(kept) == batch.record_count:
            return batch
        return batch.retain(kept, stamp_ms)

    def _is_past_horizon(self, batch: Batch) -> bool:
        horizon_ms = batch.delete_horizon_ms
        return horizon_ms is not None and horizon_ms <= self.work.now_ms

    def _make_due(self, due_ms: int) -> None:
        if not 0 <= self.next_delete_horizon_ms <= due_ms:
            self.next_delete_horizon_ms = due_ms

    def _expired(self, batch: Batch, columns: Columns, indexes: Sequence[int]) -> set[int]:
        """Return those of some records, in a batch past its horizon, that are tombstones and need not stay."""
        keeps = self.work.keeps_tombstone
        tombstones = {index for index in indexes if columns.values[index] is None}
        if keeps is None:
            return tombstones
        return {
            index
            for index in tombstones
            if not keeps(
                columns.keys[index], batch.base_offset + columns.offsets[index], columns.timestamps[index]
            )
        }

    def _not_erased(self, batch: Batch) -> tuple[list[int], bool]:
        """Return the same as `_surviving`, for a batch in the held range."""
        columns = batch.columns()
        kept = []
        for index, key in enumerate(self._fingerprints(columns.keys)):
            offset = batch.base_offset + columns.offsets[index]
            erased_offset = self._erased.get(key, -1)
            if offset > erased_offset:
                kept.append(index)
            elif offset == erased_offset:
                self._removed[key] = offset
        return kept, any(columns.values[index] is None for index in kept)

    def _surviving(self, batch: Batch, aborted: bool, past_horizon: bool) -> tuple[list[int], bool]:
        """Return the indexes of the retained records, and whether they include a tombstone.

        Source: Cleaner.shouldRetainRecord.
        """
        if aborted or not batch.record_count:
            return [], False
        columns = batch.columns()
        keys = self._fingerprints(columns.keys)
        base_offset = batch.base_offset
        newest = map(self._latest.get, keys, repeat(base_offset))
        kept = [index for index, newest_offset in enumerate(newest) if newest_offset == base_offset]
        if not kept:
            return kept, False
        last_index_of = dict(zip(keys, range(len(keys)), strict=True))
        last_index_of.pop(None, None)
        if len(last_index_of) < len(keys):
            kept = [index for index in kept if last_index_of.get(keys[index]) == index]
        values = columns.values
        if None not in values:
            return kept, False
        if past_horizon:
            expired = self._expired(batch, columns, kept)
            kept = [index for index in kept if index not in expired]
            self._removed |= {keys[index]: base_offset + columns.offsets[index] for index in expired}
        return kept, any(values[index] is None for index in kept)

    def _is_unneeded_commit(self, marker: Batch) -> bool:
        """Return whether this is a commit marker that needs no delete horizon (invariant 5)."""
        if self.work.is_replicated or marker.producer_id in self._with_data or self._must_remain(marker):
            return False
        return bool(marker.record_count) and marker.control_record().kind is ControlType.COMMIT

    def _must_remain(self, batch: Batch) -> bool:
        """Return whether the batch must stay in the log, even if it has no records left."""
        return batch.last_offset == self._last_kept_offset or self._is_last_of_producer(batch)

    def _is_last_of_producer(self, batch: Batch) -> bool:
        if not batch.has_producer:
            return False
        tail = self.work.producers.get(batch.producer_id)
        if tail is None:
            return False
        if tail.last_data_offset is None:
            return batch.is_control and batch.producer_epoch == tail.producer_epoch
        return batch.last_offset == tail.last_data_offset


def apply_compaction(transaction: WriteTransaction, log_id: int, plan: CompactionPlan) -> int:
    """Apply a plan's replacements and return the change in the log's size, in bytes.

    The caller must have checked that the log was not truncated after planning. Batches that have since been
    changed or deleted from the head are skipped.
    """
    change_bytes = 0
    entries = EntryChanges(transaction, log_id)
    try:
        raise_removed(transaction, log_id, RemovedTombstones(plan.tombstones_end_offset))
        cursor = transaction.cursor()
        for replacement in plan.replacements:
            key = pack_key(log_id, replacement.last_offset)
            if not cursor.set_key(key):
                continue
            value = cursor.value()
            header = parse_header(value, BATCH_START)
            if header.crc != replacement.crc or header.base_offset != replacement.base_offset:
                continue
            entries.note(replacement.last_offset, value, replacement.batch)
            if replacement.batch is None:
                transaction.delete_at(cursor)
                change_bytes -= header.size_bytes
            else:
                # Keep the running maximum, which is an upper bound on all earlier timestamps.
                transaction.put(key, bytes(value[:BATCH_START]) + replacement.batch.encode())
                change_bytes += replacement.batch.size_bytes - header.size_bytes
            if header.is_control and (replacement.batch is None or not replacement.batch.record_count):
                # Kafka clients skip a producer's records until they see the abort marker, so the index entry
                # must be removed with it. Do this last, because a write may move the memory of `value`.
                transaction.delete(pack_key(log_id, ABORTED_BASE + replacement.last_offset))
        entries.apply()
        if plan.end_offset > load_compacted_end(transaction, log_id):
            put_compacted_end(transaction, log_id, plan.end_offset)
        # A checkpoint of state replayed from this log (a fold) may contain values whose tombstones were just
        # removed. Resuming the replay from it would resurrect them. It is only a cache, so delete it.
        transaction.delete(checkpoint_key(log_id, CheckpointKind.FOLD))
    except EngineError as error:
        raise transaction.environment.named(error) from error
    return change_bytes


def _shortened(keys: Keys) -> list[bytes | None]:
    """Return short keys unchanged, and a digest for each long key.

    A digest is one byte longer than the longest unhashed key, so the two kinds cannot collide.
    """
    return [key if key is None or len(key) <= _DIGEST_BYTES else _digest(key) for key in keys]


def _digest(key: bytes) -> bytes:
    return blake2b(key, digest_size=_DIGEST_BYTES).digest() + b"#"
