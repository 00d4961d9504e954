"""A small ordered key-value store of bytes, for state that can be recomputed.

    cluster.state_store("shop") --> <directory>/streams/shop/    LOCK   OPEN   data.mdb

Each store is a separate LMDB environment, so large state never slows down commits to the log. Cluster backups
do not include it.

Invariants:
 1. A store is open at most once across all processes: its directory lock is held until `close`.
 2. Writes are atomic, even if the process is killed.
 3. Data that a power failure may have torn is never read. Nothing is synced before `close`, so a store that
    was open when the machine went down (detected by the OPEN file) starts empty. So does a corrupt store.
 4. No read transaction stays open while the caller's code runs, because that would make the file keep
    growing.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, Self
lazy from hashlib import sha256
lazy from tempfile import gettempdir, mkdtemp

from streamlog.errors import (
    ClusterLockedError,
    ConfigError,
    CorruptStoreError,
    ReentrantCallError,
    SerializationError,
)
from streamlog.runtime import WARNING, Logger, platform
from streamlog.storage import filesystem
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import EngineError
from streamlog.storage.filesystem import (
    DATA_FILE,
    ENGINE_LOCK,
    failed,
    make_directory,
    remove_files,
    remove_tree,
    write_atomically,
)
from streamlog.storage.memory_directories import create_temporary
from streamlog.storage.owner_lock import DirectoryLock
from streamlog.storage.permissions import give_away
from streamlog.storage.recovery import sync_journal
lazy from streamlog.runtime import Runtime
lazy from streamlog.storage.env_transactions import WriteTransaction

KEY_BYTES_MAX: Final = 511
BLOCK_ENTRIES: Final = 1_000
BLOCK_BYTES: Final = 1 << 20
"""Iteration reads blocks of at most BLOCK_ENTRIES entries and about this many bytes."""
NAME_BYTES_MAX: Final = 200
_PLAIN: Final = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-")
_OPEN: Final = "OPEN"


class StateStore:
    """A thread-safe key-value store of bytes, sorted by key, for state that can be recomputed.

    Get one from `Cluster.state_store`. Its contents survive a process crash. If the machine goes down while
    the store is open, or if the store is found to be corrupt, it starts empty. Cluster backups do not include
    state stores.

    Attributes:
        name (str): The name of the store.
    """

    def __init__(
        self,
        name: str,
        location: str,
        runtime: Runtime,
        on_close: Callable[[StateStore], None],
        allow_network_fs: bool = False,
        cluster_location: str | None = None,
    ) -> None:
        """Open the store. Use `Cluster.state_store` instead of calling this directly."""
        self.name = name
        self._location, self._cluster_location = location, cluster_location
        self._on_close = on_close
        self._lock = runtime.turn_lock()
        self._is_writing = False
        make_directory(location)
        self._directory = _locked(name, location)
        try:
            _reset_after_power_loss(location)
            self._environment = _opened(location, allow_network_fs)
        except BaseException:
            self._directory.release()
            raise
        finally:
            if cluster_location is not None:
                give_away(cluster_location)

    def __repr__(self) -> str:
        return f"<StateStore {self.name!r}{' closed' if self._environment.closing else ''}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def get(self, key: bytes) -> bytes | None:
        """Look up a key.

        Args:
            key: The key to look up.

        Returns:
            The value, or `None` if the key does not exist.

        Raises:
            SerializationError: The key is empty or is not bytes.
        """
        with self._environment.snapshot() as snapshot:
            try:
                return snapshot.get(key)
            except (TypeError, *EngineError) as error:
                raise self._translate_error(error, key) from error

    def write(self, puts: Iterable[tuple[bytes, bytes]], deletes: Iterable[bytes] = ()) -> None:
        """Apply deletions and then insertions in one atomic write. If an error is raised, nothing is written.

        Args:
            puts: The `(key, value)` pairs to store. A key must have 1 to 511 bytes.
            deletes: The keys to delete. Keys that do not exist are ignored.

        Raises:
            SerializationError: A key or value is not bytes, or a key has an invalid length.
            StoreFullError: The store has reached its maximum size.
            DiskFullError: The disk is full.
        """

        def change(transaction: WriteTransaction) -> None:
            delete, put = transaction.transaction.delete, transaction.transaction.put
            key: Any = None
            value: Any = b""
            try:
                for key in deletes:
                    delete(key)
                for key, value in puts:
                    put(key, value)
            except (TypeError, *EngineError) as error:
                raise self._translate_error(error, key, value) from error

        self._write(change)

    def items(self, start: bytes = b"", end: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over a range of entries in key order.

        Entries are read in blocks of up to 1,000, so writes made during the iteration may or may not be seen.

        Args:
            start: The first key, inclusive. Defaults to the beginning.
            end: The key to stop at, exclusive. Defaults to no limit.

        Yields:
            The `(key, value)` pairs.
        """
        while True:
            with self._environment.snapshot() as snapshot:
                block = _block(snapshot.cursor(), start, end)
            yield from block
            if not block:
                return
            start = block[-1][0] + b"\0"

    def delete_range(self, start: bytes, end: bytes | None) -> None:
        """Delete a range of keys.

        Args:
            start: The first key to delete, inclusive.
            end: The key to stop at, exclusive, or `None` for no limit.
        """
        self._write(lambda transaction: _delete_range(transaction.cursor(), start, end))

    def clear(self) -> None:
        """Delete all entries."""
        self.delete_range(b"", None)

    def close(self) -> None:
        """Sync the store to disk and release its lock. This method is idempotent."""
        if not self._directory.is_held:
            return  # already closed, or inherited through fork
        with self._lock:
            if self._is_writing:
                raise ReentrantCallError(
                    "cannot close the state store while this thread is writing to it; close it after the write"
                )
            try:
                self._environment.close()
                if self._cluster_location is not None:
                    # A power loss must not leave the store ahead of the log.
                    sync_journal(self._cluster_location)
                remove_files(self._location, _OPEN)
            finally:
                self._directory.release()
                self._on_close(self)

    def _write(self, change: Callable[[WriteTransaction], None]) -> None:
        self._environment.check_process()  # before locking: after a fork, the lock may be held forever
        with self._lock:
            if self._is_writing:
                raise ReentrantCallError(
                    "this thread is already writing to the state store; writes cannot be nested"
                )
            self._is_writing = True
            try:
                transaction = self._environment.write()
                try:
                    change(transaction)
                    transaction.commit()
                finally:
                    transaction.abort()  # does nothing after a commit
            finally:
                self._is_writing = False

    def _translate_error(self, error: Exception, key: object, value: object = b"") -> Exception:
        """Translate an error from LMDB into the exception to raise."""
        if isinstance(key, bytes) and 0 < len(key) <= KEY_BYTES_MAX and isinstance(value, bytes):
            return self._environment.named(error) if isinstance(error, EngineError) else error
        return SerializationError(
            f"state store {self.name!r}: a key must be 1 to {KEY_BYTES_MAX} bytes and a value must be bytes; "
            f"got key {key!r:.80}"
            f"{'' if isinstance(value, bytes) else f' with value {value!r:.80}'}",
            given=key,
        )


def temporary_store(name: str, runtime: Runtime, directory: str | None = None) -> StateStore:
    """Open a store and unlink its files, so that even a killed process leaves nothing on disk.

    The files are in `directory` or its parent if one is writable, and otherwise in the temporary directory.
    Windows cannot delete open files, so there they are always in the latter. They are deleted when the store is
    closed, or by a later `sweep_memory`.
    """
    places = [] if directory is None or is_in_memory(directory) else [directory, os.path.dirname(directory)]
    parent = next((place for place in places if os.access(place, os.W_OK)), None)
    location = (
        create_temporary(gettempdir(), "store")
        if platform.IS_WINDOWS
        else mkdtemp("", "streamlog-store-", parent)
    )
    try:
        store = StateStore(name, location, runtime, lambda _: remove_tree(location), allow_network_fs=True)
        store._environment.sync()  # the first sync needs the directory, so it cannot wait until `close`
        return store
    finally:
        remove_tree(location)


def is_in_memory(directory: str) -> bool:
    """Return whether a directory belongs to a ":memory:" cluster, whose files are themselves in memory."""
    return filesystem.is_temporary(directory)


def is_closed(store: StateStore) -> bool:
    """Return whether a store has been closed, or was inherited through fork."""
    return not store._directory.is_held


def delete_store(location: str) -> None:
    """Delete the data of the store in a directory. Raise ClusterLockedError if it is open."""
    lock = DirectoryLock(location)
    try:
        remove_files(location, DATA_FILE, ENGINE_LOCK)
    finally:
        lock.release()


def file_name(name: object) -> str:
    """Encode a store name as a unique, portable directory name. Raise ConfigError if the name is invalid."""
    if not isinstance(name, str) or not name:
        raise ConfigError(
            f"invalid state store name {name!r:.80}: expected a non-empty string",
            option="name",
            value=name,
            allowed="a str",
        )
    safe = "".join(
        letter
        if letter in _PLAIN
        else "".join(f"%{byte:02x}" for byte in letter.encode("utf-8", "surrogatepass"))
        for letter in name
    )
    if len(safe) <= NAME_BYTES_MAX:
        return safe
    return f"{safe[: NAME_BYTES_MAX - 64]}%{sha256(name.encode('utf-8', 'surrogatepass')).hexdigest()}"


def _locked(name: str, location: str) -> DirectoryLock:
    try:
        return DirectoryLock(location)
    except ClusterLockedError as error:
        raise ClusterLockedError(
            f"state store {name!r} at {location} is already open in process {error.pid or '(unknown)'} and "
            "cannot be opened twice; close it there, or use another name",
            path=location,
            pid=error.pid,
        ) from None


def _opened(location: str, allow_network_fs: bool) -> Environment:
    try:
        return Environment.open(location, sync="off", allow_network_fs=allow_network_fs)
    except CorruptStoreError as error:
        Logger().log(WARNING, "a state store starts empty: %s", error)
        remove_files(location, DATA_FILE, ENGINE_LOCK)
        return Environment.open(location, sync="off", allow_network_fs=allow_network_fs)


def _reset_after_power_loss(location: str) -> None:
    """Delete the data of a store that was left open before the last reboot (invariant 3).

    If the system has no boot id, treat any store that was not closed as torn.
    """
    marker = os.path.join(location, _OPEN)
    boot = filesystem.boot_id()
    try:
        if os.path.exists(marker):
            with open(marker, encoding="utf-8", errors="replace") as file:
                if not boot or file.read() != boot:
                    remove_files(location, DATA_FILE, ENGINE_LOCK)
        write_atomically(marker, boot.encode())  # an empty marker would look like that of another boot
    except OSError as error:
        raise failed(f"write {marker}", location, error) from error


def _block(cursor: Any, start: bytes, end: bytes | None) -> list[tuple[bytes, bytes]]:
    found: list[tuple[bytes, bytes]] = []
    size_bytes = 0
    has_entry = cursor.set_range(start)
    while has_entry and size_bytes < BLOCK_BYTES and len(found) < BLOCK_ENTRIES:
        key, value = map(bytes, cursor.item())
        if end is not None and key >= end:
            break
        found.append((key, value))
        size_bytes += len(key) + len(value)
        has_entry = cursor.next()
    return found


def _delete_range(cursor: Any, start: bytes, end: bytes | None) -> None:
    has_entry = cursor.set_range(start)
    while has_entry and (end is None or bytes(cursor.key()) < end):
        cursor.delete()
        has_entry = bool(cursor.key())
