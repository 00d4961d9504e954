"""The cluster directory: its layout, and opening and closing it.

The directory's *owner* is the one process that has it open for writing.

    data/
      FORMAT       two lines: `streamlog-store NUMBER`, `written-by VERSION`; see `format_file`
      LOCK         locked with flock by the owner; its text identifies the owner (`owner_lock`)
      OWNER        the owner's socket, for guests and relayed requests (cluster/sharing/)
      guests/      one locked file for each process that shares the directory with its owner (guests.py)
      locks/       named locks (client/services/locks.py)
      JOURNAL      the latest commits of all brokers (`journal`); format 1 has none
      SYNC_FAILED  exists from a failed sync until the next recovery (`failed_syncs`)
      metadata/    the environment of the metadata log, and UNCLOSED while the stores depend on the journal
      broker-0/    one environment per broker
      streams/     state that can be recomputed (client/state_store.py); not included in backups
      ...

The owner also locks metadata/data.mdb, so there is no second owner even if LOCK is deleted.
"""

import os
import weakref
from typing import Final
lazy from collections.abc import Callable
lazy from pathlib import Path

from streamlog.errors import (
    ClosedError,
    ClusterLockedError,
    NotAStreamlogDirectoryError,
    ReadOnlyError,
    StaleDirectoryError,
    StorageError,
)
from streamlog.runtime import platform
from streamlog.storage.file_locks import FileLock
from streamlog.storage.filesystem import (
    BROKER_PREFIX,
    DATA_FILE,
    FORMAT_FILE,
    METADATA,
    STREAMS,
    failed,
    make_directory,
    reject_network_file_system,
    remove_files,
    remove_tree,
    store_names,
    translated,
)
from streamlog.storage.format_file import (
    FORMAT_NUMBER,
    StoreFormat,
    check_cluster_or_empty,
    ensure_format,
    overwrite_format,
    read_existing_format,
    read_format,
)
from streamlog.storage.journal_format import JOURNAL_FILE, UNCLOSED_FILE, read_steady_state
from streamlog.storage.owner_lock import acquire_lock, free_lock, guest_pids, held_locks, unlock
from streamlog.storage.ownership import GUESTS, LOCK_FILE, Owner, read_owner, write_owner
from streamlog.storage.permissions import give_away, id_of_group, share_with_group
from streamlog.storage.recovery import enter
lazy from streamlog.storage.replayed_store import ReplayedStore

type AnyPath = str | os.PathLike[str]

LOCKS: Final = "locks"
OWNER_SOCKET: Final = "OWNER"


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
        self.location = location
        """The directory's path with symbolic links resolved, so that it keeps naming the same directory."""
        self.given_location = location
        """The path as the application passed it."""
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
            held_locks[descriptor] = self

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
            store_format = read_existing_format(location)
            if not allow_network_fs:
                reject_network_file_system(location)
            return cls(location, store_format, -1, False)._entered(path)
        group_id = None if unix_group is None else id_of_group(unix_group)
        _make_directory(location)
        if not allow_network_fs:
            reject_network_file_system(location)
        check_cluster_or_empty(location)
        descriptor = acquire_lock(location, shared=shared)
        try:
            is_new = read_format(location) is None
            store_format = ensure_format(location, written_by)
            if group_id is not None:
                share_with_group(location, group_id, (GUESTS, LOCKS, STREAMS))
            opened = cls(location, store_format, descriptor, False)
        except BaseException as error:
            unlock(descriptor)
            if isinstance(error, OSError) and not isinstance(error, StorageError):
                raise failed(f"write {FORMAT_FILE} in {location}", location, error) from error
            raise
        opened._is_new = is_new
        opened.is_shared = shared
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
        self._format_file = os.fstat(presence.descriptor)
        self.replayed = presence.replayed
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
        if not self.is_in_place(path):
            raise self.stale_error(path or self.location)

    def can_be_checked(self) -> bool:
        """Return False if `is_in_place` can fail merely for lack of permission, or because of an I/O error."""
        try:
            os.stat(self._stores_lock.path)
        except OSError as error:
            return isinstance(error, (FileNotFoundError, NotADirectoryError))
        return True

    def stale_error(self, path: str) -> StaleDirectoryError:
        """Return the error for a path that no longer leads to the cluster."""
        if self.is_in_place():
            problem = f"no longer leads to {self.location}, because a symbolic link was deleted or replaced"
        elif os.path.exists(os.path.join(path, FORMAT_FILE)):
            problem = "was deleted or replaced while it was open, and now holds other data"
        else:
            problem = "was deleted or moved while it was open"
        return StaleDirectoryError(f"{path} {problem}", path=path)

    def refresh(self) -> None:
        """Stop reading `replayed` stores if an owner has recovered them. Raises the errors of `open`."""
        try:
            for store in self.replayed.values():
                store.check_current()
        except ClosedError:
            self._enter()

    def upgrade_format(self, written_by: str) -> None:
        """Lock out earlier releases, before anything is stored that they would misread. Raises StorageError."""
        if self.format.number >= FORMAT_NUMBER:
            return
        overwrite_format(self.location, written_by)
        self.format = StoreFormat(FORMAT_NUMBER, written_by)

    @property
    def path(self) -> Path:
        """The directory as a Path. The library uses `location`, as importing pathlib takes milliseconds."""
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
            # This process has created it, and it must not name an owner.
            remove_files(self.location, LOCK_FILE)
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
        is_unused = self._is_unused
        self._is_unused = None
        try:
            if (
                is_unused is not None
                and self._descriptor >= 0
                and not os.path.exists(self.streams_path)
                and not guest_pids(self.location)
                and is_unused()
            ):
                self._empty()
        finally:
            if self._pid == os.getpid():
                self._finalizer.detach()  # an interrupted finalizer cannot be rerun, so do its work here
                if self.in_memory:
                    remove_tree(self.location)
                give_away(self.location)
                self._stores_lock.release()
                free_lock(self)
            self._presence()
            if self.in_memory and platform.IS_WINDOWS:
                remove_tree(self.location)  # LOCK may have kept its name until it was closed

    def _empty(self) -> None:
        """Delete the cluster.

        FORMAT and LOCK are deleted last, so other processes see either a locked cluster or no cluster.
        """
        remove_files(self.location, UNCLOSED_FILE, JOURNAL_FILE)
        self._stores_lock.release()  # Windows may not remove the folder of an open file
        for name in (GUESTS, LOCKS):
            remove_tree(os.path.join(self.location, name))
        for location in (self.metadata_path, *map(self.broker_path, self.brokers())):
            remove_tree(location)
        for name in (FORMAT_FILE, LOCK_FILE):
            os.unlink(os.path.join(self.location, name))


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
    inner = path
    outer = os.path.dirname(path)
    while outer != inner:
        if os.path.exists(os.path.join(outer, FORMAT_FILE)) and os.path.isdir(os.path.join(outer, METADATA)):
            raise NotAStreamlogDirectoryError(
                f"cannot create a cluster at {path}: it is inside the cluster directory {outer}; choose a "
                "directory outside it",
                path=path,
            )
        inner = outer
        outer = os.path.dirname(outer)


def _status(file: str) -> os.stat_result | None:
    try:
        return os.stat(file)
    except OSError:
        return None


def _is_same(status: os.stat_result | None, known: os.stat_result | None) -> bool:
    return status is not None and known is not None and os.path.samestat(status, known)


def _release(path: str, descriptor: int, in_memory: bool, pid: int) -> None:
    """Release a directory that was never closed, on garbage collection or at interpreter exit."""
    if descriptor < 0 or pid != os.getpid():
        return
    try:
        held_locks.pop(descriptor, None)
        if in_memory:
            remove_tree(path)
    finally:
        unlock(descriptor)
    if in_memory and platform.IS_WINDOWS:
        remove_tree(path)
