"""Calls that Windows has no counterpart of. Import this module only where the code cannot run on Windows.

Sources: fcntl(2), "Advisory record locking" and "Open file description locks".
"""

import errno
import fcntl
import os
from struct import Struct
from typing import Any, Final
lazy import _socket
lazy import ctypes
lazy import grp
lazy import mmap
lazy import pwd
lazy import signal

SHARED, EXCLUSIVE, UNLOCKED = fcntl.F_RDLCK, fcntl.F_WRLCK, fcntl.F_UNLCK
_OPERATIONS: Final = {SHARED: fcntl.LOCK_SH, EXCLUSIVE: fcntl.LOCK_EX}
_REQUEST: Final = Struct("hhqqi4x")
"""`struct flock` on 64-bit Linux."""
_MADV_WIPEONFORK: Final = 18

walk = os.fwalk
chown = os.chown
chmod = os.chmod


def group_id(name: str) -> int:
    """Return the id of a group. Raises KeyError."""
    return grp.getgrnam(name).gr_gid


def groups_of(user_id: int) -> list[int]:
    """Return the ids of a user's groups, or none if the system does not know the user."""
    try:
        user = pwd.getpwuid(user_id)
    except KeyError:
        return []
    return os.getgrouplist(user.pw_name, user.pw_gid)


def lock_bytes_for_file(descriptor: int, kind: int, start: int, length: int = 1) -> bool:
    """Try to set a lock that belongs to this open file, so that closing another does not end it. Linux only."""
    try:
        fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _REQUEST.pack(kind, os.SEEK_SET, start, length, 0))
    except BlockingIOError, PermissionError:
        return False
    return True


def holder_of_bytes(descriptor: int, start: int, length: int = 1) -> int | None:
    """Return the pid of a process that locks a byte, 0 or less if it is unknown, or None if none does. Linux only."""
    request = _REQUEST.pack(EXCLUSIVE, os.SEEK_SET, start, length, 0)
    kind, _, _, _, pid = _REQUEST.unpack(fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, request))
    return None if kind == UNLOCKED else int(pid)


def lock_bytes_for_process(descriptor: int, kind: int, start: int, length: int = 1) -> bool:
    """Try to set a lock that ends when this process closes any descriptor of the file, as LMDB's own locks do."""
    operation = fcntl.LOCK_UN if kind == UNLOCKED else _OPERATIONS[kind] | fcntl.LOCK_NB
    try:
        fcntl.lockf(descriptor, operation, length, start)
    except BlockingIOError, PermissionError:
        return False
    return True


def allocate(file: str, size: int, mode: int) -> None:
    """Create a file if necessary and reserve its disk blocks, where the system can do that."""
    if not hasattr(os, "posix_fallocate"):
        return
    descriptor = os.open(file, os.O_RDWR | os.O_CREAT, mode)
    try:
        os.posix_fallocate(descriptor, 0, size)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EOPNOTSUPP):  # such as on ZFS
            raise
    finally:
        os.close(descriptor)


def unlink_semaphore(name: bytes) -> None:
    """Remove the name of a POSIX semaphore, which then ends with the processes that have it open."""
    ctypes.CDLL(None).sem_unlink(name)


def page_wiped_on_fork() -> Any:
    """Return a page of memory that is all zeros in a forked child, or None if the kernel is too old. Linux only."""
    page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE)
    try:
        page.madvise(_MADV_WIPEONFORK)
        return page
    except OSError:
        page.close()
        return None


def disconnect(descriptor: int) -> None:
    """Replace a socket with an unconnected one, which keeps the descriptor valid."""
    unconnected = _socket.socket(_socket.AF_UNIX)
    os.dup2(unconnected.fileno(), descriptor, inheritable=False)
    unconnected.close()


def set_signal_blocked(number: int, is_blocked: bool) -> bool:
    """Block or unblock a signal in this thread, and return whether it was blocked."""
    return number in signal.pthread_sigmask(signal.SIG_BLOCK if is_blocked else signal.SIG_UNBLOCK, [number])
