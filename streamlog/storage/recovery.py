"""Recover the stores of a directory whose owner did not close it (see `journal`), and open its journal.

Every process that has a directory open holds a shared flock on its FORMAT file. If another process has
it open, the page cache has survived, so the stores are intact. Otherwise the machine may have restarted or
the disk may have been unplugged, and the next owner recovers the stores. That is harmless if it was
unnecessary. An exclusive flock on the metadata folder makes the others wait meanwhile.

Invariants:
 1. LMDB reads no store that needs recovery. A reader that finds one replays the journal in memory
    (`replayed_store`), and does not hold the shared flock.
 2. Recovery can be interrupted and repeated. It replays all entries of a store in one transaction, which
    overwrites no page of the steady snapshot, and it changes the journal last.
 3. If the journal is damaged (`journal_inspection`), nothing is changed. A missing store is left to the audit.
 4. After a failed sync, the page cache does not show what is on disk, so only recovery can continue.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final

import msgspec

from streamlog.errors import ClusterLockedError, StorageError
from streamlog.errors.wording import plural
from streamlog.runtime import WARNING, Logger, SystemRandom, platform
from streamlog.storage import failed_syncs, filesystem, replacement
from streamlog.storage import journal_format as layout
from streamlog.storage.env import Environment
from streamlog.storage.filesystem import DATA_FILE, FORMAT_FILE, METADATA
from streamlog.storage.journal_format import JOURNAL_FILE, RING_START, Header, SteadyState, SteadyStore
from streamlog.storage.journal_inspection import Inspection, Replay, commits_since, inspect, read_newest_meta
from streamlog.storage.ownership import lock_holder
from streamlog.storage.stopped_processes import wait_for_process
lazy from streamlog.runtime import Runtime
lazy from streamlog.storage.journal import Journal
lazy from streamlog.storage.replayed_store import ReplayedStore

_CLEAN: Final = SteadyState(0, RING_START, 0, [])


class Presence(msgspec.Struct):
    """A process's registration as a user of a directory."""

    descriptor: int
    replayed: "dict[str, ReplayedStore]" = {}
    """For a reader of a directory that needs recovery, the stores as it would leave them, by folder."""

    def end(self) -> None:
        """Call this once, when the directory's stores have been closed."""
        for store in self.replayed.values():
            store.release()
        os.close(self.descriptor)


def enter(location: str, *, read_only: bool) -> Presence:
    """Register this process as a user of a directory. An owner first recovers it if necessary.

    Raises:
        CorruptStoreError: The directory needs recovery, and its journal is damaged.
        StorageError: The recovery failed. It is repeated by the next call.
    """
    with filesystem.translated(f"open {location}", location), ExitStack() as opened, ExitStack() as gate:
        presence = Presence(_open(opened, os.path.join(location, FORMAT_FILE), os.O_RDONLY))
        is_alone = _pass_gate(gate, location, presence.descriptor)
        if is_alone and not read_only:
            replacement.finish(location)
            _recover(inspect(location))
        elif read_only and (is_alone or (is_alone is None and not _was_open_since_boot(location))):
            replacement.check_finished(location)
            presence.replayed = _replay_in_memory(opened, inspect(location))
        _flock(presence.descriptor, platform.LOCK_UN if presence.replayed else platform.LOCK_SH)
        opened.pop_all()
        return presence


@contextmanager
def alone_in(location: str) -> Iterator[None]:
    """Make other processes wait before they enter a directory, whose owner's lock the caller holds.

    Raises ClusterLockedError if a reader has it open, or OSError.
    """
    with ExitStack() as stack:
        descriptor = _open(stack, os.path.join(location, FORMAT_FILE), os.O_RDONLY)
        os.makedirs(os.path.join(location, METADATA), filesystem.DIRECTORY_MODE, exist_ok=True)
        if not _pass_gate(stack, location, descriptor):
            raise ClusterLockedError(f"{location} is open for reading", path=location)
        yield


def _pass_gate(stack: ExitStack, location: str, presence: int) -> bool | None:
    """Lock the gate until `stack` ends. Return whether no other process is present, or None if that is unknown."""
    gate = os.path.join(location, METADATA)
    if not os.path.isdir(gate):
        return False  # the directory is new or unusable
    descriptor = platform.open_folder_lock(gate, os.path.join(location, FORMAT_FILE))
    stack.callback(os.close, descriptor)
    lock = partial(_flock, descriptor, call=platform.lock_folder)
    stack.callback(lock, platform.LOCK_UN)  # a forked child may share the descriptor
    wait_for_process(
        lambda: lock(platform.LOCK_EX | platform.LOCK_NB) is not False,
        location,
        lambda: lock_holder(gate),
    )
    _flock(presence, platform.LOCK_SH)  # wait for a failed or killed recovery to release its lock
    return _flock(presence, platform.LOCK_EX | platform.LOCK_NB)


def _was_open_since_boot(location: str) -> bool:
    """Return whether the page cache has probably survived, for a file system without locks."""
    path = os.path.join(location, JOURNAL_FILE)
    with ExitStack() as stack:
        state = layout.read_steady_state(_open(stack, path, os.O_RDONLY)) if os.path.exists(path) else None
    return state is not None and state.boot_id == filesystem.boot_id() != ""


def open_journal(location: str, sync: str, runtime: Runtime) -> Journal:
    """Open or create the journal of a directory that this process owns and has entered. Raises StorageError."""
    path = os.path.join(location, JOURNAL_FILE)
    with filesystem.translated(f"open {path}", path), ExitStack() as stack:
        descriptor = _open(stack, path, os.O_RDWR | os.O_CREAT)
        state = layout.read_steady_state(descriptor)
        if state is None:
            state = _CLEAN
            try:
                if os.fstat(descriptor).st_size > RING_START:
                    # Old entries would refer to later steady states. Readers have mapped the start of the file.
                    os.ftruncate(descriptor, RING_START)
                layout.write_all(descriptor, bytes(RING_START), 0)
            except OSError:
                os.unlink(path)  # a full directory can be opened only if it has no journal or a whole one
                raise
            filesystem.sync_directory(location)
        if failed_syncs.is_recorded(location):
            if state.stores:
                raise StorageError(
                    f"the disk failed a sync in {location}, so it must be recovered from its journal before it "
                    "can be written again; close it in every process, including readers, and open it again",
                    path=location,
                )
            _write_journal_again(location)
        if state.stores and all(map(partial(_has_snapshot, location), state.stores)):
            if state.boot_id != filesystem.boot_id():
                raise StorageError(f"{location} needs recovery; close it in all processes", path=location)
            state = _mark_clean(location, descriptor, state)  # a takeover: the stores are intact
        header = layout.read_header(descriptor, []) or Header(SystemRandom().getrandbits(62), 0)
        layout.write_all(descriptor, layout.framed(header), layout.HEADER_START)
        journal = Journal(path, descriptor, header.journal_id, state, sync, runtime)
        stack.pop_all()
        return journal


def sync_journal(location: str) -> None:
    """Make a directory's journaled commits durable. Any process may call this. Raises StorageError."""
    path = os.path.join(location, JOURNAL_FILE)
    with filesystem.translated(f"sync {path}", path), ExitStack() as stack:
        try:
            descriptor = _open(stack, path, platform.O_SYNCABLE)
        except FileNotFoundError, NotADirectoryError:
            return
        failed_syncs.sync(descriptor, location)


def _replay_in_memory(stack: ExitStack, found: Inspection) -> dict[str, ReplayedStore]:
    """Return the stores of a directory that needs recovery, or none if it does not."""
    found.check()
    if not found.needs_recovery:
        return {}
    stores = {}
    for name in filesystem.store_names(found.location):
        file = os.path.join(found.location, name, DATA_FILE)
        if replay := found.replays.get(name):
            _warn_of_discarded(found, replay, "not showing")
            stores[name] = ReplayedStore(file, replay.steady.meta, replay.changes, replay.commits)
        elif (meta := read_newest_meta(file)) and layout.is_meta(meta):
            stores[name] = ReplayedStore(file, meta, {}, 0)
        else:
            continue  # LMDB says what is wrong with it
        stack.callback(stores[name].release)
    return stores


def _recover(found: Inspection) -> None:
    """Recover a directory that no other process has open."""
    found.check()
    location = found.location
    state = found.state
    if state is None or not state.stores:
        return
    for part in found.corrections:
        Logger().log(
            WARNING, "%s: corrected a flipped bit in %s of the journal; check the disk", location, part
        )
    if failed_syncs.is_recorded(location):
        failed_syncs.write_again(os.path.join(location, JOURNAL_FILE))
    with ExitStack() as stack:
        descriptor = _open(stack, os.path.join(location, JOURNAL_FILE), os.O_RDWR)
        failed_syncs.sync(descriptor, location)  # a killed owner may have left this steady state unsynced
        for replay in found.replays.values():
            _warn_of_discarded(found, replay, "rolling back")
            apply_replay(os.path.join(location, replay.steady.name), replay)
        failed_syncs.forget(location)
        if found.absent:
            message = "%s was not closed, and these stores are missing, so they were not recovered: %s"
            Logger().log(WARNING, message, location, ", ".join(found.absent))
        else:
            _mark_clean(location, descriptor, state)


def _warn_of_discarded(found: Inspection, replay: Replay, action: str) -> None:
    if replay.discarded_commits > found.expected_discards:
        path = os.path.join(found.location, replay.steady.name)
        commits = plural(replay.discarded_commits, "commit")
        message = "%s: %s the last %s, which the journal lacks, as after a power failure"
        Logger().log(WARNING, message, path, action, commits)


def _has_snapshot(location: str, store: SteadyStore) -> bool:
    return commits_since(os.path.join(location, store.name, DATA_FILE), store) is not None


def apply_replay(path: str, replay: Replay) -> None:
    """Return the store in `path` to its steady snapshot, and apply the changes of the later commits."""
    steady = replay.steady.meta
    page_bytes = layout.page_bytes_of(steady)
    is_suspect = failed_syncs.is_recorded(path)
    with ExitStack() as stack:
        descriptor = _open(stack, os.path.join(path, DATA_FILE), os.O_RDWR)
        metas = layout.valid_metas(descriptor, page_bytes)
        if (
            not (replay.changes or replay.stored_commits or is_suspect)
            and len(metas) == 2
            and steady in metas
        ):
            return
        for page, meta in enumerate(layout.meta_pages_of(steady)):
            layout.write_all(descriptor, layout.meta_header(page) + meta, page * page_bytes)
    failed_syncs.forget(path)  # the steady snapshot was synced before, and all later pages are written again
    environment = Environment.open(path, sync="off", allow_network_fs=True)
    try:
        transaction = environment.write()
        for key, value in replay.changes.items():
            if value is None:
                transaction.delete(key)
            else:
                transaction.put(key, value)
        transaction.commit()
    finally:
        environment.close()


def _write_journal_again(location: str) -> None:
    failed_syncs.write_again(os.path.join(location, JOURNAL_FILE))
    failed_syncs.forget(location)


def _mark_clean(location: str, descriptor: int, state: SteadyState) -> SteadyState:
    """Sync the stores, and record that none of them needs recovery."""
    # The older slot may be overwritten only once the newer is durable.
    failed_syncs.sync(descriptor, location)
    for store in state.stores:
        folder = os.path.join(location, store.name)
        with ExitStack() as stack:
            failed_syncs.sync(
                _open(stack, os.path.join(folder, DATA_FILE), platform.O_SYNCABLE), location, folder
            )
    clean = SteadyState(state.number + 1, RING_START, 0, [])
    layout.write_all(descriptor, layout.NO_FRAME, 0)
    layout.write_all(descriptor, layout.framed(clean), layout.slot_of(clean.number))
    failed_syncs.sync(descriptor, location)
    layout.remove_unclosed(location)
    return clean


def _open(stack: ExitStack, path: str, flags: int) -> int:
    descriptor = platform.open_descriptor(path, flags, filesystem.FILE_MODE)
    stack.callback(os.close, descriptor)
    return descriptor


def _flock(descriptor: int, operation: int, call: Callable[[int, int], None] = platform.flock) -> bool | None:
    """Return whether a lock was granted, or None if the file system does not support it."""
    try:
        call(descriptor, operation)
    except BlockingIOError:
        return False
    except OSError as error:
        if error.errno is None:
            raise
        return None
    return True
