"""Files, locks, syncs and processes on Linux and macOS. `windows` has the same names.

Sources: flock(2); fsync(2), including the macOS version.
"""

import errno
import fcntl
import os
import resource
import select
import sys
from signal import SIGKILL, SIGTERM
from typing import Any, Final
lazy from subprocess import Popen as _Popen  # `import *` would resolve a public name

type AnyPath = str | os.PathLike[str]

LOCK_SH: Final = fcntl.LOCK_SH
LOCK_EX: Final = fcntl.LOCK_EX
LOCK_NB: Final = fcntl.LOCK_NB
LOCK_UN: Final = fcntl.LOCK_UN
O_NOFOLLOW: Final = os.O_NOFOLLOW
O_SYNCABLE: Final = os.O_RDONLY
"""The least access that lets a descriptor be synced."""
OWN_PROCESS_GROUP: Final[dict[str, Any]] = {"start_new_session": True}
"""The arguments of `Popen` for a child that does not receive the terminal's Ctrl-C."""

open_descriptor = os.open
pread = os.pread
pwrite = os.pwrite
replace = os.replace
flock = fcntl.flock
lock_folder = fcntl.flock
register_at_fork = os.register_at_fork
user_id = os.geteuid


def open_folder_lock(folder: str, substitute: str) -> int:
    """Open a descriptor for `lock_folder`. A system that cannot lock folders uses the file `substitute`."""
    return os.open(folder, os.O_RDONLY)


def sync_file(descriptor: int) -> None:
    """Flush a file's contents, or a directory's entries, to disk."""
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:  # on macOS, fsync leaves the data in the drive's cache
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError:
            pass  # some file systems lack it; fsync reports any other error
    os.fsync(descriptor)


sync_data = os.fdatasync if sys.platform == "linux" else sync_file
"""Flush a file's contents and size to disk, but not its modification time."""


def sync_directory(path: AnyPath) -> None:
    """Sync a directory, so that its entries survive a power loss."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def sync_everything() -> None:
    os.sync()


def free_bytes(path: AnyPath) -> int | None:
    """Return the bytes available to an unprivileged process at `path`, or None if that is unknown."""
    try:
        volume = os.statvfs(path)
    except OSError:
        return None
    return volume.f_bavail * volume.f_frsize


def is_writable(path: AnyPath) -> bool:
    """Return whether this process may write a file, or create files in a directory."""
    return os.access(path, os.W_OK)


def as_file_name(name: bytes) -> str:
    """Return a name without slashes as that of a file. Characters that the system forbids are replaced."""
    return os.fsdecode(name.replace(b"\0", b"_"))


def volume_type(path: AnyPath) -> str | None:
    """Return the type of a path's file system, on a system that has a call for it."""
    return None


def boot_id() -> str:
    """Return an id that changes when the machine restarts, or "" if the system has none."""
    if sys.platform == "darwin":
        return _sysctl(b"kern.bootsessionuuid")
    try:
        with open("/proc/sys/kernel/random/boot_id", "rb", buffering=0) as file:
            return file.read().decode().strip()
    except OSError:
        return ""


def _sysctl(name: bytes) -> str:
    """Return a short string from the macOS kernel, or "" if it cannot be read."""
    try:
        import ctypes
    except ImportError:  # Python was built without it
        return ""
    value, size = ctypes.create_string_buffer(64), ctypes.c_size_t(64)
    failed = ctypes.CDLL(None).sysctlbyname(name, value, ctypes.byref(size), None, ctypes.c_size_t(0))
    return "" if failed else value.value.decode()


def errno_of(code: int) -> int:
    """Return the `errno` value for the error code of a C library."""
    return code


def is_broken_pipe(error: OSError) -> bool:
    """Return whether a write failed because the pipe's reader has exited."""
    return error.errno == errno.EPIPE


def is_readable(descriptor: int, seconds: float) -> bool:
    """Wait until a read of a file, pipe or terminal would not block, and return whether that is so."""
    return bool(select.select([descriptor], [], [], seconds)[0])


def resource_limit(name: str) -> int | None:
    """Return the soft limit `RLIMIT_<name>`, or None if there is none."""
    limit = resource.getrlimit(getattr(resource, f"RLIMIT_{name}"))[0]
    return None if limit == resource.RLIM_INFINITY else limit


def host_name() -> str:
    return os.uname().nodename


def load_average() -> float:
    """Return the load of the last minute, or 0 if the system does not measure it."""
    return os.getloadavg()[0]


def is_alive(pid: int) -> bool:
    """Return whether a process exists. If that is unknown, assume that it does."""
    try:
        os.kill(pid, 0)
    except OSError as error:
        return not isinstance(error, ProcessLookupError)
    return True


def python_executable(environment: dict[str, str]) -> str:
    """Return a program that runs this Python in the started process itself. It may need `environment` changed."""
    return sys.executable


def terminate_self() -> None:
    """Let SIGTERM's default action end this process."""
    os.kill(os.getpid(), SIGTERM)


def end_process_group(process: _Popen[bytes], *, force: bool) -> None:
    """Ask or force a child with `OWN_PROCESS_GROUP`, and its own children, to exit. Raises OSError."""
    os.killpg(process.pid, SIGKILL if force else SIGTERM)
