"""Create, open and check the LMDB files of an environment. The invariants are in `env`."""

import errno
import mmap
import os
import struct
import sys
from functools import partial
from typing import Any, Final, Literal
lazy from collections.abc import Callable

import lmdb
lazy from lmdb.verify import VerifyError, verify

from streamlog.errors import CorruptStoreError, StorageError
from streamlog.runtime import ThreadWaiter, platform
from streamlog.storage import filesystem
from streamlog.storage.filesystem import DATA_FILE, remove_files
from streamlog.storage.journal_format import META, PAGE_HEADER_BYTES
from streamlog.storage.lmdb_errors import are_spare_pages, named
from streamlog.storage.lock_file import LockFileClaim, wait_for_initialization
from streamlog.storage.map_size import DISK_BYTES_MIN
from streamlog.storage.statistics import is_being_read
lazy from streamlog.storage import private_mutexes, reader_table, registered_store
lazy from streamlog.storage.private_mutexes import WriterClaim

Sync = Literal["full", "normal", "off"]
NEW_DATA_FILE: Final = "data.mdb.new"
LIB_VERSION: Final = 0  # LMDB 0.9's file format, regardless of LMDB_DEFAULT_LIB_VERSION
SAME_PID_MS_MAX: Final = 200
HAS_PRIVATE_MUTEXES: Final = not (platform.IS_LINUX or platform.IS_WINDOWS) and sys.maxsize > 1 << 32
"""Whether only the writer uses LMDB's mutexes, because a killed process would not release them."""


def has_data(path: str) -> bool:
    """Return whether the directory `path` has a data file that is not empty."""
    file = os.path.join(path, DATA_FILE)
    try:
        return os.stat(file).st_size > 0
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError as error:
        raise filesystem.failed(f"read {file}", path, error) from error


def create_store(path: str) -> None:
    """Create an empty store atomically: write it under another name, sync it and rename it."""
    # Remove the lock file too. A reader of a deleted data file may still have it open, and it would then keep
    # the deleted file's transaction id.
    remove_files(path, NEW_DATA_FILE, filesystem.ENGINE_LOCK)
    new_file = os.path.join(path, NEW_DATA_FILE)
    try:
        with lmdb.Environment(
            new_file,
            map_size=DISK_BYTES_MIN,
            subdir=False,
            lock=False,
            mode=filesystem.DIRECTORY_MODE,
            lib_version=LIB_VERSION,
        ) as engine:
            if not filesystem.is_temporary(path):
                engine.sync(True)
        os.rename(new_file, os.path.join(path, DATA_FILE))
    except lmdb.Error as error:
        raise named(error, path, NEW_DATA_FILE) from error
    except OSError as error:
        raise filesystem.failed(f"create a store in {path}", path, error) from error


def open_with_readers(
    path: str,
    opener: Callable[[bool], lmdb.Environment],
    read_only: bool,
    is_open_here: Callable[[str], bool],
) -> Any:
    """Open LMDB with the way of registering snapshots that suits this process."""
    if read_only and not filesystem.can_register_reader(path):
        return opener(False)
    if HAS_PRIVATE_MUTEXES and not is_open_here(path):
        if read_only:
            return registered_store.open_registered(path, opener, private_mutexes.MutexFreeTable)
        wait_for_initialization(path, until_unused=True)
        return opener(True)
    if read_only and platform.IS_LINUX and not is_open_here(path) and reader_table.is_supported():
        opener = partial(_open_when_free, path, opener, is_open_here)
        return registered_store.open_registered(path, opener, reader_table.ReaderTable)
    engine = _open_when_free(path, opener, is_open_here, True)
    # A killed process with the same pid (often 1 in containers) may have left a stale reader slot.
    if is_being_read(engine):
        engine.close()
        engine = _open_when_free(path, opener, is_open_here, True)
    return engine


def claim_lock_file(
    path: str, engine: lmdb.Environment, read_only: bool
) -> LockFileClaim | WriterClaim | None:
    """Return the claim on the lock file that a process keeps while it has a store open. Raises StorageError."""
    if HAS_PRIVATE_MUTEXES and not read_only:
        return private_mutexes.WriterClaim(path, engine.info()["last_txnid"], engine.max_readers())
    return LockFileClaim(path) if filesystem.is_store_name(os.path.basename(path)) else None


def _open_when_free(
    path: str, opener: Callable[[bool], lmdb.Environment], is_open_here: Callable[[str], bool], locks: bool
) -> lmdb.Environment:
    """Open LMDB, after another process that is initializing the lock file. That one may have the same pid."""
    if locks and not is_open_here(path):
        wait_for_initialization(path)
    for _ in range(SAME_PID_MS_MAX):
        try:
            return opener(locks)
        except StorageError as error:
            # On Windows, the mutexes are missing if their last user closes the store at this moment.
            is_busy = error.facts.get("errno") == (errno.ENOENT if platform.IS_WINDOWS else errno.EAGAIN)
            # On Windows, a reader maps only the file's present size. A commit during the call can exceed it.
            has_grown = isinstance(error.__cause__, lmdb.MapResizedError)
            if not (is_busy or has_grown):
                raise
        ThreadWaiter().wait(1)
    return opener(locks)


def open_engine(
    path: str, candidates: tuple[int, ...], sync: Sync, read_only: bool, max_readers: int, locks: bool
) -> lmdb.Environment:
    for index, map_bytes in enumerate(candidates):
        try:
            return lmdb.Environment(
                path,
                map_size=map_bytes,
                readonly=read_only,
                sync=sync != "off",
                metasync=sync == "full",
                mode=filesystem.DIRECTORY_MODE,
                create=False,
                writemap=False,  # with a writable map, a full disk would kill the process
                max_readers=max_readers,
                lock=locks,
                max_spare_txns=0,  # a cached reader would keep its slot across a fork
                lib_version=LIB_VERSION,
            )
        except lmdb.Error as error:
            # RLIMIT_AS, a container or an old kernel may reject a large map.
            # Windows also needs the disk space, unless the file is sparse.
            code = platform.errno_of(getattr(error, "code", 0))
            is_too_large = code == errno.ENOMEM or (platform.IS_WINDOWS and code == errno.ENOSPC)
            if (is_too_large or isinstance(error, lmdb.MemoryError)) and index + 1 < len(candidates):
                continue
            raise named(error, path, DATA_FILE) from error
    raise AssertionError("no map size to try")


def check_complete(path: str, file_bytes_expected: int) -> None:
    """Reject a truncated data file. Touching a missing page would kill the process with SIGBUS."""
    file = os.path.join(path, DATA_FILE)
    if os.stat(file).st_size >= file_bytes_expected:
        return
    # A valid file can be short too: trailing pages that were allocated and freed in one transaction are never
    # written. Only a walk of the pages can tell the difference.
    problems = verify_file(path)
    if problems:
        raise CorruptStoreError(
            f"{file} is truncated: expected {file_bytes_expected} bytes ({problems[0]}); restore a backup",
            path=path,
            problems=problems[:10],
        )


def verify_file(path: str | os.PathLike[str]) -> list[str]:
    """Walk the pages of an environment without LMDB and return the problems. There must be no writer."""
    try:
        problems: list[object] = verify(os.path.join(path, DATA_FILE), subdir=False)  # type: ignore[no-untyped-call]
        messages = [str(problem) for problem in problems]
        return [] if are_spare_pages(messages) else messages
    except (VerifyError, OSError) as error:
        return [str(error)]


def map_commit_ids(path: str, page_bytes: int) -> memoryview:
    """Return a live view of the transaction IDs in a store's two meta pages. The higher one is the latest commit's.

    Reading it takes no system call and does not release the GIL. The mapping ends with the last reference to the view.
    """
    word_bytes = struct.calcsize("P")
    with filesystem.translated(f"map {path}", path), open(os.path.join(path, DATA_FILE), "rb", 0) as file:
        pages = mmap.mmap(file.fileno(), 2 * page_bytes, access=mmap.ACCESS_READ, trackfd=False)
    last_field = (PAGE_HEADER_BYTES + META.size) // word_bytes - 1
    return memoryview(pages).cast("P")[last_field :: page_bytes // word_bytes]
