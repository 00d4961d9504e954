"""File system helpers: detecting network mounts and full disks, and syncing files and directories.

Sources: proc(5) "/proc/[pid]/mountinfo"; lmdb.h "Caveats" (never on a remote file system).
Not implemented: detection on macOS, where `file_system_type` returns None and nothing is rejected.
"""

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Final
lazy import shutil
lazy from pathlib import Path

from streamlog.errors import (
    DiskFullError,
    NetworkFileSystemError,
    NotAStreamlogDirectoryError,
    ReadOnlyError,
    StorageError,
    StreamlogError,
)
from streamlog.runtime import platform
from streamlog.runtime.prefork import stop_if_reloading

type AnyPath = str | os.PathLike[str]

NETWORK_FILE_SYSTEMS: Final = frozenset(
    {
        "9p", "acfs", "afs", "beegfs", "ceph", "cifs", "coda", "davfs", "drvfs", "fakeowner", "gfs", "gfs2", "glusterfs",
        "gpfs", "lustre", "ncpfs", "nfs", "nfs4", "ocfs2", "orangefs", "prl_fs", "pvfs2", "smb2", "smb3", "smbfs",
        "vboxsf", "virtiofs", "vmhgfs",
    }
)  # fmt: skip
"""File systems served by another machine, on which locks and mapped pages are not coherent.

`fakeowner` is the type of a host directory that Docker Desktop mounts in a container.
"""

MOUNTINFO: Final = platform.proc_file("self/mountinfo")
DIRECTORY_MODE: Final = 0o700
FILE_MODE: Final = 0o600
DISK_FULL_BYTES: Final = 1 << 20
"""LMDB reports short writes as EIO. With less free space than this, EIO is taken to mean a full disk."""
LOST_AND_FOUND: Final = "lost+found"
"""The only entry in an empty ext4 volume."""
ENGINE_LOCK: Final = "lock.mdb"
DATA_FILE: Final = "data.mdb"
FORMAT_FILE: Final = "FORMAT"
TIMELINES_FILE: Final = "TIMELINES"
METADATA: Final = "metadata"
BROKER_PREFIX: Final = "broker-"
STREAMS: Final = "streams"
FULL_CODES: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
PERMISSION_CODES: Final = frozenset({errno.EACCES, errno.EROFS, errno.EPERM})

free_bytes = platform.free_bytes
sync_file = platform.sync_file
sync_data = platform.sync_data
boot_id = cache(platform.boot_id)
temporary_directories: Final[set[str]] = set()
"""The directories of this process's ":memory:" clusters. Nothing in them is synced."""


def failed(doing: str, path: AnyPath, error: OSError) -> StorageError:
    """Translate an OSError about `path` to a streamlog error. `doing` describes the failed operation."""
    stop_if_reloading()  # recovery would open files, which reuses the numbers of the closed descriptors
    text = f"cannot {doing}: {error.strerror}"
    location = str(path)
    if error.errno in PERMISSION_CODES:
        return ReadOnlyError(text, path=location)
    return (DiskFullError if error.errno in FULL_CODES else StorageError)(
        text, path=location, errno=error.errno
    )


@contextmanager
def translated(doing: str, path: AnyPath) -> Iterator[None]:
    """Translate the OSErrors of a block with `failed`."""
    try:
        yield
    except OSError as error:
        # Such as TimeoutError from a signal handler.
        if isinstance(error, StreamlogError) or error.errno is None:
            raise
        raise failed(doing, path, error) from error


def is_new(path: Path) -> bool:
    """Return whether the path does not exist or is an empty directory."""
    return not path.exists() or (
        path.is_dir() and all(file.name == LOST_AND_FOUND for file in path.iterdir())
    )


def can_register_reader(path: AnyPath) -> bool:
    """Return whether a reader can register in the lock file of the environment in `path`.

    If it cannot, the store is read without locking, and the caller must make sure that there is no writer.
    """
    file = os.path.join(path, ENGINE_LOCK)
    return platform.is_writable(file if os.path.exists(file) else path)


def store_names(location: AnyPath) -> list[str]:
    """Return the names of a cluster directory's store folders."""
    return sorted(filter(is_store_name, os.listdir(location)))


def is_store_name(name: str) -> bool:
    return name == METADATA or (name.startswith(BROKER_PREFIX) and name[len(BROKER_PREFIX) :].isdecimal())


def file_system_type(path: AnyPath, mountinfo: str | None = None) -> str | None:
    """Return the file system type of `path` ("ext4", "nfs4", "fuse.sshfs"), or None if it is unknown."""
    if mountinfo is None:
        try:
            mountinfo = _read_text(MOUNTINFO)
        except OSError:
            return platform.volume_type(path)
    location = os.path.realpath(path)
    best_length = -1
    best_type = None
    for line in mountinfo.splitlines():
        # 36 35 98:0 /root /mount/point rw,noatime shared:1 - ext4 /dev/root rw
        fields = line.split(" ", 5)
        if len(fields) < 6 or ("\\" not in fields[4] and not location.startswith(fields[4])):
            continue
        mount_point = _unescape(fields[4])
        _, separator, after = line.partition(" - ")
        inside = location == mount_point or location.startswith(mount_point.rstrip("/") + "/")
        if separator and inside and len(mount_point) >= best_length:  # a later mount hides an earlier one
            best_length = len(mount_point)
            best_type = after.split(" ", 1)[0]
    return best_type


def _read_text(path: str) -> str:
    with open(path, "rb", buffering=0) as file:  # text mode would take twice as long
        return file.read().decode("utf-8", "surrogateescape")


def _unescape(mount_point: str) -> str:
    for escape, character in (("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")):
        mount_point = mount_point.replace(escape, character)
    return mount_point


def is_network_file_system(kind: str | None) -> bool:
    """Return whether a file system type may be remote. FUSE counts, since its backend is unknown."""
    return kind is not None and (kind in NETWORK_FILE_SYSTEMS or kind == "fuse" or kind.startswith("fuse."))


def reject_network_file_system(path: AnyPath) -> None:
    """Raise NetworkFileSystemError if `path` is on a network file system."""
    kind = file_system_type(path)
    if is_network_file_system(kind):
        raise NetworkFileSystemError(
            f"{path} is on a network file system ({kind}), where memory maps and locks are unreliable and "
            "data can be lost; use a local directory, or pass allow_network_fs=True at your own risk",
            path=str(path),
            file_system=kind,
        )


def is_full(path: AnyPath, file: AnyPath) -> bool:
    """Return whether a full disk at `path` or the file size limit explains a failed write to `file`."""
    free = free_bytes(path)
    if free is not None and free < DISK_FULL_BYTES:
        return True
    limit = platform.resource_limit("FSIZE")
    try:
        return limit is not None and os.stat(file).st_size + DISK_FULL_BYTES > limit
    except OSError:
        return False


def device(path: AnyPath) -> int | None:
    """Return the device id of a path's file system, or None if the path does not exist."""
    try:
        return os.stat(path).st_dev
    except OSError:
        return None


def is_temporary(path: AnyPath) -> bool:
    """Return whether a path is in one of the `temporary_directories`, or is one."""
    location = os.fspath(path)
    while temporary_directories and location not in temporary_directories:
        location, name = os.path.split(location)
        if not name:
            return False
    return location in temporary_directories


def sync_directory(path: AnyPath) -> None:
    """Sync a directory, so that its entries survive a power loss."""
    if not is_temporary(path):
        platform.sync_directory(path)


def sync_new_directory(path: AnyPath) -> None:
    """Sync a directory and its parent, so that the directory itself also survives a power loss."""
    if is_temporary(path):
        return
    location = os.path.realpath(path)
    sync_directory(location)
    try:
        sync_directory(os.path.dirname(location))
    except PermissionError:
        platform.sync_everything()  # the parent is not readable, so it cannot be opened and synced on its own


def make_directory(path: AnyPath) -> None:
    """Create a directory and its parents, accessible only to their owner. Raises StorageError.

    New parents are synced here. Call `sync_new_directory` on the directory itself after creating its first
    file.
    """
    above = os.path.dirname(path)
    try:
        if above and not os.path.exists(above):
            make_directory(above)
            sync_new_directory(above)
        os.makedirs(path, DIRECTORY_MODE, exist_ok=True)
    except OSError as error:
        raise failed(f"create {path}", path, error) from error


def prepare_directory(path: AnyPath, data_file: str, read_only: bool) -> None:
    """Create an environment's directory or, if `read_only`, check that it has a store.

    Raises NotAStreamlogDirectoryError, ReadOnlyError or StorageError.
    """
    if os.path.exists(path) and not os.path.isdir(path):
        raise NotAStreamlogDirectoryError(f"{path} is a file, not a store directory", path=str(path))
    if read_only:
        if not os.path.exists(os.path.join(path, data_file)):
            raise NotAStreamlogDirectoryError(f"there is no store in {path}", path=str(path))
        return
    make_directory(path)


def remove_files(path: str, *names: str) -> None:
    """Remove those of the named files that exist in the directory `path`."""
    for name in names:
        try:
            os.unlink(os.path.join(path, name))
        except FileNotFoundError:
            pass
        except OSError as error:
            raise failed(f"remove {name} in {path}", path, error) from error


def remove_tree(path: str) -> None:
    temporary_directories.discard(path)
    shutil.rmtree(path, ignore_errors=True)


def write_atomically(path: str, content: bytes) -> None:
    """Create or replace a small file durably, by way of a file whose name ends in ".new". Raises OSError."""
    draft = f"{path}.new"
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
    with open(platform.open_descriptor(draft, flags, FILE_MODE), "wb") as file:
        file.write(content)
        file.flush()
        if not is_temporary(path):
            sync_file(file.fileno())
    platform.replace(draft, path)
    sync_new_directory(os.path.dirname(path))
