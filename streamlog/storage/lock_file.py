"""Prepare LMDB's lock file before LMDB opens it.

LMDB leaves the file sparse. On a full disk, a write to a mapped page without a block kills the process with SIGBUS.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from streamlog.storage import filesystem
from streamlog.storage.ownership import lock_holder
from streamlog.storage.stopped_processes import wait_for_process

LOCK_SLOT_BYTES: Final = 64
LOCK_BYTES_MIN: Final = 4096
"""The part of the file that holds its header and the first 62 readers."""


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
