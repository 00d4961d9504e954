"""Prepare LMDB's lock file before LMDB opens it.

LMDB leaves the file sparse. On a full disk, a write to a mapped page without a block kills the process with SIGBUS.
"""

from __future__ import annotations

import errno
import fcntl
import os
import sys
from collections.abc import Callable
from contextlib import suppress
from struct import Struct
from typing import Final

from streamlog.errors import StorageError
from streamlog.storage import filesystem
from streamlog.storage.ownership import lock_holder
from streamlog.storage.stopped_processes import wait_for_process

LOCK_SLOT_BYTES: Final = 64
LOCK_BYTES_MIN: Final = 4096
"""The part of the file that holds its header and the first 62 readers."""
BYTE_LOCK: Final = Struct("hhqqi4x")
"""`struct flock` on 64-bit Linux."""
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
        if sys.platform == "linux" and sys.maxsize > _CLAIM_BYTES and self._finds_other_claim(path):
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
            self._descriptor = os.open(path, os.O_RDONLY)
            self._request(fcntl.F_OFD_SETLK, fcntl.F_RDLCK, own, own + 1)
            below = self._request(fcntl.F_OFD_GETLK, fcntl.F_WRLCK, start, own)
            above = self._request(fcntl.F_OFD_GETLK, fcntl.F_WRLCK, own + 1, start + _CLAIM_BYTES)
        except OSError:
            return False  # a read-only store may have no lock file, and a file system no such locks
        return {below, above} != {fcntl.F_UNLCK}

    def _request(self, command: int, kind: int, start: int, end: int) -> int:
        request = BYTE_LOCK.pack(kind, os.SEEK_SET, start, end - start, 0)
        return int(BYTE_LOCK.unpack(fcntl.fcntl(self._descriptor, command, request))[0])

    def release(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    def __del__(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)


def allocate_lock_file(
    path: str, max_readers: int, read_only: bool, is_open_here: Callable[[str], bool]
) -> None:
    """Allocate the lock file of the store in `path`, creating it if necessary. Raises DiskFullError."""
    file = os.path.join(path, filesystem.ENGINE_LOCK)
    with filesystem.translated(f"allocate {file}", path):
        status = os.stat(file) if os.path.exists(file) else None
        size = status.st_size if status and status.st_size else LOCK_SLOT_BYTES * (max_readers + 2)
        if status and status.st_size and status.st_blocks * 512 >= size:
            return
        if (read_only and not filesystem.can_register_reader(path)) or is_open_here(path):
            return  # closing another descriptor of the file would release this process's locks on it
        try:
            _allocate(file, size)
        except OSError as error:
            if error.errno not in filesystem.FULL_CODES:
                raise
            _allocate(file, min(size, LOCK_BYTES_MIN))  # a full store must open


def wait_for_initialization(path: str) -> None:
    """Wait while another process initializes the lock file, for which LMDB would wait without a limit.

    The store must not be open in this process. Raises StreamlogTimeoutError.
    """
    file = os.path.join(path, filesystem.ENGINE_LOCK)
    with suppress(FileNotFoundError, PermissionError), open(file, "rb", buffering=0) as opened:

        def can_share() -> bool:
            try:
                fcntl.lockf(opened, fcntl.LOCK_SH | fcntl.LOCK_NB, 1)  # closing the file releases it
            except OSError as error:
                return error.errno not in (errno.EAGAIN, errno.EACCES)
            return True

        wait_for_process(can_share, path, lambda: lock_holder(file))


def _allocate(file: str, size: int) -> None:
    if not hasattr(os, "posix_fallocate"):
        return
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT, filesystem.FILE_MODE)
    try:
        os.posix_fallocate(descriptor, 0, size)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):  # such as on ZFS
            raise
    finally:
        os.close(descriptor)
