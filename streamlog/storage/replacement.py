"""Replace all stores of a directory in one atomic step, for `restore` and `vacuum`.

    REPLACEMENT.partial/ --rename when complete--> REPLACEMENT/ --move each file into place--> done

The directory itself stays, so it may be a mount point. The rename decides: if the process is killed before it, the
next owner deletes the partial copy, and if it is killed after it, the next owner finishes the replacement.

Invariant: REPLACEMENT keeps a folder for each new store until the end, so `finish` can be repeated.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
lazy from shutil import rmtree

from streamlog.errors import StorageError
from streamlog.runtime import platform
from streamlog.storage import failed_syncs
from streamlog.storage.filesystem import (
    DATA_FILE,
    DIRECTORY_MODE,
    ENGINE_LOCK,
    STREAMS,
    TIMELINES_FILE,
    remove_files,
    store_names,
    sync_directory,
    translated,
)
from streamlog.storage.journal_format import JOURNAL_FILE, UNCLOSED_FILE
from streamlog.storage.permissions import give_away

_COMPLETE: Final = "REPLACEMENT"
_PARTIAL: Final = "REPLACEMENT.partial"
_STREAMS_DELETED: Final = "streams.deleted"
"""A folder in REPLACEMENT which says that the old state stores are gone."""


@contextmanager
def staged(location: str) -> Iterator[str]:
    """Yield an empty folder, whose stores then replace those of the directory, and its journal.

    A `streams` folder in it replaces that of the directory, which is otherwise deleted. The caller is alone in
    the directory, and syncs the files that it writes. Raises OSError or StorageError.
    """
    for name in (STREAMS, *store_names(location)):
        if os.path.islink(path := os.path.join(location, name)) or os.path.ismount(path):
            raise StorageError(
                f"{path} is a symbolic link or a mount point, so its files cannot be replaced atomically; nothing "
                "was replaced; move them into the directory first",
                path=location,
            )
    partial = os.path.join(location, _PARTIAL)
    os.mkdir(partial, DIRECTORY_MODE)
    try:
        yield partial
        give_away(location)
        sync_directory(partial)
        platform.replace(partial, os.path.join(location, _COMPLETE))
    finally:
        _remove_tree(partial)
    with translated(
        f"finish replacing the stores of {location} (its next opening for writing will)", location
    ):
        finish(location)


def check_finished(location: str) -> None:
    """Raise StorageError if a replacement was interrupted, for a reader, which must not finish it."""
    if os.path.exists(os.path.join(location, _COMPLETE)):
        raise StorageError(
            f"a restore or vacuum of {location} was interrupted in its last step; run it again, or open "
            "the directory for writing once, which finishes it",
            path=location,
        )


def finish(location: str) -> None:
    """Complete or undo an interrupted replacement. The caller is alone in the directory."""
    complete = os.path.join(location, _COMPLETE)
    partial = os.path.join(location, _PARTIAL)
    _remove_tree(partial)
    if not os.path.exists(complete):
        return
    sync_directory(location)
    remove_files(location, UNCLOSED_FILE, JOURNAL_FILE, failed_syncs.SYNC_FAILED)
    names = store_names(complete)
    for name in set(store_names(location)).difference(names):
        _remove_tree(os.path.join(location, name))
    for name in names:
        _move_store(os.path.join(complete, name), os.path.join(location, name))
    _move_streams(location, complete)
    sync_directory(location)
    platform.replace(complete, partial)
    sync_directory(location)
    _remove_tree(partial)


def _move_store(new: str, folder: str) -> None:
    os.makedirs(folder, DIRECTORY_MODE, exist_ok=True)
    remove_files(folder, ENGINE_LOCK, failed_syncs.SYNC_FAILED)
    for name in (DATA_FILE, TIMELINES_FILE):
        if os.path.exists(os.path.join(new, name)):
            platform.replace(os.path.join(new, name), os.path.join(folder, name))
    sync_directory(folder)


def _move_streams(location: str, complete: str) -> None:
    old = os.path.join(location, STREAMS)
    new = os.path.join(complete, STREAMS)
    deleted = os.path.join(complete, _STREAMS_DELETED)
    if not os.path.exists(deleted):
        _remove_tree(old)
        sync_directory(location)
        os.mkdir(deleted, DIRECTORY_MODE)
        sync_directory(complete)
    if os.path.exists(new):
        platform.replace(new, old)


def _remove_tree(path: str) -> None:
    if os.path.exists(path):
        rmtree(path)
