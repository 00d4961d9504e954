"""The LOCK file, whose lock makes one process the owner of a directory.

Invariants:
 1. The lock is an flock on an open file, not the existence of a file and not a POSIX fcntl lock. It is
    therefore released when its owner dies, even by kill -9, and no other close() in the process can drop it.
 2. A forked child closes its copy of the lock's descriptor, so it cannot keep a dead parent's lock alive.

Source: flock(2).
"""

import errno
import os
import weakref
from typing import Final

from streamlog.errors import ClusterLockedError
from streamlog.runtime import platform
from streamlog.runtime.clock import give_way
from streamlog.runtime.hooks import forks
from streamlog.storage.filesystem import FILE_MODE, failed
from streamlog.storage.lmdb_errors import is_inherited
from streamlog.storage.ownership import GUESTS, LOCK_FILE, pid_namespace, read_owner, write_owner
lazy from streamlog.storage.directory import ClusterDirectory
lazy from streamlog.storage.guests import live_guests

_LOCK_ATTEMPTS_MAX: Final = 20
"""A process that checks for an owner may briefly hold the lock (see `ownership`), so locking is retried."""
held_locks: weakref.WeakValueDictionary[int, ClusterDirectory | DirectoryLock] = weakref.WeakValueDictionary()


class DirectoryLock:
    """An exclusive lock on a directory that is not a cluster directory."""

    __slots__ = ("__weakref__", "_descriptor")

    def __init__(self, location: str) -> None:
        """Acquire the lock. Raises ClusterLockedError or StorageError."""
        self._descriptor = acquire_lock(location)
        held_locks[self._descriptor] = self

    @property
    def is_held(self) -> bool:
        """Whether the lock is held. False after `release`, and in a forked child."""
        forks.notice()
        return self._descriptor >= 0

    def release(self) -> None:
        """Release the lock. Idempotent; a no-op in a forked child."""
        free_lock(self)


def acquire_lock(path: str, create: bool = True, shared: bool = False) -> int:
    """Acquire the lock, record this process as the owner, and return the locked descriptor."""
    forks.notice()
    file = os.path.join(path, LOCK_FILE)
    attempts_left = _LOCK_ATTEMPTS_MAX if create and not shared else 1  # a shared opener keeps trying
    while True:
        try:
            descriptor = platform.open_descriptor(file, os.O_RDWR | (os.O_CREAT if create else 0), FILE_MODE)
        except PermissionError as error:
            raise failed(f"open {file}", path, error) from error
        try:
            platform.flock(descriptor, platform.LOCK_EX | platform.LOCK_NB)
            if _same_file(descriptor, file):
                if not shared and guest_pids(path):
                    raise BlockingIOError(errno.EAGAIN, "one of the guests is about to take over")
                write_owner(descriptor, shared=shared)
                return descriptor
        except OSError as error:
            os.close(descriptor)
            if error.errno not in (errno.EAGAIN, errno.EWOULDBLOCK, errno.EACCES):
                raise failed(f"lock {file}", path, error) from error
            attempts_left -= 1
            if not attempts_left:
                raise locked_error(path) from None
            give_way()
            continue
        except BaseException:
            os.close(descriptor)
            raise
        os.close(descriptor)  # the locked file was deleted in the meantime


def guest_pids(path: str) -> list[int | None]:
    """Return the pids of the processes that are guests of the directory."""
    if not os.path.exists(os.path.join(path, GUESTS)):
        return []
    return [guest.pid for guest in live_guests(path)]


def unlock(descriptor: int) -> None:
    """Unlock, then close. Closing is not enough, as a starting subprocess briefly shares the descriptor."""
    try:
        platform.flock(descriptor, platform.LOCK_UN)
    finally:
        os.close(descriptor)


def free_lock(lock: ClusterDirectory | DirectoryLock) -> None:
    """Release a lock. Idempotent; if it is interrupted, calling it again finishes the work."""
    forks.notice()
    descriptor = lock._descriptor
    if descriptor < 0:
        return
    held_locks.pop(descriptor, None)
    platform.flock(descriptor, platform.LOCK_UN)  # see `unlock`
    if lock._descriptor == descriptor:
        # There is no call between the check and the close, so no signal or thread can intervene.
        lock._descriptor = -1
        os.close(descriptor)


def _same_file(descriptor: int, file: str) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), os.stat(file))
    except FileNotFoundError:
        if not os.path.exists(os.path.dirname(file)):
            raise
        return False


def locked_error(path: str, wants_to_share: bool = False) -> ClusterLockedError:
    """Build the error for a directory that is in use, with advice that depends on who uses it and how."""
    owner = read_owner(path)
    is_here = (owner.pid, owner.pid_namespace) == (os.getpid(), pid_namespace())
    holder = f"process {owner.pid or '(unknown)'}{owner.process and f' ({owner.process})'}"
    if is_here:
        holder = "this process"
    elif owner.host not in ("", platform.host_name()):
        holder += f" on {owner.host}"
    if wants_to_share:
        advice = "it was opened exclusively there; pass shared=True there too, or close it there"
    elif owner.shared:
        advice = 'it is shared, so open it with shared=True, or read-only with mode="r"'
    elif is_here:
        advice = "use the cluster that is already open"
    else:
        advice = 'stop that process, open the directory read-only with mode="r"'
        if is_inherited(path):
            advice = (
                "this process was forked from it and cannot open the directory, even read-only; fork "
                "before opening it, use the 'spawn' start method"
            )
        advice += ", or share the cluster: pass shared=True to streamlog.open in each process"
    if owner.listener and not is_here:
        advice += f', or call streamlog.connect("kafka://{owner.listener}")'
    return ClusterLockedError(
        f"{path} is already open in {holder}; {advice}",
        path=path,
        pid=owner.pid,
        process=owner.process,
        host=owner.host,
        listener=owner.listener,
        is_shared=owner.shared,
    )


def _drop_locks() -> None:
    """Close the inherited descriptors in a forked child (invariant 2). The parent keeps its locks."""
    for descriptor, directory in held_locks.copy().items():
        directory._descriptor = -1
        os.close(descriptor)
    held_locks.clear()


forks.in_child(_drop_locks)
