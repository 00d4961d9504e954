"""Create, open and check the LMDB files of an environment. The invariants are in `env`."""

from __future__ import annotations

import errno
import os
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal

import lmdb

from streamlog.errors import (
    CorruptStoreError,
    StorageError,
)
from streamlog.runtime import ThreadWaiter
from streamlog.runtime.address_space import address_space_limit
from streamlog.storage import filesystem
from streamlog.storage.filesystem import DATA_FILE, remove_files
from streamlog.storage.lmdb_errors import are_spare_pages, named
from streamlog.storage.lock_file import wait_for_initialization
from streamlog.storage.statistics import (
    is_being_read,
)

if TYPE_CHECKING:
    from collections.abc import Callable


Sync = Literal["full", "normal", "off"]
NEW_DATA_FILE: Final = "data.mdb.new"
LIB_VERSION: Final = 0  # LMDB 0.9's file format, regardless of LMDB_DEFAULT_LIB_VERSION
MAP_BYTES: Final = (1 << 40, 1 << 38, 1 << 34, 1 << 30)
SAME_PID_MS_MAX: Final = 200
DISK_BYTES_MIN: Final = 1 << 20


def has_data(path: str) -> bool:
    """Return whether the directory `path` has a data file that is not empty."""
    file = os.path.join(path, DATA_FILE)
    try:
        return os.stat(file).st_size > 0
    except (FileNotFoundError, NotADirectoryError):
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
            engine.sync(True)
        os.rename(new_file, os.path.join(path, DATA_FILE))
    except lmdb.Error as error:
        raise named(error, path, NEW_DATA_FILE) from error
    except OSError as error:
        raise filesystem.failed(f"create a store in {path}", path, error) from error


def map_sizes(path: str, address_space_share: float) -> tuple[int, ...]:
    """Return the map sizes to try, largest first."""
    limit = address_space_limit()
    if limit is None:
        return MAP_BYTES
    file_bytes = os.stat(os.path.join(path, DATA_FILE)).st_size
    growth_bytes = min(int(limit * address_space_share), MAP_BYTES[0])
    return tuple((file_bytes + max(growth_bytes >> shift, DISK_BYTES_MIN)) & ~0xFFFF for shift in (0, 2, 4))


def open_with_readers(
    path: str,
    opener: Callable[[bool], lmdb.Environment],
    read_only: bool,
    is_open_here: Callable[[str], bool],
) -> Any:
    """Open LMDB with the way of registering snapshots that suits this process."""
    if read_only and not filesystem.can_register_reader(path):
        return opener(False)
    if read_only and not is_open_here(path):
        from streamlog.storage import reader_table, registered_store

        if reader_table.is_supported():
            return registered_store.open_registered(
                path, partial(_open_when_free, path, opener, is_open_here)
            )
    engine = _open_when_free(path, opener, is_open_here, True)
    # A killed process with the same pid (often 1 in containers) may have left a stale reader slot.
    if is_being_read(engine):
        engine.close()
        engine = _open_when_free(path, opener, is_open_here, True)
    return engine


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
            if error.facts.get("errno") != errno.EAGAIN:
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
            no_memory = isinstance(error, lmdb.MemoryError) or error.code == errno.ENOMEM
            if no_memory and index + 1 < len(candidates):
                continue
            raise named(error, path, DATA_FILE) from error
    raise AssertionError("no map size to try")


def check_complete(path: str, engine: lmdb.Environment) -> None:
    """Reject a truncated data file. Touching a missing page would kill the process with SIGBUS."""
    file_bytes_expected = (engine.info()["last_pgno"] + 1) * engine.stat()["psize"]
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
    from lmdb.verify import VerifyError, verify

    try:
        problems: list[object] = verify(os.path.join(path, DATA_FILE), subdir=False)  # type: ignore[no-untyped-call]
        messages = [str(problem) for problem in problems]
        return [] if are_spare_pages(messages) else messages
    except (VerifyError, OSError) as error:
        return [str(error)]
