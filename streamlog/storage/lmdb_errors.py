"""Translation of LMDB errors to streamlog errors.

LMDB's exception classes are recognized by name, so that `env` remains the only module that imports lmdb.

Sources: lmdb.h "Return Codes".
"""

import errno
import os
from collections import Counter
from struct import calcsize, pack
from struct import error as struct_error
from typing import Any, Final
lazy import re

from streamlog.errors import (
    ClosedError,
    CorruptStoreError,
    DiskFullError,
    IllegalStateError,
    ReadersFullError,
    ReadOnlyError,
    StorageError,
    StoreForkedError,
    StoreFullError,
    UnsupportedFormatError,
)
from streamlog.runtime import platform
from streamlog.runtime.address_space import address_space_hint
from streamlog.runtime.prefork import stop_if_reloading
from streamlog.storage import filesystem
from streamlog.storage.statistics import blocking_reader

_FULL: Final = frozenset({"MapFullError", "TxnFullError"})
_FOREIGN: Final = frozenset({"VersionMismatchError", "InvalidError"})
_MAGIC: Final = pack("=I", 0xBEEFC0DE)
_MAGIC_OFFSET: Final = calcsize("N") + 8  # in LMDB 0.9, after a page number and four 16-bit fields
_CORRUPT: Final = frozenset({"CorruptedError", "PageNotFoundError", "PanicError", "PageFullError"})
_WINDOWS_HINT: Final = (
    ". On Windows, a store's growth is limited while it is open; open it again, or set map_bytes"
)


inherited: Final[set[str]] = set()
"""The environments that were open when this process was forked. LMDB cannot reopen them here."""


def is_inherited(path: str) -> bool:
    """Return whether `path`, or an environment below it, was inherited from the parent process."""
    real = os.path.realpath(path)
    return any(path == real or path.startswith(real + os.sep) for path in inherited)


def forked(path: str) -> StoreForkedError:
    return StoreForkedError(
        "this object was created before the process forked, as with gunicorn --preload. Create transactional "
        "producers, consumers and state stores after the fork, with a different transactional_id in each process. "
        f"If {path} was opened without shared=True, the child cannot use or reopen it at all; pass shared=True, "
        "fork before opening it, or use the 'spawn' start method",
        path=path,
    )


def _has_other_layout(file: str) -> bool:
    """Return whether a file's first page has the header of a different LMDB version."""
    try:
        with open(file, "rb") as opened:
            return opened.read(64).find(_MAGIC) not in (-1, _MAGIC_OFFSET)
    except OSError:
        return False


def named(error: Exception, path: str, data_file: str, engine: Any = None) -> Exception:
    """Translate an LMDB error of the environment in `path`, whose file is `data_file`.

    If the store is full, the optional `engine` (an `lmdb.Environment`) is used to find out why.
    """
    stop_if_reloading()  # as in `filesystem.failed`
    name = type(error).__name__
    text = str(error)
    file = os.path.join(path, data_file)
    code = platform.errno_of(getattr(error, "code", 0))
    if isinstance(error, struct_error):
        return CorruptStoreError(
            f"{file} is corrupt: a key or value has an invalid length ({text}); run `streamlog verify`",
            path=path,
        )
    if name in _FULL:
        return _full(path, engine)
    if name == "MemoryError" or code == errno.ENOMEM:
        return StorageError(
            f"not enough memory or address space for {file} ({text}){address_space_hint()}",
            path=path,
            errno=code,
        )
    if name == "ReadersFullError":
        return ReadersFullError(
            f"all reader slots of {path} are in use; raise max_readers, or find the processes that hold them",
            path=path,
        )
    if name == "MapResizedError":
        return StorageError(f"another process resized {path}; try again", path=path, retriable=True)
    if code in filesystem.FULL_CODES or (code == errno.EIO and filesystem.is_full(path, file)):
        return DiskFullError(
            f"no space left for {file} ({text}); this write was not stored, and earlier data is intact",
            path=path,
            errno=code,
        )
    if code == errno.EAGAIN:
        # LMDB locks the byte at its pid's offset, and processes in two containers can have the same pid.
        return StorageError(
            f"{path} is open in a process in another container that also has pid {os.getpid()}, and LMDB "
            "identifies a writer by its pid; make the containers share a pid namespace (docker run "
            "--pid=container:NAME, or shareProcessNamespace in Kubernetes), or start one of the processes "
            "from a shell to give it another pid: sh -c '...; exit $?'",
            path=path,
            errno=code,
        )
    if name == "ReadonlyError" or code in filesystem.PERMISSION_CODES:
        return ReadOnlyError(f"{path}: {text}", path=path)
    if name == "InvalidError" and not _has_other_layout(file):
        return CorruptStoreError(
            f"{file} was truncated or overwritten: it has no valid header ({text})", path=path
        )
    if name in _FOREIGN:
        return UnsupportedFormatError(
            f"{file} is not in the format this version reads (LMDB 0.9): {text}", path=path
        )
    if name == "BadTxnError":
        return IllegalStateError(f"{path}: the transaction has already failed or ended: {text}", path=path)
    if name in _CORRUPT:
        return CorruptStoreError(
            f"{file} is corrupt, or LMDB had a fatal error: {text}; close the cluster and run `streamlog "
            "verify`",
            path=path,
        )
    if "already open" in text:
        if is_inherited(path):
            return forked(path)
        return IllegalStateError(
            f"{path} is already open in this process; use the existing environment", path=path
        )
    if "closed" in text:
        return ClosedError(f"the store {path} or its transaction is closed", path=path)
    return StorageError(f"{path}: {text}", path=path, errno=code)


def _full(path: str, engine: Any) -> StoreFullError:
    reader = None if engine is None else blocking_reader(engine)
    if reader is not None:
        return StoreFullError(
            f"the store {path} is full, and this write was not stored: process {reader.pid} holds a "
            f"snapshot that is {reader.commits_since} commits old, so the space freed since then cannot be "
            f"reused; resume the process if it is suspended (kill -CONT {reader.pid}), or terminate it",
            path=path,
            reader_pid=reader.pid,
        )
    hint = _WINDOWS_HINT if platform.IS_WINDOWS else address_space_hint()
    return StoreFullError(
        f"the store {path} is full (it has reached its map size or disk_bytes_max), and this write was not "
        f"stored; shorten retention, delete records or topics, or raise disk_bytes_max{hint}",
        path=path,
    )


def are_spare_pages(problems: list[str]) -> bool:
    """Return whether all problems from `lmdb.verify` are explained by large values that have spare pages.

    If a transaction writes a large value and replaces it with a smaller one, LMDB keeps all of its pages. That
    is valid, but `lmdb.verify` reports the value, its tree's page count and a leak. All three must agree.
    """
    in_values: Counter[str] = Counter()
    in_trees: Counter[str] = Counter()
    leaked = 0
    for problem in problems:
        if found := re.fullmatch(r"(.+): overflow page \d+ header mp_pages (\d+) != .*=(\d+)", problem):
            if int(found[2]) < int(found[3]):
                return False
            in_values[found[1]] += int(found[2]) - int(found[3])
        elif found := re.fullmatch(r"(.+): walked (\d+) overflow pages, record says (\d+)", problem):
            in_trees[found[1]] = int(found[3]) - int(found[2])
        elif found := re.match(r"(\d+) page\(s\) are neither reachable nor in the freeDB", problem):
            leaked = int(found[1])
        else:
            return False
    return in_values == in_trees and leaked == in_values.total()
