"""The temporary directories of ":memory:" clusters, and the removal of those that killed processes left."""

import os
from typing import Final
lazy from tempfile import gettempdir, mkdtemp

from streamlog.errors import StorageError
from streamlog.runtime import platform
from streamlog.storage.directory import ClusterDirectory
from streamlog.storage.filesystem import free_bytes, remove_tree, temporary_directories
from streamlog.storage.format_file import ensure_format
from streamlog.storage.owner_lock import acquire_lock

SHARED_MEMORY: Final = "/dev/shm" if platform.IS_LINUX else ""
MEMORY_BYTES_MIN: Final = 256 * 1024 * 1024
"""With less free space than this in shared memory, the temporary directory is used instead.

Containers have only 64 MB of shared memory by default.
"""
MEMORY_PREFIX: Final = "streamlog-memory-"
_MEMORY_ATTEMPTS_MAX: Final = 16


def memory_directory(name: str = "", *, shared_memory: str = SHARED_MEMORY) -> ClusterDirectory:
    """Create a private directory for ":memory:", which is removed when it is closed.

    Directories left by killed processes are removed first. `name` is included in the directory's name as a
    label. The directory is created in `shared_memory` if that has MEMORY_BYTES_MIN free, and otherwise in the
    temporary directory.
    """
    base = _memory_base(shared_memory)
    sweep_memory(base)
    word = "".join(letter for letter in name if letter.isalnum())[:32]
    for _ in range(_MEMORY_ATTEMPTS_MAX):
        path = create_temporary(base, word)
        try:
            descriptor = acquire_lock(path)
        except OSError, StorageError:
            continue  # `sweep_memory` in another process removed it before it was locked
        try:
            return ClusterDirectory(path, ensure_format(path, "memory"), descriptor, True)
        except BaseException:
            os.close(descriptor)
            raise
    raise StorageError(f"cannot create a directory in {base}", path=base)


def create_temporary(base: str, label: str) -> str:
    """Create a directory in which nothing is synced, and which `sweep_memory` removes unless it is locked."""
    path = mkdtemp(label and f"-{label}", f"{MEMORY_PREFIX}{platform.user_id()}-{os.getpid()}-", base)
    temporary_directories.add(path)
    return path


def sweep_memory(base: str | os.PathLike[str]) -> int:
    """Remove this user's memory directories that are no longer locked, and return their number."""
    removed = 0
    mine = f"{MEMORY_PREFIX}{platform.user_id()}-"
    for location in sorted(os.path.join(base, name) for name in os.listdir(base) if name.startswith(mine)):
        if platform.IS_WINDOWS and not _has_exited(os.path.basename(location).removeprefix(mine)):
            continue  # it may be a temporary store that is about to be locked
        try:
            descriptor = acquire_lock(location, create=False)
        except FileNotFoundError:
            if platform.IS_WINDOWS:
                remove_tree(location)  # its owner could not delete the files that were still open
                continue
            try:
                os.rmdir(location)  # its owner died before locking, or is about to lock and will retry
            except OSError:
                continue
        except OSError, StorageError:
            continue
        else:
            remove_tree(location)
            os.close(descriptor)
            if platform.IS_WINDOWS:
                remove_tree(location)  # LOCK may have kept its name until it was closed
        removed += 1
    return removed


def _has_exited(name: str) -> bool:
    pid = name.partition("-")[0]
    return pid.isdecimal() and not platform.is_alive(int(pid))


def _memory_base(shared_memory: str) -> str:
    free = free_bytes(shared_memory)
    if free is not None and free >= MEMORY_BYTES_MIN and os.access(shared_memory, os.W_OK | os.X_OK):
        return shared_memory
    return gettempdir()
