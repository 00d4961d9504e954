"""The size of a store's memory map, which limits how far the store can grow while it is open.

On Windows, LMDB extends the data file to the size of the map, and a reader can map no more than the file. py-lmdb
marks the file as sparse, which NTFS and ReFS support. The system still keeps 8 bytes for each page of a map, and
copying the file writes all its zeros. So the map is smaller there, and closing the store trims the file.

Sources: `mdb_env_map` in LMDB 0.9; py-lmdb's `win32-sparse-file.patch`.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final
lazy from mmap import ACCESS_READ, mmap

from streamlog.runtime import platform
from streamlog.runtime.address_space import address_space_limit
from streamlog.storage import filesystem
from streamlog.storage.filesystem import DATA_FILE
from streamlog.storage.journal_format import committed_bytes, used_bytes

MAP_BYTES: Final = (1 << 40, 1 << 38, 1 << 34, 1 << 30)
DISK_BYTES_MIN: Final = 1 << 20
WINDOWS_BYTES: Final = 128 << 30
"""On Windows, each store may grow by its share of this, as it does of the `ulimit -v` limit elsewhere."""
WINDOWS_TEMPORARY_BYTES: Final = 16 << 30
WINDOWS_DENSE_BYTES: Final = 2 << 30
"""The same for ":memory:", and for a file system without sparse files."""
_DENSE_FILE_SYSTEMS: Final = ("fat", "fat32", "exfat")


@contextmanager
def candidates(
    path: str, share: float, read_only: bool, map_bytes: int | None = None, disk_bytes_max: int | None = None
) -> Iterator[tuple[int, ...]]:
    """Yield the sizes to try while the block maps the store in `path`, largest first. Raises StorageError."""
    file = os.path.join(path, DATA_FILE)
    if platform.IS_WINDOWS and read_only:
        # This map keeps a closing writer from trimming the file before LMDB has its own.
        with filesystem.translated(f"map {file}", path), open(file, "rb", buffering=0) as opened:
            guard = mmap(opened.fileno(), 0, access=ACCESS_READ)
        with guard:
            yield (len(guard),)
        return
    sizes = default_sizes(path, share) if map_bytes is None else (map_bytes,)
    if disk_bytes_max is not None:
        sizes = tuple(min(disk_bytes_max, size) & ~4095 for size in sizes)
    if platform.IS_WINDOWS:  # LMDB could not shorten a file that a reader has mapped
        sizes = tuple(max(size, os.stat(file).st_size) for size in sizes)
    yield tuple(dict.fromkeys(sizes))


def default_sizes(path: str, share: float) -> tuple[int, ...]:
    """Return the sizes to try without options. Under a limit, the store may grow by a share of that limit."""
    limit = _windows_limit(path) if platform.IS_WINDOWS else address_space_limit()
    if limit is None:
        return MAP_BYTES
    file_bytes = (
        expected_bytes(path) if platform.IS_WINDOWS else os.stat(os.path.join(path, DATA_FILE)).st_size
    )
    growth_bytes = min(int(limit * share), MAP_BYTES[0])
    return tuple((file_bytes + max(growth_bytes >> shift, DISK_BYTES_MIN)) & ~0xFFFF for shift in (0, 2, 4))


def _windows_limit(path: str) -> int:
    if platform.volume_type(path) in _DENSE_FILE_SYSTEMS:
        return WINDOWS_DENSE_BYTES
    return WINDOWS_TEMPORARY_BYTES if filesystem.is_temporary(path) else WINDOWS_BYTES


def expected_bytes(path: str) -> int:
    """Return the size that a store's header gives, or 0 if the header is damaged. Raises StorageError."""
    file = os.path.join(path, DATA_FILE)
    with filesystem.translated(f"read {file}", path), open(file, "rb", buffering=0) as opened:
        return committed_bytes(opened.fileno()) or 0


def trim(path: str) -> None:
    """On Windows, shorten a closed store's file to its data. This has no effect while a reader has it mapped."""
    with suppress(OSError), open(os.path.join(path, DATA_FILE), "r+b", buffering=0) as file:
        file.truncate(used_bytes(file.fileno()))
