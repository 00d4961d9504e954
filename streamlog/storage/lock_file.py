"""Prepare LMDB's lock file before LMDB opens it.

LMDB leaves the file sparse. On a full disk, a write to a mapped page without a block kills the process with SIGBUS.
"""

import os
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from streamlog.errors import StorageError
from streamlog.runtime import platform
from streamlog.storage import filesystem
from streamlog.storage.ownership import lock_holder
from streamlog.storage.stopped_processes import wait_for_process

if not platform.IS_WINDOWS:
    from streamlog.runtime.platform import unix

LOCK_SLOT_BYTES: Final = 64
LOCK_BYTES_MIN: Final = 4096
"""The part of the file that holds its header and the first 62 readers."""
_CLAIM_BYTES: Final = 1 << 32


class LockFileClaim:
    """A sign to other processes of which lock file this one uses for a store.

    If the file is deleted while it is in use, the next process creates a second one. The two then protect nothing
    from each other. The sign is a shared lock on one byte of the store's folder. The data file's inode selects a
    range, and the lock file's inode selects the byte. Only 64-bit Linux is supported.
    """

    _descriptor = -1

    def __init__(self, path: str) -> None:
        """Raises StorageError if another process uses the same data file with another lock file."""
        if platform.IS_LINUX and sys.maxsize > _CLAIM_BYTES and self._finds_other_claim(path):
            self.release()
            raise StorageError(
                f"{os.path.join(path, filesystem.ENGINE_LOCK)} was deleted or replaced while another process was "
                "using it; close the directory in every process and open it again",
                path=path,
            )

    def _finds_other_claim(self, path: str) -> bool:
        """Make this process's claim, and return whether there is one for another lock file."""
        try:
            start = os.stat(os.path.join(path, filesystem.DATA_FILE)).st_ino % (1 << 30) * _CLAIM_BYTES
            own = start + 1 + os.stat(os.path.join(path, filesystem.ENGINE_LOCK)).st_ino % (_CLAIM_BYTES - 2)
            self._descriptor = platform.open_descriptor(path, os.O_RDONLY)
            unix.lock_bytes_for_file(self._descriptor, unix.SHARED, own)
            below = unix.holder_of_bytes(self._descriptor, start, own - start)
            above = unix.holder_of_bytes(self._descriptor, own + 1, start + _CLAIM_BYTES - own - 1)
        except OSError:
            return False  # a read-only store may have no lock file, and a file system no such locks
        return (below, above) != (None, None)

    def release(self) -> None:
        descriptor = self._descriptor
        self._descriptor = -1
        if descriptor >= 0:
            os.close(descriptor)

    def __del__(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)


def allocate_lock_file(
    path: str, max_readers: int, read_only: bool, is_open_here: Callable[[str], bool]
) -> None:
    """Allocate the lock file of the store in `path`, creating it if necessary. Raises DiskFullError."""
    if platform.IS_WINDOWS:
        return  # the file is not sparse there
    file = os.path.join(path, filesystem.ENGINE_LOCK)
    with filesystem.translated(f"allocate {file}", path):
        status = os.stat(file) if os.path.exists(file) else None
        size = status.st_size if status and status.st_size else LOCK_SLOT_BYTES * (max_readers + 2)
        if status and status.st_size and status.st_blocks * 512 >= size:
            return
        if (read_only and not filesystem.can_register_reader(path)) or is_open_here(path):
            return  # closing another descriptor of the file would release this process's locks on it
        try:
            unix.allocate(file, size, filesystem.FILE_MODE)
        except OSError as error:
            if error.errno not in filesystem.FULL_CODES:
                raise
            unix.allocate(file, min(size, LOCK_BYTES_MIN), filesystem.FILE_MODE)  # a full store must open


def wait_for_initialization(path: str, *, until_unused: bool = False) -> None:
    """Wait while another process initializes the lock file, for which LMDB would wait without a limit.

    The store must not be open in this process. With `until_unused`, also wait for the processes that LMDB has
    registered as users of the file. Raises StreamlogTimeoutError.
    """
    if platform.IS_WINDOWS:
        return
    file = os.path.join(path, filesystem.ENGINE_LOCK)
    mode, kind = ("r+b", unix.EXCLUSIVE) if until_unused else ("rb", unix.SHARED)
    with suppress(FileNotFoundError, PermissionError), open(file, mode, buffering=0) as opened:

        def can_lock() -> bool:
            try:
                return unix.lock_bytes_for_process(opened.fileno(), kind, 0)  # closing the file releases it
            except OSError:
                return True  # the file system has no such locks

        wait_for_process(can_lock, path, lambda: lock_holder(file))
