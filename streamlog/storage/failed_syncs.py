"""Remember a failed sync across processes, with an empty SYNC_FAILED file next to the affected one.

After a failed sync, Linux keeps the pages in its cache but marks them clean. They can still be read, later syncs
succeed without writing them, and they are gone once they leave the cache. So nothing may rely on such a file
until it has been rebuilt or written again.

Source: Rebello and others, "Can Applications Recover from fsync Failures?" (USENIX ATC 2020).
"""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from streamlog.errors import CorruptStoreError
from streamlog.runtime import WARNING, Logger, platform
from streamlog.storage import filesystem
from streamlog.storage.journal_format import used_bytes

SYNC_FAILED: Final = "SYNC_FAILED"
_BLOCK_BYTES: Final = 1 << 20


def record(folder: str) -> None:
    """Record a failed sync of a file in `folder`, as far as the disk still allows."""
    with suppress(OSError):  # the caller reports the failed sync
        os.close(
            platform.open_descriptor(
                os.path.join(folder, SYNC_FAILED), os.O_RDONLY | os.O_CREAT, filesystem.FILE_MODE
            )
        )
        filesystem.sync_directory(folder)


def is_recorded(folder: str) -> bool:
    return os.path.exists(os.path.join(folder, SYNC_FAILED))


def forget(folder: str) -> None:
    """Remove the record, once the file is known to be on disk. Raises OSError."""
    with suppress(FileNotFoundError):
        os.unlink(os.path.join(folder, SYNC_FAILED))


def sync(descriptor: int, *folders: str) -> None:
    """Sync a file. If that fails, record it in each of the folders and raise OSError."""
    try:
        filesystem.sync_data(descriptor)
    except OSError as error:
        if error.errno is not None:  # otherwise it was raised by a signal handler, such as TimeoutError
            for folder in folders:
                record(folder)
        raise


def write_again(file: str) -> None:
    """Write all of a file's contents to disk, including pages that the system has given up. Raises OSError."""
    with open(file, "r+b", buffering=0) as opened:
        _rewrite(opened.fileno())


def _rewrite(descriptor: int) -> None:
    position = 0
    end = used_bytes(descriptor)
    while position < end and (block := platform.pread(descriptor, _BLOCK_BYTES, position)):
        position += platform.pwrite(descriptor, block, position)
    filesystem.sync_data(descriptor)


def check_store(path: str, read_only: bool, verify_file: Callable[[str], list[str]]) -> None:
    """Check a store that had a failed sync. Unless `read_only`, write the pages that are only in the cache."""
    file = os.path.join(path, filesystem.DATA_FILE)
    with filesystem.translated(f"write {file} again after a failed sync", path):
        if not read_only:
            write_again(file)
        if problems := verify_file(path):
            raise CorruptStoreError(
                f"the disk failed a sync of {file}, and pages were lost ({problems[0]}); restore a backup with "
                "`streamlog restore`",
                path=path,
                problems=problems[:10],
            )
        if not read_only:
            forget(path)
    message = (
        "the disk failed a sync of %s; if the machine has restarted or was short of memory since then, the "
        "writes before that sync may be lost; run `streamlog verify`"
    )
    Logger().log(WARNING, message, file)
