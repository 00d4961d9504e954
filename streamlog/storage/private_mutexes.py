"""LMDB's lock file on macOS, where its two mutexes are semaphores that a killed process never releases.

LMDB creates them afresh only in a process that finds no other user of the file. Readers therefore do not count
as users, and never touch the mutexes. They open the store without LMDB's locking, as in `reader_table`.

Invariants:
 1. Only the store's one writer uses the mutexes, and it has created them. It never waits for another process.
 2. Creating them resets the number of slots, but not the slots. Before the writer's first transaction, that number
    covers the whole table, so it never changes again.
 3. LMDB takes the lowest free slot. A reader takes the highest, and only if another is free below it. A lock on
    one byte for each slot decides between readers.
 4. The locks end when the process closes any descriptor of the file, so each process keeps its one descriptor open.

Source: mdb.c of LMDB 0.9 (mdb_env_setup_locks, mdb_txn_renew0, mdb_find_oldest).
"""

import mmap
import os
import sys
from collections.abc import Callable
from typing import Final

from streamlog.errors import ClosedError
from streamlog.runtime import new_process_lock, platform
from streamlog.runtime.platform import unix
from streamlog.storage.filesystem import ENGINE_LOCK, FILE_MODE, translated
from streamlog.storage.reader_table import (
    HEADER,
    IDLE,
    LINE_BYTES,
    SEMAPHORE_PREFIX,
    ReaderTable,
    mutex_bytes,
    unknown_layout,
)
from streamlog.storage.statistics import PIDS_MAX
from streamlog.storage.stopped_processes import wait_for_process

NEW_FILE_LINES: Final = 1028
"""The size of a lock file that a reader creates, which fits a writer with the default `max_readers`."""
_NAME_BYTES: Final = 32
_WRITER_BYTE: Final = 1 << 31
"""The writer locks this byte, which is above all ids. The bytes of the slots follow it."""


def _layout(start: bytes) -> tuple[int, int]:
    """Return the position of the latest commit's id, and the first slot, given the start of the file."""
    has_mutex = start.startswith(HEADER) and not start.startswith(HEADER + SEMAPHORE_PREFIX)
    commit_at = len(HEADER) + (mutex_bytes() if has_mutex else _NAME_BYTES)
    return commit_at, -(-(commit_at + 12) // LINE_BYTES) + 1


def _has_known_layout(table: bytes, newest_commit: int, slot_count: int) -> bool:
    """Return whether `_layout` finds the values that LMDB has just written. The header omits the fields' sizes."""
    commit_at, first = _layout(table)
    return (
        table.startswith(HEADER)
        and int.from_bytes(table[commit_at : commit_at + 8], sys.byteorder) == newest_commit
        and len(table) // LINE_BYTES - first == slot_count
    )


def _has_other_format(header: bytes) -> bool:
    """Return whether an LMDB with another lock format has initialized the file. A new file has no format yet."""
    magic = header[:4]
    lock_format = header[4:]
    return magic == HEADER[:4] and any(lock_format) and header != HEADER


class WriterClaim:
    """The writer's part of the invariants, for a store that LMDB has just opened."""

    _descriptor = -1

    def __init__(self, path: str, newest_commit: int, slot_count: int) -> None:
        """Check the file against the numbers that LMDB reports. Raises StorageError or StreamlogTimeoutError."""
        file = os.path.join(path, ENGINE_LOCK)
        try:
            with translated(f"write {file}", path):
                descriptor = platform.open_descriptor(file, os.O_RDWR)
                self._descriptor = descriptor
                table = platform.pread(descriptor, os.fstat(descriptor).st_size, 0)
                if not _has_known_layout(table, newest_commit, slot_count):
                    raise unknown_layout(path)
                self._prepare_table(table)
                wait_for_process(
                    lambda: unix.lock_bytes_for_process(descriptor, unix.EXCLUSIVE, _WRITER_BYTE), path, int
                )
        except BaseException:
            self.release()
            raise

    def _prepare_table(self, table: bytes) -> None:
        commit_at, first = _layout(table)
        slots = range(first, len(table) // LINE_BYTES)
        words = memoryview(table).cast("I")
        for slot in slots:
            if 0 < words[slot * 16 + 2] < PIDS_MAX:  # a killed writer's, which may have had this pid
                platform.pwrite(self._descriptor, bytes(4), slot * LINE_BYTES + 8)
        platform.pwrite(self._descriptor, len(slots).to_bytes(4, sys.byteorder), commit_at + 8)
        # Named semaphores would outlive a killed writer, and the next one might be a user who may not remove them.
        for start in (len(HEADER), LINE_BYTES):
            if table.startswith(SEMAPHORE_PREFIX, start):
                unix.unlink_semaphore(table[start : start + _NAME_BYTES].partition(b"\0")[0])

    def release(self) -> None:
        """Call this when LMDB has closed the store."""
        descriptor = self._descriptor
        self._descriptor = -1
        if descriptor >= 0:
            os.close(descriptor)

    __del__ = release


class MutexFreeTable(ReaderTable):
    """A reader's view of the table, which a writer may initialize at any time."""

    def __init__(self, path: str, initialize: Callable[[Callable[[], object]], None]) -> None:
        self._path = path
        self._pid = os.getpid()
        self._closing = new_process_lock()
        """Keeps the descriptor from being closed, and its number reused, while another thread locks a byte."""
        self._claims: dict[int, object] = {}
        """The slots that this process's threads have taken or are taking. Byte locks do not exclude threads."""
        descriptor = platform.open_descriptor(
            os.path.join(path, ENGINE_LOCK), os.O_RDWR | os.O_CREAT, FILE_MODE
        )
        self._file = open(descriptor, "r+b", buffering=0)  # noqa: SIM115
        try:
            if _has_other_format(platform.pread(descriptor, len(HEADER), 0)):
                raise unknown_layout(path)
            if os.fstat(descriptor).st_size < 4 * LINE_BYTES:
                platform.pwrite(descriptor, b"\0", NEW_FILE_LINES * LINE_BYTES - 1)  # this cannot shorten it
            self._map = mmap.mmap(descriptor, os.fstat(descriptor).st_size // LINE_BYTES * LINE_BYTES)
            self._words = memoryview(self._map).cast("I")
            self._longs = memoryview(self._map).cast("Q")
            self.id = self._lock_id()
        except BaseException:
            self._file.close()
            raise

    def newest_commit(self) -> int:
        return self._longs[_layout(self._map[:12])[0] // 8]

    def has_writer_died(self) -> bool:
        """Return whether there is no writer, which could complete a commit."""
        return self._holder(_WRITER_BYTE) is None

    def take_slot(self) -> int:
        slots = self._slots()
        free = [slot for slot in slots if not self.holder_of(slot)][1:]
        # A writer frees stale slots itself, and must not do so while one is being taken.
        if not free and self.has_writer_died():
            free = list(filter(self._is_stale, slots[1:]))
        for slot in reversed(free):
            if self._try_to_claim(slot):
                self._longs[slot * 8] = IDLE
                self._words[slot * 16 + 2] = self.id
                return slot
        raise self._full()

    def _try_to_claim(self, slot: int) -> bool:
        claim = object()
        if self._claims.setdefault(slot, claim) is not claim:
            return False
        if self._lock(unix.EXCLUSIVE, _WRITER_BYTE + slot):
            if not self.holder_of(slot) or (self._is_stale(slot) and self.has_writer_died()):
                return True
            self._lock(unix.UNLOCKED, _WRITER_BYTE + slot)
        del self._claims[slot]
        return False

    def _slots(self) -> range:
        return range(_layout(self._map[:12])[1], len(self._map) // LINE_BYTES)

    def _lock(self, kind: int, start: int, length: int = 1) -> bool:
        with self._closing:
            if self._file.closed:
                raise ClosedError("the store is closed")
            return unix.lock_bytes_for_process(self._file.fileno(), kind, start, length)

    def _holder(self, byte: int) -> int | None:
        if not self._lock(unix.SHARED, byte):
            return 0
        self._lock(unix.UNLOCKED, byte)
        return None
