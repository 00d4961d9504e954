"""Recover the stores of a directory whose owner did not close it (see `journal`), and open its journal.

Every process that has a directory open holds a shared flock on its FORMAT file. If another process has
it open, the page cache has survived, so the stores are intact. Otherwise the machine may have restarted or
the disk may have been unplugged, and the first process to arrive recovers the stores. That is harmless if it
was unnecessary. An exclusive flock on the metadata folder makes the others wait meanwhile.

Invariants:
 1. No process reads a store that needs recovery, or that is being recovered.
 2. Recovery can be interrupted and repeated. It replays all entries of a store in one transaction, which
    overwrites no page of the steady snapshot, and it changes the journal last.
 3. A file that is not the store that the journal describes is left alone, for the audit to report.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from functools import partial
from struct import error as struct_error
from typing import TYPE_CHECKING, Final

from streamlog.errors import ReadOnlyError, StorageError
from streamlog.runtime import WARNING, Logger
from streamlog.storage import filesystem
from streamlog.storage import journal_format as layout
from streamlog.storage.env import DATA_FILE, Environment
from streamlog.storage.journal import Journal
from streamlog.storage.journal_format import JOURNAL_FILE, RING_START, SteadyState, SteadyStore

if TYPE_CHECKING:
    from streamlog.runtime import Runtime

_LastValues = dict[bytes | None, bytes | None]
"""The last value of each changed key, or None if the key was deleted."""
_CLEAN: Final = SteadyState(0, RING_START, 0, [])


def enter(location: str, format_path: str, gate_path: str) -> int:
    """Register this process as a user of a directory, recovering it first if necessary.

    Returns:
        The descriptor to close when the directory's stores have been closed.

    Raises:
        ReadOnlyError: The directory needs recovery, and this user may not write to it.
        StorageError: The recovery failed. It is repeated by the next call.
    """
    import fcntl

    try:
        with ExitStack() as opened, ExitStack() as gate:
            presence = _open(opened, format_path, os.O_RDONLY)
            is_alone: bool | None = False  # without a metadata folder, the directory is new or unusable
            if os.path.isdir(gate_path):
                descriptor = _open(gate, gate_path, os.O_RDONLY)
                gate.callback(_flock, descriptor, fcntl.LOCK_UN)  # a forked child may share the descriptor
                _flock(descriptor, fcntl.LOCK_EX)
                _flock(presence, fcntl.LOCK_SH)  # wait for a failed or killed recovery to release its lock
                is_alone = _flock(presence, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if is_alone is False or _recover_if_needed(location, has_lock=bool(is_alone)):
                _flock(presence, fcntl.LOCK_SH)
            else:
                _flock(presence, fcntl.LOCK_UN)  # this process cannot vouch for the stores
            opened.pop_all()
            return presence
    except OSError as error:
        if isinstance(error, StorageError) or error.errno is None:
            raise
        raise filesystem.failed(f"open {location}", location, error) from error


def open_journal(location: str, sync: str, runtime: Runtime) -> Journal:
    """Open or create the journal of a directory that this process owns and has entered. Raises StorageError."""
    path = os.path.join(location, JOURNAL_FILE)
    try:
        with ExitStack() as stack:
            descriptor = _open(stack, path, os.O_RDWR | os.O_CREAT)
            state = layout.read_steady_state(descriptor)
            if state is None:
                state = _CLEAN
                try:
                    layout.write_all(descriptor, bytes(RING_START), 0)
                except OSError:
                    os.unlink(path)  # a full directory can be opened only if it has no journal or a whole one
                    raise
                filesystem.sync_directory(location)
            elif state.stores and all(map(partial(_is_same_store, location), state.stores)):
                if state.boot_id != filesystem.boot_id():
                    raise StorageError(f"{location} needs recovery; close it in all processes", path=location)
                state = _mark_clean(location, descriptor, state)  # a takeover: the stores are intact
            journal = Journal(path, descriptor, state, sync, runtime)
            stack.pop_all()
            return journal
    except OSError as error:
        if error.errno is None:
            raise
        raise filesystem.failed(f"open {path}", path, error) from error


def sync_journal(location: str) -> None:
    """Make a directory's journaled commits durable. Any process may call this. Raises StorageError."""
    path = os.path.join(location, JOURNAL_FILE)
    try:
        with ExitStack() as stack:
            filesystem.sync_data(_open(stack, path, os.O_RDONLY))
    except (FileNotFoundError, NotADirectoryError):
        return
    except OSError as error:
        raise filesystem.failed(f"sync {path}", path, error) from error


def _recover_if_needed(location: str, has_lock: bool) -> bool:
    """Recover a directory that no other process has open. Return False if it was only presumed intact."""
    path = os.path.join(location, JOURNAL_FILE)
    if not os.path.exists(path):
        return True
    with ExitStack() as stack:
        is_writable = os.access(path, os.W_OK)
        descriptor = _open(stack, path, os.O_RDWR if is_writable else os.O_RDONLY)
        state = layout.read_steady_state(descriptor)
        if state is None or not state.stores:
            return True
        if not (is_writable and has_lock) and state.boot_id and state.boot_id == filesystem.boot_id():
            return False
        if not is_writable:
            raise ReadOnlyError(
                f"{location} was not closed before the machine restarted, and must be recovered before it can "
                "be read; open it once as a user who may write to it, or open a writable copy",
                path=location,
            )
        _recover(location, descriptor, state)
        return True


def _recover(location: str, descriptor: int, state: SteadyState) -> None:
    filesystem.sync_data(descriptor)  # a killed owner may have written this steady state without syncing it
    changes: dict[str, _LastValues] = {store.name: {} for store in state.stores}
    commits = dict.fromkeys(changes, 0)
    for entry in layout.read_entries(descriptor, state):
        commits[entry.store] += 1
        changes[entry.store].update(zip(entry.changes[::2], entry.changes[1::2], strict=True))
    found = [store for store in state.stores if _is_same_store(location, store)]
    for store in found:
        _restore(os.path.join(location, store.name), store, changes[store.name], commits[store.name])
    if len(found) == len(state.stores):
        _mark_clean(location, descriptor, state)
    else:
        names = ", ".join(store.name for store in state.stores if store not in found)
        message = "%s was not closed, and these stores are missing or were changed since, so they were not recovered: %s"
        Logger().log(WARNING, message, location, names)


def _is_same_store(location: str, store: SteadyStore) -> bool:
    """Return whether a store's file contains the steady snapshot."""
    file = os.path.join(location, store.name, DATA_FILE)
    if os.path.basename(store.name) != store.name or store.name == os.pardir or not os.path.isfile(file):
        return False
    with ExitStack() as stack:
        descriptor = _open(stack, file, os.O_RDONLY)
        try:
            newest = layout.transaction_id_of(layout.newest_meta(descriptor))
        except struct_error:
            return False
        return (
            newest >= layout.transaction_id_of(store.meta)
            and os.fstat(descriptor).st_size >= store.file_bytes
            and layout.root_crc(descriptor, store.meta) == store.root_crc
        )


def _restore(path: str, store: SteadyStore, changes: _LastValues, commits: int) -> None:
    """Return a store to its steady snapshot, and apply the changes of the later commits."""
    with ExitStack() as stack:
        descriptor = _open(stack, os.path.join(path, DATA_FILE), os.O_RDWR)
        newest = layout.newest_meta(descriptor)
        if not changes and newest == store.meta:
            return
        lost = layout.transaction_id_of(newest) - layout.transaction_id_of(store.meta) - commits
        if lost > 1:  # one may be a large commit that was in progress
            message = "%s: rolling back the last %d commits, which are missing from the journal, as after a power failure"
            Logger().log(WARNING, message, path, lost)
        for page, meta in enumerate(layout.meta_pages_of(store.meta)):
            position = page * layout.page_bytes_of(store.meta) + layout.PAGE_HEADER_BYTES
            layout.write_all(descriptor, meta, position)
    environment = Environment.open(path, sync="off", allow_network_fs=True)
    try:
        transaction = environment.write()
        for key, value in changes.items():
            assert key is not None
            if value is None:
                transaction.delete(key)
            else:
                transaction.put(key, value)
        transaction.commit()
    finally:
        environment.close()


def _mark_clean(location: str, descriptor: int, state: SteadyState) -> SteadyState:
    """Sync the stores, and record that none of them needs recovery."""
    filesystem.sync_data(descriptor)  # the older slot may be overwritten only once the newer one is durable
    for store in state.stores:
        with ExitStack() as stack:
            filesystem.sync_data(_open(stack, os.path.join(location, store.name, DATA_FILE), os.O_RDONLY))
    clean = SteadyState(state.number + 1, RING_START, 0, [])
    layout.write_all(descriptor, layout.NO_FRAME, 0)
    layout.write_all(descriptor, layout.framed(clean), layout.slot_of(clean.number))
    filesystem.sync_data(descriptor)
    return clean


def _open(stack: ExitStack, path: str, flags: int) -> int:
    descriptor = os.open(path, flags, filesystem.FILE_MODE)
    stack.callback(os.close, descriptor)
    return descriptor


def _flock(descriptor: int, operation: int) -> bool | None:
    """Return whether a lock was granted, or None if the file system does not support it."""
    import fcntl

    try:
        fcntl.flock(descriptor, operation)
    except BlockingIOError:
        return False
    except OSError as error:
        if error.errno is None:
            raise
        return None
    return True
