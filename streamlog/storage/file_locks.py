"""Locks on small files in a cluster directory, which the operating system releases when a process dies.

Invariants:

 1. A lock is an flock on an open file, so two `FileLock` objects exclude each other even in one process.
 2. A forked child closes its copy of the descriptor, so it cannot keep a dead parent's lock alive.
 3. `is_locked` takes a shared lock for a moment. `acquire` tells that from an exclusive lock and retries, so
    an inspection never makes it fail.

Source: flock(2).
"""

import os
import weakref
from contextlib import suppress

from streamlog.runtime import platform
from streamlog.runtime.clock import give_way
from streamlog.runtime.hooks import forks
from streamlog.storage.filesystem import DIRECTORY_MODE, FILE_MODE, failed
from streamlog.storage.permissions import give_away

_INSPECTIONS_MAX = 2_000
"""The limit on retries while the file is being inspected. The inspecting process may be stopped."""


class FileLock:
    """An exclusive lock on a file in a subdirectory of a cluster directory."""

    def __init__(self, path: str, *, creates: bool = True) -> None:
        self.path = path
        self._creates = creates
        self.descriptor = -1

    def __del__(self) -> None:
        self.release()

    def acquire(self) -> bool:
        """Create the file if necessary and try to lock it, without waiting. Raises StorageError."""
        forks.notice()
        if self.descriptor >= 0:
            return True
        try:
            self.descriptor = (
                _create(self.path) if self._creates else platform.open_descriptor(self.path, os.O_RDONLY)
            )
            _open_locks.add(self)
            if _lock(self.descriptor):
                return True
        except BaseException as error:
            self.release()
            if isinstance(error, OSError):
                raise failed(f"lock {self.path}", self.path, error) from error
            raise
        self.release()
        return False

    def release(self) -> None:
        """Release the lock. Idempotent; a no-op in a forked child."""
        forks.notice()
        descriptor = self.descriptor
        if descriptor < 0:
            return
        # Closing is not enough, as a starting subprocess briefly shares the descriptor. Unlocking first also lets
        # the next call finish if this one is interrupted.
        platform.flock(descriptor, platform.LOCK_UN)
        if self.descriptor == descriptor:
            self.descriptor = -1
            os.close(descriptor)


def is_locked(path: str) -> bool:
    """Return whether any process, including this one, holds a `FileLock` on the file."""
    try:
        descriptor = platform.open_descriptor(path, os.O_RDONLY)
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError:
        return True  # unknown, so assume that it is locked
    try:
        return not _can_share(descriptor)
    finally:
        os.close(descriptor)


def _create(path: str) -> int:
    folder = os.path.dirname(path)
    with suppress(FileExistsError):
        os.mkdir(folder, DIRECTORY_MODE)
    descriptor = platform.open_descriptor(path, os.O_RDWR | os.O_CREAT | platform.O_NOFOLLOW, FILE_MODE)
    give_away(os.path.dirname(folder))
    return descriptor


def _lock(descriptor: int) -> bool:
    for _ in range(_INSPECTIONS_MAX):
        try:
            platform.flock(descriptor, platform.LOCK_EX | platform.LOCK_NB)
            return True
        except BlockingIOError:
            if not _can_share(descriptor):
                break
        give_way()
    return False


def _can_share(descriptor: int) -> bool:
    try:
        platform.flock(descriptor, platform.LOCK_SH | platform.LOCK_NB)
    except BlockingIOError:
        return False
    platform.flock(descriptor, platform.LOCK_UN)
    return True


_open_locks: weakref.WeakSet[FileLock] = weakref.WeakSet()


def _close_in_child() -> None:
    for lock in list(_open_locks):
        descriptor = lock.descriptor
        lock.descriptor = -1
        if descriptor >= 0:
            os.close(descriptor)
    _open_locks.clear()


forks.in_child(_close_in_child)
