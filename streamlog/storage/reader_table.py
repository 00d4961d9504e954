"""LMDB's table of readers in `lock.mdb`, for a process that only reads a store.

A writer does not reuse the pages of a commit that a slot of this table names. LMDB's own way to take a slot
has two faults here. It locks a mutex for every snapshot, so a reader that is stopped at that moment blocks the
writer. And it identifies a process by its pid, which two containers can share. A reader therefore opens the
store without LMDB's locking. It keeps its slots until it closes, under an id that is larger than any pid.

Invariants:
 1. A shared lock on byte 0 keeps other processes from initializing the table again, as in LMDB.
 2. The lock on the byte at the reader's id shows that its slots are not stale, as in LMDB.
 3. The mutex is held only to take a slot, and is never waited for without a time limit.
 4. The table is not closed while a thread holds the mutex. An owner could then initialize the mutex again, which
    leaves a dangling entry in that thread's list of robust mutexes.

Source: mdb.c of LMDB 0.9 (MDB_txninfo, MDB_reader, mdb_env_setup_locks, mdb_txn_renew0), lock format 1.
This is for 64-bit Linux. See `private_mutexes` for macOS. Elsewhere, readers use LMDB's locking.
"""

import errno
import mmap
import os
import sys
from collections.abc import Callable
from functools import cache
from struct import Struct
from typing import Any, Final, NoReturn
lazy import ctypes

from streamlog.errors import ClosedError, ReadersFullError, StorageError
from streamlog.runtime import SystemRandom, new_process_lock, platform
from streamlog.runtime.platform import unix
from streamlog.storage.filesystem import ENGINE_LOCK
from streamlog.storage.statistics import PIDS_MAX
from streamlog.storage.stopped_processes import wait_for_process

IDLE: Final = (1 << 64) - 1
"""The commit in a slot that no snapshot is using."""
LINE_BYTES: Final = 64
HEADER: Final = Struct("=II").pack(0xBEEFC0DE, 0x10001)
"""The magic number and the lock format, with which the file starts."""
SEMAPHORE_PREFIX: Final = b"/MDB"
"""The start of a semaphore's name, which replaces the mutex if LMDB was built to use semaphores."""
_OWNER_DIED: Final = 1 << 30
"""A bit of a mutex's first word. The lower bits are the id of the thread that holds it."""


@cache
def is_supported() -> bool:
    return platform.IS_LINUX and sys.maxsize > 1 << 32 and mutex_bytes() in (40, 48)


@cache
def _libc() -> Any:
    return ctypes.PyDLL(None)  # its calls keep the GIL, so the mutex is not held while waiting for it


@cache
def mutex_bytes() -> int:
    """Return the size of `pthread_mutex_t`, all of which its initialization clears, or 0 if that is unknown."""
    try:
        import ctypes

        mutex = ctypes.create_string_buffer(b"\xff" * 128, 128)
        _libc().pthread_mutex_init(mutex, None)
    except ImportError, OSError, AttributeError:
        return 0
    return len(mutex.raw.rstrip(b"\xff"))


def unknown_layout(path: str) -> StorageError:
    """Return the error for a lock file that must not be written, because its fields may be elsewhere."""
    return StorageError(
        f"{os.path.join(path, ENGINE_LOCK)} has an unknown layout, probably from another build of LMDB; close other "
        "programs that use it, and open the directory for writing with the lmdb version that streamlog requires",
        path=path,
    )


class _ClosedMemory:
    """Replaces the memory of a closed table. Another thread may be beginning a snapshot at that time."""

    def __len__(self, *_: object) -> NoReturn:
        raise ClosedError("the store is closed")

    __getitem__ = __len__
    __setitem__ = __len__


_CLOSED: Final[Any] = _ClosedMemory()


class ReaderTable:
    """One process's view of the table of a store."""

    def __init__(self, path: str, initialize: Callable[[Callable[[], object]], None]) -> None:
        """Open the table. Raises OSError or StorageError.

        `initialize` makes LMDB create the table, and calls its argument before LMDB closes it again.
        """
        self._path = path
        self._pid = os.getpid()
        self._closing = new_process_lock()
        self._file = open(os.path.join(path, ENGINE_LOCK), "r+b", buffering=0)  # noqa: SIM115
        try:
            if self._holder(0) is None:
                initialize(self._share)
            self._share()
            self._map = mmap.mmap(self._file.fileno(), 0)
            start = self._map[:LINE_BYTES]
            if not start.startswith(HEADER) or start.startswith(HEADER + SEMAPHORE_PREFIX):
                raise unknown_layout(path)
            self._words = memoryview(self._map).cast("I")
            self._longs = memoryview(self._map).cast("Q")
            commit_at = len(HEADER) + mutex_bytes()
            self._commit = commit_at // 8
            self._count = commit_at // 4 + 2
            self._first = -(-(commit_at + 12) // LINE_BYTES) + 1  # the writer's mutex has a line of its own
            self.id = self._lock_id()
        except BaseException:
            self._file.close()
            raise

    def close(self) -> None:
        """Free this process's slots. Idempotent. A forked child only closes its copy of the file."""
        with self._closing:
            self._close()

    def _close(self) -> None:
        if self._file.closed:
            return
        self._longs = _CLOSED  # first, so that no thread publishes in a slot that has been freed
        if self._pid == os.getpid() and self._words is not _CLOSED:
            for slot in self._slots():
                if self.holder_of(slot) == self.id:
                    self._words[slot * 16 + 2] = 0
            self._lock(unix.UNLOCKED, 0, 0)  # a forked child may share the open file
        self._words = _CLOSED
        self._map = _CLOSED
        self._file.close()

    # -- slots -----------------------------------------------------------------------------------------------

    def newest_commit(self) -> int:
        """Return the id of the latest commit that is complete."""
        return self._longs[self._commit]

    def has_writer_died(self) -> bool:
        """Return whether a process was killed during a write transaction, and no other has written since."""
        return bool(self._words[(self._first - 1) * 16] & _OWNER_DIED)

    def publish(self, slot: int, commit: int) -> None:
        """Protect the pages of a commit and of all later ones, or none with `IDLE`."""
        self._longs[slot * 8] = commit

    def holder_of(self, slot: int) -> int:
        return self._words[slot * 16 + 2]

    def snapshots(self) -> list[tuple[int, int]]:
        """Return the holder and the commit of each slot that is in use."""
        found = [(self.holder_of(slot), self._longs[slot * 8]) for slot in self._slots()]
        return [(holder, commit) for holder, commit in found if holder and commit != IDLE]

    def take_slot(self) -> int:
        """Return a new slot. Raises ReadersFullError, or StreamlogTimeoutError if a process is stopped."""
        mutex = ctypes.byref(ctypes.c_char.from_buffer(self._words[:], len(HEADER)))
        taken: list[int] = []

        def try_to_take() -> bool:
            with self._closing:  # `_free_slot` raises ClosedError before the mutex is touched
                return self._try_to_take(self._free_slot(), mutex, taken)

        wait_for_process(try_to_take, self._path, lambda: self._words[len(HEADER) // 4] % _OWNER_DIED)
        return taken[0]

    def _slots(self) -> range:
        return range(self._first, self._first + self._words[self._count])

    def _free_slot(self) -> int:
        slots = self._slots()
        free = next((slot for slot in slots if not self.holder_of(slot)), slots.stop)
        if (free + 1) * LINE_BYTES <= len(self._map):
            return free
        for slot in slots:
            if self._is_stale(slot):
                return slot
        raise self._full()

    def _full(self) -> ReadersFullError:
        return ReadersFullError(
            f"all reader slots of {self._path} are in use; raise max_readers, or find the processes that hold "
            "them",
            path=self._path,
        )

    def _is_stale(self, slot: int) -> bool:
        holder = self.holder_of(slot)
        return holder != self.id and self._holder(holder) is None

    def _try_to_take(self, slot: int, mutex: object, taken: list[int]) -> bool:
        libc = _libc()
        words = self._words
        holder = slot * 16 + 2
        count = slot - self._first + 1
        unlock = libc.pthread_mutex_unlock
        code = 0
        try:
            code = libc.pthread_mutex_trylock(mutex)
            if code == errno.EOWNERDEAD:
                code = libc.pthread_mutex_consistent(mutex)
            is_new = count > words[self._count]
            if code or not (is_new or not words[holder] or self._is_stale(slot)):
                return False
            self._longs[slot * 8] = IDLE
            words[holder] = self.id
            if is_new:
                words[self._count] = count
            taken += (slot,)
            return True
        finally:
            if not code:
                unlock(mutex)

    # -- locks on bytes of the file --------------------------------------------------------------------------

    def _share(self) -> None:
        wait_for_process(lambda: self._lock(unix.SHARED, 0), self._path, lambda: self._holder(0))

    def _lock_id(self) -> int:
        used = {self.holder_of(slot) for slot in self._slots()}
        multiples = (1 << 31) // PIDS_MAX - 1
        start = SystemRandom().randrange(multiples)
        for index in range(multiples):
            candidate = self._pid + PIDS_MAX * (1 + (start + index) % multiples)
            if candidate not in used and self._lock(unix.EXCLUSIVE, candidate):
                return candidate
        raise OSError(errno.EAGAIN, f"too many readers have the pid {self._pid}")

    def _lock(self, kind: int, start: int, length: int = 1) -> bool:
        """Try to set a lock that belongs to this open file, so that LMDB's closing of another does not end it."""
        return unix.lock_bytes_for_file(self._file.fileno(), kind, start, length)

    def _holder(self, byte: int) -> int | None:
        """Return the pid of a process that locks a byte, 0 or less if it is unknown, or None if there is none."""
        return unix.holder_of_bytes(self._file.fileno(), byte)
