"""The redo journal, which makes a commit durable with one sync instead of LMDB's two.

    commit:      append its changes to the journal --> sync the journal ("full") --> LMDB commits, unsynced
    checkpoint:  note the stores' meta pages --> sync the stores --> write and sync a steady state
    recovery:    restore the steady meta pages --> replay the entries (`recovery`)

One journal serves the stores of all brokers, so a power loss leaves a prefix of the cluster's history. LMDB
remains the only thing that is read. A commit that is too large for the journal is followed by a checkpoint.

Invariants:
 1. Before a store's first commit after a checkpoint, a read transaction pins its snapshot. The pin is
    released only once a later steady state is durable. LMDB therefore overwrites no page that recovery needs.
 2. Unless `is_regular` is false, replaying the entries on the steady state gives exactly the stores' contents.
    It is false during a commit, and stays false if that fails, is interrupted or bypasses the journal. Then
    a checkpoint precedes the next commit or acknowledgement.
 3. The ring is overwritten only outside the range from the durable steady state to the newest entry.
 4. A failed sync is never retried, because the system may have dropped the data. Every later call raises,
    and `failed_syncs` tells the next owner.
 5. Everything changes under `lock`, except that a background thread completes `_checkpoint` under
    `_checkpoint_lock`. That thread never takes `lock` and never calls LMDB.

Sources: libmdbx's MDBX_SAFE_NOSYNC; SQLite's write-ahead log.
`_native/journal.c` appends the entries that need no preparation.
"""

import errno
import os
from collections import deque
from contextlib import suppress
from typing import Any, Final

import msgspec

from streamlog._native import speedups
from streamlog.errors import StorageError
from streamlog.runtime import Runtime, Service, SystemRandom, platform
from streamlog.storage import failed_syncs, filesystem
from streamlog.storage import journal_format as layout
from streamlog.storage.journal_format import RING_END, RING_START, Header, SteadyState, SteadyStore, Unclosed
from streamlog.storage.partial_sync import sync_snapshot
lazy from streamlog.storage.journal_format import Changes

ENTRY_BYTES_MAX: Final = {"full": 256 * 1024, "normal": 4 * 1024 * 1024}
"""Above this size, writing a commit twice costs more than the syncs of a checkpoint."""
CHECKPOINT_COMMITS: Final = 800
"""The commits between background checkpoints. Each keeps up to ten pages from being reused.

Writers wait for a checkpoint that is not durable after half as many again, which bounds the stores' growth.
"""
CHECKPOINT_BYTES: Final = 4 * 1024 * 1024
GROWTH_BYTES: Final = (32 * 1024, 1024 * 1024)
"""The range of steps in which the file is filled with zeros, so that a sync need not update its size."""
FILL_BYTES: Final = 16 * 1024
"""The size of each such write. Linux caches a larger one in one large folio, which slows every small sync."""


class JournaledStore:
    """The journal's state for one open store."""

    __slots__ = ("descriptor", "engine", "is_listed", "is_pinned", "name", "pins", "synced")

    def __init__(self, name: str, engine: Any, descriptor: int) -> None:
        self.name = name
        self.engine = engine
        self.descriptor = descriptor
        self.is_listed = False
        """Whether a steady state has included the store. It must not be written before that."""
        self.pins: dict[int, Any] = {}
        """LMDB read transactions, by the count of checkpoints that had begun when each was taken.

        Nothing else may refer to them. A forked child must drop them before it closes LMDB, which would
        otherwise end them in the parent too.
        """
        self.is_pinned = False
        """Whether the snapshot of the latest checkpoint has its pin."""
        self.synced: SteadyStore | None = None
        """The latest snapshot whose pages are on disk. A pin keeps them until a later one is."""

    def snapshot(self) -> SteadyStore:
        """Describe the latest commit."""
        meta = layout.newest_meta(self.descriptor)
        return SteadyStore(
            self.name, meta, layout.root_crc(self.descriptor, meta), layout.used_bytes(self.descriptor)
        )

    def pinned_commits(self) -> list[int]:
        """Return the transaction ids that are pinned. The caller holds the journal's lock."""
        return [self.pins[count].id() for count in self.pins]

    def keeps_pages(self) -> bool:
        """Return whether a pin precedes the latest commit. The caller holds the journal's lock."""
        return any(pin != self.engine.info()["last_txnid"] for pin in self.pinned_commits())

    def unpin(self, before: float) -> None:
        """Release the pins that precede a checkpoint."""
        for count in [count for count in self.pins if count < before]:
            self.pins.pop(count).abort()


class _Checkpoint(msgspec.Struct, eq=False):
    """A steady state that has been chosen, and may not be on disk yet."""

    count: int
    position: int
    sequence: int
    stores: list[tuple[JournaledStore, SteadyStore]]
    is_durable: bool = False


class Journal:
    """The journal of the directory that this process owns."""

    __slots__ = (
        *(
            "_checkpoint",
            "_checkpoint_lock",
            "_clock",
            "_count",
            "_deferred",
            "_deferred_before",
            "_due",
            "_filled",
            "_id",
            "_is_failure_unrecorded",
            "_service",
            "_start",
            "_stores",
            "_syncs_us",
        ),
        *(
            "commit_sync_us",
            "commits_left",
            "descriptor",
            "entry_bytes_max",
            "free_end",
            "is_regular",
            "is_synced",
            "last_writer",
            "lock",
        ),
        *("path", "position", "sequence", "steady_number", "sync_errno", "syncs_commits", "writer_streak"),
    )

    def __init__(
        self, path: str, descriptor: int, journal_id: int, state: SteadyState, sync: str, runtime: Runtime
    ) -> None:
        """Do not call this directly; use `recovery.open_journal`."""
        self.path = path
        self.descriptor = descriptor
        self.lock = runtime.turn_lock()
        self.syncs_commits = sync == "full"
        self.entry_bytes_max = ENTRY_BYTES_MAX.get(sync, 0)
        self.is_regular = not state.stores
        self.is_synced = True
        self.position = RING_START
        self.sequence = 0
        self.free_end = RING_START
        """An entry that ends at or before this position can be appended without preparation."""
        self.commits_left = 0
        """The number of commits before `_prepare` must run again."""
        self.last_writer = 0
        """The ID of the last thread that tried to commit through the C fast path (see `_native/journal.c`)."""
        self.writer_streak = 0
        """The number of times in a row that `last_writer` has tried the fast path."""
        self._clock = runtime.clock
        self._syncs_us: deque[int] = deque(maxlen=4)
        self.commit_sync_us = 0
        """The shortest of the latest syncs that commits waited for. The C fast path does not time its syncs."""
        self._id = journal_id
        self.steady_number = state.number
        """The latest steady state that is on disk."""
        self._start = RING_START
        """The position of the first entry after the durable steady state."""
        self._filled = os.fstat(descriptor).st_size
        self._stores: list[JournaledStore] = []
        self._count = 0
        self._deferred = 0
        """The number of commits that are waiting for the next sync."""
        self._deferred_before = 0
        """The number of commits that waited for the last sync."""
        self._due = (0, 0)
        """The sequence number and the position at which the latest checkpoint began."""
        self._checkpoint: _Checkpoint | None = None
        self._checkpoint_lock = runtime.turn_lock()
        self._service = Service(runtime, "streamlog-checkpoint", self._complete_in_background)
        self.sync_errno = 0
        """The error number of the first sync that failed, or EBADF once the journal is closed."""
        self._is_failure_unrecorded = True
        """Whether a `sync_errno` still has to be recorded in the directory. The C extension only sets it."""

    @property
    def location(self) -> str:
        return os.path.dirname(self.path)

    def mark_unclosed(self, metadata_commit: int) -> None:
        """Record next to the stores that they now depend on this journal, so that its loss is noticed.

        Raises StorageError.
        """
        if not self.entry_bytes_max:
            return
        path = os.path.join(self.location, layout.UNCLOSED_FILE)
        frame = layout.framed(Unclosed(self._id, self.steady_number, metadata_commit, self.syncs_commits))
        try:
            with open(
                platform.open_descriptor(path, os.O_WRONLY | os.O_CREAT, filesystem.FILE_MODE),
                "wb",
                buffering=0,
            ) as file:
                layout.write_all(file.fileno(), frame, 0)
                filesystem.sync_file(file.fileno())
            filesystem.sync_directory(os.path.dirname(path))
        except OSError as error:
            if error.errno is None:
                raise  # raised by a signal handler, such as TimeoutError
            # A full directory must open, to have records deleted.
            if error.errno not in filesystem.FULL_CODES:
                raise filesystem.failed(f"write {path}", path, error) from error

    # -- stores ----------------------------------------------------------------------------------------------

    @property
    def has_capacity(self) -> bool:
        """Whether another store can be attached."""
        return self.entry_bytes_max > 0 and len(self._stores) < layout.STORES_MAX

    def attach(self, engine: Any, file: str) -> JournaledStore:
        """Start journaling the store in `file`, which LMDB has opened without syncing."""
        name = os.path.basename(os.path.dirname(file))
        with self.lock:
            store = JournaledStore(name, engine, platform.open_descriptor(file, os.O_RDWR))
            self._stores.append(store)
            return store

    def detach(self, store: JournaledStore) -> None:
        """Sync a store that will not be written again, and remove it from the steady state. Idempotent."""
        with self.lock:
            try:
                if store.is_listed and store in self._stores:
                    self._checkpoint_now(leaving=store)
            except StorageError:
                self._refuse(errno.EIO)  # the store loses its pins, so no later steady state may be written
                raise
            finally:
                if self.sync_errno or not store.is_listed:
                    self._release(store)

    def _release(self, store: JournaledStore) -> None:
        store.unpin(float("inf"))
        others = [other for other in self._stores if other is not store]
        with self._checkpoint_lock:
            self._stores = others
            descriptor = store.descriptor
            store.descriptor = -1
            if descriptor >= 0:
                os.close(descriptor)

    def close(self) -> None:
        """Stop the background thread and close the file. The stores must be closed first. Idempotent."""
        self._service.stop()
        with self.lock:
            if not (self.sync_errno or self._stores or not self.is_regular):
                with suppress(OSError):  # a leftover is harmless as long as the journal exists
                    journal = os.stat(os.path.join(self.location, layout.JOURNAL_FILE))
                    if os.path.samestat(journal, os.fstat(self.descriptor)):  # not another cluster's by now
                        layout.remove_unclosed(self.location)
            self._refuse(errno.EBADF)
            descriptor = self.descriptor
            self.descriptor = -1
            if descriptor >= 0:
                os.close(descriptor)

    # -- commits ---------------------------------------------------------------------------------------------

    def commit(self, store: JournaledStore, transaction: Any, changes: Changes, may_defer: bool) -> None:
        """Journal and commit an LMDB transaction.

        Args:
            may_defer: Leave the sync to a later `settle`, because nothing is acknowledged or published yet.

        Raises StorageError or an LMDB error. Call `settle` before reporting the outcome of a failed commit.
        """
        with self.lock:
            # Recovery recognizes a store by its root page, so the first commit goes into the steady state.
            is_first = transaction.id() == 1
            is_appended = (
                speedups is not None and not is_first and speedups.append_entry(self, store, changes)
            )
            if is_appended or self._prepare_and_append(store, changes, is_first):
                if self.syncs_commits and may_defer:
                    self._defer_sync()
                elif self.syncs_commits:
                    self._deferred = 0  # this group of commits does not end with a deferred one
                    self._sync()
                transaction.commit()
                self.is_regular = True
            else:
                self._commit_large(store, transaction)

    @property
    def is_unsettled(self) -> bool:
        """Whether `settle` may have work to do."""
        return not self.is_regular or (self.syncs_commits and not self.is_synced)

    def is_held(self) -> bool:
        """Return whether this thread is inside the journal, where a finalizer must not start a commit."""
        return self.lock._is_owned() or self._checkpoint_lock._is_owned()

    def settle(self) -> None:
        """Make all commits as durable as the sync mode promises. Raises StorageError."""
        with self.lock:
            if self.is_unsettled:
                self.sync()

    def sync(self) -> None:
        """Make all commits durable. Raises StorageError."""
        with self.lock:
            if not self.is_regular:
                self._checkpoint_now()
            elif not self.is_synced:
                self._sync()

    def _prepare_and_append(self, store: JournaledStore, changes: Changes, is_first: bool) -> bool:
        """Pin the store and append a commit's entry. Return False if the commit must bypass the journal."""
        if self.sync_errno or not (self.is_regular and store.is_listed):
            self._checkpoint_now()
        is_small = sum(map(len, filter(None, changes))) <= self.entry_bytes_max
        entry = self._entry(store, changes) if is_small and not is_first else None
        if not store.is_pinned:
            self._pin(store)
        self.is_regular = False
        return entry is not None and self._append(entry)

    def _pin(self, store: JournaledStore) -> None:
        if self._count not in store.pins:
            store.engine.reader_check()  # killed readers may have filled the table
            store.pins[self._count] = store.engine.begin()
        store.is_pinned = True

    def _entry(self, store: JournaledStore, changes: Changes) -> bytes | None:
        """Serialize a commit and make space for it. Return None if the disk has no space."""
        entry = self._framed(store, changes)
        if self.commits_left > 0 and self.position + len(entry) <= self.free_end:
            return entry
        sequence = self.sequence
        if not self._prepare(len(entry)):
            return None
        return entry if sequence == self.sequence else self._framed(store, changes)

    def _framed(self, store: JournaledStore, changes: Changes) -> bytes:
        return layout.framed((self.sequence, store.name, changes, self.is_synced, self.steady_number))

    def _append(self, entry: bytes) -> bool:
        self.is_synced = False
        try:
            self._write(entry, self.position)
        except StorageError:
            return False
        self.position += len(entry)
        self.sequence += 1
        self.commits_left -= 1
        return True

    def _prepare(self, size: int) -> bool:
        """Advance the checkpoints, and find space in the ring. Return False if the file cannot grow."""
        self.commits_left = 0
        self._finish_checkpoint()
        sequence, position = self._due
        is_due = (
            self.sequence - sequence >= CHECKPOINT_COMMITS
            or not 0 <= self.position - position < CHECKPOINT_BYTES
        )
        if self._checkpoint is not None and self.sequence - sequence >= CHECKPOINT_COMMITS // 2:
            self._await_checkpoint()
        if is_due and self._checkpoint is None:
            if RING_START + 2 * (self.position - self._start) + size < self._start <= self.position:
                self.position = (
                    RING_START  # there is enough space before the live entries; keep the file small
                )
            self._checkpoint = self._begin_checkpoint([store for store in self._stores if store.is_listed])
        if self._checkpoint is not None:
            self._wake_service()
        if not self._find_space(size):
            self._await_checkpoint()
            if not self._find_space(size):
                self._checkpoint_now()
        if self.position + size > self._filled and not self._grow(self.position + size):
            return False
        ring_end = self._start - 1 if self.position < self._start else RING_END
        self.free_end = min(ring_end, self._filled, self.position + max(size, CHECKPOINT_BYTES // 8))
        self.commits_left = CHECKPOINT_COMMITS // 8 + 1
        return True

    def _find_space(self, size: int) -> bool:
        """Return whether an entry fits in the ring, moving to its start if the entry fits there."""
        if self.position < self._start:
            return self.position + size < self._start
        if self.position + size > RING_END:
            if RING_START + size >= self._start:
                return False
            self.position = RING_START
        return True

    def _grow(self, end: int) -> bool:
        step = min(max(self._filled, GROWTH_BYTES[0]), GROWTH_BYTES[1])
        filled = min(end + step, RING_END)
        end = end if self.syncs_commits else max(end, filled - 1)  # without syncs, only the size matters
        try:
            while end < filled:
                size = min(FILL_BYTES - end % FILL_BYTES, filled - end)
                self._write(bytes(size), end)
                end += size
        except StorageError:
            return False
        self._sync_file(self.descriptor)
        header = Header(self._id, os.fstat(self.descriptor).st_size)
        with suppress(StorageError):  # the smaller size stays true
            self._write(layout.framed(header), layout.HEADER_START)
        self._filled = filled
        return True

    def _commit_large(self, store: JournaledStore, transaction: Any) -> None:
        """Commit without an entry, and follow it with a checkpoint. Readers in other processes wait for that."""
        is_announced = self.syncs_commits
        if is_announced:
            self._write(layout.framed(layout.PendingCommit(store.name, transaction.id())), 0)
        try:
            transaction.commit()
            self._checkpoint_now()
        finally:
            if is_announced:
                self._write(layout.NO_FRAME, 0)

    # -- checkpoints -----------------------------------------------------------------------------------------

    def release_pages(self) -> bool:
        """Let the stores reuse the pages that the pins have kept, and return whether there were any."""
        with self.lock:
            if not any(map(JournaledStore.keeps_pages, self._stores)):
                return False
            self._checkpoint_now()
            return True

    def _begin_checkpoint(self, included: list[JournaledStore]) -> _Checkpoint:
        try:
            stores = [(store, store.snapshot()) for store in included]
        except OSError as error:
            if error.errno is None:
                raise  # raised by a signal handler, such as TimeoutError
            raise filesystem.failed(f"read the stores next to {self.path}", self.path, error) from error
        self._count += 1
        for store in self._stores:
            store.is_pinned = False
        self._due = self.sequence, self.position
        return _Checkpoint(self._count, self.position, self.sequence, stores)

    def _checkpoint_now(self, leaving: JournaledStore | None = None) -> None:
        """Write a steady state in this thread, and start again with an empty ring."""
        self.is_regular = False
        self.commits_left = 0
        with self._checkpoint_lock:
            self._check_usable()
            # A random start keeps old entries, and records that imitate entries, from being replayed.
            self.sequence = SystemRandom().getrandbits(62)
            self.position = RING_START
            self._checkpoint = None
            checkpoint = self._begin_checkpoint(self._stores)
            self._complete(checkpoint, leaving)
            for store in self._stores:
                store.is_listed = store is not leaving
            if leaving is not None:
                self._release(leaving)
            self._checkpoint = checkpoint
        self._finish_checkpoint()
        self.is_regular = True
        self.is_synced = True

    def _wake_service(self) -> None:
        try:
            self._service.wake()
        except RuntimeError:  # no thread can be started
            self._await_checkpoint()

    def _complete_in_background(self, now_ms: int) -> None:
        with self._checkpoint_lock:
            if self._checkpoint is not None and not self.sync_errno:
                try:
                    self._sync_partially(self._checkpoint)
                    self._complete(self._checkpoint)
                except StorageError:
                    return  # the next commit that needs the checkpoint repeats it, or reports the failure

    def _sync_partially(self, checkpoint: _Checkpoint) -> None:
        """Sync those snapshots of a checkpoint that need only a small part of their store's unsynced pages."""
        for store, steady in checkpoint.stores:
            if store.synced is None or store.synced == steady:
                continue
            try:
                if sync_snapshot(store.descriptor, store.synced, steady):
                    store.synced = steady
            except OSError as error:
                self._fail(error.errno or errno.EIO, store)

    def _await_checkpoint(self) -> None:
        with self._checkpoint_lock:
            self._check_usable()
            if self._checkpoint is not None:
                self._sync_partially(self._checkpoint)
                self._complete(self._checkpoint)
        self._finish_checkpoint()

    def _complete(self, checkpoint: _Checkpoint, leaving: JournaledStore | None = None) -> None:
        """Make a checkpoint durable, unless it is. The caller holds `_checkpoint_lock`."""
        if checkpoint.is_durable:
            return
        for store, steady in checkpoint.stores:
            if store.synced != steady:
                self._sync_file(store.descriptor, store)
                store.synced = steady
        listed = [steady for store, steady in checkpoint.stores if store is not leaving]
        number = self.steady_number + 1
        state = SteadyState(number, checkpoint.position, checkpoint.sequence, listed, filesystem.boot_id())
        self._write(layout.framed(state), layout.slot_of(number))
        self._sync_file(self.descriptor)
        self.steady_number = number
        checkpoint.is_durable = True

    def _finish_checkpoint(self) -> None:
        """Release the pages and entries that a completed checkpoint has made unnecessary."""
        checkpoint = self._checkpoint
        if checkpoint is not None and checkpoint.is_durable:
            self._start = checkpoint.position
            for store in self._stores:
                store.unpin(checkpoint.count)
            self._checkpoint = None

    # -- the file --------------------------------------------------------------------------------------------

    def _write(self, data: bytes, position: int) -> None:
        try:
            layout.write_all(self.descriptor, data, position)
        except OSError as error:
            if error.errno is None:
                raise  # raised by a signal handler, such as TimeoutError
            raise filesystem.failed(f"write {self.path}", self.path, error) from error

    def _sync(self) -> None:
        self._check_usable()
        begun_ns = self._clock.monotonic_ns()
        self._sync_file(self.descriptor)
        self.is_synced = True
        if self.syncs_commits:
            self._syncs_us.append((self._clock.monotonic_ns() - begun_ns) // 1_000)
            self.commit_sync_us = min(self._syncs_us)
        self._deferred_before = self._deferred
        self._deferred = 0

    def _defer_sync(self) -> None:
        """Count a deferred commit. If it is probably the last before the sync, let the disk start writing.

        A sync usually covers as many commits as the previous one. A wrong guess only costs an extra write.
        """
        self._deferred += 1
        if self._deferred == self._deferred_before and speedups is not None:
            speedups.start_writeback(self.descriptor)

    def _sync_file(self, descriptor: int, store: JournaledStore | None = None) -> None:
        try:
            filesystem.sync_data(descriptor)
        except OSError as error:
            if error.errno is None:
                raise  # raised by a signal handler, such as TimeoutError
            self._fail(error.errno, store)

    def _fail(self, number: int, store: JournaledStore | None) -> None:
        """Raise StorageError for a failed sync of the journal or of a store."""
        self.sync_errno = self.sync_errno or number
        if store is not None:
            failed_syncs.record(os.path.join(self.location, store.name))
        self._check_usable()

    def _refuse(self, number: int) -> None:
        """Make all later calls raise, although no sync may have failed."""
        self._record_failure()
        self._is_failure_unrecorded = False
        self.sync_errno = self.sync_errno or number

    def _record_failure(self) -> None:
        if self.sync_errno and self._is_failure_unrecorded:
            failed_syncs.record(self.location)
            self._is_failure_unrecorded = False

    def _check_usable(self) -> None:
        if self.sync_errno:
            self.is_regular = False
            self._record_failure()
            raise StorageError(
                f"the journal {self.path} cannot be synced: {os.strerror(self.sync_errno)}; acknowledged "
                "records are safe as far as the sync mode promises; close the directory in every process, "
                "and open it again",
                path=self.path,
                indefinite=True,
            )
