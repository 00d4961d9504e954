"""The FORMAT file, which marks a cluster directory and gives its format number.

Invariants:
 1. Nothing is ever written to a directory that is neither empty nor a cluster directory.
 2. FORMAT is created atomically (written under another name, synced, renamed), and only under the owner's lock.
    Once it has been created, both it and the directory survive a power loss.
"""

import os
from typing import Final

import msgspec

from streamlog.errors import CorruptStoreError, NotAStreamlogDirectoryError, UnsupportedFormatError
from streamlog.storage.filesystem import FORMAT_FILE, LOST_AND_FOUND, failed, sync_file, write_atomically
from streamlog.storage.ownership import LOCK_FILE, read_text

FORMAT_TEMP_FILE: Final = "FORMAT.new"
FORMAT_MAGIC: Final = "streamlog-store"
FORMAT_NUMBER: Final = 6
"""The format that a writer gives a directory. Earlier ones only lack features, so they are read as they are."""


class StoreFormat(msgspec.Struct, frozen=True, gc=False):
    """The contents of the FORMAT file."""

    number: int
    written_by: str


def read_format(path: str | os.PathLike[str]) -> StoreFormat | None:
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


def read_existing_format(path: str) -> StoreFormat:
    store_format = read_format(path)
    if store_format is None:
        raise NotAStreamlogDirectoryError(
            f"{path} is not a streamlog cluster: it has no {FORMAT_FILE} file", path=path
        )
    return store_format


def check_cluster_or_empty(path: str) -> None:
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


def ensure_format(path: str, written_by: str) -> StoreFormat:
    store_format = read_format(path)
    if store_format is not None:
        return store_format
    write_atomically(os.path.join(path, FORMAT_FILE), _format_text(written_by).encode())
    return StoreFormat(FORMAT_NUMBER, written_by)


def overwrite_format(location: str, written_by: str, number: int = FORMAT_NUMBER) -> None:
    """Overwrite FORMAT in place, within one sector, because readers may hold locks on it. Raises StorageError."""
    try:
        with open(os.path.join(location, FORMAT_FILE), "r+b", buffering=0) as file:
            file.write(
                _format_text(written_by, number).encode().ljust(os.fstat(file.fileno()).st_size, b"\n")
            )
            sync_file(file.fileno())
    except OSError as error:
        raise failed(f"write {FORMAT_FILE} in {location}", location, error) from error


def _format_text(written_by: str, number: int = FORMAT_NUMBER) -> str:
    return f"{FORMAT_MAGIC} {number}\nwritten-by {written_by}\n"
