"""`streamlog.storage.lmdb_errors`, tested with one table row per LMDB error."""

import errno
import os
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

from streamlog import errors
from streamlog.storage import filesystem
from streamlog.storage.env import Environment
from streamlog.storage.lmdb_errors import named


def engine_error(cls: type[lmdb.Error], text: str, code: int) -> lmdb.Error:
    error = cls(text)
    error.code = code  # type: ignore[misc]
    return error


def test_pid_collision_between_containers_is_reported(tmp_path: Path) -> None:
    """A subprocess takes LMDB's lock for this PID, as a process in another container would."""
    Environment.open(tmp_path).close()
    holder = subprocess.Popen(
        [sys.executable, "-c", LOCK_BYTE, str(tmp_path / "lock.mdb"), str(os.getpid())],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    assert holder.stdout is not None and holder.stdout.readline() == b"locked\n"
    try:
        with pytest.raises(errors.StorageError, match=f"another container that also has pid {os.getpid()}"):
            Environment.open(tmp_path, read_only=True)
    finally:
        holder.communicate()


LOCK_BYTE = """if True:
    import fcntl, sys
    file = open(sys.argv[1], "rb+")
    fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, int(sys.argv[2]))
    print("locked", flush=True)
    sys.stdin.read()
    """

ROWS = [
    (lmdb.MapFullError("put"), errors.StoreFullError),
    (lmdb.TxnFullError("put"), errors.StoreFullError),
    (lmdb.ReadersFullError("begin"), errors.ReadersFullError),
    (lmdb.MapResizedError("begin"), errors.StorageError),
    (engine_error(lmdb.DiskError, "commit", errno.ENOSPC), errors.DiskFullError),
    (engine_error(lmdb.Error, "commit", errno.ENOSPC), errors.DiskFullError),
    (engine_error(lmdb.Error, "commit", errno.EDQUOT), errors.DiskFullError),
    (engine_error(lmdb.Error, "commit", errno.EFBIG), errors.DiskFullError),
    (engine_error(lmdb.Error, "commit", errno.EIO), errors.StorageError),
    (lmdb.ReadonlyError("put"), errors.ReadOnlyError),
    (engine_error(lmdb.Error, "open", errno.EACCES), errors.ReadOnlyError),
    (engine_error(lmdb.Error, "open", errno.EROFS), errors.ReadOnlyError),
    (lmdb.VersionMismatchError("open"), errors.UnsupportedFormatError),
    (lmdb.InvalidError("open"), errors.CorruptStoreError),
    (lmdb.CorruptedError("get"), errors.CorruptStoreError),
    (lmdb.PageNotFoundError("get"), errors.CorruptStoreError),
    (lmdb.PanicError("begin"), errors.CorruptStoreError),
    (lmdb.BadTxnError("put"), errors.IllegalStateError),
    (lmdb.Error("The environment 'x' is already open in this process."), errors.IllegalStateError),
    (lmdb.Error("Attempt to operate on closed/deleted/dropped object."), errors.ClosedError),
    (lmdb.BadValsizeError("put"), errors.StorageError),
    (engine_error(lmdb.Error, "something new", 4711), errors.StorageError),
]


@pytest.mark.parametrize(
    ("error", "expected"), ROWS, ids=lambda value: getattr(value, "__name__", repr(value))
)
def test_every_lmdb_error_is_translated(tmp_path: Path, error: lmdb.Error, expected: type[Exception]) -> None:
    found = named(error, str(tmp_path), "data.mdb")
    assert type(found) is expected
    assert isinstance(found, errors.StreamlogError)
    assert str(tmp_path) in str(found)


def test_io_error_on_a_full_disk_becomes_disk_full_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LMDB reports a short write as EIO."""
    monkeypatch.setattr(filesystem, "free_bytes", lambda path: 5000)
    found = named(engine_error(lmdb.Error, "commit", errno.EIO), str(tmp_path), "data.mdb")
    assert type(found) is errors.DiskFullError and found.errno == errno.EIO


def test_map_resized_error_is_retriable(tmp_path: Path) -> None:
    assert named(lmdb.MapResizedError("begin"), str(tmp_path), "data.mdb").retriable  # type: ignore[attr-defined]
