"""The cluster directory: its format file, its lock, and temporary directories for ":memory:".

The directory's *owner* is the one process that has it open for writing.

    data/
      FORMAT       two lines: `streamlog-store 2`, `written-by 0.1.0`; see `read_format`
      LOCK         locked with flock by the owner; its text identifies the owner
      OWNER        the owner's socket, for guests and relayed requests (cluster/sharing/)
      guests/      one locked file for each process that shares the directory with its owner (guests.py)
      locks/       named locks (client/cluster/locks.py)
      JOURNAL      the latest commits of all brokers (`journal`); format 1 has none
      SYNC_FAILED  exists from a failed sync until the next recovery (`failed_syncs`)
      metadata/    the environment of the metadata log, and UNCLOSED while the stores depend on the journal
      broker-0/    one environment per broker
      streams/     state that can be recomputed (client/state_store.py); not included in backups
      ...

Invariants:
 1. Nothing is ever written to a directory that is neither empty nor a cluster directory.
 2. FORMAT is created atomically (written under another name, synced, renamed), and only under the lock. Once
    it has been created, both it and the directory survive a power loss.
 3. The lock is an flock on an open file, not the existence of a file and not a POSIX fcntl lock. It is
    therefore released when its owner dies, even by kill -9, and no other close() in the process can drop it.
 4. The owner also locks metadata/data.mdb, so there is no second owner even if LOCK is deleted.
 5. A forked child closes its copy of the lock's descriptor, so it cannot keep a dead parent's lock alive.

Source: flock(2).
Not implemented: Windows.
"""

from __future__ import annotations

import errno
import os
import weakref
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog.errors import (
    ClosedError,
    ClusterLockedError,
    CorruptStoreError,
    NotAStreamlogDirectoryError,
    ReadOnlyError,
    StaleDirectoryError,
    StorageError,
    UnsupportedFormatError,
)
from streamlog.runtime import forks
from streamlog.runtime.clock import give_way
from streamlog.storage.env import remove_files
from streamlog.storage.file_locks import FileLock
from streamlog.storage.filesystem import (
    BROKER_PREFIX,
    DATA_FILE,
    FILE_MODE,
    FORMAT_FILE,
    LOST_AND_FOUND,
    METADATA,
    STREAMS,
    failed,
    free_bytes,
    make_directory,
    reject_network_file_system,
    store_names,
    sync_file,
    sync_new_directory,
    translated,
)
from streamlog.storage.journal_format import JOURNAL_FILE, UNCLOSED_FILE, read_steady_state
from streamlog.storage.lmdb_errors import is_inherited
from streamlog.storage.ownership import (
    GUESTS,
    LOCK_FILE,
    Owner,
    pid_namespace,
    read_owner,
    read_text,
    write_owner,
)
from streamlog.storage.permissions import give_away, id_of_group, share_with_group
from streamlog.storage.recovery import enter

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from streamlog.storage.replayed_store import ReplayedStore

    AnyPath = str | os.PathLike[str]

FORMAT_TEMP_FILE: Final = "FORMAT.new"
LOCKS: Final = "locks"
OWNER_SOCKET: Final = "OWNER"

FORMAT_MAGIC: Final = "streamlog-store"
FORMAT_NUMBER: Final = 2

SHARED_MEMORY: Final = "/dev/shm"
MEMORY_BYTES_MIN: Final = 256 * 1024 * 1024
"""With less free space than this in shared memory, the temporary directory is used instead.

Containers have only 64 MB of shared memory by default.
"""
MEMORY_PREFIX: Final = "streamlog-memory-"
_MEMORY_ATTEMPTS_MAX: Final = 16
_LOCK_ATTEMPTS_MAX: Final = 20
"""A process that checks for an owner may briefly hold the lock (see `ownership`), so locking is retried."""


class StoreFormat(msgspec.Struct, frozen=True, gc=False):
    """The contents of the FORMAT file."""

    number: int
    written_by: str


class ClusterDirectory:
    """An open cluster directory. Unless it is `read_only`, it holds the owner's lock until `close()`."""

    __slots__ = (
        "__weakref__",
        "_descriptor",
        "_finalizer",
        "_format_file",
        "_metadata_file",
        "_is_new",
        "_is_unused",
        "_owner",
        "_pid",
        "_presence",
        "_stores_lock",
        "format",
        "given_location",
        "in_memory",
        "is_overwritten",
        "is_shared",
        "location",
        "read_only",
        "replayed",
    )

    def __init__(self, location: str, store_format: StoreFormat, descriptor: int, in_memory: bool) -> None:
        """Do not call this directly; use `open` or `memory_directory`."""
        self.location = self.given_location = location
        """The path with symbolic links resolved, so that it stays the same directory, and the path as given."""
        self._stores_lock = FileLock(os.path.join(location, METADATA, DATA_FILE), creates=False)
        self.format = store_format
        self.read_only = descriptor < 0
        self.in_memory = in_memory
        self.is_shared = False
        self._descriptor = descriptor
        self._owner = Owner()
        self.replayed: dict[str, ReplayedStore] = {}
        """For a reader of a directory that needs recovery, the stores as it would leave them, by folder."""
        self._format_file: os.stat_result | None = None
        self._metadata_file: os.stat_result | None = None
        self.is_overwritten = False
        """Whether a reader has found that other data was copied into the files."""
        self._is_new = False
        self._is_unused: Callable[[], bool] | None = None
        self._pid = os.getpid()
        self._presence: Callable[[], object] = bool
        """Ends this object's registration as a user of the directory (see `recovery`)."""
        # If `close` is never called, release the directory on garbage collection or at exit.
        self._finalizer = weakref.finalize(self, _release, location, descriptor, in_memory, self._pid)
        if descriptor >= 0:
            _locks[descriptor] = self

    @classmethod
    def open(
        cls,
        path: AnyPath,
        *,
        read_only: bool = False,
        allow_network_fs: bool = False,
        written_by: str = "unknown",
        shared: bool = False,
        unix_group: str | None = None,
    ) -> ClusterDirectory:
        """Open the cluster in `path`. Unless `read_only`, lock it, and create it if it does not exist.

        `written_by` is the version of this program, which is recorded in FORMAT. Unless `shared`, a directory that
        has guests counts as locked, even while it has no owner. The members of `unix_group` are given access.

        Raises NotAStreamlogDirectoryError, UnsupportedFormatError, ClusterLockedError, ReadOnlyError,
        NetworkFileSystemError or StorageError.
        """
        location = os.path.realpath(path)
        if os.path.exists(location) and not os.path.isdir(location):
            raise NotAStreamlogDirectoryError(f"{location} is a file, not a cluster directory", path=location)
        if read_only:
            if not os.path.exists(location):
                raise NotAStreamlogDirectoryError(
                    f"{location} does not exist, so it cannot be opened read-only", path=location
                )
            store_format = _read_existing_format(location)
            if not allow_network_fs:
                reject_network_file_system(location)
            return cls(location, store_format, -1, False)._entered(path)
        group_id = None if unix_group is None else id_of_group(unix_group)
        _make_directory(location)
        if not allow_network_fs:
            reject_network_file_system(location)
        _check_cluster_or_empty(location)
        descriptor = _lock(location, shared=shared)
        try:
            is_new = read_format(location) is None
            store_format = _ensure_format(location, written_by)
            if group_id is not None:
                share_with_group(location, group_id, (GUESTS, LOCKS, STREAMS))
            opened = cls(location, store_format, descriptor, False)
        except BaseException as error:
            _unlock(descriptor)
            if isinstance(error, OSError) and not isinstance(error, StorageError):
                raise failed(f"write {FORMAT_FILE} in {location}", location, error) from error
            raise
        opened._is_new, opened.is_shared = is_new, shared
        return opened._entered(path)

    def _entered(self, path: AnyPath) -> ClusterDirectory:
        self.given_location = absolute(path)
        try:
            if not self.read_only:
                self.lock_stores()
            self._enter()
        except BaseException:
            self.close()
            raise
        return self

    def _enter(self) -> None:
        """Recover the stores if necessary, and keep other processes from doing so while this one reads them."""
        leave = self._presence
        presence = enter(self.location, read_only=self.read_only)
        self._presence = weakref.finalize(self, presence.end)
        self._presence.atexit = False  # exit hooks may still have to close the stores
        self.replayed, self._format_file = presence.replayed, os.fstat(presence.descriptor)
        self._metadata_file = _status(self._stores_lock.path)
        leave()

    def is_at(self, path: str) -> bool:
        """Return whether `path` has the FORMAT file that was opened. This is the first test of `is_in_place`."""
        return _is_same(_status(f"{path}/{FORMAT_FILE}"), self._format_file)

    def is_in_place(self, path: str | None = None) -> bool:
        """Return whether `location`, and `path` if it is given, still lead to the cluster that was opened.

        A cluster is identified by the inodes of FORMAT and of the metadata store, because a tool that restores
        a backup may skip an unchanged FORMAT. Both files are open, so their inodes cannot be reused.
        """
        if self.in_memory:
            return True
        if self.is_overwritten or not all(map(self.is_at, {self.location, path or self.location})):
            return False
        metadata_file = _status(self._stores_lock.path)
        if self._metadata_file is None:  # a new cluster's stores are created after its directory is opened
            self._metadata_file = metadata_file
            return True
        return _is_same(metadata_file, self._metadata_file)

    def check_in_place(self, path: str | None = None) -> None:
        """Raise StaleDirectoryError unless `is_in_place(path)`."""
        if self.is_in_place(path):
            return
        path = path or self.location
        if self.is_in_place():
            problem = f"no longer leads to {self.location}, because a symbolic link was deleted or replaced"
        elif os.path.exists(os.path.join(path, FORMAT_FILE)):
            problem = "was deleted or replaced while it was open, and now holds other data"
        else:
            problem = "was deleted or moved while it was open"
        raise StaleDirectoryError(f"{path} {problem}", path=path)

    def refresh(self) -> None:
        """Stop reading `replayed` stores if an owner has recovered them. Raises the errors of `open`."""
        try:
            for store in self.replayed.values():
                store.check_current()
        except ClosedError:
            self._enter()

    def upgrade_format(self, written_by: str) -> None:
        """Migrate a directory of format 1, which lacks only the journal. Raises StorageError."""
        if self.format.number >= FORMAT_NUMBER:
            return
        overwrite_format(self.location, written_by)
        self.format = StoreFormat(FORMAT_NUMBER, written_by)

    @property
    def path(self) -> Path:
        """The directory as a Path. The library uses `location`, as importing pathlib takes milliseconds."""
        from pathlib import Path

        return Path(self.location)

    @property
    def metadata_path(self) -> str:
        return os.path.join(self.location, METADATA)

    def broker_path(self, broker: int) -> str:
        return os.path.join(self.location, f"{BROKER_PREFIX}{broker}")

    @property
    def streams_path(self) -> str:
        return self.streams_path_of(self.location)

    @staticmethod
    def streams_path_of(location: str) -> str:
        """Return the directory of the state stores. They have their own locks and do not use LOCK."""
        return os.path.join(location, STREAMS)

    def brokers(self) -> list[int]:
        """Return the sorted ids of the brokers that have a directory here."""
        return sorted(
            int(name.removeprefix(BROKER_PREFIX)) for name in store_names(self.location) if name != METADATA
        )

    def has_had_stores(self) -> bool:
        """Return whether there is a broker's store, or a journal that shows that there was one."""
        if self.brokers():
            return True
        try:
            with open(os.path.join(self.location, JOURNAL_FILE), "rb", buffering=0) as journal:
                return read_steady_state(journal.fileno()) is not None
        except OSError:
            return False

    def owner(self) -> Owner:
        """Return the owner recorded in LOCK."""
        return read_owner(self.location)

    def announce(self, listener: str | None = None, incarnation: str | None = None) -> None:
        """Record the owner's listener address and incarnation in LOCK. None leaves a value unchanged.

        The address ("" for none) is shown to processes that find the directory locked. The incarnation is an
        id generated each time the cluster is opened. Read-only processes use it to ignore stale group
        members.
        """
        if self._descriptor >= 0 and self._pid == os.getpid():
            previous = self._owner
            with translated(f"write {LOCK_FILE} in {self.location}", self.location):
                self._owner = write_owner(
                    self._descriptor,
                    previous.listener if listener is None else listener,
                    previous.incarnation if incarnation is None else incarnation,
                    self.is_shared,
                )

    def lock_stores(self) -> None:
        """Lock the metadata store's file too, if it exists, because LOCK can be deleted under a live owner.

        Raises ClusterLockedError or StorageError.
        """
        if os.path.exists(self._stores_lock.path) and not self._stores_lock.acquire():
            remove_files(
                self.location, LOCK_FILE
            )  # this process has created it, and it must not name an owner
            raise ClusterLockedError(
                f"{self.location} is open in another process, whose {LOCK_FILE} file was deleted or replaced; "
                "restart that process, and keep cleaners of old files away from the directory",
                path=self.location,
                pid=None,
            )

    def discard(self, is_unused: Callable[[], bool]) -> None:
        """Make `close` delete the cluster if `open` created it and `is_unused()` is true at that time."""
        if self._is_new:
            self._is_unused = is_unused

    def close(self) -> None:
        """Release the lock, and remove an in-memory directory. Idempotent; a no-op in a forked child."""
        is_unused, self._is_unused = self._is_unused, None
        try:
            if (
                is_unused is not None
                and self._descriptor >= 0
                and not os.path.exists(self.streams_path)
                and not _live_guests(self.location)
                and is_unused()
            ):
                self._empty()
        finally:
            if self._pid == os.getpid():
                self._finalizer.detach()  # an interrupted finalizer cannot be rerun, so do its work here
                if self.in_memory:
                    _remove_tree(self.location)
                give_away(self.location)
                self._stores_lock.release()
                _free(self)
            self._presence()

    def _empty(self) -> None:
        """Delete the cluster.

        FORMAT and LOCK are deleted last, so other processes see either a locked cluster or no cluster.
        """
        remove_files(self.location, UNCLOSED_FILE, JOURNAL_FILE)
        for name in (GUESTS, LOCKS):
            _remove_tree(os.path.join(self.location, name))
        for location in (self.metadata_path, *map(self.broker_path, self.brokers())):
            _remove_tree(location)
        for name in (FORMAT_FILE, LOCK_FILE):
            os.unlink(os.path.join(self.location, name))


class DirectoryLock:
    """An exclusive lock on a directory that is not a cluster directory."""

    __slots__ = ("__weakref__", "_descriptor")

    def __init__(self, location: str) -> None:
        """Acquire the lock. Raises ClusterLockedError or StorageError."""
        self._descriptor = _lock(location)
        _locks[self._descriptor] = self

    @property
    def is_held(self) -> bool:
        """Whether the lock is held. False after `release`, and in a forked child."""
        forks.notice()
        return self._descriptor >= 0

    def release(self) -> None:
        """Release the lock. Idempotent; a no-op in a forked child."""
        _free(self)


def memory_directory(name: str = "", *, shared_memory: str = SHARED_MEMORY) -> ClusterDirectory:
    """Create a private directory for ":memory:", which is removed when it is closed.

    Directories left by killed processes are removed first. `name` is included in the directory's name as a
    label. The directory is created in `shared_memory` if that has MEMORY_BYTES_MIN free, and otherwise in the
    temporary directory.
    """
    from tempfile import mkdtemp

    base = _memory_base(shared_memory)
    sweep_memory(base)
    word = "".join(letter for letter in name if letter.isalnum())[:32]
    for _ in range(_MEMORY_ATTEMPTS_MAX):
        path = mkdtemp(word and f"-{word}", f"{MEMORY_PREFIX}{os.getuid()}-{os.getpid()}-", base)
        try:
            descriptor = _lock(path)
        except (OSError, StorageError):
            continue  # `sweep_memory` in another process removed it before it was locked
        try:
            return ClusterDirectory(path, _ensure_format(path, "memory"), descriptor, True)
        except BaseException:
            os.close(descriptor)
            raise
    raise StorageError(f"cannot create a directory in {base}", path=base)


def sweep_memory(base: AnyPath) -> int:
    """Remove this user's memory directories that are no longer locked, and return their number."""
    removed = 0
    mine = f"{MEMORY_PREFIX}{os.getuid()}-"
    for location in sorted(os.path.join(base, name) for name in os.listdir(base) if name.startswith(mine)):
        try:
            descriptor = _lock(location, create=False)
        except FileNotFoundError:
            try:
                os.rmdir(location)  # its owner died before locking, or is about to lock and will retry
            except OSError:
                continue
        except (OSError, StorageError):
            continue
        else:
            _remove_tree(location)
            os.close(descriptor)
        removed += 1
    return removed


def read_format(path: AnyPath) -> StoreFormat | None:
    """Parse FORMAT, or return None if it is missing. Raises UnsupportedFormatError, CorruptStoreError."""
    file = os.path.join(path, FORMAT_FILE)
    try:
        text = read_text(file)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise failed(f"read {file}", path, error) from error
    lines = text.splitlines()
    magic, _, number = (lines[0] if lines else "").partition(" ")
    if magic != FORMAT_MAGIC or not number.isdecimal():
        raise CorruptStoreError(
            f"{file} is corrupt: expected it to start with '{FORMAT_MAGIC} <number>', found {text[:40]!r}",
            path=str(path),
        )
    facts = dict(line.split(" ", 1) for line in lines[1:] if " " in line)
    written_by = facts.get("written-by", "unknown")
    if int(number) > FORMAT_NUMBER:
        raise UnsupportedFormatError(
            f"{path} has store format {number}, written by streamlog {written_by}, but this version "
            f"supports formats up to {FORMAT_NUMBER}; the directory was not modified; upgrade streamlog",
            path=str(path),
            format=int(number),
            written_by=written_by,
        )
    return StoreFormat(int(number), written_by)


def overwrite_format(location: str, written_by: str) -> None:
    """Overwrite FORMAT in place, within one sector, because readers may hold locks on it. Raises StorageError."""
    try:
        with open(os.path.join(location, FORMAT_FILE), "r+b", buffering=0) as file:
            file.write(_format_text(written_by).encode().ljust(os.fstat(file.fileno()).st_size, b"\n"))
            sync_file(file.fileno())
    except OSError as error:
        raise failed(f"write {FORMAT_FILE} in {location}", location, error) from error


# -- private -----------------------------------------------------------------------------------------


def absolute(path: AnyPath) -> str:
    """Make a path absolute. Like pathlib, keep `..`, since it may follow a symbolic link."""
    location = os.path.join(os.getcwd(), path)
    return location if "/../" in f"{location}/" else os.path.normpath(location)


def _make_directory(path: str) -> None:
    if not os.path.exists(path):
        _check_not_nested(path)
    make_directory(path)
    if not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        raise ReadOnlyError(f'{path} is not writable by this user; open it with mode="r"', path=path)


def _check_not_nested(path: str) -> None:
    """Reject a cluster nested in another, since it would be backed up and deleted with the outer one."""
    inner, outer = path, os.path.dirname(path)
    while outer != inner:
        if os.path.exists(os.path.join(outer, FORMAT_FILE)) and os.path.isdir(os.path.join(outer, METADATA)):
            raise NotAStreamlogDirectoryError(
                f"cannot create a cluster at {path}: it is inside the cluster directory {outer}; choose a "
                "directory outside it",
                path=path,
            )
        inner, outer = outer, os.path.dirname(outer)


def _check_cluster_or_empty(path: str) -> None:
    """Enforce invariant 1. Leftovers of an interrupted creation (LOCK, FORMAT.new) count as empty."""
    if read_format(path) is not None:
        return
    expected = (LOCK_FILE, FORMAT_TEMP_FILE, LOST_AND_FOUND)
    foreign = sorted(name for name in os.listdir(path) if name not in expected)
    if foreign and read_format(path) is None:  # another process may have just created it
        raise NotAStreamlogDirectoryError(
            f"{path} is not empty and has no {FORMAT_FILE} file: it contains "
            f"{', '.join(foreign[:3])}{', ...' if len(foreign) > 3 else ''}; nothing was modified; choose "
            "an empty or new directory",
            path=path,
        )


def _read_existing_format(path: str) -> StoreFormat:
    store_format = read_format(path)
    if store_format is None:
        raise NotAStreamlogDirectoryError(
            f"{path} is not a streamlog cluster: it has no {FORMAT_FILE} file", path=path
        )
    return store_format


def _format_text(written_by: str) -> str:
    return f"{FORMAT_MAGIC} {FORMAT_NUMBER}\nwritten-by {written_by}\n"


def _ensure_format(path: str, written_by: str) -> StoreFormat:
    store_format = read_format(path)
    if store_format is not None:
        return store_format
    temp_file = os.path.join(path, FORMAT_TEMP_FILE)
    with open(
        os.open(temp_file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, FILE_MODE), "w", encoding="utf-8"
    ) as file:
        file.write(_format_text(written_by))
        file.flush()
        sync_file(file.fileno())
    os.rename(temp_file, os.path.join(path, FORMAT_FILE))
    sync_new_directory(path)
    return StoreFormat(FORMAT_NUMBER, written_by)


def _lock(path: str, create: bool = True, shared: bool = False) -> int:
    """Acquire the lock, record this process as the owner, and return the locked descriptor."""
    import fcntl

    forks.notice()
    file = os.path.join(path, LOCK_FILE)
    attempts_left = _LOCK_ATTEMPTS_MAX if create and not shared else 1  # a shared opener keeps trying
    while True:
        try:
            descriptor = os.open(file, os.O_RDWR | (os.O_CREAT if create else 0), FILE_MODE)
        except PermissionError as error:
            raise failed(f"open {file}", path, error) from error
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if _same_file(descriptor, file):
                if not shared and _live_guests(path):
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


def _live_guests(path: str) -> list[int | None]:
    """Return the pids of the processes that are guests of the directory."""
    if not os.path.exists(os.path.join(path, GUESTS)):
        return []
    from streamlog.storage.guests import live_guests

    return [guest.pid for guest in live_guests(path)]


def _unlock(descriptor: int) -> None:
    """Unlock, then close. Closing is not enough, as a starting subprocess briefly shares the descriptor."""
    import fcntl

    try:
        fcntl.flock(descriptor, fcntl.LOCK_UN)
    finally:
        os.close(descriptor)


def _free(lock: ClusterDirectory | DirectoryLock) -> None:
    """Release a lock. Idempotent; if it is interrupted, calling it again finishes the work."""
    import fcntl

    forks.notice()
    descriptor = lock._descriptor
    if descriptor < 0:
        return
    _locks.pop(descriptor, None)
    fcntl.flock(descriptor, fcntl.LOCK_UN)  # see `_unlock`
    if lock._descriptor == descriptor:
        # There is no call between the check and the close, so no signal or thread can intervene.
        lock._descriptor = -1
        os.close(descriptor)


def _status(file: str) -> os.stat_result | None:
    try:
        return os.stat(file)
    except OSError:
        return None


def _is_same(found: os.stat_result | None, known: os.stat_result | None) -> bool:
    return found is not None and known is not None and os.path.samestat(found, known)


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
    elif owner.host not in ("", os.uname().nodename):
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
    )


def _memory_base(shared_memory: str) -> str:
    free = free_bytes(shared_memory)
    if free is not None and free >= MEMORY_BYTES_MIN and os.access(shared_memory, os.W_OK | os.X_OK):
        return shared_memory
    from tempfile import gettempdir

    return gettempdir()


def _release(path: str, descriptor: int, in_memory: bool, pid: int) -> None:
    """Release a directory that was never closed, on garbage collection or at interpreter exit."""
    if descriptor < 0 or pid != os.getpid():
        return
    try:
        _locks.pop(descriptor, None)
        if in_memory:
            _remove_tree(path)
    finally:
        _unlock(descriptor)


def _remove_tree(path: str) -> None:
    import shutil

    shutil.rmtree(path, ignore_errors=True)


# -- fork --------------------------------------------------------------------------------------------

_locks: weakref.WeakValueDictionary[int, ClusterDirectory | DirectoryLock] = weakref.WeakValueDictionary()


def _drop_locks() -> None:
    """Close the inherited descriptors in a forked child (invariant 5). The parent keeps its locks."""
    for descriptor, directory in _locks.copy().items():
        directory._descriptor = -1
        os.close(descriptor)
    _locks.clear()


forks.in_child(_drop_locks)
